//! Adds the shipped Redis link to a test's Envoy.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::configuration::{LINK, Parts, REDIS_CLUSTER};
use super::envoy::{Builder, Wasm};
use super::merge::{deep_merge, value_of};

/// The parts of the link, by the names that patches have.
const PARTS: [(&str, &str); 3] =
    [("proxy", "proxy_listener"), ("link_cluster", "link_cluster"), ("redis_cluster", "redis_cluster")];

/// The store's total timeout and `redis_proxy`'s per-command timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    pub timeout: &'static str,
    pub op_timeout: &'static str,
}

impl Pace {
    /// Tolerates a busy machine. For leases of 32 s or more.
    pub const PATIENT: Pace = Pace { timeout: "8s", op_timeout: "3s" };
    /// For leases of 4.8 s or more.
    pub const STEADY: Pace = Pace { timeout: "1200ms", op_timeout: "0.5s" };
    /// For leases of 1.6 s or more.
    pub const BRISK: Pace = Pace { timeout: "400ms", op_timeout: "0.15s" };
    /// A 4:1 ratio, as in envoy/redis-cluster.yaml. For leases of 3.2 s or more.
    pub const CLUSTER: Pace = Pace { timeout: "800ms", op_timeout: "0.2s" };
}

/// Adds the link to an Envoy: a listener and two clusters. `patch` changes parts of it by name: `proxy`, `link_cluster`,
/// `redis_cluster`; and `settings`, those of `redis_proxy`.
pub fn with_link(builder: Builder, redis: SocketAddr, patch: &Value) -> Builder {
    with_changed_link(builder, redis, |name, part| {
        if let Some(change) = patch.get(name) {
            deep_merge(part, change);
        }
        if let ("proxy", Some(settings)) = (name, patch.get("settings")) {
            deep_merge(&mut part["filter_chains"][0]["filters"][0]["typed_config"]["settings"], settings);
        }
    })
}

/// Like `with_link`, but `change` edits each part, including its arrays.
pub fn with_changed_link(builder: Builder, redis: SocketAddr, change: impl Fn(&str, &mut Value)) -> Builder {
    with_parts(builder, &parts(&[LINK], &[redis]), change)
}

/// Adds a link that connects directly to Redis, without `redis_proxy`.
pub fn with_direct_link(builder: Builder, name: &str, redis: SocketAddr) -> Builder {
    let mut cluster = value_of(&parts(&[LINK], &[redis]).text("link_cluster"));
    cluster["name"] = json!(name);
    cluster["load_assignment"]["cluster_name"] = json!(name);
    cluster["load_assignment"]["endpoints"] = crate::envoy::config::endpoints(&[redis]);
    builder.extra_cluster(cluster)
}

/// Adds a link to a Redis Cluster with these seed nodes.
pub fn linked_to_cluster(builder: Builder, nodes: &[SocketAddr], pace: Pace) -> Builder {
    let mut parts = parts(&[LINK, REDIS_CLUSTER], nodes);
    parts.set("op_timeout", pace.op_timeout);
    with_parts(builder, &parts, |name, part| {
        if name == "redis_cluster" {
            // The shipped 0.1 s is short for a busy machine.
            part["connect_timeout"] = json!("1s");
            // An Envoy that is ready then knows the slots.
            part["wait_for_warm_on_init"] = json!(true);
        }
    })
}

fn with_parts(mut builder: Builder, parts: &Parts, change: impl Fn(&str, &mut Value)) -> Builder {
    for (name, part) in PARTS {
        let mut part = value_of(&parts.text(part));
        change(name, &mut part);
        builder = match name {
            "proxy" => builder.extra_listener(part),
            _ => builder.extra_cluster(part),
        };
    }
    builder.internal_listeners()
}

/// The link's `redis_proxy` on a port, so that a test can send it what the filter would.
pub fn proxy_on_port(port: u16) -> Value {
    let mut listener = value_of(&parts(&[LINK], &[]).text("proxy_listener"));
    let address = json!({"socket_address": {"address": "127.0.0.1", "port_value": port}});
    deep_merge(
        &mut listener,
        &json!({"name": "proxy_on_port", "internal_listener": null, "address": address}),
    );
    listener
}

fn parts(files: &[&'static str], redis: &[SocketAddr]) -> Parts {
    let mut parts = Parts::new(files);
    parts.set("module", format!("{:?}", Wasm::Dist.path()));
    let mut endpoints = Vec::new();
    for addr in redis {
        parts.set("redis_host", addr.ip().to_string()).set("redis_port", addr.port().to_string());
        endpoints.push(parts.text("redis_endpoint"));
    }
    parts.set("redis_endpoints", endpoints.join("\n"));
    parts
}
