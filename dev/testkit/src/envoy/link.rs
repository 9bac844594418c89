//! Adds the shipped Redis link to a test's Envoy.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::configuration::blocks::{Link, Nodes, Platform, Topology};
use crate::envoy::Builder;
use crate::merge::{deep_merge, parse_yaml};

/// The store's total timeout and `redis_proxy`'s per-command timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    pub timeout: &'static str,
    pub op_timeout: &'static str,
}

impl Pace {
    /// Tolerates a busy machine. For leases of 32 s or more.
    pub const PATIENT: Pace = Pace {
        timeout: "8s",
        op_timeout: "3s",
    };
    /// For leases of 4.8 s or more.
    pub const STEADY: Pace = Pace {
        timeout: "1200ms",
        op_timeout: "0.5s",
    };
    /// For leases of 1.6 s or more.
    pub const BRISK: Pace = Pace {
        timeout: "400ms",
        op_timeout: "0.15s",
    };
    /// A 4:1 ratio, as in envoy/redis-cluster.yaml. For leases of 3.2 s or more.
    pub const CLUSTER: Pace = Pace {
        timeout: "800ms",
        op_timeout: "0.2s",
    };
}

/// Adds the link to an Envoy: a listener and two clusters. `patch` changes parts of it by name:
/// `proxy`, `link_cluster`, `redis_cluster`; and `settings`, those of `redis_proxy`.
pub fn with_link(builder: Builder, redis: SocketAddr, patch: &Value) -> Builder {
    with_changed_link(builder, redis, |name, part| {
        if let Some(change) = patch.get(name) {
            deep_merge(part, change);
        }
        if let ("proxy", Some(settings)) = (name, patch.get("settings")) {
            deep_merge(
                &mut part["filter_chains"][0]["filters"][0]["typed_config"]["settings"],
                settings,
            );
        }
    })
}

/// Like `with_link`, but `change` edits each part, including its arrays.
pub fn with_changed_link(
    builder: Builder,
    redis: SocketAddr,
    change: impl Fn(&str, &mut Value),
) -> Builder {
    with_parts(builder, &link(Topology::Single, &[redis]), change)
}

/// Adds a link that connects directly to Redis, without `redis_proxy`.
pub fn with_direct_link(builder: Builder, name: &str, redis: SocketAddr) -> Builder {
    let mut cluster = parse_yaml(&link(Topology::Single, &[redis]).cluster().to_string());
    cluster["name"] = json!(name);
    cluster["load_assignment"]["cluster_name"] = json!(name);
    cluster["load_assignment"]["endpoints"] = crate::envoy::config::endpoints(&[redis]);
    builder.extra_cluster(cluster)
}

/// Adds a link to a Redis Cluster with these seed nodes.
pub fn linked_to_cluster(builder: Builder, nodes: &[SocketAddr], pace: Pace) -> Builder {
    with_parts(builder, &link(Topology::CLUSTER, nodes), |name, part| {
        if name == "proxy" {
            let settings = &mut part["filter_chains"][0]["filters"][0]["typed_config"]["settings"];
            settings["op_timeout"] = json!(pace.op_timeout);
        }
        if name == "redis_cluster" {
            // The shipped 0.1 s is short for a busy machine.
            part["connect_timeout"] = json!("1s");
            // An Envoy that is ready then knows the slots.
            part["wait_for_warm_on_init"] = json!(true);
        }
    })
}

fn with_parts(mut builder: Builder, link: &Link, change: impl Fn(&str, &mut Value)) -> Builder {
    for (name, text) in [
        ("proxy", link.listener().to_string()),
        ("link_cluster", link.cluster().to_string()),
        ("redis_cluster", link.redis_cluster().to_string()),
    ] {
        let mut part = parse_yaml(&text);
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
    let mut listener = parse_yaml(&link(Topology::Single, &[]).listener().to_string());
    let address = json!({"socket_address": {"address": "127.0.0.1", "port_value": port}});
    deep_merge(
        &mut listener,
        &json!({"name": "proxy_on_port", "internal_listener": null, "address": address}),
    );
    listener
}

fn link(topology: Topology, redis: &[SocketAddr]) -> Link {
    Link::new(Platform::Envoy, topology, Nodes::new(redis.iter().copied()))
}
