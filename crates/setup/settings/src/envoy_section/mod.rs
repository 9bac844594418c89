//! The field `envoy` of a file: what `idempotency protect` needs to add the filter to the user's
//! own Envoy, and which must stay the same from run to run.

mod configuration;
mod store;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use envoy_templates::address::{Address, Protocol};
use envoy_templates::admin_address::AdminAddress;
use envoy_yaml::{Node, Plugin};
use idempotency::config::ConfigError;

pub use self::store::StoreSettings;
use crate::invalid_option::invalid;
use crate::reader::{Reader, Section};
use crate::values::parse_listen_address;

const DEFAULT_MODULE: &str = "idempotency.wasm";

/// The settings under `envoy`. Paths are as they were written, so relative to `folder`.
pub struct EnvoySection {
    pub folder: PathBuf,
    /// The user's bootstrap.
    pub file: String,
    pub output: String,
    pub module: String,
    pub store: StoreSettings,
    pub listeners: Vec<String>,
    pub vouch_for: Vec<String>,
    pub admin: Option<AdminAddress>,
    pub admin_layer: bool,
    pub seen_by_envoy: SeenByEnvoy,
}

/// What has another name for Envoy than for the command, as in a container.
#[derive(Default)]
pub struct SeenByEnvoy {
    pub module: Option<String>,
    pub store_password_file: Option<String>,
    pub redis_ca: Option<String>,
    /// Of the store service, or without one, of Redis.
    pub address: Option<String>,
}

impl EnvoySection {
    /// Reads the section of the file of this name. `None` if it has none.
    pub fn read(plugin: &Plugin, file_name: &str) -> Result<Option<Self>, Vec<ConfigError>> {
        let Some(node) = plugin.envoy() else {
            return Ok(None);
        };
        if plugin.run().is_some() {
            let why = "the file has `run` too: keep `run` for `idempotency run`, or `envoy` for `idempotency protect`";
            return Err(vec![invalid("envoy", why)]);
        }

        let mut reader = Reader::new(Section::Envoy, node, folder_of(file_name));
        let section = Self::from_reader(&mut reader);
        reader.finish()?;

        section.check().map_err(|error| vec![error])?;
        Ok(Some(section))
    }

    /// The paths of the user's bootstrap and of the output, also if other settings have errors.
    /// `None` if the file has no section.
    pub fn paths_despite_errors(plugin: &Plugin, file_name: &str) -> Option<(PathBuf, PathBuf)> {
        let mut reader = Reader::new(Section::Envoy, plugin.envoy()?, folder_of(file_name));
        let section = Self::from_reader(&mut reader);

        Some((section.path(&section.file), section.path(&section.output)))
    }

    /// The names that the section may have, each with its description.
    pub fn names() -> Vec<(&'static str, &'static str)> {
        let mut reader = Reader::new(Section::Envoy, &Node::NULL, "".as_ref());
        Self::from_reader(&mut reader);

        for (name, description) in DESCRIPTIONS {
            reader.set_comment(name, description);
        }
        reader.known
    }

    /// The output has the format of the `bootstrap`, and Envoy reads a file by its extension.
    pub fn default_output(bootstrap: &Path) -> &'static str {
        if bootstrap.extension().is_some_and(|end| end == "json") {
            "protected.json"
        } else {
            "protected.yaml"
        }
    }

    /// Whether the name ends as that of an output must.
    pub fn may_be_output(path: &Path) -> bool {
        let extension = path.extension().unwrap_or_default();

        ["yaml", "yml", "json"].iter().any(|end| extension == *end)
    }

    /// Where the command finds a path of the section.
    pub fn path(&self, written: &str) -> PathBuf {
        self.folder.join(written)
    }

    pub fn module_for_envoy(&self) -> &str {
        self.seen_by_envoy.module.as_ref().unwrap_or(&self.module)
    }

    pub fn password_file_for_envoy(&self) -> Option<&str> {
        let seen = self.seen_by_envoy.store_password_file.as_deref();
        seen.or(self.store.password_file.as_deref())
    }

    pub fn ca_file_for_envoy(&self) -> Option<&str> {
        let seen = self.seen_by_envoy.redis_ca.as_deref();
        seen.or(self.store.ca_file.as_deref())
    }

    fn from_reader(reader: &mut Reader<'_>) -> Self {
        let file = reader.text("file").unwrap_or_default();
        reader.require("file", "name your Envoy's file, such as envoy.yaml");

        let default_output = Self::default_output(file.as_ref());

        Self {
            folder: reader.folder().to_owned(),
            file,
            output: reader
                .value("output", parse_output)
                .unwrap_or(default_output.to_owned()),
            module: reader.text("module").unwrap_or(DEFAULT_MODULE.to_owned()),
            store: StoreSettings::from_reader(reader),
            listeners: reader.texts("listeners"),
            vouch_for: reader.texts("vouch_for"),
            admin: reader.value("admin", parse_admin),
            admin_layer: reader.switch("admin_layer"),
            seen_by_envoy: reader.map("seen_by_envoy", Section::SeenByEnvoy, SeenByEnvoy::read),
        }
    }

    /// Checks that the settings fit together. It reads no file.
    fn check(&self) -> Result<(), ConfigError> {
        self.store.check(&self.folder)?;

        let seen = &self.seen_by_envoy;
        let refuse = |name: &str, why: &str| Err(invalid(&Section::SeenByEnvoy.path(name), why));

        if !self.store.is_reached_directly() {
            let why = "Envoy needs it only to connect to Redis itself: remove it";
            if seen.store_password_file.is_some() {
                return refuse("store_password_file", why);
            }
            if seen.redis_ca.is_some() {
                return refuse("redis_ca", why);
            }
        }
        if seen.address.is_some() && self.store.is_embedded() {
            return refuse("address", "the embedded store has none: remove it");
        }
        if seen.redis_ca.is_some() && !self.store.is_tls() {
            return refuse("redis_ca", "only with a rediss:// store");
        }

        let listens_everywhere = |service: SocketAddr| service.ip().is_unspecified();
        if self.store.service.is_some_and(listens_everywhere) && seen.address.is_none() {
            return Err(invalid(
                "envoy.store_service",
                "Envoy can't call this address: add the one that it can as seen_by_envoy.address",
            ));
        }
        Ok(())
    }
}

