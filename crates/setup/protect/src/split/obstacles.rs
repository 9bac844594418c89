//! What keeps an output in one piece.

use std::ffi::OsString;

use envoy_model::envoy::Bootstrap;
use envoy_yaml::Node;
use serde_json::Value;

use super::json;
use super::part::Part;
use crate::obstacle::Obstacle;

/// Envoy takes an inotify instance for each file, and crashes if there is none left. By default, all
/// processes of a user share 128.
const MAX_PARTS: usize = 32;
const OTHER_STATS: [&str; 2] = [
    "cluster_manager.warming_clusters",
    "listener_manager.listener_stopped",
];
const PART_STATS: [&str; 5] = [
    "config_reload",
    "update_attempt",
    "update_failure",
    "update_rejected",
    "update_success",
];
/// Envoy reads no resource from a file unless its `node` has these fields, which these flags
/// override.
pub const NODE_FIELDS: [(&str, &str); 2] =
    [("id", "--service-node"), ("cluster", "--service-cluster")];

pub fn check_bootstrap(bootstrap: &Value, arguments: &[OsString]) -> Result<(), Obstacle> {
    if json::field(bootstrap, "dynamic_resources").is_some() {
        return Err(Obstacle::DynamicResources);
    }

    let has_flag = |flag: &str| {
        let mut arguments = arguments.iter();
        arguments.any(|argument| argument.to_string_lossy().starts_with(flag))
    };
    let node = json::field(bootstrap, "node").unwrap_or(&Value::Null);
    let has_node = NODE_FIELDS
        .iter()
        .all(|(name, flag)| !json::text(node, name).is_empty() || has_flag(flag));

    match user_of_node(bootstrap) {
        Some(setting) if !has_node => Err(Obstacle::NoNode(setting)),
        Some(_) | None => Ok(()),
    }
}

pub fn check_parts(bootstrap: &Node, parts: &[Part]) -> Result<(), Obstacle> {
    if parts.len() > MAX_PARTS {
        return Err(Obstacle::TooManyParts(MAX_PARTS));
    }

    let Some(matcher) = Bootstrap::from(bootstrap).stats_matcher() else {
        return Ok(());
    };
    let kept = matcher.kept();
    let of_parts = parts
        .iter()
        .flat_map(|part| PART_STATS.map(|name| format!("{}{name}", part.stats)));
    let mut needed = of_parts.chain(OTHER_STATS.map(str::to_owned));

    match needed.find(|name| kept.contains(name) != Some(true)) {
        Some(name) => Err(Obstacle::HiddenCounter(name)),
        None => Ok(()),
    }
}

/// Names a setting by which the node's names reach a service, or decide about a request.
fn user_of_node(bootstrap: &Value) -> Option<&'static str> {
    const IN_EXPRESSIONS: &str = "xds.node";

    let is_on = |value: &Value| json::field(value, "add_user_agent").is_some_and(|on| *on != false);
    let reads_node = |value: &Value| {
        let text = value.as_str();
        text.is_some_and(|text| text.contains(IN_EXPRESSIONS))
    };

    if json::any(bootstrap, &is_on) {
        Some("add_user_agent")
    } else if json::has_below(bootstrap, "source_cluster") {
        Some("source_cluster")
    } else {
        json::any(bootstrap, &reads_node).then_some(IN_EXPRESSIONS)
    }
}
