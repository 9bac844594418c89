//! Labels, and selectors that consist of labels.

use std::collections::BTreeSet;

use idempotency_manifest::Node;

/// Names and values. A selector matches the labels of which it is a subset.
pub type Labels<'m> = BTreeSet<(&'m str, &'m str)>;

pub fn parse_labels(map: Option<&Node>) -> Labels<'_> {
    let members = map.map_or(&[][..], Node::members).iter();
    members
        .map(|(name, value)| (name.as_str(), value.text().unwrap_or_default()))
        .collect()
}

pub fn label_value<'m>(labels: &Labels<'m>, name: &str) -> Option<&'m str> {
    labels
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, value)| *value)
}

/// Whether these are labels of the Helm chart's store service.
pub fn is_store(labels: &Labels<'_>) -> bool {
    labels
        .iter()
        .any(|(name, _)| name.starts_with("envoy-idempotency/"))
}
