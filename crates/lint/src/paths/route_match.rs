//! Reads the `match` of Envoy's routes.

use std::collections::{BTreeSet, HashMap};

use idempotency::config::Config;
use regex_syntax::escape;

use super::automaton::Automaton;
use super::overlap::{Requests, RoutePath};
use super::path_set::PathSet;
use crate::model::envoy::{HeaderCondition, RouteCondition};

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
        let listed = config
            .rules
            .iter()
            .flat_map(|rule| &rule.matcher.methods)
            .map(String::as_str);
        Self {
            methods: listed.chain(["POST", "PUT", "PATCH", "DELETE"]).collect(),
            by_pattern: HashMap::new(),
            has_only_calls: false,
        }
    }

    /// The requests of a route, and whether it takes every one of them.
    pub fn read(&mut self, condition: RouteCondition<'_>) -> (Requests<'a>, bool) {
        let template = condition.path_template().map(template_pattern);
        let path = (condition.exact_path().map(RoutePath::Exact))
            .or_else(|| condition.prefix().map(RoutePath::Prefix))
            .or_else(|| condition.segment_prefix().map(RoutePath::Segments))
            .or_else(|| {
                condition
                    .regex()
                    .or(template.as_deref())
                    .map(RoutePath::Regex)
            });
        let mut requests = Requests {
            paths: PathSet::from_route(path.unwrap_or_default(), condition.ignores_case()),
            methods: condition.takes_only_connect().then(Vec::new),
            unread: path.is_none().then_some("path"),
            authorities: Vec::new(),
        };
        let mut takes_all = !condition.has_other_conditions()
            && (!condition.takes_only_grpc() || self.has_only_calls);
        for header in condition.headers() {
            match header.name() {
                ":method" => match self.accepted_methods(header) {
                    Some(methods) => {
                        requests.methods = Some(
                            methods
                                .into_iter()
                                .filter(|it| requests.has_method(it))
                                .collect(),
                        );
                    }
                    None => requests.unread = Some("condition on :method"),
                },
                ":path" => requests.unread = Some("condition on :path"),
                ":authority" | "host" => {
                    let exact = header.exact_value().filter(|_| !header.is_inverted());
                    requests.authorities.push(exact.map(str::to_owned));
                    takes_all = false;
                }
                _ => takes_all = false,
            }
        }
        let takes_all = takes_all && requests.unread.is_none();
        (requests, takes_all)
    }

    /// Takes from a route the methods of earlier ones that differ from it in nothing else. `taken` has those by their other conditions.
    pub fn leave_to_earlier(
        &mut self,
        condition: RouteCondition<'_>,
        requests: &mut Requests<'a>,
        taken: &mut HashMap<String, Vec<&'a str>>,
    ) {
        let on_method: Vec<_> = condition
            .headers()
            .filter(|header| header.name() == ":method")
            .collect();
        if on_method.is_empty() && taken.is_empty() {
            return;
        }
        let others = condition.without_methods().to_string();
        if let Some(earlier) = taken.get(&others) {
            let left = self
                .methods
                .iter()
                .filter(|it| requests.has_method(it) && !earlier.contains(it));
            requests.methods = Some(left.copied().collect());
        }
        if !on_method.is_empty()
            && on_method
                .into_iter()
                .all(|header| self.accepted_methods(header).is_some())
        {
            taken
                .entry(others)
                .or_default()
                .extend(requests.methods.iter().flatten());
        }
    }

    fn accepted_methods(&mut self, header: HeaderCondition<'_>) -> Option<Vec<&'a str>> {
        let pattern = header.to_regex()?;
        let taken = self
            .by_pattern
            .entry(pattern)
            .or_insert_with_key(|pattern| {
                let automaton = Automaton::from_pattern(pattern)?;
                Some(
                    self.methods
                        .iter()
                        .copied()
                        .filter(|method| automaton.takes(method.as_bytes()))
                        .collect(),
                )
            });
        let (taken, is_inverted) = (taken.as_ref()?, header.is_inverted());
        Some(
            self.methods
                .iter()
                .copied()
                .filter(|method| taken.contains(method) != is_inverted)
                .collect(),
        )
    }
}

/// A URI template such as `/orders/{id}/{file=**}` as a regular expression.
fn template_pattern(template: &str) -> String {
    let parts = template
        .split(['{', '}'])
        .enumerate()
        .map(|(index, part)| match index % 2 {
            0 => part,
            _ => part.split_once('=').map_or("*", |(_, glob)| glob),
        });
    escape(&parts.collect::<String>())
        .replace(r"\*\*", ".*")
        .replace(r"\*", "[^/]+")
}
