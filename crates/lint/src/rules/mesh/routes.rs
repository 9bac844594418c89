//! Finds the routes of a mesh that take covered requests behind the filter, and has their retries and mirrors checked.

use std::cell::LazyCell;
use std::time::Duration;

use idempotency::config::{Config, PathMatcher};
use idempotency_manifest::{Node, Placed};

use super::drain::duration;
use super::hosts;
use super::index::{ById, Index, id_of};
use super::reach::{Reach, texts};
use super::retries::{self as mesh_routes, Fault};
use super::verdict::{at, judge, title};
use crate::codes::Code;
use crate::paths::overlap::{Overlap, RouteMatch, RoutePath, RuleSet};
use crate::report::Report;
use crate::rules::envoy_gateway::attachment::Target;
use crate::rules::envoy_gateway::listeners;
use crate::rules::grpc::refused;

const SHADOWED: &str =
    "another route takes the rules' paths, and this one only gets other spellings or longer names";

struct Walk<'a, 'm> {
    index: &'a Index<'m>,
    reach: &'a Reach<'a, 'm>,
    config: &'a Config,
    rules: RuleSet<'a>,
    /// How the paths of all rules begin.
    beginning: &'a str,
    /// Whether a segment ends there in all of them.
    ends_segment: bool,
    /// `None` until a route takes covered requests.
    longest: Option<Duration>,
    /// Whether a rule is only for some hosts.
    has_hosts: bool,
    /// The hosts of a route that takes covered requests are known.
    has_seen_hosts: bool,
}

/// Returns the longest timeout of those routes.
pub fn check<'m>(index: &Index<'m>, reach: &Reach<'_, 'm>, config: &Config, report: &mut Report) -> Duration {
    const HOSTS: &str = "whether the routes have more hosts than the rules";
    let has_hosts = hosts::are_named(config) && !matches!(reach, Reach::Unknown) && reach.routes_by_host();
    if ["VirtualService", "HTTPRoute", "GRPCRoute", "BackendTrafficPolicy"]
        .iter()
        .all(|it| index.of_kind(it).next().is_none())
    {
        if has_hosts {
            report.unchecked(HOSTS);
        }
        return Duration::ZERO;
    }
    let (rules, beginning) = (RuleSet::new(config), beginning(config));
    let ends_segment = ends_segment(config, beginning.len());
    let mut walk = Walk {
        index,
        reach,
        config,
        rules,
        beginning,
        ends_segment,
        longest: None,
        has_hosts,
        has_seen_hosts: false,
    };
    let roots: ById<'m, &Placed> = index.of_kind("VirtualService").flat_map(delegates).collect();
    for service in index.of_kind("VirtualService") {
        let roots: Vec<&Placed> = roots.get(id_of(service)).copied().collect();
        for root in if roots.is_empty() { vec![service] } else { roots } {
            walk.virtual_service(service, root, report);
        }
    }
    index.of_kind("HTTPRoute").for_each(|route| walk.http_route(route, report));
    let refusing = LazyCell::new(|| refused::rules(config));
    index.of_kind("GRPCRoute").for_each(|route| walk.grpc_route(route, &refusing, report));
    walk.traffic_policies(report);
    if has_hosts && !walk.has_seen_hosts {
        report.unchecked(HOSTS);
    }
    if walk.longest.is_none() {
        report.unchecked("the retries of the filter's own routes");
    }
    walk.longest.unwrap_or_default()
}

