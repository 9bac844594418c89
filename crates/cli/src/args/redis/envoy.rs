//! The address and the login for Envoy's Redis client, which can do less than the command's.

use std::time::Duration;

use envoy_configuration::address::{Address, NO_OPTIONS, Protocol};
use idempotency_records::session::{PASSWORD, Store, URL};
use idempotency_redis_client::{Access, RedisUrl};
use idempotency_runner::RedisOptions;

use super::access::servers;
use super::{IN_FILE, RedisArgs, is_in_arguments};
use crate::args::is_given;
use crate::exit::Failure;

/// How long `run` waits for Redis, as the record commands do without `--timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

impl RedisArgs {
    /// The checks of [`Self::for_envoy`] that need no password.
    pub fn check_for_envoy(&self) -> Result<(), Failure> {
        self.envoy_address()?.map_or(Ok(()), |address| self.tls.certificates(address.is_tls).map(drop))
    }

    /// For a subcommand in which Envoy connects too, and Redis is optional. It refuses what Envoy can't reach.
    pub fn for_envoy(&self) -> Result<Option<RedisOptions>, Failure> {
        let Some(address) = self.envoy_address()? else { return Ok(None) };
        let address = self.with_login(address)?;
        let servers = servers(&[address.to_string()], address.user.as_deref(), address.password.as_deref())?;
        // Envoy keeps the password with which it starts, so the command does too.
        let access = Access { password_file: None, ..self.access_to(servers)? };
        let store = Store { access, timeout: DEFAULT_TIMEOUT, cluster_option: "--cluster" };
        Ok(Some(RedisOptions { address, store }))
    }

    pub(super) fn envoy_address(&self) -> Result<Option<Address>, Failure> {
        let option = ["--redis", "--store"].into_iter().find(|option| is_given(option)).unwrap_or(URL);
        match self.redis.as_slice() {
            _ if self.sentinel.is_some() => {
                Err(Failure::usage("--sentinel: Envoy's Redis client can't ask Sentinels"))
            }
            _ if !self.is_named() => Ok(None),
            [text] => envoy_address(option, text).map(Some),
            _ => Err(Failure::usage("--redis: give one address; for a cluster, that of any node")),
        }
    }

    /// Completes the user and the password with which Envoy logs in.
    fn with_login(&self, mut address: Address) -> Result<Address, Failure> {
        if address.password.is_some() && is_in_arguments() {
            return Err(Failure::usage(format!(
                "--redis has a password, which every user can read in the list of processes: put it into {PASSWORD}, \
                 or into a file for --redis-password-file"
            )));
        }
        let password = self.password()?;
        if let (Some(file), Some("")) = (&self.redis_password_file, password.as_deref()) {
            let file = file.display();
            return Err(Failure::usage(format!(
                "{file}: the file is empty: write the password of Redis into it"
            )));
        }
        address.password = password.or(address.password);
        address.user = self.redis_user.clone().or(address.user);
        if address.password.is_none() && address.user.as_ref().is_some_and(|user| user != "default") {
            return Err(Failure::usage(format!(
                "the user of Redis needs a password: set {PASSWORD}, or name a file with --redis-password-file"
            )));
        }
        Ok(address)
    }
}

/// The address in a URL, if Envoy's Redis client can reach it.
pub fn envoy_address(option: &str, text: &str) -> Result<Address, Failure> {
    parse_for_envoy(text).map_err(|why| Failure::usage(format!("{option}: {why}")))
}

pub fn check_for_file(text: &str) -> Result<(), &'static str> {
    if parse_for_envoy(text)?.password.is_some() { Err(IN_FILE) } else { Ok(()) }
}

fn parse_for_envoy(text: &str) -> Result<Address, &'static str> {
    const MALFORMED: &str = "expected HOST:PORT, redis://HOST:PORT or rediss://HOST:PORT";
    let url = RedisUrl::parse(text).map_err(|_| MALFORMED)?;
    let (host, port) = url.host_and_port().ok_or(MALFORMED)?;
    if url.has_options() {
        return Err(NO_OPTIONS);
    }
    if !url.has_default_database() {
        return Err("Envoy's Redis client can only use database 0: leave out the database");
    }
    let mut address = Address::new(Protocol::Redis, url.is_tls(), &host, port).ok_or(MALFORMED)?;
    (address.user, address.password) = (url.user(), url.password());
    Ok(address)
}
