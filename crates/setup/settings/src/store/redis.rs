//! A Redis, and how the command's own client reaches it: the servers, the password and the
//! certificates.

use std::path::PathBuf;
use std::time::Duration;

use envoy_yaml::InputError;
use idempotency_records::session::{self, OptionNames, PASSWORD, URL};
use idempotency_redis_client::{Access, Certificates, RedisUrl, Role, UrlError};
use idempotency_transport::read_password;
use redis::ConnectionInfo;

use super::Client;
use crate::address::parse_for_envoy;
use crate::invalid_option::usage;
use crate::options::StoreOptions;

#[derive(Clone)]
pub struct RedisStore {
    pub(super) servers: Vec<RedisUrl>,
    /// As the options say. `run` also asks the server.
    pub is_cluster: bool,
    sentinel: Option<String>,
    pub(super) user: Option<String>,
    pub(super) password_file: Option<PathBuf>,
    /// A password that the subcommand has found elsewhere. It replaces that of the environment.
    pub given_password: Option<String>,
    pub ca_file: Option<PathBuf>,
    client_certificate: Option<PathBuf>,
    client_key: Option<PathBuf>,
    /// The flag, variable or setting that has given the address, for messages.
    pub(super) named_by: &'static str,
    /// Whether the addresses are in the list of processes.
    is_in_arguments: bool,
    pub(super) names: OptionNames,
}

impl RedisStore {
    pub(super) fn new(
        urls: &[String],
        options: &StoreOptions,
        named_by: &'static str,
        is_in_arguments: bool,
        client: Client,
    ) -> Result<Self, InputError> {
        let servers = match client {
            Client::Envoy => vec![server_for_envoy(urls, options, named_by)?],
            Client::Service | Client::Reader => parse_lists(urls).map_err(malformed)?,
        };

        Ok(Self {
            servers,
            is_cluster: options.cluster,
            sentinel: options.sentinel.clone(),
            user: options.redis_user.clone(),
            password_file: options
                .redis_password_file
                .clone()
                .or_else(|| options.store_password_file.clone()),
            given_password: None,
            ca_file: options.redis_ca.clone(),
            client_certificate: options.redis_client_cert.clone(),
            client_key: options.redis_client_key.clone(),
            named_by,
            is_in_arguments,
            names: OptionNames::FLAGS,
        })
    }

    pub(super) fn has_exposed_password(&self) -> bool {
        self.is_in_arguments && self.servers.iter().any(|url| url.password().is_some())
    }

    /// The servers in any order, each with its database, and the name of the Sentinels' primary.
    pub(super) fn identity(&self) -> String {
        let mut parts = Vec::new();
        for server in self
            .servers
            .iter()
            .filter_map(|url| url.connection_info().ok())
        {
            let address = server.addr().to_string().to_ascii_lowercase();
            parts.push(format!(
                "redis://{address}/{}",
                server.redis_settings().db()
            ));
        }

        parts.sort();
        parts.extend(self.sentinel.clone());
        parts.join("\0")
    }

    /// Builds what the client needs to connect, and reads the password and certificate files for
    /// that.
    pub fn access(&self) -> Result<Access, InputError> {
        self.access_with(self.user.as_deref(), self.password()?.as_deref())
    }

    pub fn session(&self, timeout: Duration) -> Result<session::Store, InputError> {
        Ok(session::Store {
            access: self.access()?,
            timeout,
            names: OptionNames {
                cause_of_cluster: self.cluster_option(),
                ..self.names
            },
        })
    }

