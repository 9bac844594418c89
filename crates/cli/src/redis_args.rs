//! The options that name a Redis and its credentials, for the record commands and the store service.

use std::path::PathBuf;

use idempotency_manifest::limits::read;
use idempotency_records::session::{LOGIN_ADVICE, PASSWORD, URL, is_tls};
use idempotency_redis_client::{Access, Certificates, Redis, Role};
use redis::{ConnectionInfo, IntoConnectionInfo as _};

use crate::exit::Failure;

/// The address of Redis and the credentials.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Redis")]
#[group(skip)]
pub struct RedisArgs {
    /// The address of Redis: redis://HOST:PORT/DATABASE, rediss:// for TLS, or unix:///PATH. Put the password into the
    /// environment variable REDIS_PASSWORD or a file: every user of the machine can read the arguments of a process.
    /// For several Sentinels or nodes of a cluster, repeat the option or separate the URLs with commas.
    #[arg(long, value_name = "URL", env = "IDEMPOTENCY_REDIS_URL", hide_env_values = true, required = true)]
    redis: Vec<String>,
    /// Redis is a cluster, and the URL is that of any node.
    #[arg(long)]
    pub cluster: bool,
    /// The URLs are those of Sentinels, which know the primary by this name.
    #[arg(long, value_name = "NAME", conflicts_with = "cluster", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    sentinel: Option<String>,
    #[command(flatten)]
    pub tls: TlsFiles,
    /// The name of the Redis ACL user.
    #[arg(long, value_name = "NAME")]
    redis_user: Option<String>,
    /// A file with the password, in place of REDIS_PASSWORD.
    #[arg(long, value_name = "FILE")]
    redis_password_file: Option<PathBuf>,
    /// A password that the caller has already read.
    #[arg(skip)]
    password: Option<String>,
}

/// The files for a TLS connection to Redis.
#[derive(Debug, Clone, Default, clap::Args)]
#[group(skip)]
pub struct TlsFiles {
    /// Trust only the certificate authorities in this PEM file.
    #[arg(long, value_name = "FILE")]
    pub redis_ca: Option<PathBuf>,
    /// The client certificate, as a PEM file.
    #[arg(long, value_name = "FILE", requires = "redis_client_key")]
    pub redis_client_cert: Option<PathBuf>,
    /// The private key of the client certificate, as a PEM file.
    #[arg(long, value_name = "FILE", requires = "redis_client_cert")]
    pub redis_client_key: Option<PathBuf>,
}

impl RedisArgs {
    /// The access for a subcommand that has options of its own.
    pub fn new(url: String, user: Option<String>, password: Option<String>, tls: TlsFiles) -> Self {
        Self { redis: vec![url], redis_user: user, password, tls, ..Self::default() }
    }

    /// Starts a client that connects in the background, and again after each failure.
    pub fn open(&self, min_replicas: u32) -> Result<Redis, Failure> {
        Redis::start(self.access()?, min_replicas).map_err(Failure::usage)
    }

    /// Checks the options, and reads the files that they name.
    pub fn access(&self) -> Result<Access, Failure> {
        let servers = self.servers()?;
        let role =
            if self.cluster { Role::ClusterNodes } else { Role::of(servers.len(), self.sentinel.clone()) };
        if role == Role::ClusterNodes && servers.iter().any(|server| server.redis_settings().db() != 0) {
            let option = self.cluster_option();
            return Err(Failure::usage(format!("{option}: a Redis Cluster has only database 0")));
        }
        let with_tls = servers.iter().filter(|server| is_tls(server)).count();
        if with_tls != 0 && with_tls != servers.len() {
            return Err(Failure::usage(format!(
                "--redis or {URL}: either all URLs begin with rediss://, or none"
            )));
        }
        let certificates = self.tls.certificates(with_tls != 0)?;
        let password_file = self.redis_password_file.clone();
        Ok(Access { servers, role, certificates, password_file, login_advice: LOGIN_ADVICE })
    }