impl<'m> Walk<'_, 'm> {
    /// `root` has the hosts and gateways: the resource itself, or one that delegates to it. The first route that matches wins.
    fn virtual_service(&mut self, service: &'m Placed, root: &'m Placed, report: &mut Report) {
        let is_used = self.reach.of_virtual_service(self.index, root);
        if is_used == Overlap::No {
            return;
        }
        let (hosts, mut is_shadowed) = (self.hosts(root, "hosts"), false);
        for (number, route) in service.node.list_at(&["spec", "http"]).iter().enumerate() {
            let matches = matches(route.list("match"), &hosts, of_istio);
            let overlap = overlap(&self.rules, &matches).min(is_used.clone());
            if overlap != Overlap::No {
                let path = format!("{}spec.http[{number}]", service.path);
                report_faults(mesh_routes::of_virtual_service(route, &path), &overlap, is_shadowed, report);
                if !is_shadowed && route.get("route").is_some() {
                    self.note((root, "hosts"), &matches, route.get("timeout"), report);
                }
            }
            is_shadowed |= self.longest_cover(route.list("match"), &matches).is_some();
        }
    }

    /// The longest prefix wins.
    fn http_route(&mut self, route: &'m Placed, report: &mut Report) {
        let hosts = self.hosts(route, "hostnames");
        let rules = route.node.list_at(&["spec", "rules"]).iter();
        let rules: Vec<_> =
            rules.map(|rule| (rule, matches(rule.list("matches"), &hosts, of_gateway_api))).collect();
        let cover = rules.iter().filter_map(|(rule, it)| self.longest_cover(rule.list("matches"), it)).max();
        for (number, (rule, matches)) in rules.iter().enumerate() {
            let is_used = self.reach.of_http_rule(self.index, route, rule);
            let overlap =
                if is_used == Overlap::No { continue } else { overlap(&self.rules, matches).min(is_used) };
            if overlap == Overlap::No {
                continue;
            }
            let is_shadowed = matches.iter().all(|it| prefix(it).is_some_and(|own| Some(own.len()) < cover));
            let path = format!("{}spec.rules[{number}]", route.path);
            report_faults(mesh_routes::of_http_rule(rule, &path), &overlap, is_shadowed, report);
            let redirects =
                rule.list("filters").iter().any(|it| it.text_of("type") == Some("RequestRedirect"));
            if !is_shadowed && !redirects {
                self.note((route, "hostnames"), matches, rule.at(&["timeouts", "request"]), report);
            }
        }
    }

    fn grpc_route(&mut self, route: &'m Placed, refusing: &RuleSet<'_>, report: &mut Report) {
        let hosts = self.hosts(route, "hostnames");
        for rule in route.node.list_at(&["spec", "rules"]) {
            if self.reach.of_http_rule(self.index, route, rule) != Overlap::Yes {
                continue;
            }
            let conditions = rule.list("matches");
            let paths: Vec<_> =
                conditions.iter().map(path_of_call).chain(conditions.is_empty().then_some(None)).collect();
            let matches = paths.iter().map(|path| RouteMatch {
                path: path.as_deref().map_or(RoutePath::Regex(refused::ANY_METHOD), RoutePath::Prefix),
                hosts: hosts.clone(),
                ..RouteMatch::default()
            });
            let matches: Vec<_> = matches.collect();
            self.check_hosts((route, "hostnames"), &matches, report);
            if let Some(refusing) = matches.iter().find_map(|it| refused::rule_of(refusing, it)) {
                let message = format!("rule {} refuses the gRPC calls of {}", refusing.name, title(route));
                report.warn(Code::GrpcRefused, (&route.path, rule.span()), message, refused::ADVICE);
            }
        }
    }

    fn traffic_policies(&self, report: &mut Report) {
        const KIND: &str = "BackendTrafficPolicy";
        if matches!(self.reach, Reach::Istio(_)) {
            return;
        }
        let mut check = |policy, overlap: Overlap| {
            report_faults(mesh_routes::of_traffic_policy(policy), &overlap, false, report);
        };
        let lacks_target = |policy: &Placed| {
            policy.targets().next().is_none() && policy.node.at(&["spec", "targetSelectors"]).is_none()
        };
        let of_any_route = |policy: &&Placed| matches!(self.reach, Reach::Unknown) || lacks_target(policy);
        self.index.of_kind(KIND).filter(of_any_route).for_each(|policy| check(policy, Overlap::Yes));
        if let Reach::EnvoyGateway(attachment) = self.reach {
            for other in attachment.in_effect(self.index, KIND, "retry") {
                let is_used = other.doubt.map_or(Overlap::Yes, |why| Overlap::Maybe(why.to_owned()));
                check(other.policy, overlap_of_target(self.index, &self.rules, other.target).min(is_used));
            }
        }
    }

    fn hosts(&self, resource: &'m Placed, list: &str) -> Vec<&'m str> {
        match list {
            _ if !self.reach.routes_by_host() => Vec::new(),
            "hostnames" => listeners::hosts_of(self.index, resource),
            _ => texts(resource, list),
        }
    }

    /// The length of the longest prefix, without further conditions, that has the paths of all rules.
    fn longest_cover(&self, conditions: &[Node], matches: &[RouteMatch<'_>]) -> Option<usize> {
        let is_path =
            |(name, _): &(String, Node)| ["uri", "path", "name", "ignoreUriCase"].contains(&name.as_str());
        let plain = conditions.iter().zip(matches).filter(|(it, _)| it.members().iter().all(is_path));
        plain.filter(|(_, it)| self.is_cover(it)).filter_map(|(_, it)| prefix(it)).map(str::len).max()
    }

    fn is_cover(&self, route: &RouteMatch<'_>) -> bool {
        let RoutePath::Segments(path) = route.path else {
            return prefix(route).is_some_and(|it| self.beginning.starts_with(it));
        };
        let rest = self.beginning.strip_prefix(path.trim_end_matches('/'));
        path == "/" || rest.is_some_and(|it| it.starts_with('/') || (it.is_empty() && self.ends_segment))
    }

    /// Notes the timeout and the hosts of a route that takes covered requests.
    fn note(
        &mut self,
        place: (&Placed, &str),
        matches: &[RouteMatch<'_>],
        timeout: Option<&Node>,
        report: &mut Report,
    ) {
        self.longest = self.longest.max(Some(timeout.and_then(duration).unwrap_or_default()));
        self.check_hosts(place, matches, report);
    }

    /// Looks for a host by which a client can leave the rules.
    fn check_hosts(
        &mut self,
        (resource, list): (&Placed, &str),
        matches: &[RouteMatch<'_>],
        report: &mut Report,
    ) {
        for covered in matches.iter().filter(|it| self.has_hosts && self.rules.overlap(it) == Overlap::Yes) {
            self.has_seen_hosts |= !covered.hosts.is_empty();
            let is_left_out = |host: &&&str| {
                let alone = RouteMatch { hosts: vec![**host], methods: covered.methods.clone(), ..*covered };
                self.rules.overlap(&alone) == Overlap::No
                    || (host.starts_with('*') && hosts::is_wider(self.config, &self.rules, &alone, host))
            };
            let Some(host) = covered.hosts.iter().find(is_left_out) else { continue };
            let (cause, advice) = if texts(resource, list).is_empty() {
                (
                    "has no hostnames, so it also routes",
                    "give it the hosts of the rules as hostnames, or remove those",
                )
            } else {
                ("also routes", "add it to the hosts of the rules, or remove those")
            };
            return report.warn(
                hosts::CODE,
                at(resource, &["spec", list]),
                format!("{} {cause} {host}, which the rules' hosts lack: if clients can call it, they run unprotected", title(resource)),
                advice,
            );
        }
    }
}

/// How the paths begin that a condition of a `GRPCRoute` takes; `None` for any service.
fn path_of_call(condition: &Node) -> Option<String> {
    let call = condition.get("method").filter(|it| it.text_of("type") != Some("RegularExpression"))?;
    Some(format!("/{}/{}", call.text_of("service")?, call.text_of("method").unwrap_or_default()))
}

/// Whether the target of a policy of Envoy Gateway takes covered requests. One that isn't a known `HTTPRoute` may take any.
pub fn overlap_of_target<'m>(index: &Index<'m>, rules: &RuleSet<'_>, target: Target<'m>) -> Overlap {
    let Some(route) = index.find(target.id).filter(|it| it.kind() == "HTTPRoute") else {
        return Overlap::Yes;
    };
    let (hosts, all) = (texts(route, "hostnames"), route.node.list_at(&["spec", "rules"]));
    let named = all.iter().filter(|rule| target.section.is_none() || target.section == rule.text_of("name"));
    let overlaps = named.map(|rule| overlap(rules, &matches(rule.list("matches"), &hosts, of_gateway_api)));
    overlaps.max().unwrap_or(if all.is_empty() { Overlap::Yes } else { Overlap::No })
}

/// Whether a route of a `VirtualService` may take requests of the rules, on any host.
pub fn istio_route_may_take(rules: &RuleSet<'_>, route: &Node) -> bool {
    overlap(rules, &matches(route.list("match"), &[], of_istio)) != Overlap::No
}

/// The same for a rule of an `HTTPRoute`.
pub fn http_rule_may_take(rules: &RuleSet<'_>, rule: &Node) -> bool {
    overlap(rules, &matches(rule.list("matches"), &[], of_gateway_api)) != Overlap::No
}

fn report_faults(faults: Vec<Fault>, overlap: &Overlap, is_shadowed: bool, report: &mut Report) {
    let doubt = match overlap {
        Overlap::No => return,
        _ if is_shadowed => Some(SHADOWED),
        Overlap::Maybe(why) => Some(why.as_str()),
        Overlap::Yes => None,
    };
    for Fault { is_error, code, path, span, message, advice } in faults {
        if is_error {
            judge(report, doubt, code, (&path, span), message, advice);
        } else if !is_shadowed {
            report.warn(code, (&path, span), message, advice);
        }
    }
}

fn delegates(root: &Placed) -> impl Iterator<Item = ((&str, &str, &str), &Placed)> {
    root.node.list_at(&["spec", "http"]).iter().filter_map(move |route| {
        let delegate = route.get("delegate")?;
        let namespace = delegate.text_of("namespace").unwrap_or(root.identity().1);
        Some((("VirtualService", delegate.text_of("name")?, namespace), root))
    })
}

fn overlap(rules: &RuleSet<'_>, matches: &[RouteMatch<'_>]) -> Overlap {
    matches.iter().map(|it| rules.overlap(it)).max().unwrap_or(Overlap::No)
}

/// A route without conditions takes every request of its hosts.
fn matches<'m>(
    conditions: &'m [Node],
    hosts: &[&'m str],
    read: fn(&'m Node) -> RouteMatch<'m>,
) -> Vec<RouteMatch<'m>> {
    let all = conditions.iter().map(read).chain(conditions.is_empty().then(RouteMatch::default));
    all.map(|it| RouteMatch { hosts: hosts.to_vec(), ..it }).collect()
}

fn of_istio(condition: &Node) -> RouteMatch<'_> {
    let uri = |kind| condition.at(&["uri", kind])?.text();
    let path = (uri("exact").map(RoutePath::Exact))
        .or_else(|| uri("prefix").map(RoutePath::Prefix))
        .or_else(|| uri("regex").map(RoutePath::Regex));
    RouteMatch {
        path: path.unwrap_or_default(),
        ignores_case: condition.flag("ignoreUriCase"),
        methods: Vec::from_iter(condition.at(&["method", "exact"]).and_then(Node::text)),
        hosts: Vec::new(),
    }
}

