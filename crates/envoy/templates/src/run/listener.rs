//! The listeners of `run`.
//!
//! The listener for clients has two filter chains, chosen by the peer's address: one for trusted
//! peers and one for all others. Envoy itself trusts no peer. Otherwise the scheme and
//! `x-envoy-external-address` would follow the peer's headers, and with them fingerprints and
//! scopes. So a trusted peer's `x-forwarded-for` and `x-forwarded-proto` pass Envoy and the filter
//! under other names, and the service's cluster puts them back.
//!
//! Only the filter knows which spellings of a path a rule covers. So `jwt_authn` verifies tokens
//! and refuses nothing, and the filter answers the 401. For the same reason, `transparent` chooses
//! the route without a time limit after the filter, by its verdict in the filter state. A request
//! with a safe method has a route that disables the module. So no filter of `run` may change a
//! method.

use std::collections::BTreeSet;
use std::fmt::Display;

use askama::Template;
use idempotency::config::{Config, ScopePart};
use ipnet::IpNet;

use super::Run;
use super::headers::{header_names, is_plain_name};
use super::routes::NO_HOST;
use crate::blocks::{Execution, HttpFilter, LogFormat, Routes, Scalar, Seconds, Socket};
use crate::limits::{MAX_HEADERS, buffer_limit};
use crate::scope_parts;

const LOOPBACK: [&str; 2] = ["127.0.0.0/8", "::1/128"];

/// The peers whose forwarding headers reach the service.
#[derive(Clone, Default)]
pub enum Trust {
    /// The user has not chosen: loopback is trusted, and other peers keep only the forwarding
    /// headers that a rule reads.
    #[default]
    Unstated,
    LoopbackAnd(Vec<IpNet>),
    Nobody,
}

impl Trust {
    pub const fn has_proxies(&self) -> bool {
        matches!(self, Self::LoopbackAnd(_))
    }
}

#[derive(Template)]
#[template(path = "run/listener.yaml", escape = "none")]
struct Ingress<'a> {
    address: Socket,
    buffer_limit: u64,
    chains: Vec<Chain<'a>>,
}

/// How the connections of some peers are served.
#[derive(Template)]
#[template(path = "run/chain.yaml", escape = "none")]
struct Chain<'a> {
    run: &'a Run,
    peers: Peers<'a>,
    filter: &'a str,
    routes: &'a Routes,
}

/// The peers of one filter chain. `kept` names the forwarding headers that untrusted peers may
/// still send.
enum Peers<'a> {
    Trusted(BTreeSet<IpNet>),
    Others { kept: BTreeSet<&'a str> },
}

/// Builds the listener for clients, with one filter chain for the trusted peers, if there are any,
/// and one for all others.
pub fn ingress<'a>(run: &'a Run, filter: &'a str, routes: &'a Routes) -> impl Display + use<'a> {
    let none_kept = Peers::Others {
        kept: BTreeSet::new(),
    };
    let peer_groups = match &run.trust {
        Trust::Unstated => vec![
            loopback_and(&[]),
            Peers::Others {
                kept: forwarded_names(&run.config),
            },
        ],
        Trust::LoopbackAnd(ranges) => vec![loopback_and(ranges), none_kept],
        Trust::Nobody => vec![none_kept],
    };

    let chains = peer_groups
        .into_iter()
        .map(|peers| Chain {
            run,
            peers,
            filter,
            routes,
        })
        .collect();

    Ingress {
        address: run.listen.into(),
        buffer_limit: buffer_limit(&run.config),
        chains,
    }
}

/// Trusts the peers on this machine and in these ranges.
fn loopback_and<'a>(ranges: &[IpNet]) -> Peers<'a> {
    let loopback = LOOPBACK.iter().filter_map(|range| range.parse().ok());
    Peers::Trusted(ranges.iter().map(IpNet::trunc).chain(loopback).collect())
}

/// The listener for detached requests. It is always there, because a change of the configuration
/// may add a detached rule.
pub fn execution(run: &Run, routes: Routes) -> Execution {
    Execution {
        idle_timeout: Seconds::Millis(run.idle_timeout),
        log_format: LogFormat::Json,
        routes,
        has_retry_guard: false,
        // Calls reach the service over HTTP/2, where a 204 or 304 can go on after its head. On the
        // hop it has ended by then, so its reset would hit the connection's next request. A reload
        // can't add the first rule for calls.
        keeps_connections: !run.config.protects_grpc(),
        // These two only change a request's headers, before any filter sees them.
        vouched: vec![
            "early_header_mutation_extensions".to_owned(),
            "ignore_http_11_upgrade".to_owned(),
        ],
        ..Execution::default()
    }
}

/// Whether only a trusted peer may send this header. Envoy itself sets those with the peer's
/// address and protocol.
fn needs_trust(name: &str) -> bool {
    let name = name.replace('_', "-");
    let is_forwarded =
        name.starts_with("x-forwarded-") || ["forwarded", "x-real-ip"].contains(&&*name);
    is_forwarded && !["x-forwarded-for", "x-forwarded-proto"].contains(&&*name)
}

/// Lists the common forwarding headers, whose presence reveals a proxy in front, except those in
/// `kept`.
fn usual_names(kept: &BTreeSet<&str>) -> impl Iterator<Item = &'static str> {
    let usual = [
        "x-forwarded-for",
        "x-forwarded-proto",
        "x-forwarded-host",
        "forwarded",
        "x-real-ip",
    ];
    usual.into_iter().filter(|name| !kept.contains(name))
}

/// Whether a scope has `x-forwarded-for`, in which Envoy puts the peer's address.
pub fn has_peer_as_caller(config: &Config) -> bool {
    config
        .active_rules()
        .flat_map(scope_parts)
        .any(|part| matches!(part, ScopePart::Header(name) if name == "x-forwarded-for"))
}

/// The forwarding headers that rules read, such as `x-forwarded-user` of an authenticating proxy.
pub fn forwarded_names(config: &Config) -> BTreeSet<&str> {
    config
        .active_rules()
        .flat_map(header_names)
        .filter(|name| needs_trust(name) && is_plain_name(name))
        .collect()
}
