//! Decides from the options how Envoy connects to the store.

use std::path::Path;

use envoy_templates::address::{Address, Protocol};
use envoy_templates::blocks::{Endpoints, Nodes, Platform, Store};
use idempotency::config::{Config, RedisConfig, StoreConfig};
use idempotency_protect::own::link::{self, Connection};
use idempotency_settings::envoy_address;

use super::args::{Args, Topology};
use crate::exit::Failure;
use crate::output::Output;

const DEFAULT_REDIS: &str = "127.0.0.1:6379";

/// Works out from the options how Envoy reaches the store. Returns `None` for the embedded store,
/// and for the native module, which has its own client.
pub fn from_args(
    args: &Args,
    config: &Config,
    is_native: bool,
    output: &Output,
) -> Result<Option<Store>, Failure> {
    let topology = if is_native {
        Topology::Embedded
    } else {
        topology(args, config)?
    };
    let service = store_service(args.store_service.as_deref(), config)?;

    let redis = match config.redis() {
        Some(redis) if !is_native => redis,
        _ => return Ok(None),
    };
    let store = match service {
        Some(address) => Store::Service {
            name: redis.cluster.clone(),
            nodes: Endpoints::Nodes(Nodes::new([&address])),
        },
        None => redis_store(args, redis, topology, output)?,
    };
    Ok(Some(store))
}

/// Describes Envoy's connection to Redis or to its HTTP gateway: addresses, login and TLS.
fn redis_store(
    args: &Args,
    redis: &RedisConfig,
    topology: Topology,
    output: &Output,
) -> Result<Store, Failure> {
    let has_gateway = redis.gateway.is_some();
    let addresses = store_addresses(args, has_gateway)?;
    let is_tls = args.tls || addresses.iter().any(|address| address.is_tls);
    let connection = Connection {
        addresses: &addresses,
        is_cluster: topology == Topology::RedisCluster,
        ca_file: is_tls.then(|| args.ca_file()),
        user: args.user.as_deref(),
        password_file: args.password_file.as_deref(),
    };
    check_login(args, &connection, output)?;

    let platform = if args.into.is_some() {
        Platform::OwnEnvoy
    } else {
        Platform::Envoy
    };
    if has_gateway {
        return Ok(Store::Gateway {
            name: redis.cluster.clone(),
            nodes: Nodes::new(&addresses),
            tls: connection.tls(platform),
        });
    }

    if !connection.is_cluster && addresses.len() > 1 {
        output.warn("--topology redis: Envoy sends each command to any of these addresses, so retries run again unless all lead to one Redis");
    }
    Ok(Store::Link(connection.link(redis, platform)))
}

/// Parses the addresses of `--redis`, or the default one. Fails if one contains a password.
fn store_addresses(args: &Args, has_gateway: bool) -> Result<Vec<Address>, Failure> {
    let addresses = if args.redis.is_empty() {
        vec![parse_address(DEFAULT_REDIS, has_gateway)?]
    } else {
        args.redis
            .iter()
            .map(|text| parse_address(text, has_gateway))
            .collect::<Result<Vec<_>, _>>()?
    };
    if addresses.iter().any(|address| address.password.is_some()) {
        return Err(Failure::usage(
            "--redis has a password, which doesn't belong in arguments or in Envoy's configuration: use --password-file",
        ));
    }

    Ok(addresses)
}

/// Fails for a user without a password, and warns of likely mistakes in the password file.
fn check_login(args: &Args, connection: &Connection<'_>, output: &Output) -> Result<(), Failure> {
    if connection.user().is_some() && connection.password_file.is_none() {
        return Err(Failure::usage("--redis has a user: add --password-file"));
    }

    let file = connection.password_file.map(Path::new);
    if let Some(file) = file.filter(|file| file.is_file()) {
        output.warn_of(link::describe_password_flaw(file));
        // `--into` validates its result, where a line break is an error.
        if args.into.is_none() {
            output.warn_of(link::describe_line_break(file));
        }
    }
    Ok(())
}

/// Returns the value of `--topology`, or infers it. Fails if it contradicts the configuration.
fn topology(args: &Args, config: &Config) -> Result<Topology, Failure> {
    let asked = args.topology;
    match (&config.store, asked) {
        (StoreConfig::SharedData(_), None | Some(Topology::Embedded)) => Ok(Topology::Embedded),
        (StoreConfig::Redis(_), None) if args.redis.len() > 1 => Ok(Topology::RedisCluster),
        (StoreConfig::Redis(_), None) => Ok(Topology::Redis),
        (StoreConfig::Redis(_), Some(topology @ (Topology::Redis | Topology::RedisCluster))) => {
            Ok(topology)
        }
        (StoreConfig::SharedData(_), Some(_)) => Err(Failure::usage(
            "the configuration's store is shared_data, and the topology asked for needs store.redis",
        )),
        (StoreConfig::Redis(_), Some(Topology::Embedded)) => Err(Failure::usage(
            "the configuration's store is redis, and the topology asked for needs store.shared_data",
        )),
    }
}

/// Parses `--store-service`, which is required with `store.redis.service` and refused without it.
fn store_service(given: Option<&str>, config: &Config) -> Result<Option<Address>, Failure> {
    const OPTION: &str = "--store-service";
    let has_service = config.redis().is_some_and(|redis| redis.service.is_some());

    let Some(text) = given else {
        if has_service {
            return Err(Failure::usage(format!(
                "the configuration has store.redis.service: add {OPTION} HOST:PORT"
            )));
        }
        return Ok(None);
    };
    if !has_service {
        return Err(Failure::usage(format!(
            "{OPTION} needs a configuration with store.redis.service: add `service: {{}}` under store.redis, or let `idempotency protect` do it"
        )));
    }

    let address = parse_http(OPTION, text)?;
    if address.is_tls {
        return Err(Failure::usage(format!(
            "{OPTION}: the store service has no TLS: give HOST:PORT"
        )));
    }
    Ok(Some(address))
}

fn parse_address(text: &str, is_gateway: bool) -> Result<Address, Failure> {
    if !is_gateway {
        return redis_address(text);
    }
    match Address::verbatim(text, Protocol::Http) {
        Some(address) => Ok(address),
        None => parse_http("--redis", text),
    }
}

pub fn redis_address(text: &str) -> Result<Address, Failure> {
    match Address::verbatim(text, Protocol::Redis) {
        Some(address) => Ok(address),
        None => envoy_address(text).map_err(|why| Failure::usage(format!("--redis: {why}"))),
    }
}

pub fn parse_http(option: &str, text: &str) -> Result<Address, Failure> {
    Address::parse_http(text).map_err(|why| Failure::usage(format!("{option}: {why}")))
}
