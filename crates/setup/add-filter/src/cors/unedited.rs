//! Warns of CORS that `--into` doesn't edit: fixed headers, scripts, and policies outside the
//! bootstrap's route table.

use envoy_model::envoy::{ConnectionManager, is_cors_policy};
use envoy_yaml::{Manifest, Node};
use idempotency::config::Config;

use super::HeaderList;
use crate::diagnostic::Diagnostic;
use crate::warnings::{Harm, Warnings};

const ALLOW_ORIGIN: &str = "access-control-allow-origin";
const ALLOW_CREDENTIALS: &str = "access-control-allow-credentials";
/// A value or a script that reads this header is taken to allow whatever a browser asks for.
const REQUESTED_HEADERS: &str = "access-control-request-headers";

/// A place that sets a response header.
struct Setter<'m> {
    line: usize,
    /// The header's value, or the whole script.
    text: &'m str,
}

/// Warns of each list that lacks one of the filter's headers, or that can't be seen.
pub fn warn_of_unedited(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    config: &Config,
    warnings: &mut Warnings,
) {
    let Some(chain) = manifest
        .chains
        .iter()
        .find(|chain| chain.path == manager.path())
    else {
        return;
    };
    let filters = manager.http_filters();
    let cors_filter = filters
        .iter()
        .find(|filter| filter.package() == Some("cors"));
    let has_inline_routes = manager.inline_routes().is_some();
    let other_table = manager.routes(manifest).filter(|_| !has_inline_routes);

    for list in [HeaderList::allowed(config), HeaderList::exposed(config)] {
        for (line, missing) in gaps(&chain.manager, &list, cors_filter.is_some()) {
            let cause =
                "CORS is set here by a fixed header or a script, which this command doesn't change";
            let gap = warning(line, cause, &list, &missing, list.header);
            warnings.add(Harm::Failures, [gap]);
        }

        // The lines of another file are not those of the bootstrap, so its warnings point to where
        // it is named.
        let line = manager.route_source_span().line;
        let cause = "CORS for these routes is set outside this listener, where this command doesn't change it";
        if let Some(table) = &other_table {
            for (_, missing) in gaps(&table.node, &list, cors_filter.is_some()) {
                let gap = warning(line, cause, &list, &missing, list.header);
                warnings.add(Harm::Failures, [gap]);
            }
        }
        if cors_filter.is_some() && !has_inline_routes {
            let missing = match &other_table {
                Some(table) => missing_in_policies(&table.node, &list),
                None => list.missing_in(""),
            };
            if let Some(missing) = missing {
                let gap = warning(line, cause, &list, &missing, list.field);
                warnings.add(Harm::Failures, [gap]);
            }
        }
    }
}

fn warning(
    line: usize,
    cause: &str,
    list: &HeaderList<'_>,
    missing: &str,
    place: &str,
) -> Diagnostic {
    let message = format!(
        "{cause}, so a browser may be unable to {}\n  -> add {missing} to {place}",
        list.purpose
    );
    Diagnostic::at(line, message)
}

/// The line and the missing headers of each fixed or scripted list below `root`. If an origin is
/// allowed that way and there is no list, all headers are missing there, unless Envoy's CORS filter
/// provides the list.
fn gaps(root: &Node, list: &HeaderList<'_>, has_cors_filter: bool) -> Vec<(usize, String)> {
    let mut lists = setters(root, list.header);
    if lists.is_empty() && !has_cors_filter {
        let origin = setters(root, ALLOW_ORIGIN).into_iter().next();
        lists.extend(origin.map(|origin| Setter { text: "", ..origin }));
    }

    // With credentials, a browser takes `*` for a name.
    let takes_wildcard = setters(root, ALLOW_CREDENTIALS).is_empty();

    let mut gaps = Vec::new();
    for Setter { line, text } in lists {
        let is_echo =
            list.field == "allow_headers" && text.to_ascii_lowercase().contains(REQUESTED_HEADERS);
        if is_echo || (takes_wildcard && text.trim() == "*") {
            continue;
        }
        gaps.extend(list.missing_in(text).map(|missing| (line, missing)));
    }
    gaps
}

/// Finds the header options and the inline scripts below `node` that set this header.
fn setters<'m>(node: &'m Node, header: &str) -> Vec<Setter<'m>> {
    let line = node.line;

    if node
        .text_field("key")
        .is_some_and(|key| key.eq_ignore_ascii_case(header))
    {
        let text = node.text_field("value").unwrap_or_default();
        return vec![Setter { line, text }];
    }

    let mut found: Vec<_> = node
        .children()
        .flat_map(|child| setters(child, header))
        .collect();
    if let Some(script) = node
        .get("inline_code")
        .or_else(|| node.get("inline_string"))
        && let Some(text) = script.text()
        && text.to_ascii_lowercase().contains(header)
    {
        found.push(Setter {
            line: script.line,
            text,
        });
    }
    found
}

/// The headers that are missing in the first policy below `node` that lacks any.
fn missing_in_policies(node: &Node, list: &HeaderList<'_>) -> Option<String> {
    if is_cors_policy(node, list.field) {
        return list.missing_in_policy(node.text_field(list.field).unwrap_or_default());
    }
    node.children()
        .find_map(|child| missing_in_policies(child, list))
}
