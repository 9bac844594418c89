//! The URL of a server, as libpq reads it.

use std::error::Error as _;
use std::fmt;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};

use super::tls::{Tls, Verification};
use crate::error::Error;

/// The environment variable with the password.
pub const PASSWORD: &str = "PGPASSWORD";
const DEFAULT_PORT: u16 = 5432;
const EXPECTED: &str =
    "expected postgres://USER@HOST:PORT/DATABASE, with options such as ?sslmode=verify-full&sslrootcert=FILE";

/// It is displayed without its user, its password and its options.
#[derive(Debug, Clone)]
pub struct Postgres {
    config: Config,
    pub(super) tls: Tls,
    /// It is read for each connection, so that a new password needs no restart.
    pub password_file: Option<PathBuf>,
}

impl Postgres {
    /// Files in the URL are relative to `folder`.
    pub(crate) fn parse(text: &str, folder: &Path) -> Result<Self, Error> {
        // A part of such a password would be taken for the host, and be shown.
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        if rest.rsplit_once('@').is_some_and(|(login, _)| login.contains(['@', '/', '?'])) {
            return Err(Error::invalid(
                "write @, / and ? in a user, a password or an option as %40, %2F and %3F",
            ));
        }
        let (base, query) = text.split_once('?').unwrap_or((text, ""));
        let (mut tls, mut mode, mut others) = (Tls::default(), None, Vec::new());
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = percent_decode_str(value).decode_utf8_lossy();
            match name {
                "sslmode" => mode = Some(value),
                "sslrootcert" => tls.authorities = (value != "system").then(|| folder.join(&*value)),
                "sslcert" => tls.certificate = Some(folder.join(&*value)),
                "sslkey" => tls.key = Some(folder.join(&*value)),
                _ => others.push(pair),
            }
        }
        let mut config: Config = format!("{base}?{}", others.join("&")).parse().map_err(|_| {
            Error::invalid(match unknown_option(&others) {
                Some(name) => format!("unknown option `{name}`: {EXPECTED}"),
                None => EXPECTED.to_owned(),
            })
        })?;
        if config.get_hosts().is_empty() {
            return Err(Error::invalid("the URL has no host; for a Unix socket, add ?host=FOLDER"));
        }
        if tls.certificate.is_some() != tls.key.is_some() {
            return Err(Error::invalid("sslcert and sslkey need each other"));
        }
        let is_local = config.get_hosts().iter().all(is_local)
            && config.get_hostaddrs().iter().all(|ip| ip.is_loopback());
        let usual = if is_local && tls == Tls::default() { "prefer" } else { "verify-full" };
        let ssl_mode;
        (ssl_mode, tls.verification) = match mode.as_deref().unwrap_or(usual) {
            "disable" => (SslMode::Disable, Verification::None),
            "allow" | "prefer" => (SslMode::Prefer, Verification::None),
            "require" if tls.authorities.is_none() => (SslMode::Require, Verification::None),
            "require" | "verify-ca" => (SslMode::Require, Verification::Authority),
            "verify-full" => (SslMode::Require, Verification::Name),
            _ => {
                return Err(Error::invalid(
                    "sslmode: expected verify-full, verify-ca, require, prefer or disable",
                ));
            }
        };
        config.ssl_mode(ssl_mode);
        if config.get_hosts().len() > 1 {
            config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        if config.get_application_name().is_none() {
            config.application_name("idempotency");
        }
        Ok(Self { config, tls, password_file: None })
    }

    /// Whether the URL has a password.
    pub fn has_password(&self) -> bool {
        self.config.get_password().is_some()
    }

    /// Whether both lead to one table. The user and the options can choose the schema.
    pub fn has_table_of(&self, other: &Self) -> bool {
        self.to_string().eq_ignore_ascii_case(&other.to_string())
            && self.config.get_dbname() == other.config.get_dbname()
            && self.config.get_hostaddrs() == other.config.get_hostaddrs()
            && self.user() == other.user()
            && self.config.get_options() == other.config.get_options()
    }

    /// Checks the files for TLS.
    pub fn check_files(&self) -> Result<(), Error> {
        self.tls.connector().map(drop)
    }

    /// The settings of a connection to each host, with the password of the file, the URL or the environment.
    pub(super) fn configs(&self) -> Result<Vec<Config>, Error> {
        let password = match &self.password_file {
            Some(file) => Some(idempotency_transport::read_password(file).map_err(Error::invalid)?),
            None if self.has_password() => None,
            None => std::env::var(PASSWORD).ok().filter(|password| !password.is_empty()),
        };
        let mut config = self.config.clone();
        if let Some(password) = password {
            config.password(password);
        }
        Ok(config
            .get_hosts()
            .iter()
            .enumerate()
            .map(|(index, host)| for_host(&config, index, host))
            .collect())
    }

    pub(super) fn user(&self) -> Option<&str> {
        self.config.get_user()
    }
}

impl fmt::Display for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = |(index, host): (usize, &Host)| {
            let port = port_of(&self.config, index);
            match host {
                Host::Tcp(name) if name.contains(':') => format!("[{name}]:{port}"),
                Host::Tcp(name) => format!("{name}:{port}"),
                Host::Unix(folder) => format!("{}:{port}", folder.display()),
            }
        };
        let addresses: Vec<String> = self.config.get_hosts().iter().enumerate().map(address).collect();
        write!(f, "postgres://{}/{}", addresses.join(","), self.config.get_dbname().unwrap_or_default())
    }
}

/// The first name that the driver doesn't know. Its own message could have a value, and so could what follows a password with `&`.
fn unknown_option<'a>(pairs: &[&'a str]) -> Option<&'a str> {
    let is_word = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    let is_unknown = |name: &str| {
        let error = format!("postgres://?{name}=").parse::<Config>().err();
        error.is_some_and(|it| it.source().is_some_and(|why| why.to_string().starts_with("unknown option")))
    };
    let names = pairs.iter().filter_map(|pair| Some(pair.split_once('=')?.0));
    names.take_while(|name| *name != "password" && is_word(name)).find(|name| is_unknown(name))
}

fn port_of(config: &Config, index: usize) -> u16 {
    let ports = config.get_ports();
    *ports.get(index).or(ports.first()).unwrap_or(&DEFAULT_PORT)
}

/// The driver can go through several hosts, but waits for ever at one that accepts the connection and is then silent.
fn for_host(all: &Config, index: usize, host: &Host) -> Config {
    let mut one = Config::new();
    match host {
        Host::Tcp(name) => one.host(name),
        Host::Unix(folder) => one.host_path(folder),
    };
    one.port(port_of(all, index)).ssl_mode(all.get_ssl_mode()).ssl_negotiation(all.get_ssl_negotiation());
    one.channel_binding(all.get_channel_binding()).target_session_attrs(all.get_target_session_attrs());
    all.get_hostaddrs().get(index).map(|address| one.hostaddr(*address));
    all.get_user().map(|user| one.user(user));
    all.get_password().map(|password| one.password(password));
    all.get_dbname().map(|name| one.dbname(name));
    all.get_options().map(|options| one.options(options));
    all.get_application_name().map(|name| one.application_name(name));
    one
}

fn is_local(host: &Host) -> bool {
    match host {
        Host::Tcp(name) => {
            name == "localhost" || name.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
        }
        Host::Unix(_) => true,
    }
}
