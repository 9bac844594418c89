//! Compares the CORS settings. A browser sends a request with a key only if CORS allows it.

use std::collections::BTreeSet;

use envoy_model::envoy::{ConnectionManager, FilterPosition, find_all, is_cors_policy};
use envoy_yaml::{Manifest, Node};

use crate::codes::Code;
use crate::report::Report;
use crate::rules::change::rule::key_headers;

/// Warns if a CORS policy of `manager` refuses the header of a key, which all of the old one allow.
pub fn compare(
    old: FilterPosition<'_>,
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    report: &mut Report,
) {
    let (Some(before), Some(after)) = (old.manager.routes(old.manifest), manager.routes(manifest))
    else {
        return;
    };
    let old_policies = find_all([&before.node], as_policy);
    let new_policies = find_all([&after.node], as_policy);

    let headers: BTreeSet<&str> = old
        .config
        .rules
        .iter()
        .flat_map(|rule| key_headers(rule))
        .collect();
    for header in headers {
        let was_allowed = old_policies.iter().any(|policy| allows(policy, header));
        if !was_allowed || refusing(&old_policies, header).is_some() {
            continue;
        }

        if let Some(policy) = refusing(&new_policies, header) {
            report.warn(
                Code::ChangedLimit,
                (&after.path, policy.span_at(&["allow_headers"])),
                format!(
                    "CORS no longer allows the header {header}, so every request and every retry from a browser that sends it fails"
                ),
                format!("add {header} to allow_headers in your own file, and keep it there for as \
                    long as your web pages send that header"),
            );
        }
    }
}

fn as_policy(node: &Node) -> Option<&Node> {
    is_cors_policy(node, "allow_headers").then_some(node)
}

fn allows(policy: &Node, header: &str) -> bool {
    let list = policy.text_field("allow_headers").unwrap_or_default();

    list.split(',')
        .map(str::trim)
        .any(|name| name == "*" || name.eq_ignore_ascii_case(header))
}

/// The first policy that doesn't allow the header. One without a list inherits that of another.
fn refusing<'m>(policies: &[&'m Node], header: &str) -> Option<&'m Node> {
    let has_list = |policy: &Node| policy.get("allow_headers").is_some();
    let can_inherit = policies.iter().any(|policy| has_list(policy));

    policies
        .iter()
        .copied()
        .find(|policy| !allows(policy, header) && (has_list(policy) || !can_inherit))
}
