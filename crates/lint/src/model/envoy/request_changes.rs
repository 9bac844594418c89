//! What the settings of a filter say that it changes in a request.

use idempotency_manifest::Node;
use regex_syntax::escape;

use super::find_all;
use super::http_filter::HttpFilter;
use super::matcher::StringMatcher;
use super::route::RouteTable;

pub struct RequestChanges {
    /// Regular expressions for the names, in lower case, of the headers that it sets or removes.
    pub headers: Vec<String>,
    pub has_query: bool,
}

impl RequestChanges {
    /// With what the routes of a table tell the filter.
    pub fn of(filter: HttpFilter<'_>, table: RouteTable<'_>) -> Self {
        let mut settings = find_all([table.node()], |level| {
            level.at(&["typed_per_filter_config", filter.name()?])
        });
        settings.push(filter.node());
        let members = |name| find_all(settings.iter().copied(), |node| node.get(name));
        let (mutations, providers) = (
            members("request_mutations"),
            filter.jwt_providers().map(|(_, provider)| provider),
        );
        let mut names = texts(&mutations, &["key", "remove"]);
        for provider in providers {
            names.extend(texts(
                &[provider],
                &["header_name", "forward_payload_header"],
            ));
            match provider.list("from_headers") {
                _ if provider.flag("forward") => {}
                [] => names.push("authorization"),
                sources => names.extend(
                    sources
                        .iter()
                        .filter_map(|source| source.text_field("name")),
                ),
            }
        }
        let mut matchers = find_all(mutations, |node| node.get("key_matcher"));
        matchers.extend(
            members("allowed_upstream_headers")
                .into_iter()
                .flat_map(|list| list.list("patterns")),
        );
        let patterns = matchers
            .into_iter()
            .filter_map(|matcher| StringMatcher::from(matcher).to_regex());
        Self {
            headers: names
                .into_iter()
                .map(|name| escape(&name.to_ascii_lowercase()))
                .chain(patterns)
                .collect(),
            has_query: !members("query_parameter_mutations").is_empty(),
        }
    }
}

fn texts<'m>(parts: &[&'m Node], fields: &[&str]) -> Vec<&'m str> {
    fields
        .iter()
        .flat_map(|field| find_all(parts.iter().copied(), |node| node.text_field(field)))
        .collect()
}
