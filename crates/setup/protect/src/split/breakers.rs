//! Gives the user's clusters in advance the circuit breaker that `protect` adds with a cluster's
//! first detached route, so that a change of the rules changes no cluster.
//!
//! It limits only the priority HIGH, so it does nothing for as long as no route has that priority.

use envoy_yaml::PROTECT_NOTES;
use serde_json::{Value, json};

use super::json;
use super::part::{Part, PartKind};

const BREAKERS: &str = "circuit_breakers";

/// `fixed` and `parts` are the rest of the output, which must have all routes.
pub fn reserve(clusters: &mut [Value], fixed: &Value, parts: &[Part]) {
    let mut tables = parts.iter().filter(|part| part.kind == PartKind::Routes);
    let is_high = |value: &Value| {
        let priority = json::at(value, &["route", "priority"]);
        priority.is_some_and(|priority| priority != "DEFAULT")
    };
    let runtime = json::field(fixed, "layered_runtime");

    let user_needs_defaults = json::any(fixed, &is_high)
        || tables.any(|part| json::any(&part.value, &is_high))
        || runtime.is_some_and(|runtime| runtime.to_string().contains(BREAKERS));
    if user_needs_defaults {
        return;
    }

    for cluster in clusters {
        if !is_internal(cluster)
            && json::field(cluster, BREAKERS).is_none()
            && json::field(cluster, "cluster_type").is_none()
        {
            json::set(cluster, &[BREAKERS], ours());
        }
    }
}

/// Whether it leads to the store or to one of Envoy's own listeners.
fn is_internal(cluster: &Value) -> bool {
    json::has_below(cluster, PROTECT_NOTES) || json::has_below(cluster, "envoy_internal_address")
}

/// Whether the clusters are equal but for our breaker.
pub fn are_otherwise_equal(old: &Value, new: &Value) -> bool {
    let [old, new] = [old, new].map(|cluster| {
        let mut cluster = cluster.clone();
        if json::field(&cluster, BREAKERS) == Some(&ours()) {
            json::take(&mut cluster, BREAKERS);
        }
        cluster
    });

    old == new
}

/// It must equal the one of `protect`.
fn ours() -> Value {
    json!({ "thresholds": [{
        "priority": "HIGH",
        "max_connections": 100_000,
        "max_pending_requests": 100_000,
        "max_requests": 100_000,
        "track_remaining": true,
    }] })
}
