//! Patches and fragments of configurations.

/// JSON Merge Patch (RFC 7396): objects merge member by member; a `null` removes the member;
/// anything else replaces.
pub use json_patch::merge as deep_merge;
use serde_json::Value;

/// Parses a YAML fragment.
pub fn parse_yaml(yaml: &str) -> Value {
    serde_saphyr::from_str(yaml).unwrap_or_else(|error| panic!("{error}\n{yaml}"))
}
