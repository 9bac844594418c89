//! Checks the text of a store's address. No error repeats it, because of a password.

use std::path::Path;

use envoy_templates::address::{Address, NO_OPTIONS, Protocol};
use idempotency_records::session::PASSWORD as REDIS_PASSWORD;
use idempotency_redis_client::RedisUrl;
use idempotency_sql_store::{Location, PASSWORD};

const REDIS_SCHEMES: [&str; 6] = [
    "redis://",
    "rediss://",
    "valkey://",
    "valkeys://",
    "unix://",
    "redis+unix://",
];
pub const MALFORMED: &str = "expected HOST:PORT, redis://HOST:PORT or rediss://HOST:PORT";

/// The value of `store` for the records in Envoy's memory.
pub const EMBEDDED: &str = "embedded";

/// The address in a URL, if Envoy's Redis client can reach it.
pub fn envoy_address(text: &str) -> Result<Address, &'static str> {
    for_envoy(&parse_for_envoy(text)?)
}

pub fn parse_for_envoy(text: &str) -> Result<RedisUrl, &'static str> {
    let url = RedisUrl::parse(text).map_err(|_| MALFORMED)?;
    for_envoy(&url)?;
    Ok(url)
}

/// Converts a URL to an address for Envoy's Redis client. Fails if the URL has no host, has
/// options, or names a database other than 0.
pub fn for_envoy(url: &RedisUrl) -> Result<Address, &'static str> {
    let (host, port) = url.host_and_port().ok_or(MALFORMED)?;
    if url.has_options() {
        return Err(NO_OPTIONS);
    }
    if !url.has_default_database() {
        return Err(
            "Envoy's Redis client can only use database 0: leave out the database. If that database has records, use \
             the store service instead, or their retries run again",
        );
    }

    let mut address = Address::new(Protocol::Redis, url.is_tls(), &host, port).ok_or(MALFORMED)?;
    address.user = url.user();
    address.password = url.password();
    Ok(address)
}

/// Checks a value of `run.store`.
pub fn check_store_for_file(text: &str, folder: &Path) -> Result<(), String> {
    if is_redis(text) {
        return check_redis_for_file(text);
    }

    match Location::parse(text, folder).map_err(|error| error.message)? {
        Location::Postgres(server) if server.has_password() => Err(password_in_file(PASSWORD)),
        Location::Postgres(_) | Location::File(_) => Ok(()),
    }
}

/// Checks a value of `run.redis`.
pub fn check_redis_for_file(text: &str) -> Result<(), String> {
    if parse_for_envoy(text)?.password().is_some() {
        Err(password_in_file(REDIS_PASSWORD))
    } else {
        Ok(())
    }
}

pub fn is_redis(text: &str) -> bool {
    REDIS_SCHEMES
        .iter()
        .any(|scheme| text.to_ascii_lowercase().starts_with(scheme))
}

fn password_in_file(variable: &str) -> String {
    format!(
        "a password doesn't belong in the configuration: put it into {variable}, or into a file of its own"
    )
}

pub fn is_url(text: &str) -> bool {
    text.contains("://")
}
