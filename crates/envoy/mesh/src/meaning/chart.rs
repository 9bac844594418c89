//! Exports the lists by which the Helm chart's templates check a cluster.

use std::collections::BTreeMap;

use envoy_model::envoy::{RATE_LIMITED, RETRY_HEADER_WORDS, SAFE_RETRIES, UNCOUNTED};
use envoy_model::meaning::table::ApiMessage;
use serde_json::{Value, json};

use super::resources::is_lost;
use super::table::{
    ALSO_LOST_IN_WAYPOINT, CLAIMS, KNOWN_FIELDS, LAST_FILTERS, LOST_IN_SIDECAR, LOST_SETTINGS,
    LOST_TYPES,
};
use crate::kubernetes::ServicePort;

/// The content of the chart's `files/checks.json`.
pub fn chart_lists() -> Value {
    let lost_in_waypoint = [LOST_SETTINGS.as_slice(), &[ALSO_LOST_IN_WAYPOINT]].concat();
    let unguarded_cluster_fields = [UNCOUNTED.as_slice(), &["http_filters"]].concat();

    json!({
        "about": "`make reference` writes this file from crates/envoy/mesh/src/meaning/.",
        "claimsHeader": CLAIMS,
        "keptCommands": commands(false),
        "knownFields": known_fields(),
        "lastFilters": LAST_FILTERS,
        "lostCommands": commands(true),
        "lostInDestinationRules": {
            "istio-gateway": LOST_SETTINGS,
            "istio-sidecar": [LOST_IN_SIDECAR],
            "istio-waypoint": lost_in_waypoint,
        },
        "lostSettings": LOST_SETTINGS,
        "lostTypes": LOST_TYPES,
        "portProtocols": Vec::from_iter(ServicePort::PROTOCOLS.split(' ')),
        "retryHeaderWords": RETRY_HEADER_WORDS,
        "safeRetries": SAFE_RETRIES,
        "unguardedClusterFields": unguarded_cluster_fields,
        "unguardedRetry": RATE_LIMITED,
    })
}

/// The names of the lost or the kept commands. The chart reads no arguments, so a command that
/// depends on them is in both lists, and counts as lost.
fn commands(are_lost: bool) -> Vec<&'static str> {
    let mut names: Vec<_> = ApiMessage::Command
        .entries()
        .filter(|entry| is_lost(entry.class) == are_lost)
        .filter_map(|entry| entry.name.split('(').next())
        .collect();

    names.sort_unstable();
    names.dedup();
    names
}

/// The names of the fields by their place, such as `HTTPRoute spec.rules`.
fn known_fields() -> BTreeMap<String, &'static str> {
    let mut fields = BTreeMap::new();

    for &(kind, path, names) in KNOWN_FIELDS {
        let place = format!("{kind} spec.{path}");
        fields.insert(place.trim_end_matches('.').to_owned(), names);
    }

    fields
}
