//! Finds what a resource of a mesh reads besides the request itself, or does behind every plugin.

use idempotency_manifest::{Node, Span};

use super::envoy::{enabled_settings, find_all, needs};
use super::kubernetes::Resource;

const SETTINGS: [&str; 5] = [
    "credentialInjection",
    "proxyProtocol",
    "sessionPersistence",
    "useClientProtocol",
    "useSourceIp",
];
const TYPES: [&str; 3] = ["DynamicResolver", "InferencePool", "SourceIP"];
/// Istio matches a header of this name against the token's claims.
const CLAIMS: &str = "@request.auth.claims";

impl Resource<'_> {
    pub fn client_needs(self) -> Vec<(String, Span)> {
        self.node()
            .get("spec")
            .map(client_needs)
            .unwrap_or_default()
    }
}

/// Each as it is written.
pub(super) fn client_needs(part: &Node) -> Vec<(String, Span)> {
    let in_node = |node: &Node| {
        let settings = enabled_settings(node, &SETTINGS).into_iter();
        let types = ["type", "kind"]
            .into_iter()
            .filter_map(|field| node.get(field));
        let types = types
            .filter_map(|it| Some((it.text().filter(|name| TYPES.contains(name))?, it.span())));
        let names = node
            .members()
            .iter()
            .map(|(name, value)| (name.as_str(), value.span()));
        let names = names.chain(node.text_field("name").map(|name| (name, node.span())));
        let claims = names.filter(|(name, _)| name.starts_with(CLAIMS));
        let formats = node.text().map(|_| needs(node)).unwrap_or_default();
        let found = settings
            .chain(types)
            .chain(claims)
            .map(|(name, span)| (name.to_owned(), span));
        Some(
            found
                .chain(formats.into_iter().map(|need| (need.name, need.span)))
                .collect::<Vec<_>>(),
        )
    };
    find_all([part], in_node).concat()
}