    /// Builds what the client needs to connect, and checks that the URLs fit together. A `user` or
    /// a `password` replaces that of each URL.
    pub(super) fn access_with(
        &self,
        user: Option<&str>,
        password: Option<&str>,
    ) -> Result<Access, InputError> {
        let servers: Vec<ConnectionInfo> = self
            .servers
            .iter()
            .map(|url| with_login(url, user, password))
            .collect::<Result<_, _>>()
            .map_err(malformed)?;
        let role = if self.is_cluster {
            Role::ClusterNodes
        } else {
            Role::from_servers(servers.len(), self.sentinel.clone())
        };

        let has_other_database = servers
            .iter()
            .any(|server| server.redis_settings().db() != 0);
        if role == Role::ClusterNodes && has_other_database {
            return Err(usage(format!(
                "{}: a Redis Cluster has only database 0",
                self.cluster_option()
            )));
        }
        if self.is_tls() && !self.servers.iter().all(RedisUrl::is_tls) {
            return Err(usage(format!(
                "{}: either all URLs begin with rediss://, or none",
                self.names.address
            )));
        }

        Ok(Access {
            servers,
            role,
            certificates: self.certificates()?,
            password_file: self.password_file.clone(),
            login_advice: self.names.check_login,
        })
    }

    /// The option that makes this Redis a cluster, if it is one.
    const fn cluster_option(&self) -> &'static str {
        if self.is_cluster {
            self.names.cluster
        } else {
            "several URLs without --sentinel"
        }
    }

    fn is_tls(&self) -> bool {
        self.servers.iter().any(RedisUrl::is_tls)
    }

    /// Reads the password from its file, or else from the environment. One in a URL is not
    /// considered.
    pub(super) fn password(&self) -> Result<Option<String>, InputError> {
        match &self.password_file {
            Some(file) => read_password(file).map(Some).map_err(usage),
            None => Ok(self
                .given_password
                .clone()
                .or_else(|| std::env::var(PASSWORD).ok())
                .filter(|password| !password.is_empty())),
        }
    }

    /// Returns the TLS files, after checking that they are complete, readable and valid, and that
    /// the URLs use TLS.
    pub(super) fn certificates(&self) -> Result<Certificates, InputError> {
        if self.client_certificate.is_some() != self.client_key.is_some() {
            return Err(usage(
                "--redis-client-cert and --redis-client-key need each other",
            ));
        }

        let client = self.client_certificate.clone().zip(self.client_key.clone());
        let certificates = Certificates {
            ca_file: self.ca_file.clone(),
            client,
        };
        if certificates.ca_file.is_none() && certificates.client.is_none() {
            return Ok(certificates);
        }

        let files_option = match certificates.client {
            Some(_) => "--redis-ca, --redis-client-cert",
            None => self.names.ca,
        };
        if !self.is_tls() {
            return Err(usage(format!("{files_option}: only with rediss://…")));
        }

        let files = [&self.client_certificate, &self.client_key, &self.ca_file];
        for file in files.into_iter().flatten() {
            envoy_yaml::limits::read(file)?;
        }
        certificates
            .check()
            .map_err(|error| usage(format!("{files_option}: {error}")))?;

        Ok(certificates)
    }
}

/// The one server that Envoy's Redis client is given.
fn server_for_envoy(
    urls: &[String],
    options: &StoreOptions,
    named_by: &str,
) -> Result<RedisUrl, InputError> {
    if options.sentinel.is_some() {
        return Err(usage(
            "--sentinel: Envoy's Redis client can't ask Sentinels",
        ));
    }
    let [url] = urls else {
        return Err(usage(
            "--redis: give one address; for a cluster, that of any node",
        ));
    };

    parse_for_envoy(url).map_err(|why| usage(format!("{named_by}: {why}")))
}

/// Each text may have several URLs, with commas between them.
fn parse_lists(lists: &[String]) -> Result<Vec<RedisUrl>, UrlError> {
    let mut servers = Vec::new();
    for list in lists {
        servers.extend(RedisUrl::parse_list(list)?);
    }
    Ok(servers)
}

fn with_login(
    url: &RedisUrl,
    user: Option<&str>,
    password: Option<&str>,
) -> Result<ConnectionInfo, UrlError> {
    let server = url.connection_info()?;

    let mut settings = server.redis_settings().clone().set_skip_set_lib_name();
    if let Some(user) = user {
        settings = settings.set_username(user);
    }
    if let Some(password) = password {
        settings = settings.set_password(password);
    }

    Ok(server.set_redis_settings(settings))
}

fn malformed(why: UrlError) -> InputError {
    usage(format!(
        "--redis or {URL}: expected HOST:PORT, redis://, rediss:// or unix:///: {why}"
    ))
}
