//! Warns of options that have no effect, and of what the user must still add to the printed parts.

use envoy_templates::address::Address;
use envoy_templates::blocks::Store;
use envoy_templates::snippet;
use idempotency::config::Config;

use super::args::{Args, Topology};
use crate::output::Output;

/// Warns of each given option that has no effect with this store. `store` is `None` if Envoy needs
/// no connection to one.
pub fn warn_of_unused_options(
    args: &Args,
    store: Option<&Store>,
    is_native: bool,
    upstream: &Address,
    output: &Output,
) {
    // What this kind of store can use, whether or not it was given. A link is Envoy's own
    // connection to Redis.
    let (has_address, has_login, has_tls) = match store {
        Some(Store::Link(link)) => (true, true, link.tls.is_some()),
        Some(Store::Gateway { tls, .. }) => (true, false, tls.is_some()),
        Some(Store::Service { .. }) | None => (false, false, false),
    };
    let why = match store {
        Some(Store::Gateway { .. }) => "the store is an HTTP gateway",
        Some(Store::Link(_) | Store::Service { .. }) => "no connection has TLS",
        None if is_native => "the native module takes its store from the configuration",
        None => "the records are in Envoy's memory",
    };

    let has_nodes = args.topology == Some(Topology::RedisCluster)
        || (is_native && args.topology == Some(Topology::Redis));
    let unused = [
        ("--redis", !args.redis.is_empty() && !has_address),
        ("--tls", args.tls && !has_address),
        (
            "--password-file",
            args.password_file.is_some() && !has_login,
        ),
        ("--user", args.user.is_some() && !has_login),
        ("--topology", has_nodes && !has_login),
        ("--ca", args.ca.is_some() && !has_tls && !upstream.is_tls),
    ];

    for (flag, is_unused) in unused {
        if is_unused {
            output.warn(&format!("{flag} has no effect: {why}"));
        }
    }
}

/// Warns of what the user must add to a snippet, which knows neither the user's routes nor their
/// clusters.
pub fn warn_of_missing_parts(args: &Args, config: &Config, output: &Output) {
    if snippet::has_direct_rule(config) && !args.whole {
        output
            .warn("detached_direct also needs a change of the service's cluster: --whole shows it");
    }
    if config.protects_grpc() && !args.whole {
        eprintln!("note: gRPC also needs HTTP/2 in the service's cluster: --whole shows it");
    }
}