impl SeenByEnvoy {
    fn read(reader: &mut Reader<'_>) -> Self {
        let parse_address = |text: &str| match Address::verbatim(text, Protocol::Http) {
            _ if text.contains(['{', '}']) => Err(
                "expected HOST:PORT, and not a variable. Fill in this file before you run `protect`",
            ),
            Some(_) => Ok(text.to_owned()),
            None => Err("expected HOST:PORT"),
        };

        Self {
            module: reader.text("module"),
            store_password_file: reader.text("store_password_file"),
            redis_ca: reader.text("redis_ca"),
            address: reader.value("address", parse_address),
        }
    }
}

fn parse_admin(text: &str) -> Result<AdminAddress, &'static str> {
    let Some(path) = text.strip_prefix(AdminAddress::SOCKET_PREFIX) else {
        return parse_listen_address(text)
            .map(AdminAddress::Port)
            .map_err(|_| "expected an IP address and a port, or a socket such as unix:admin.sock");
    };

    if path.starts_with('@') {
        return Err("every local user can reach an abstract socket, so name a file");
    }
    if Path::new(path).extension().is_none_or(|end| end != "sock") {
        return Err("Envoy deletes any file at this path, so end its name with .sock");
    }
    Ok(AdminAddress::Socket(path.to_owned()))
}

fn parse_output(text: &str) -> Result<String, &'static str> {
    if !EnvoySection::may_be_output(text.as_ref()) {
        return Err("Envoy reads a file by its extension: end the name with .yaml or .json");
    }

    Ok(text.to_owned())
}

fn folder_of(file_name: &str) -> &Path {
    Path::new(file_name).parent().unwrap_or("".as_ref())
}

#[rustfmt::skip]
const DESCRIPTIONS: [(&str, &str); 17] = [
    ("file", "Your Envoy's bootstrap, which is never changed."),
    ("output", "The copy with the filter, which Envoy loads [default: protected.yaml]."),
    ("module", "Where the Wasm module is written [default: idempotency.wasm]."),
    ("store", "redis://, rediss:// or postgres://, or `embedded` for trials. A list for the nodes of a Redis Cluster, or for Sentinels."),
    ("store_password_file", "A file with the password of the store."),
    ("store_limit", "Beyond this size of PostgreSQL's table, new keys get 503."),
    ("store_service", "The IP address and port of `serve-store` [default: 127.0.0.1:9000 with PostgreSQL]."),
    ("store_token_file", "A file with the token that Envoy must send to the store service."),
    ("cluster", "Redis is a cluster."),
    ("sentinel", "The URLs are those of Sentinels, which know the primary by this name."),
    ("redis_user", "The name of the Redis ACL user."),
    ("redis_ca", "Trust only the CAs in this PEM file."),
    ("listeners", "The names or ports of the listeners that get the filter, if there are several for HTTP."),
    ("vouch_for", "The filters, fields, clusters and route tables that also work for a detached request."),
    ("admin", "An admin interface, if the file has none: unix:PATH for a private socket, or an IP address and port."),
    ("admin_layer", "Let the admin interface change runtime keys, so that a restart of your service can pause payments."),
    ("seen_by_envoy", "module, store_password_file, redis_ca and address, where they differ for Envoy, as in a container."),
];
