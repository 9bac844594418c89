//! Reads the `match` of Envoy's routes.

use std::collections::{BTreeSet, HashMap};

use idempotency::config::Config;
use idempotency_manifest::Node;
use regex_syntax::escape;

use super::overlap::{Requests, RoutePath};
use super::path_set::PathSet;
use super::search::Paths;

/// Conditions by which a route leaves some requests to later routes.
const CONDITIONS: [&str; 7] = [
    "query_parameters",
    "runtime_fraction",
    "grpc",
    "tls_context",
    "dynamic_metadata",
    "filter_state",
    "cookies",
];

pub struct MatchReader<'a> {
    /// The methods that a rule can cover.
    methods: BTreeSet<&'a str>,
    /// Those that each expression takes; `None` if it is too large.
    by_pattern: HashMap<String, Option<Vec<&'a str>>>,
    /// Only gRPC calls count, so a route that asks for them leaves nothing to later routes.
    pub has_only_calls: bool,
}

impl<'a> MatchReader<'a> {
    pub fn new(config: &'a Config) -> Self {
        let listed = config.rules.iter().flat_map(|rule| &rule.matcher.methods).map(String::as_str);
        Self {
            methods: listed.chain(["POST", "PUT", "PATCH", "DELETE"]).collect(),
            by_pattern: HashMap::new(),
            has_only_calls: false,
        }
    }

    /// The requests of a route, and whether it takes every one of them.
    pub fn read(&mut self, route: &Node) -> (Requests<'a>, bool) {
        let condition = route.get("match").unwrap_or(&Node::NULL);
        let template = condition.at(&["path_match_policy", "typed_config"]).and_then(Node::typed);
        let template = template.and_then(|(_, typed)| typed.text_of("path_template")).map(template_pattern);
        let regex = condition.at(&["safe_regex", "regex"]).and_then(Node::text).or(template.as_deref());
        let path = (condition.text_of("path").map(RoutePath::Exact))
            .or_else(|| condition.text_of("prefix").map(RoutePath::Prefix))
            .or_else(|| condition.text_of("path_separated_prefix").map(RoutePath::Segments))
            .or(regex.map(RoutePath::Regex));
        let ignores_case = condition.get("case_sensitive").is_some_and(|it| !it.is_true() && !it.is_null());
        let mut requests = Requests {
            paths: PathSet::of_route(path.unwrap_or_default(), ignores_case),
            methods: condition.get("connect_matcher").map(|_| Vec::new()),
            unread: path.is_none().then_some("path"),
            authorities: Vec::new(),
        };
        let is_met = |name: &str| condition.get(name).is_none() || (name == "grpc" && self.has_only_calls);
        let mut takes_all = CONDITIONS.into_iter().all(is_met);
        for header in condition.list("headers") {
            match header.text_of("name").unwrap_or_default() {
                ":method" => match self.methods_of(header) {
                    Some(methods) => {
                        requests.methods =
                            Some(methods.into_iter().filter(|it| requests.has_method(it)).collect());
                    }
                    None => requests.unread = Some("condition on :method"),
                },
                ":path" => requests.unread = Some("condition on :path"),
                ":authority" | "host" => {
                    let exact = header.at(&["string_match", "exact"]).or_else(|| header.get("exact_match"));
                    let exact = exact.and_then(Node::text).filter(|_| !header.flag("invert_match"));
                    requests.authorities.push(exact.map(str::to_owned));
                    takes_all = false;
                }
                _ => takes_all = false,
            }
        }
        let takes_all = takes_all && requests.unread.is_none();
        (requests, takes_all)
    }

    fn methods_of(&mut self, header: &Node) -> Option<Vec<&'a str>> {
        let pattern = (header.get("string_match").and_then(string_pattern))
            .or_else(|| header.text_of("exact_match").map(escape))
            .or_else(|| header.at(&["safe_regex_match", "regex"])?.text().map(str::to_owned))?;
        let taken = self.by_pattern.entry(pattern).or_insert_with_key(|pattern| {
            let automaton = Paths::of_pattern(pattern)?;
            Some(self.methods.iter().copied().filter(|method| automaton.takes(method.as_bytes())).collect())
        });
        let (taken, is_inverted) = (taken.as_ref()?, header.flag("invert_match"));
        Some(self.methods.iter().copied().filter(|method| taken.contains(method) != is_inverted).collect())
    }
}

/// A `StringMatcher` as a regular expression.
pub fn string_pattern(condition: &Node) -> Option<String> {
    let text = |name| condition.text_of(name).map(escape);
    let pattern = text("exact")
        .or_else(|| Some(text("prefix")? + ".*"))
        .or_else(|| Some(format!(".*{}", text("suffix")?)))
        .or_else(|| Some(format!(".*{}.*", text("contains")?)))
        .or_else(|| condition.at(&["safe_regex", "regex"])?.text().map(str::to_owned))?;
    Some(if condition.flag("ignore_case") { format!("(?i:{pattern})") } else { pattern })
}

/// A URI template such as `/orders/{id}/{file=**}` as a regular expression.
fn template_pattern(template: &str) -> String {
    let parts = template.split(['{', '}']).enumerate().map(|(index, part)| match index % 2 {
        0 => part,
        _ => part.split_once('=').map_or("*", |(_, glob)| glob),
    });
    escape(&parts.collect::<String>()).replace(r"\*\*", ".*").replace(r"\*", "[^/]+")
}
