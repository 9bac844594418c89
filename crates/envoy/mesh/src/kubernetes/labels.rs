//! Labels, and selectors that consist of labels.

use std::collections::BTreeSet;

use envoy_yaml::Node;

/// Names and values. A selector matches the labels of which it is a subset.
pub type Labels<'m> = BTreeSet<(&'m str, &'m str)>;

pub(crate) fn parse_labels(map: Option<&Node>) -> Labels<'_> {
    let entries = map.map_or(&[][..], Node::members).iter();
    entries
        .map(|(name, value)| (name.as_str(), value.text().unwrap_or_default()))
        .collect()
}

pub(crate) fn label_value<'m>(labels: &Labels<'m>, name: &str) -> Option<&'m str> {
    labels
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, value)| *value)
}

/// Whether both have a label of the same name with different values, so that no pod has them all.
pub(crate) fn labels_conflict(left: &Labels<'_>, right: &Labels<'_>) -> bool {
    left.iter().any(|(name, value)| {
        right
            .iter()
            .any(|(right_name, right_value)| right_name == name && right_value != value)
    })
}

/// Whether these are labels of the Helm chart's store service.
pub(crate) fn is_store(labels: &Labels<'_>) -> bool {
    labels
        .iter()
        .any(|(name, _)| name.starts_with("envoy-idempotency/"))
}
