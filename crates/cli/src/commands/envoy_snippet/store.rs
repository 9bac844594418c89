//! Envoy's way to the records, from the options.

use std::path::Path;

use envoy_config::address::{Address, Protocol};
use envoy_config::blocks::{
    self, Endpoints, Link, Login, Nodes, Password, Peer, Platform, Scalar, Store, Tls,
};
use idempotency::config::{Config, RedisConfig, StoreConfig};
use idempotency_manifest as manifest;
use idempotency_options::envoy_address;
use idempotency_transport::{password_flaw, read_password};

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
    let login = login(args, &addresses, output)?;

    let is_tls = args.tls || addresses.iter().any(|address| address.is_tls);
    let nodes = Nodes::new(&addresses);
    let tls = is_tls.then(|| Tls::new(Peer::Store, &nodes.sockets, Scalar::quoted(args.ca_file())));
    if has_gateway {
        return Ok(Store::Gateway {
            name: redis.cluster.clone(),
            nodes,
            tls,
        });
    }

    let is_cluster = topology == Topology::RedisCluster;
    if !is_cluster && addresses.len() > 1 {
        output.warn("--topology redis: Envoy sends each command to any of these addresses, so retries run again unless all lead to one Redis");
    }
    let topology = if is_cluster {
        blocks::Topology::CLUSTER
    } else {
        blocks::Topology::Single
    };
    let platform = if args.into.is_some() {
        Platform::OwnEnvoy
    } else {
        Platform::Envoy
    };
    Ok(Store::Link(Link {
        platform,
        login,
        tls,
        ..Link::from_config(redis, topology, nodes)
    }))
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

/// Builds the login from `--password-file`, and the user of `--user` or of an address.
fn login(args: &Args, addresses: &[Address], output: &Output) -> Result<Option<Login>, Failure> {
    let user = args
        .user
        .as_deref()
        .or_else(|| addresses.iter().find_map(|address| address.user.as_deref()));

    let Some(file) = &args.password_file else {
        if user.is_some() {
            return Err(Failure::usage("--redis has a user: add --password-file"));
        }
        return Ok(None);
    };

    warn_of_flaws(file, output);
    Ok(Some(Login {
        user: user.map(Scalar::quoted),
        password: Password::File(Scalar::quoted(file)),
    }))
}

/// Warns of likely mistakes in the password file. Envoy sends the whole file as the password, and
/// has no setting to trim it.
fn warn_of_flaws(file: &str, output: &Output) {
    let path = Path::new(file);
    if !path.is_file() {
        return;
    }

    if let Ok(password) = read_password(path)
        && let Some(flaw) = password_flaw(&password, Some(path))
    {
        output.warn(&format!("{flaw}, and Envoy sends it to Redis as it is. Unless that is the password, correct the file"));
    }
    if manifest::limits::read(path).is_ok_and(|password| password.ends_with(b"\n")) {
        let quoted = shlex::try_quote(file).unwrap_or(file.into());
        output.warn(&format!("{file} ends with a line break, which Envoy sends as a part of the password, so Redis will refuse it: \
             run `password=$(tr -d '\\r\\n' < {quoted}) && printf %s \"$password\" > {quoted}`"));
    }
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
            "{OPTION} needs a configuration with store.redis.service"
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

fn parse_http(option: &str, text: &str) -> Result<Address, Failure> {
    Address::parse_http(text).map_err(|why| Failure::usage(format!("{option}: {why}")))
}
