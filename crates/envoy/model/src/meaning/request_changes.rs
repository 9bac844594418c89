//! What the settings of a filter say that it changes in a request.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use envoy_yaml::Node;

use crate::automaton::Automaton;
use crate::envoy::{HttpFilter, RouteTable, StringMatcher, find_all};

pub(crate) struct RequestChanges<'m> {
    pub filter: HttpFilter<'m>,
    /// The names, in lower case, of the headers that it sets or removes.
    header_names: BTreeSet<String>,
    /// Regular expressions for more such names.
    header_patterns: BTreeSet<String>,
    /// Whether a pattern matches, for the names so far. Many routes ask for the same one.
    matched_names: RefCell<BTreeMap<String, bool>>,
    pub(crate) has_query: bool,
    /// Whether a server or a script may change other headers too, without a new choice of the
    /// route.
    pub(crate) has_hidden_changes: bool,
}

impl<'m> RequestChanges<'m> {
    /// Reads the filter's own settings, and those that any route of the table has for it.
    pub fn new(filter: HttpFilter<'m>, table: RouteTable<'m>) -> Self {
        Self::from_settings(filter, &filter.all_settings(Some(table)))
    }

    pub(crate) fn from_settings(filter: HttpFilter<'m>, settings: &[&Node]) -> Self {
        let mutations = fields(settings, "request_mutations");
        let mut names = texts(&mutations, &["key", "remove"]);
        names.extend(texts(settings, &["forward_username_header"]));
        names.extend(texts(&fields(settings, "forwarding"), &["header"]));
        for rule in fields(settings, "request_rules")
            .into_iter()
            .flat_map(Node::items)
        {
            names.extend(rule.text_field("header").filter(|_| rule.flag("remove")));
        }
        for (_, provider) in filter.without_matcher().jwt_providers() {
            names.extend(headers_of_jwt_provider(provider));
        }

        let mut matchers = fields(&mutations, "key_matcher");
        for list in fields(settings, "allowed_upstream_headers") {
            matchers.extend(list.list("patterns"));
        }

        let patterns: BTreeSet<String> = matchers
            .into_iter()
            .filter_map(|matcher| StringMatcher::from(matcher).to_regex())
            .collect();

        let asks_server = !fields(settings, "grpc_service").is_empty() && !filter.is_rate_limit();

        Self {
            filter,
            header_names: names.into_iter().map(str::to_ascii_lowercase).collect(),
            header_patterns: patterns,
            matched_names: RefCell::default(),
            has_query: !fields(settings, "query_parameter_mutations").is_empty(),
            has_hidden_changes: asks_server || filter.is_lua_that_keeps_route(),
        }
    }

    /// Whether the filter may set or remove the header with this name in lower case.
    pub(crate) fn has_header(&self, name: &str) -> bool {
        if self.header_names.contains(name) {
            return true;
        }

        let mut matched_names = self.matched_names.borrow_mut();
        *matched_names
            .entry(name.to_owned())
            .or_insert_with(|| self.matches_pattern(name))
    }

    fn matches_pattern(&self, name: &str) -> bool {
        self.header_patterns.iter().any(|pattern| {
            Automaton::from_pattern(pattern)
                .is_none_or(|automaton| automaton.takes(name.as_bytes()))
        })
    }
}

/// The headers that a provider of `jwt_authn` sets, and the one with the token unless it forwards
/// that.
fn headers_of_jwt_provider(provider: &Node) -> Vec<&str> {
    let mut names = texts(&[provider], &["header_name", "forward_payload_header"]);
    if provider.flag("forward") {
        return names;
    }

    let sources = provider.list("from_headers");
    if sources.is_empty() {
        names.push("authorization");
    }
    names.extend(
        sources
            .iter()
            .filter_map(|source| source.text_field("name")),
    );
    names
}

/// The values of the fields with this name, at any depth.
fn fields<'m>(parts: &[&'m Node], name: &str) -> Vec<&'m Node> {
    find_all(parts.iter().copied(), |node| node.get(name))
}

fn texts<'m>(parts: &[&'m Node], names: &[&str]) -> Vec<&'m str> {
    names
        .iter()
        .flat_map(|name| fields(parts, name))
        .filter_map(Node::text)
        .collect()
}
