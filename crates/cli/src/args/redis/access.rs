//! How the command's own client reaches Redis: the servers, the password and the certificates.

use std::time::Duration;

use idempotency_manifest::limits::read;
use idempotency_records::session::{LOGIN_ADVICE, PASSWORD, Store, URL, is_tls};
use idempotency_redis_client::{Access, Certificates, Redis, RedisUrl, Role, UrlError, password_in_file};
use redis::ConnectionInfo;

use super::{RedisArgs, TlsFiles, is_in_arguments};
use crate::exit::Failure;

impl RedisArgs {
    /// Starts a client that connects in the background, and again after each failure.
    pub fn open(&self, min_replicas: u32) -> Result<Redis, Failure> {
        Redis::start(self.access()?, min_replicas).map_err(Failure::usage)
    }

    /// The way to the records.
    pub fn store(&self, timeout: Duration) -> Result<Store, Failure> {
        Ok(Store { access: self.access()?, timeout, cluster_option: self.cluster_option() })
    }

    /// Checks the options, and reads the files that they name.
    fn access(&self) -> Result<Access, Failure> {
        if is_in_arguments() && self.has_password_in_url() {
            eprintln!(
                "warning: --redis has a password, which every user can read in the list of processes: use {PASSWORD} or \
                 --redis-password-file"
            );
        }
        self.access_to(servers(&self.redis, self.redis_user.as_deref(), self.password()?.as_deref())?)
    }

    pub(super) fn access_to(&self, servers: Vec<ConnectionInfo>) -> Result<Access, Failure> {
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
    const fn cluster_option(&self) -> &'static str {
        if self.cluster { "--cluster" } else { "several URLs without --sentinel" }
    }

    pub(super) fn password(&self) -> Result<Option<String>, Failure> {
        let Some(file) = &self.redis_password_file else {
            return Ok(std::env::var(PASSWORD).ok().filter(|password| !password.is_empty()));
        };
        let password = String::from_utf8(read(file)?)
            .map_err(|_| Failure::usage(format!("{}: the password is not UTF-8", file.display())))?;
        Ok(Some(password_in_file(&password).to_owned()))
    }
}

impl TlsFiles {
    pub(super) fn certificates(&self, is_tls: bool) -> Result<Certificates, Failure> {
        if self.redis_client_cert.is_some() != self.redis_client_key.is_some() {
            return Err(Failure::usage("--redis-client-cert and --redis-client-key need each other"));
        }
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

/// The servers in lists of addresses. A `user` or a `password` replaces that of each URL.
pub fn servers(
    lists: &[String],
    user: Option<&str>,
    password: Option<&str>,
) -> Result<Vec<ConnectionInfo>, Failure> {
    let wrong = |why: UrlError| {
        Failure::usage(format!(
            "--redis or {URL}: expected HOST:PORT, redis://, rediss:// or unix:///: {why}"
        ))
    };
    let mut servers = Vec::new();
    for list in lists {
        for url in RedisUrl::parse_list(list).map_err(wrong)? {
            let server = url.connection_info().map_err(wrong)?;
            let mut settings = server.redis_settings().clone().set_skip_set_lib_name();
            if let Some(user) = user {
                settings = settings.set_username(user);
            }
            if let Some(password) = password {
                settings = settings.set_password(password);
            }
            servers.push(server.set_redis_settings(settings));
        }
    }
    Ok(servers)
}
