//! Takes the store from the section `envoy`, as `protect` does. Flags may only repeat it.

use std::path::Path;

use envoy_templates::address::Address;
use envoy_templates::blocks::{Platform, Store};
use envoy_yaml::{Loaded, is_same_place};
use idempotency::config::Config;
use idempotency_protect::own::link::DEFAULT_CA;
use idempotency_protect::own::password::check_password_file;
use idempotency_protect::own::store::{
    KEY_PREFIX_ADVICE, for_envoy, redis_addresses, service_address,
};
use idempotency_settings::{Completed, ConfigFile, EnvoySection};

use super::args::{Args, Topology};
use super::destination;
use super::store::{parse_http, redis_address};
use crate::exit::Failure;
use crate::output::Output;

/// Takes the section out of the file. Returns `None` if it has none, or if `--redis` replaces its
/// embedded store.
pub fn take(args: &Args, file: &mut ConfigFile) -> Result<Option<EnvoySection>, Failure> {
    let Some(mut section) = file.envoy.take() else {
        return Ok(None);
    };
    if section.store.is_embedded() && !args.redis.is_empty() {
        eprintln!("note: the field `envoy` is left out, and --redis replaces its embedded store");
        return Ok(None);
    }

    let store = &section.store;
    let secrets = [&store.password_file, &store.ca_file, &store.token_file];
    for written in secrets.into_iter().flatten() {
        destination::check_is_not_output(args, &section.path(written))?;
    }

    keep_spelling_of_paths(args, &mut section);
    if let Some((flag, setting)) = find_contradiction(args, &section)? {
        return Err(Failure::usage(format!(
            "{flag} contradicts envoy.{setting} in {}. With another store, retries of earlier requests run again\n  -> leave out \
             {flag}, because the command reads the store from that file. If Envoy needs another address or path than \
             this command, set it under envoy.seen_by_envoy",
            file.file.name
        )));
    }

    eprintln!(
        "note: apart from its store, the field `envoy` is left out: only `idempotency protect` reads the rest"
    );
    if section.store.service.is_some() {
        eprintln!("note: Envoy reaches this store through `serve-store`. {KEY_PREFIX_ADVICE}");
    }
    Ok(Some(section))
}

/// Loads the configuration that the filter gets.
pub fn load(section: &EnvoySection, file: &ConfigFile, output: &Output) -> Result<Loaded, Failure> {
    let Completed { json, config, .. } = section
        .load(&file.plugin)
        .map_err(|errors| file.describe_errors(&errors))?;

    output.warn_of(&check_password_file(section)?);
    Ok(Loaded { json, config })
}

/// How Envoy reaches the store. Returns `None` for the embedded store.
pub fn store(
    args: &Args,
    section: &EnvoySection,
    config: &Config,
) -> Result<Option<Store>, Failure> {
    let mut store = for_envoy(section, config)?;

    if let Some(Store::Link(link)) = &mut store
        && args.into.is_none()
    {
        link.platform = Platform::Envoy;
    }
    Ok(store)
}

/// A flag may name a file of the section by another path, which is then the one for Envoy.
fn keep_spelling_of_paths(args: &Args, section: &mut EnvoySection) {
    let is_same_file = |flag: &Option<String>, written: &Option<String>| {
        let both = flag.as_ref().zip(written.as_ref());
        both.is_some_and(|(flag, written)| is_same_place(Path::new(flag), &section.path(written)))
    };
    let has_same_password = is_same_file(&args.password_file, &section.store.password_file);
    let has_same_ca = is_same_file(&args.ca, &section.store.ca_file);

    let seen = &mut section.seen_by_envoy;
    if has_same_password {
        seen.store_password_file.clone_from(&args.password_file);
    }
    if has_same_ca {
        seen.redis_ca.clone_from(&args.ca);
    }
}

/// Returns the first flag that says something else than the section, and the setting that it
/// contradicts.
fn find_contradiction(
    args: &Args,
    section: &EnvoySection,
) -> Result<Option<(&'static str, &'static str)>, Failure> {
    let store = &section.store;
    let is_direct = store.is_reached_directly();
    let nodes = if is_direct {
        redis_addresses(section)?
    } else {
        Vec::new()
    };
    let user_of_url = nodes.iter().find_map(|node| node.user.as_deref());
    let user = store.user.as_deref().or(user_of_url);

    for text in &args.redis {
        let given = redis_address(text)?;
        let is_known = nodes.iter().any(|node| is_same_server(node, &given))
            && (!given.is_tls || store.is_tls())
            && !differs(given.user.as_deref(), user)
            && given.password.is_none();
        if !is_known {
            let has_service = store.service.is_some();
            let setting = if has_service {
                "store_service"
            } else {
                "store"
            };
            return Ok(Some(("--redis", setting)));
        }
    }
    if let Some(text) = &args.store_service {
        let given = parse_http("--store-service", text)?;
        let service = service_address(section)?;
        if given.is_tls || !service.is_some_and(|service| is_same_server(&service, &given)) {
            return Ok(Some(("--store-service", "store_service")));
        }
    }

    let topology = if store.is_embedded() {
        Topology::Embedded
    } else if store.is_redis_cluster() {
        Topology::RedisCluster
    } else {
        Topology::Redis
    };
    if differs(args.topology, Some(topology)) {
        return Ok(Some(("--topology", "store")));
    }
    // The other flags then have no effect, and get a warning.
    if !is_direct {
        return Ok(None);
    }

    let ca_file = section.ca_file_for_envoy().unwrap_or(DEFAULT_CA);
    let is_ca_for_redis = store.is_tls() && !super::parse_upstream(&args.upstream)?.is_tls;
    let password_file = section.password_file_for_envoy();
    Ok(if args.tls && !store.is_tls() {
        Some(("--tls", "store"))
    } else if is_ca_for_redis && differs(args.ca.as_deref(), Some(ca_file)) {
        Some(("--ca", "redis_ca"))
    } else if differs(args.user.as_deref(), user) {
        Some(("--user", "redis_user"))
    } else if differs(args.password_file.as_deref(), password_file) {
        Some(("--password-file", "store_password_file"))
    } else {
        None
    })
}

fn differs<T: PartialEq + Copy>(flag: Option<T>, setting: Option<T>) -> bool {
    flag.is_some() && flag != setting
}

fn is_same_server(left: &Address, right: &Address) -> bool {
    left.host.eq_ignore_ascii_case(&right.host) && left.port == right.port
}
