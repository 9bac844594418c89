//! Writes into the metadata of a route or a cluster.

use envoy_yaml::edit::{EditError, Part};

/// Sets a namespace of the part's `filter_metadata` to this YAML.
pub fn set(part: &mut Part, namespace: &str, yaml: &str) -> Result<(), EditError> {
    namespaces(part)?.set(namespace, Part::parse(yaml)?.copy());

    Ok(())
}

/// Returns the part's `filter_metadata`, and first adds it if it is missing.
pub fn namespaces(part: &mut Part) -> Result<&mut Part, EditError> {
    field_or_empty(field_or_empty(part, "metadata")?, "filter_metadata")
}

/// Returns a field of `parent`, and first adds it as an empty mapping if it is missing.
pub fn field_or_empty<'p>(parent: &'p mut Part, name: &str) -> Result<&'p mut Part, EditError> {
    let unexpected_shape = EditError::UnexpectedShape(parent.line().unwrap_or(1));
    if parent.get(name).is_none() {
        parent.set(name, Part::parse("{}")?.copy());
    }

    parent.get_mut(name).ok_or(unexpected_shape)
}
