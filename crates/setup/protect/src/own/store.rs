//! Decides how Envoy connects to the store, from the section `envoy`.

use envoy_templates::address::{Address, Protocol};
use envoy_templates::blocks::{Endpoints, Nodes, Platform, Store};
use idempotency::config::Config;
use idempotency_settings::{EnvoySection, envoy_address};

use crate::error::Error;
use crate::own::link::{Connection, DEFAULT_CA};

/// Only the output of `protect` tells the store service which prefix the filter uses.
pub const KEY_PREFIX_ADVICE: &str =
    "If you have set a key_prefix, give it to `serve-store` with --key-prefix";

/// Returns `None` for the embedded store.
pub fn for_envoy(section: &EnvoySection, config: &Config) -> Result<Option<Store>, Error> {
    let Some(redis) = config.redis() else {
        return Ok(None);
    };

    if let Some(address) = service_address(section)? {
        return Ok(Some(Store::Service {
            name: redis.cluster.clone(),
            nodes: Endpoints::Nodes(Nodes::new([&address])),
        }));
    }

    let addresses = redis_addresses(section)?;
    let is_tls = addresses.iter().any(|address| address.is_tls);
    let connection = Connection {
        addresses: &addresses,
        is_cluster: section.store.is_redis_cluster(),
        ca_file: is_tls.then(|| section.ca_file_for_envoy().unwrap_or(DEFAULT_CA)),
        user: section.store.user.as_deref(),
        password_file: section.password_file_for_envoy(),
    };
    if connection.user().is_some() && connection.password_file.is_none() {
        return Err(Error::usage(
            "the Redis user needs a password. Put the password into a file, and specify that file as \
             envoy.store_password_file",
        ));
    }

    let link = connection.link(redis, Platform::OwnEnvoy);
    Ok(Some(Store::Link(link)))
}

/// Where Envoy finds the store service, if there is one.
pub fn service_address(section: &EnvoySection) -> Result<Option<Address>, Error> {
    let Some(service) = section.store.service else {
        return Ok(None);
    };

    let seen = section.seen_by_envoy.address.as_deref();
    verbatim(seen.unwrap_or(&service.to_string()), Protocol::Http).map(Some)
}

/// Where Envoy finds a Redis that it connects to itself.
pub fn redis_addresses(section: &EnvoySection) -> Result<Vec<Address>, Error> {
    let mut addresses = Vec::new();
    for url in &section.store.urls {
        let address = envoy_address(url).map_err(|why| Error::usage(format!("envoy.store: {why}")));
        addresses.push(address?);
    }
    if let Some(seen) = &section.seen_by_envoy.address {
        let seen = verbatim(seen, Protocol::Redis)?;
        addresses.truncate(1);
        for address in &mut addresses {
            address.host.clone_from(&seen.host);
            address.port = seen.port;
        }
    }
    Ok(addresses)
}

fn verbatim(text: &str, protocol: Protocol) -> Result<Address, Error> {
    Address::verbatim(text, protocol)
        .ok_or_else(|| Error::usage("envoy.seen_by_envoy.address: expected HOST:PORT"))
}