    /// The option that makes this Redis a cluster, if it is one.
    pub const fn cluster_option(&self) -> &'static str {
        if self.cluster { "--cluster" } else { "several URLs without --sentinel" }
    }

    fn servers(&self) -> Result<Vec<ConnectionInfo>, Failure> {
        let urls = self.redis.iter().flat_map(|list| split_urls(list));
        // The message omits the URL, which may contain a password.
        let servers =
            urls.map(|url| url.into_connection_info()).collect::<Result<Vec<_>, _>>().map_err(|error| {
                let why = error.detail().map_or_else(|| error.to_string(), str::to_owned);
                Failure::usage(format!("--redis or {URL}: expected redis://, rediss:// or unix:///: {why}"))
            })?;
        let is_from_environment = std::env::var(URL).is_ok_and(|list| self.redis == [list]);
        if !is_from_environment && servers.iter().any(|server| server.redis_settings().password().is_some()) {
            eprintln!(
                "warning: --redis has a password, which every user can read in the list of processes: use {PASSWORD} or \
                 --redis-password-file"
            );
        }
        let password = self.password()?;
        let with_credentials = |server: ConnectionInfo| {
            let mut settings = server.redis_settings().clone().set_skip_set_lib_name();
            if let Some(user) = &self.redis_user {
                settings = settings.set_username(user);
            }
            if let Some(password) = &password {
                settings = settings.set_password(password);
            }
            server.set_redis_settings(settings)
        };
        Ok(servers.into_iter().map(with_credentials).collect())
    }

    fn password(&self) -> Result<Option<String>, Failure> {
        if self.password.is_some() {
            return Ok(self.password.clone());
        }
        let Some(file) = &self.redis_password_file else {
            return Ok(std::env::var(PASSWORD).ok().filter(|password| !password.is_empty()));
        };
        let password = String::from_utf8(read(file)?)
            .map_err(|_| Failure::usage(format!("{}: the password is not UTF-8", file.display())))?;
        Ok(Some(password.trim_end_matches(['\r', '\n']).to_owned()))
    }
}

impl TlsFiles {
    fn certificates(&self, is_tls: bool) -> Result<Certificates, Failure> {
        let client = self.redis_client_cert.clone().zip(self.redis_client_key.clone());
        let certificates = Certificates { authorities: self.redis_ca.clone(), client };
        if certificates.authorities.is_none() && certificates.client.is_none() {
            return Ok(certificates);
        }
        if !is_tls {
            return Err(Failure::usage("--redis-ca, --redis-client-cert: only with --redis rediss://…"));
        }
        for file in [&self.redis_client_cert, &self.redis_client_key, &self.redis_ca].into_iter().flatten() {
            read(file)?;
        }
        certificates
            .check()
            .map_err(|error| Failure::usage(format!("--redis-ca, --redis-client-cert: {error}")))?;
        Ok(certificates)
    }
}

/// Splits only at the commas before a scheme, because a password or a path may contain others.
fn split_urls(list: &str) -> Vec<String> {
    let is_scheme = |word: &str| word.chars().all(|letter| letter.is_ascii_alphabetic() || letter == '+');
    let mut urls = Vec::<String>::new();
    for part in list.split(',') {
        let begins_url = part.trim_start().split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme));
        match urls.last_mut() {
            Some(url) if !begins_url => url.extend([",", part]),
            _ => urls.push(part.trim_start().to_owned()),
        }
    }
    urls
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_comma_before_a_scheme_separates_urls() {
        assert_eq!(
            split_urls("redis://a:1,rediss://b, redis+unix:///c"),
            ["redis://a:1", "rediss://b", "redis+unix:///c"]
        );
        for one in ["redis://:pass,word@a:1", "unix:///a,b/redis.sock", ""] {
            assert_eq!(split_urls(one), [one]);
        }
    }
}
