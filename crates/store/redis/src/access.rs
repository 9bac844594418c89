//! The address and the credentials of a Redis.

use std::path::{Path, PathBuf};

use idempotency::config::ServerConfig;
use idempotency_transport::{password_flaw, read_password};
use redis::ConnectionInfo;

use crate::start_error::StartError;
use crate::tls::Certificates;
use crate::url::RedisUrl;

/// The addresses and the credentials of one Redis.
#[derive(Debug, Clone)]
pub struct Access {
    /// The addresses, each with the credentials.
    pub servers: Vec<ConnectionInfo>,
    pub role: Role,
    pub certificates: Certificates,
    /// Where the password is from. Each new connection reads it again, since it may be a token that
    /// expires.
    pub password_file: Option<PathBuf>,
    /// Tells the operator where the user and the password are set, if Redis refuses them.
    pub login_advice: &'static str,
}

/// What the servers of an [`Access`] are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// One server, which may turn out to be a node of a cluster.
    Server,
    ClusterNodes,
    /// The Sentinels of the primary with this name.
    Sentinels(String),
}

impl Role {
    /// The role of `count` addresses: several are nodes of a cluster, unless `sentinel` names their
    /// primary.
    #[must_use]
    pub fn from_servers(count: usize, sentinel: Option<String>) -> Self {
        match sentinel {
            Some(name) => Self::Sentinels(name),
            None if count > 1 => Self::ClusterNodes,
            None => Self::Server,
        }
    }
}

impl Access {
    /// Names a likely mistake in the password, for the message about a refused login.
    pub fn password_flaw(&self) -> Option<String> {
        login_flaw(self.servers.first()?, self.password_file.as_deref())
    }

    /// Reads the native module's settings.
    pub(crate) fn from_config(server: &ServerConfig) -> Result<Self, StartError> {
        let password = server
            .password_env
            .as_deref()
            .map(read_password_env)
            .transpose()?;
        let servers = server
            .urls
            .iter()
            .map(|url| connection_info(url, password.as_deref()));

        Ok(Self {
            servers: servers.collect::<Result<_, _>>()?,
            role: Role::from_servers(server.urls.len(), server.sentinel.clone()),
            certificates: Certificates::default(),
            password_file: None,
            login_advice: "check the user in the URL, and the password that password_env names",
        })
    }
}

/// Names a likely mistake in the password that `file` has by now, or else in that of `server`.
pub(crate) fn login_flaw(server: &ConnectionInfo, file: Option<&Path>) -> Option<String> {
    // A pipe can be read only once.
    let current = file
        .filter(|file| file.is_file())
        .and_then(|file| read_password(file).ok());
    let password = current.as_deref().or(server.redis_settings().password())?;

    password_flaw(password, file)
}

fn read_password_env(variable: &str) -> Result<String, StartError> {
    std::env::var(variable)
        .ok()
        .filter(|password| !password.is_empty())
        .ok_or_else(|| StartError::NoPassword {
            variable: variable.to_owned(),
        })
}

/// Parses a configured URL and adds the password. Refuses a URL that has a password of its own.
fn connection_info(url: &str, password: Option<&str>) -> Result<ConnectionInfo, StartError> {
    let info = RedisUrl::parse_with_scheme(url).and_then(|url| url.connection_info());
    let info = info.map_err(StartError::Url)?;

    let settings = info.redis_settings().clone();
    if settings.password().is_some() {
        return Err(StartError::PasswordInUrl);
    }

    let Some(password) = password else {
        return Ok(info);
    };
    Ok(info.set_redis_settings(settings.set_password(password)))
}