fn of_gateway_api(condition: &Node) -> RouteMatch<'_> {
    let part = |name| condition.at(&["path", name])?.text();
    let value = part("value").unwrap_or("/");
    let path = match part("type").unwrap_or("PathPrefix") {
        "PathPrefix" => RoutePath::Segments(value),
        "Exact" => RoutePath::Exact(value),
        "RegularExpression" => RoutePath::Regex(value),
        other => RoutePath::Unknown(other),
    };
    RouteMatch { path, methods: Vec::from_iter(condition.text_of("method")), ..RouteMatch::default() }
}

fn prefix<'m>(route: &RouteMatch<'m>) -> Option<&'m str> {
    match route.path {
        RoutePath::Any => Some("/"),
        RoutePath::Prefix(prefix) | RoutePath::Segments(prefix) => Some(prefix),
        RoutePath::Exact(_) | RoutePath::Regex(_) | RoutePath::Unknown(_) => None,
    }
}

fn ends_segment(config: &Config, at: usize) -> bool {
    config.active_rules().all(|rule| match &rule.matcher.path {
        PathMatcher::Exact(path) | PathMatcher::Prefix(path) => {
            path.as_bytes().get(at).is_none_or(|it| *it == b'/')
        }
        other @ (PathMatcher::Any | PathMatcher::Regex(_)) => {
            other.beginning().as_bytes().get(at) == Some(&b'/')
        }
    })
}

fn beginning(config: &Config) -> &str {
    let beginnings = config.active_rules().map(|rule| match &rule.matcher.path {
        PathMatcher::Exact(path) | PathMatcher::Prefix(path) => path.as_str(),
        other @ (PathMatcher::Any | PathMatcher::Regex(_)) => other.beginning(),
    });
    let common = beginnings.reduce(|one, other| {
        let length = one.bytes().zip(other.bytes()).take_while(|(one, other)| one == other).count();
        one.get(..length).unwrap_or_default()
    });
    common.unwrap_or_default()
}
