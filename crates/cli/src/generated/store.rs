//! Decides how Envoy connects to the store, from the section `envoy`.

use envoy_config::address::{Address, Protocol};
use envoy_config::blocks::{Endpoints, Nodes, Platform, Store};
use idempotency::config::Config;
use idempotency_options::{EnvoySection, envoy_address};

use crate::exit::Failure;
use crate::generated::link::{Connection, DEFAULT_CA};

/// Returns `None` for the embedded store.
pub fn for_envoy(section: &EnvoySection, config: &Config) -> Result<Option<Store>, Failure> {
    let Some(redis) = config.redis() else {
        return Ok(None);
    };
    let seen_address = section.seen_by_envoy.address.as_deref();

    if let Some(service) = section.store.service {
        let address = verbatim(seen_address.unwrap_or(&service.to_string()), Protocol::Http)?;
        return Ok(Some(Store::Service {
            name: redis.cluster.clone(),
            nodes: Endpoints::Nodes(Nodes::new([&address])),
        }));
    }

    let mut addresses = Vec::new();
    for url in &section.store.urls {
        let address =
            envoy_address(url).map_err(|why| Failure::usage(format!("envoy.store: {why}")));
        addresses.push(address?);
    }
    if let Some(seen) = seen_address {
        let seen = verbatim(seen, Protocol::Redis)?;
        addresses.truncate(1);
        for address in &mut addresses {
            address.host.clone_from(&seen.host);
            address.port = seen.port;
        }
    }

    let is_tls = addresses.iter().any(|address| address.is_tls);
    let connection = Connection {
        addresses: &addresses,
        is_cluster: section.store.is_redis_cluster(),
        ca_file: is_tls.then(|| section.ca_file_for_envoy().unwrap_or(DEFAULT_CA)),
        user: section.store.user.as_deref(),
        password_file: section.password_file_for_envoy(),
    };
    if connection.user().is_some() && connection.password_file.is_none() {
        return Err(Failure::usage(
            "the Redis user needs a password. Put the password into a file, and specify that file as \
             envoy.store_password_file",
        ));
    }

    let link = connection.link(redis, Platform::OwnEnvoy);
    Ok(Some(Store::Link(link)))
}

fn verbatim(text: &str, protocol: Protocol) -> Result<Address, Failure> {
    Address::verbatim(text, protocol)
        .ok_or_else(|| Failure::usage("envoy.seen_by_envoy.address: expected HOST:PORT"))
}
