//! An `EnvoyPatchPolicy` and its patches.

use envoy_model::envoy::{GuardGap, patched_cluster_gap, patched_path_gap};
use envoy_yaml::{Node, Span, operations};

use super::policy::EnvoyExtensionPolicy;
use crate::kubernetes::{Location, Resource, view};

view!(EnvoyPatchPolicy(Resource) = "EnvoyPatchPolicy");

impl<'m> EnvoyPatchPolicy<'m> {
    pub fn target_name(self) -> Option<&'m str> {
        self.spec("targetRef")?.text_field("name")
    }

    pub fn target_location(self) -> Location<'m> {
        self.spec_location("targetRef")
    }

    pub fn patches(self) -> impl Iterator<Item = JsonPatch<'m>> {
        self.spec_list("jsonPatches").iter().map(JsonPatch)
    }

    pub fn operations(self) -> impl Iterator<Item = PatchOperation<'m>> {
        operations(self.placed()).map(PatchOperation)
    }
}

/// An entry of `jsonPatches`.
#[derive(Clone, Copy)]
pub struct JsonPatch<'m>(&'m Node);

impl<'m> JsonPatch<'m> {
    /// The name of Envoy's resource that it changes, such as a listener.
    pub fn resource_name(self) -> Option<(&'m str, Span)> {
        text_with_span(self.0, "name")
    }

    pub fn operation(self) -> Option<PatchOperation<'m>> {
        self.0.get("operation").map(PatchOperation)
    }

    /// Why the retry guard may not cover the cluster that the patch changes, if there is a reason.
    pub fn guard_gap(self) -> Option<GuardGap> {
        if !self.0.text_field("type")?.ends_with(".Cluster") {
            return None;
        }

        let operation = self.operation()?;
        patched_path_gap(operation.path())
            .or_else(|| patched_path_gap(operation.json_path()?))
            .or_else(|| patched_cluster_gap(operation.value()?))
    }
}

#[derive(Clone, Copy)]
pub struct PatchOperation<'m>(&'m Node);

impl<'m> PatchOperation<'m> {
    pub fn adds_or_replaces(self) -> bool {
        matches!(self.0.text_field("op"), Some("add" | "replace") | None)
    }

    pub fn path(self) -> &'m str {
        self.0.text_field("path").unwrap_or_default()
    }

    pub fn value(self) -> Option<&'m Node> {
        self.0.get("value")
    }

    pub fn json_path(self) -> Option<&'m str> {
        self.json_path_with_span().map(|(path, _)| path)
    }

    /// The generated name of a Wasm filter in `jsonPath`.
    pub fn wasm_filter_name(self) -> Option<(&'m str, Span)> {
        let (path, span) = self.json_path_with_span()?;
        let start = path.find("envoy.filters.http.wasm/envoyextensionpolicy/")?;
        let name = path.get(start..)?.split(['\'', '"']).next()?;
        Some((name, span))
    }

    /// Whether the operation's `jsonPath` names a Wasm filter of this policy.
    pub fn changes_filter_in(self, policy: EnvoyExtensionPolicy<'_>) -> bool {
        self.json_path()
            .is_some_and(|path| path.contains(&format!("/{}/wasm/", policy.name())))
    }

    fn json_path_with_span(self) -> Option<(&'m str, Span)> {
        text_with_span(self.0, "jsonPath")
    }
}

fn text_with_span<'m>(node: &'m Node, field: &str) -> Option<(&'m str, Span)> {
    let value = node.get(field)?;
    Some((value.text()?, value.span()))
}
