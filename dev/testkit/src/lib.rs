//! Fixtures for tests, demos and benchmarks: real Envoy and Redis, a recording upstream, and
//! byte-exact clients.

#![allow(
    clippy::disallowed_names,
    clippy::disallowed_methods,
    clippy::new_without_default,
    clippy::should_implement_trait,
    reason = "real processes run in real time; tests need no more than `new` and `next`"
)]

pub mod alerts;
pub mod cli;
pub mod client;
pub mod differential;
pub mod envoy;
pub mod files;
pub mod merge;
pub mod mesh;
mod net;
pub mod process;
pub mod prometheus;
pub mod provided;
pub mod redis_store;
mod stores;
pub mod storm;
mod upstream;
pub mod wait;

use serde_json::{Value, json};
use uuid::Uuid;

pub use self::cli::{config_cases, console, exit, findings, manifests, operator, scratch, verify};
pub use self::client::grpc;
pub use self::envoy::{
    credentials, deployment, execution, link, native, retrying_shop, shipped, table, unusual,
};
pub use self::mesh::mesh_site;
pub use self::net::{port, relay, tls, wire};
pub use self::stores::{
    gateway, hints, postgres, record, redis, redis_cluster, replicated, service_stream,
    store_service,
};
pub use self::upstream::{fake_service, frames, raw_service};

pub use client::{
    Client, ClientError, H1, H2, H2Stream, Pending, Protocol, Request, Response, burst, refusal,
    send_once,
};
pub use console::Console;
pub use deployment::{
    Deployment, HeldRequest, Store, ask, ask_until_decided, assert_replayed, assert_runs_once,
    begin, first_payment, linked, new_payment, on_redis, retry_until,
};
pub use envoy::shipped::{documents_of, move_cluster, replace_text, shipped};
pub use envoy::{BodyWay, Envoy, FilterSpec, ListenerSpec, Wasm};
pub use envoy_templates as configuration;
pub use execution::{
    default_routes, execution_cluster, execution_listener, with_changed_execution,
    with_direct_execution, with_execution,
};
pub use fake_service::{Barrier, Behaviour, FakeService, Reply, Seen};
pub use gateway::{TOKEN, Upstash, Webdis, with_gateway};
pub use link::{Pace, linked_to_cluster, with_changed_link, with_direct_link, with_link};
pub use merge::deep_merge;
pub use operator::Operator;
pub use port::{Port, Server};
pub use postgres::Postgres;
pub use process::Process;
pub use raw_service::{End, RawReply, RawService};
pub use redis::{Redis, RedisServer};
pub use redis_cluster::RedisCluster;
pub use relay::{Damage, Relay};
pub use service_stream::ServiceStream;
pub use simulation::{Rng, fake_cas, reference};
pub use store_service::StoreService;
pub use tls::Tls;
pub use wait::{PATIENCE, START_PATIENCE, all_at_once, eventually, poll_until, wait_until};
pub use wire::{Direction, Speed, Wire};

/// A key no other test uses, in the form of a UUID.
pub fn unique_key() -> String {
    Uuid::new_v4().to_string()
}

/// The smallest useful plugin configuration: the embedded store and one rule for every POST and
/// PATCH.
pub fn default_plugin() -> Value {
    json!({
        "store": {"shared_data": {}},
        "rules": [{
            "name": "payments",
            "match": {"methods": ["POST", "PATCH"], "path": {"prefix": "/"}},
            "scope": [{"header": "x-account-id"}]
        }]
    })
}

/// The default configuration with `rule_patch` merged into its rule.
pub fn plugin_with(rule_patch: Value) -> Value {
    let mut plugin = default_plugin();
    deep_merge(&mut plugin["rules"][0], &rule_patch);
    plugin
}

/// A rule with these settings for each POST whose path begins with its name.
pub fn rule_for(name: &str, mut settings: Value) -> Value {
    settings["name"] = json!(name);
    settings["match"] = json!({"methods": ["POST"], "path": {"prefix": format!("/{name}")}});
    plugin_with(settings)["rules"][0].take()
}
