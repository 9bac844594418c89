//! Finds the settings of a mesh's resource that read more than the request itself, such as the
//! client's address, or act behind every plugin. A detached request loses them.

use envoy_model::envoy::{enabled_settings, find_all};
use envoy_model::meaning::table::{Class, Source};
use envoy_model::meaning::texts;
use envoy_yaml::{Node, Span};

use super::table::{CLAIMS, LOST_SETTINGS, LOST_TYPES};
use crate::gateway::RouteRule;
use crate::istio::VirtualRoute;
use crate::kubernetes::Resource;

impl Resource<'_> {
    /// Its settings that read more than the request itself, or act behind every plugin.
    pub fn client_needs(self) -> Vec<(String, Span)> {
        self.node()
            .get("spec")
            .map(client_needs)
            .unwrap_or_default()
    }
}

impl RouteRule<'_> {
    pub fn client_needs(self) -> Vec<(String, Span)> {
        client_needs(self.node())
    }
}

impl VirtualRoute<'_> {
    pub fn client_needs(self) -> Vec<(String, Span)> {
        client_needs(self.node())
    }
}

/// The commands in the format strings of `part` that the table lacks.
pub fn unknown_commands(part: &Node) -> impl Iterator<Item = String> {
    find_all([part], Node::text)
        .into_iter()
        .flat_map(texts::uses)
        .filter(|used| used.class.is_none())
        .map(|used| used.name)
}

/// Whether a mesh's execution listener lacks what a name of this class needs.
pub(super) fn is_lost(class: Class) -> bool {
    matches!(class, Class::Needs(source) if source != Source::Router)
}

/// The needs at any depth of `part`, each with its name as it is written.
fn client_needs(part: &Node) -> Vec<(String, Span)> {
    find_all([part], |node| Some(needs_of_node(node))).concat()
}

/// Lists what this one node uses besides the request itself: listed settings and types, matches on
/// JWT claims, and variables in a format string.
fn needs_of_node(node: &Node) -> Vec<(String, Span)> {
    let mut found = Vec::new();

    for (name, span) in enabled_settings(node, &LOST_SETTINGS) {
        found.push((name.to_owned(), span));
    }

    for field in ["type", "kind"] {
        if let Some(value) = node.get(field)
            && let Some(name) = value.text()
            && LOST_TYPES.contains(&name)
        {
            found.push((name.to_owned(), value.span()));
        }
    }

    // A header's name is a key in Istio's resources, and the value of `name` in the Gateway API.
    for (name, value) in node.members() {
        if name.starts_with(CLAIMS) {
            found.push((name.clone(), value.span()));
        }
    }
    if let Some(name) = node.text_field("name")
        && name.starts_with(CLAIMS)
    {
        found.push((name.to_owned(), node.span()));
    }

    for used in texts::uses(node.text().unwrap_or_default()) {
        if used.class.is_some_and(is_lost) {
            found.push((used.name, node.span()));
        }
    }

    found
}
