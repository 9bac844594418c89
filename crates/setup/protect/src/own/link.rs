//! Envoy's own connection to Redis.

use std::path::Path;

use envoy_templates::address::Address;
use envoy_templates::blocks::{
    Link, Login, Nodes, Password, Peer, Platform, Scalar, Tls, Topology,
};
use envoy_yaml::limits;
use idempotency::config::RedisConfig;
use idempotency_transport::{password_flaw, read_password};

pub const DEFAULT_CA: &str = "/etc/ssl/certs/ca-certificates.crt";

/// How Envoy reaches Redis. The paths are as Envoy sees them.
pub struct Connection<'a> {
    pub addresses: &'a [Address],
    pub is_cluster: bool,
    /// The CAs to trust; `None` for no TLS.
    pub ca_file: Option<&'a str>,
    pub user: Option<&'a str>,
    pub password_file: Option<&'a str>,
}

impl Connection<'_> {
    pub fn link(&self, redis: &RedisConfig, platform: Platform) -> Link {
        let topology = if self.is_cluster {
            Topology::CLUSTER
        } else {
            Topology::Single
        };
        let login = self.password_file.map(|file| Login {
            user: self.user().map(Scalar::quoted),
            password: Password::File(Scalar::quoted(file)),
        });

        Link {
            platform,
            login,
            tls: self.tls(platform),
            ..Link::from_config(redis, topology, Nodes::new(self.addresses))
        }
    }

    pub fn tls(&self, platform: Platform) -> Option<Tls> {
        let ca_file = Scalar::quoted(self.ca_file?);
        let nodes = Nodes::new(self.addresses);

        let mut tls = Tls::new(Peer::Store, &nodes.sockets, ca_file);
        // A mesh may run a build of Envoy for FIPS, which would reject the whole patch.
        tls.allows_any_key = matches!(platform, Platform::Envoy | Platform::OwnEnvoy);
        Some(tls)
    }

    /// The user that is given, or else that of an address.
    pub fn user(&self) -> Option<&str> {
        let mut in_addresses = self.addresses.iter();

        self.user
            .or_else(|| in_addresses.find_map(|address| address.user.as_deref()))
    }
}

/// Names a likely mistake in the password file, if that is on this machine.
pub fn describe_password_flaw(file: &Path) -> Option<String> {
    let password = read_password(file).ok()?;
    let flaw = password_flaw(&password, Some(file))?;

    Some(format!(
        "{flaw}, and Envoy sends it to Redis as it is. Correct the file, unless that really is the password"
    ))
}

/// Says how to mend a password file that ends with a line break. Envoy sends the whole file, and
/// has no setting to trim it.
pub fn describe_line_break(file: &Path) -> Option<String> {
    if !limits::read(file).ok()?.ends_with(b"\n") {
        return None;
    }

    let name = file.to_string_lossy();
    let quoted = shlex::try_quote(&name).unwrap_or(name.clone());
    Some(format!(
        "{name} ends with a line break. Envoy sends the line break as part of the password, so Redis will refuse the \
         login. To remove the line break, run `password=$(tr -d '\\r\\n' < {quoted}) && printf %s \"$password\" > \
         {quoted}`"
    ))
}
