//! Fills in the parts of Envoy's configuration that `envoy-snippet` and `run` have in common.

use std::time::Duration;

use crate::{GRPC, Parts};
use idempotency::config::{Config, RedisConfig};

use crate::address::Address;

/// The listener's buffer for a request, unless a rule needs more.
const USUAL_BUFFER_BYTES: u64 = 2_097_152;
/// Envoy's default for the window of an HTTP/2 stream, and the largest that the protocol has.
const HTTP2_WINDOWS: (u64, u64) = (16 << 20, (1 << 31) - 1);

/// How Envoy authenticates to Redis.
pub struct Login<'a> {
    pub user: Option<&'a str>,
    /// The field of Envoy's `DataSource` that leads to the password.
    pub source: String,
}

/// Sets the service's address. With TLS, its certificate must come from an authority in the file `ca`.
pub fn set_upstream(parts: &mut Parts, upstream: &Address, ca: &str) {
    parts.set("upstream_host", host(upstream)).set("upstream_port", upstream.port.to_string());
    parts.set("upstream_type", cluster_type([upstream]));
    if upstream.is_tls {
        parts.set("upstream_sni", sni([upstream])).set("upstream_name_type", name_type(upstream));
        parts.set("upstream_ca", format!("{ca:?}"));
        parts.set("upstream_authority", format!("{:?}", upstream.authority()));
        parts.choose("upstream_tls", "verified_upstream").choose("host_rewrite", "own_host");
    }
}

/// The route times out just before the filter would, and so tells it how the execution ended.
pub fn route_timeout(execute_timeout: Duration) -> Duration {
    execute_timeout - (execute_timeout / 10).min(Duration::from_millis(100))
}

/// Gives gRPC calls a route and an HTTP/2 cluster of their own. Call it when all else about the service is set.
pub fn with_grpc(parts: Parts, config: &Config) -> Parts {
    let mut parts = parts.with(GRPC);
    let mut second = parts.clone();
    second.choose("upstream_name", "grpc_name").choose("upstream_protocol", "http2");
    parts.set("grpc_cluster", second.text("payments"));
    let (buffer, (usual, largest)) = (buffer_limit(config), HTTP2_WINDOWS);
    if buffer > usual {
        parts.set("window", buffer.min(largest).to_string()).choose("http2_window", "large_window");
    }
    parts
}

/// Sets the addresses of Redis. With a file `ca`, Envoy uses TLS and trusts the authorities in it.
pub fn set_redis(parts: &mut Parts, addresses: &[Address], login: Option<Login<'_>>, ca: Option<&str>) {
    let endpoints = for_each_node(parts, addresses, "redis_endpoint");
    parts.set("redis_endpoints", endpoints);
    set_certified_names(parts, addresses);
    parts.set("redis_type", cluster_type(addresses));
    if let Some(Login { user, source }) = login {
        let user = user.map(|user| format!("auth_username: {{ inline_string: {user:?} }}"));
        parts.set("auth_username", user.unwrap_or_default()).set("password", source);
        parts.choose("redis_auth", "auth");
    }
    if let Some(ca) = ca {
        parts.set("sni", sni(addresses)).set("ca", format!("{ca:?}")).choose("redis_tls", "tls");
    }
}

/// Puts the cluster of the store service in the place of the link.
pub fn set_store_service(parts: &mut Parts, address: Address) {
    set_redis(parts, &[address], None, None);
    parts.choose("link_clusters", "service_cluster");
}

/// Sets the names of which the certificate of Redis must have one.
pub fn set_certified_names(parts: &mut Parts, nodes: &[Address]) {
    let names = for_each_node(parts, nodes, "certified_name");
    parts.set("certified_names", names);
}

/// Repeats a part for each node of Redis.
fn for_each_node(parts: &mut Parts, nodes: &[Address], part: &str) -> String {
    let texts = nodes.iter().map(|node| {
        parts.set("redis_host", host(node)).set("redis_port", node.port.to_string());
        parts.set("name_type", name_type(node)).text(part)
    });
    texts.collect::<Vec<_>>().join("\n")
}

/// Sets the name and the timeout of the link to Redis.
pub fn set_link(parts: &mut Parts, redis: &RedisConfig, is_cluster: bool) {
    // The timeout stays below half of the store's, or at a quarter if a shard may hang.
    let share = if is_cluster { 0.25 } else { 0.4 };
    parts.set("op_timeout", format!("{}s", redis.timeout.as_secs_f64() * share));
    parts.set("link_name", &redis.cluster);
}

/// Gives the VM the environment variables that the filter reads.
pub fn set_environment(parts: &mut Parts, config: &Config) {
    let variables = config.environment_variables();
    if !variables.is_empty() {
        let listed = format!("environment_variables: {{ host_env_keys: [{}] }}", variables.join(", "));
        parts.set("environment", listed);
    }
}

/// How many bytes of a request Envoy must be able to hold.
pub fn buffer_limit(config: &Config) -> u64 {
    let largest = config.rules.iter().map(|rule| rule.held_bytes()).max().unwrap_or(0);
    if largest >= USUAL_BUFFER_BYTES { largest.saturating_mul(2) } else { USUAL_BUFFER_BYTES }
}

/// The host as YAML, where the colons of an IPv6 address need quotes.
fn host(address: &Address) -> String {
    if address.host.contains(':') { format!("{:?}", address.host) } else { address.host.clone() }
}

fn cluster_type<'a>(addresses: impl IntoIterator<Item = &'a Address>) -> &'static str {
    if addresses.into_iter().all(Address::is_ip) { "STATIC" } else { "STRICT_DNS" }
}

fn name_type(address: &Address) -> &'static str {
    if address.is_ip() { "IP_ADDRESS" } else { "DNS" }
}

/// An IP address is no server name (RFC 6066 section 3).
fn sni<'a>(addresses: impl IntoIterator<Item = &'a Address>) -> String {
    let named = addresses.into_iter().find(|address| !address.is_ip());
    named.map(|address| format!("sni: {}", address.host)).unwrap_or_default()
}
