//! Reads the `match` of Envoy's routes.

use std::collections::{BTreeSet, HashMap};

use idempotency::config::Config;
use regex_syntax::escape;

use super::keyed::KeyedMethods;
use super::overlap::{Requests, RoutePath};
use super::path_set::PathSet;
use crate::automaton::Automaton;
use crate::envoy::{HeaderCondition, RouteCondition};

pub(crate) struct MatchReader<'a> {
    /// The methods that a rule can cover.
    methods: BTreeSet<&'a str>,
    keyed: Option<KeyedMethods<'a>>,
    /// The methods that each expression takes; `None` if it is too large.
    by_pattern: HashMap<String, Option<Vec<&'a str>>>,
    /// Whether only gRPC calls are considered. A route's `grpc` condition is then always met.
    pub(crate) has_only_grpc_calls: bool,
}

/// The methods that the earlier routes of a virtual host have taken. A route takes them only from
/// later ones whose other conditions are the same.
#[derive(Default)]
pub(crate) struct TakenMethods<'a>(HashMap<OtherConditions, Vec<&'a str>>);

/// A route's `match` without its conditions on the method.
#[derive(PartialEq, Eq, Hash)]
struct OtherConditions(serde_json::Value);

impl OtherConditions {
    fn from_condition(condition: RouteCondition<'_>) -> Self {
        Self(condition.without_methods())
    }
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
            keyed: KeyedMethods::from_config(config),
            by_pattern: HashMap::new(),
            has_only_grpc_calls: false,
        }
    }

    /// Makes a reader that tells only this method from the others.
    pub(crate) fn for_method(method: &'a str) -> Self {
        Self {
            methods: BTreeSet::from([method]),
            keyed: None,
            by_pattern: HashMap::new(),
            has_only_grpc_calls: false,
        }
    }

    /// Translates a route's `match` into the requests that it can take. The flag says whether it
    /// takes all of them, which is not so if it has further conditions, such as on a header.
    pub fn read(&mut self, condition: RouteCondition<'_>) -> (Requests<'a>, bool) {
        let template = condition.path_template().map(template_pattern);
        let path = route_path(condition, template.as_deref());
        let mut requests = Requests {
            paths: PathSet::from_route(path.unwrap_or_default(), condition.ignores_case()),
            methods: condition.takes_only_connect().then(Vec::new),
            unread: path.is_none().then_some("path"),
            host_conditions: Vec::new(),
        };
        let mut takes_all = !condition.has_other_conditions()
            && (!condition.takes_only_grpc() || self.has_only_grpc_calls);

        for header in condition.headers() {
            match header.name() {
                ":method" => match self.accepted_methods(header) {
                    Some(mut methods) => {
                        methods.retain(|method| requests.has_method(method));
                        requests.methods = Some(methods);
                    }
                    None => requests.unread = Some("condition on :method"),
                },
                ":path" => requests.unread = Some("condition on :path"),
                ":authority" | "host" => {
                    let host = if header.is_inverted() {
                        None
                    } else {
                        header.exact_value()
                    };
                    requests.host_conditions.push(host.map(str::to_owned));
                    takes_all = false;
                }
                _ => takes_all = false,
            }
        }

        takes_all &= requests.unread.is_none();
        (requests, takes_all)
    }

    /// Removes from `requests` the methods that never reach this route.
    pub(crate) fn deduct_taken_methods(
        &self,
        condition: RouteCondition<'_>,
        requests: &mut Requests<'a>,
        taken: &TakenMethods<'a>,
    ) {
        if !taken.0.is_empty()
            && let Some(taken_methods) = taken.0.get(&OtherConditions::from_condition(condition))
        {
            let remaining = self
                .methods
                .iter()
                .filter(|method| requests.has_method(method) && !taken_methods.contains(method));
            requests.methods = Some(remaining.copied().collect());
        }
    }

    /// Records the methods of a route that has conditions on them, if all of those can be read.
    pub(crate) fn record_taken_methods(
        &mut self,
        condition: RouteCondition<'_>,
        requests: &Requests<'a>,
        taken: &mut TakenMethods<'a>,
    ) {
        let mut on_method = condition
            .headers()
            .filter(|header| header.name() == ":method")
            .peekable();

        if on_method.peek().is_some()
            && on_method.all(|header| self.accepted_methods(header).is_some())
        {
            let taken_methods = taken
                .0
                .entry(OtherConditions::from_condition(condition))
                .or_default();
            taken_methods.extend(requests.methods.iter().flatten());

            // A route that also asks for the key takes all that the filter claims of these methods.
            if let Some(keyed) = &self.keyed {
                let others =
                    OtherConditions(condition.without_methods_assuming(Some(keyed.header)));
                let methods = requests.methods.iter().flatten().copied();
                let claimed =
                    methods.filter(|method| keyed.methods.iter().any(|listed| listed == method));
                taken.0.entry(others).or_default().extend(claimed);
            }
        }
    }

    /// The methods that meet a condition on `:method`; `None` if it can't be read.
    fn accepted_methods(&mut self, header: HeaderCondition<'_>) -> Option<Vec<&'a str>> {
        let matching = self
            .by_pattern
            .entry(header.to_regex()?)
            .or_insert_with_key(|pattern| matching_methods(&self.methods, pattern))
            .as_ref()?;

        let is_inverted = header.is_inverted();
        let methods = self.methods.iter().copied();
        Some(
            methods
                .filter(|method| matching.contains(method) != is_inverted)
                .collect(),
        )
    }
}

/// The methods that the regex matches; `None` if it is too large.
fn matching_methods<'a>(methods: &BTreeSet<&'a str>, pattern: &str) -> Option<Vec<&'a str>> {
    let automaton = Automaton::from_pattern(pattern)?;
    let matching = methods
        .iter()
        .filter(|method| automaton.takes(method.as_bytes()));
    Some(matching.copied().collect())
}

/// How the route matches the path, if that is a known kind. `template` is its URI template as a
/// regex.
fn route_path<'p>(
    condition: RouteCondition<'p>,
    template: Option<&'p str>,
) -> Option<RoutePath<'p>> {
    if let Some(path) = condition.exact_path() {
        Some(RoutePath::Exact(path))
    } else if let Some(prefix) = condition.prefix() {
        Some(RoutePath::Prefix(prefix))
    } else if let Some(prefix) = condition.segment_prefix() {
        Some(RoutePath::Segments(prefix))
    } else {
        condition.regex().or(template).map(RoutePath::Regex)
    }
}

/// A URI template such as `/orders/{id}/{file=**}` as a regular expression.
fn template_pattern(template: &str) -> String {
    let mut glob = String::new();

    for (index, part) in template.split(['{', '}']).enumerate() {
        let is_variable = index % 2 == 1;
        if is_variable {
            glob.push_str(part.split_once('=').map_or("*", |(_name, value)| value));
        } else {
            glob.push_str(part);
        }
    }

    escape(&glob).replace(r"\*\*", ".*").replace(r"\*", "[^/]+")
}
