//! The link: the internal listener and the two clusters through which the Wasm module, which can't
//! open a socket, reaches Redis.
//!
//! ```text
//! filter -> cluster redis-link -> listener redis_proxy -> cluster redis
//! ```

use std::fmt::Display;

use askama::Template;
use idempotency::config::RedisConfig;

use super::scalar::{Scalar, Seconds};
use super::socket::Nodes;
use super::tls::Tls;

/// `parts/framing.wat`, compiled.
const FRAMING: &str = include_str!("../../parts/framing.base64");

/// The internal listener and the two clusters that carry the filter's commands to Redis.
pub struct Link {
    pub platform: Platform,
    /// The plugin configuration's `store.redis.cluster`.
    pub name: String,
    /// How long `redis_proxy` waits for a reply.
    pub op_timeout: Seconds,
    pub topology: Topology,
    pub nodes: Nodes,
    pub login: Option<Login>,
    pub tls: Option<Tls>,
    /// Whether comments explain the address, the login and TLS as three steps.
    pub has_numbered_steps: bool,
}

/// Who writes the rest of Envoy's configuration. Beside the parts of another author, the link's
/// names have a prefix.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Platform {
    Envoy,
    /// The user, who may have a cluster `redis` already.
    OwnEnvoy,
    Istio,
    EnvoyGateway,
}

#[derive(Clone, Copy)]
pub enum Topology {
    /// One Redis.
    Single,
    /// One Redis, whose name Envoy resolves every second.
    Refreshed,
    /// A Redis Cluster, which Envoy finds from the nodes.
    Cluster { connect_timeout: Seconds },
}

/// How Envoy authenticates to Redis.
#[derive(Template)]
#[template(path = "blocks/link/login.yaml", escape = "none")]
pub struct Login {
    pub user: Option<Scalar>,
    pub password: Password,
}

/// Where Envoy finds the password.
pub enum Password {
    Variable(&'static str),
    File(Scalar),
}

#[derive(Template)]
#[template(path = "blocks/link/listener.yaml", escape = "none")]
struct ProxyListener<'a> {
    link: &'a Link,
}

#[derive(Template)]
#[template(path = "blocks/link/cluster.yaml", escape = "none")]
struct LinkCluster<'a> {
    link: &'a Link,
}

#[derive(Template)]
#[template(path = "blocks/link/redis.yaml", escape = "none")]
struct RedisCluster<'a> {
    link: &'a Link,
}

impl Link {
    pub fn new(platform: Platform, topology: Topology, nodes: Nodes) -> Self {
        Self {
            platform,
            name: format!("{}redis-link", platform.cluster_prefix()),
            op_timeout: Seconds::Short(0.1),
            topology,
            nodes,
            login: None,
            tls: None,
            has_numbered_steps: false,
        }
    }

    /// Creates a link with the cluster name that `store` expects, and a timeout below the store's
    /// own.
    pub fn from_config(store: &RedisConfig, topology: Topology, nodes: Nodes) -> Self {
        // The share of the store's timeout: below half, and a quarter in a Redis Cluster, where a
        // single shard may hang.
        let share = if matches!(topology, Topology::Cluster { .. }) {
            0.25
        } else {
            0.4
        };
        Self {
            name: store.cluster.clone(),
            op_timeout: Seconds::Short(store.timeout.as_secs_f64() * share),
            ..Self::new(Platform::Envoy, topology, nodes)
        }
    }

    /// The cluster to which the filter sends.
    pub fn cluster(&self) -> impl Display {
        LinkCluster { link: self }
    }

    /// The internal listener with `redis_proxy`.
    pub fn listener(&self) -> impl Display {
        ProxyListener { link: self }
    }

    /// The cluster of Redis itself.
    pub fn redis_cluster(&self) -> impl Display {
        RedisCluster { link: self }
    }
}

impl Topology {
    /// A Redis Cluster in Envoy's own network.
    pub const CLUSTER: Self = Self::Cluster {
        connect_timeout: Seconds::Short(0.1),
    };
}

impl Platform {
    fn listener_prefix(self) -> &'static str {
        if self == Self::Envoy {
            ""
        } else {
            "idempotency_"
        }
    }

    fn cluster_prefix(self) -> &'static str {
        if self == Self::Envoy {
            ""
        } else {
            "idempotency-"
        }
    }
}

/// The Wasm module that removes gRPC's framing from the link's messages, in base64.
#[must_use]
pub fn framing() -> String {
    FRAMING.trim_end().to_owned()
}
