//! The URL of a server, as libpq reads it.

use std::fmt;
use std::path::{Path, PathBuf};

use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};

use super::options::Options;
use super::tls::Tls;
use crate::error::Error;

/// The environment variable with the password.
pub const PASSWORD: &str = "PGPASSWORD";
const DEFAULT_PORT: u16 = 5432;

/// A server's URL, which is displayed without its user, its password and its options.
#[derive(Debug, Clone)]
pub struct Postgres {
    config: Config,
    pub(super) tls: Tls,
    variables_of_libpq: Vec<&'static str>,
    /// The file is read for each connection, so that a new password needs no restart.
    pub password_file: Option<PathBuf>,
    /// What messages call the option that names that file.
    pub password_option: &'static str,
}

impl Postgres {
    /// Parses a `postgres://` URL. Files in the URL are relative to `folder`.
    pub(crate) fn parse(text: &str, folder: &Path) -> Result<Self, Error> {
        // With an unescaped `@`, `/` or `?`, a part of the password would be taken for the host,
        // and be shown in messages.
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        if rest
            .rsplit_once('@')
            .is_some_and(|(login, _)| login.contains(['@', '/', '?']))
        {
            return Err(Error::invalid(
                "write @, / and ? in a user, a password or an option as %40, %2F and %3F",
            ));
        }

        let (base, query) = text.split_once('?').unwrap_or((text, ""));
        let options = Options::parse(query, folder)?;
        let mut config = options.config(base)?;
        if config.get_hosts().is_empty() {
            return Err(Error::invalid(
                "the URL has no host; for a Unix socket, add ?host=FOLDER",
            ));
        }

        let is_local = config.get_hosts().iter().all(is_local)
            && config.get_hostaddrs().iter().all(|ip| ip.is_loopback());
        let variables_of_libpq = options.variables_of_libpq();
        let (ssl_mode, tls) = options.tls(is_local)?;
        config.ssl_mode(ssl_mode);

        if config.get_hosts().len() > 1 {
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        if config.get_application_name().is_none() {
            config.application_name("idempotency");
        }

        Ok(Self {
            config,
            tls,
            variables_of_libpq,
            password_file: None,
            password_option: "--store-password-file",
        })
    }

    /// Whether the URL has a password.
    pub fn has_password(&self) -> bool {
        self.config.get_password().is_some()
    }

    /// The variables for TLS that are set, and that `psql` would heed with this URL. They are not
    /// read, because one that is meant for the service could weaken the default `sslmode`.
    pub fn ignored_variables(&self) -> Vec<&'static str> {
        self.variables_of_libpq
            .iter()
            .copied()
            .filter(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
            .collect()
    }

    /// What chooses the table of records, in one spelling and without the password. The user and
    /// the options count too, because they can choose the schema.
    pub fn table_identity(&self) -> String {
        let addresses = self.config.get_hostaddrs().iter().map(ToString::to_string);

        [
            self.to_string().to_ascii_lowercase(),
            self.config.get_dbname().unwrap_or_default().to_owned(),
            addresses.collect::<Vec<_>>().join(","),
            self.user().unwrap_or_default().to_owned(),
            self.config.get_options().unwrap_or_default().to_owned(),
        ]
        .join("\0")
    }

    /// Checks the files for TLS.
    pub fn check_files(&self) -> Result<(), Error> {
        self.tls.connector().map(drop)
    }

    /// The settings of a connection to each host, with the password of the file, the URL or the
    /// environment.
    pub(super) fn configs(&self) -> Result<Vec<Config>, Error> {
        let password = match &self.password_file {
            Some(file) => Some(idempotency_transport::read_password(file).map_err(Error::invalid)?),
            None if self.has_password() => None,
            None => std::env::var(PASSWORD)
                .ok()
                .filter(|password| !password.is_empty()),
        };

        let mut config = self.config.clone();
        if let Some(password) = password {
            config.password(password);
        }

        let hosts = config.get_hosts().iter().enumerate();
        Ok(hosts
            .map(|(index, host)| for_host(&config, index, host))
            .collect())
    }

    pub(super) fn user(&self) -> Option<&str> {
        self.config.get_user()
    }
}

impl fmt::Display for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts = self.config.get_hosts().iter().enumerate();
        let addresses: Vec<String> = hosts
            .map(|(index, host)| address(host, port_of(&self.config, index)))
            .collect();
        let database = self.config.get_dbname().unwrap_or_default();

        write!(f, "postgres://{}/{database}", addresses.join(","))
    }
}

fn port_of(config: &Config, index: usize) -> u16 {
    let ports = config.get_ports();
    *ports.get(index).or(ports.first()).unwrap_or(&DEFAULT_PORT)
}

fn address(host: &Host, port: u16) -> String {
    match host {
        Host::Tcp(name) if name.contains(':') => format!("[{name}]:{port}"),
        Host::Tcp(name) => format!("{name}:{port}"),
        Host::Unix(folder) => format!("{}:{port}", folder.display()),
    }
}

/// A copy of `all` with only the host at `index`.
fn for_host(all: &Config, index: usize, host: &Host) -> Config {
    let mut config = Config::new();
    match host {
        Host::Tcp(name) => config.host(name),
        Host::Unix(folder) => config.host_path(folder),
    };
    config
        .port(port_of(all, index))
        .ssl_mode(all.get_ssl_mode())
        .ssl_negotiation(all.get_ssl_negotiation())
        .channel_binding(all.get_channel_binding())
        .target_session_attrs(all.get_target_session_attrs())
        .keepalives(all.get_keepalives())
        .keepalives_idle(all.get_keepalives_idle());

    if let Some(interval) = all.get_keepalives_interval() {
        config.keepalives_interval(interval);
    }
    if let Some(count) = all.get_keepalives_retries() {
        config.keepalives_retries(count);
    }
    if let Some(timeout) = all.get_tcp_user_timeout() {
        config.tcp_user_timeout(*timeout);
    }
    if let Some(timeout) = all.get_connect_timeout() {
        config.connect_timeout(*timeout);
    }
    if let Some(address) = all.get_hostaddrs().get(index) {
        config.hostaddr(*address);
    } else if matches!(host, Host::Unix(_)) {
        // The server has no TLS on a socket, so libpq ignores `sslmode` there.
        config.ssl_mode(SslMode::Disable);
    }

    if let Some(user) = all.get_user() {
        config.user(user);
    }
    if let Some(password) = all.get_password() {
        config.password(password);
    }
    if let Some(name) = all.get_dbname() {
        config.dbname(name);
    }
    if let Some(options) = all.get_options() {
        config.options(options);
    }
    if let Some(name) = all.get_application_name() {
        config.application_name(name);
    }

    config
}

fn is_local(host: &Host) -> bool {
    match host {
        Host::Tcp(name) => {
            name == "localhost"
                || name
                    .parse::<std::net::IpAddr>()
                    .is_ok_and(|ip| ip.is_loopback())
        }
        Host::Unix(_) => true,
    }
}
