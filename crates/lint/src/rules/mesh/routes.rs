//! Finds the routes of a mesh that take covered requests behind the filter, and has their retries and mirrors checked.

use std::cell::LazyCell;
use std::time::Duration;

use idempotency::config::{Config, PathMatcher};

use super::matches::{matches, overlap, target_overlap};
use super::retries::{self, Fault};
use super::severity::error_unless;
use super::{detached, hosts};
use crate::codes::Code;
use crate::model::gateway::{
    BackendTrafficPolicy, GrpcRoute, HttpRoute, Route, RuleMatch, effective_hostnames,
};
use crate::model::istio::{VirtualMatch, VirtualService};
use crate::model::kubernetes::{ById, Index, Location, Resource};
use crate::model::reach::{Reach, Usage};
use crate::paths::overlap::{Overlap, RouteMatch, RoutePath, RuleSet};
use crate::report::Report;
use crate::rules::grpc::refused;

const SHADOWED: &str =
    "another route takes the rules' paths, and this one only gets other spellings or longer names";

/// The state of one pass over the routes of a mesh.
struct Walk<'a, 'm> {
    index: &'a Index<'m>,
    reach: &'a Reach<'a, 'm>,
    config: &'a Config,
    rules: RuleSet<'a>,
    /// The rules whose requests take the routes in an execution listener of the mesh's proxies.
    detached: RuleSet<'a>,
    /// The prefix that the paths of all active rules share.
    rule_prefix: &'a str,
    /// Whether a path segment ends after that prefix in every rule.
    ends_segment: bool,
    /// The longest timeout of a route that takes covered requests. `None` until there is such a
    /// route.
    longest_timeout: Option<Duration>,
    /// Whether a rule is only for some hosts, and the proxies are known to route by host.
    compares_hosts: bool,
    /// Whether the walk has met a route that takes covered requests and names its hosts.
    has_seen_hosts: bool,
}

/// Where a resource names its hosts.
struct HostList<'m> {
    resource: Resource<'m>,
    location: Location<'m>,
    is_empty: bool,
}

impl<'m> HostList<'m> {
    fn from_virtual_service(service: VirtualService<'m>) -> Self {
        Self {
            resource: *service,
            location: service.hosts_location(),
            is_empty: service.hosts().is_empty(),
        }
    }

    fn from_route(route: Route<'m>) -> Self {
        Self {
            resource: *route,
            location: route.hostnames_location(),
            is_empty: route.hostnames().is_empty(),
        }
    }
}

/// Checks the routes that take covered requests, and returns their longest timeout.
pub fn check<'m>(
    index: &Index<'m>,
    reach: &Reach<'_, 'm>,
    config: &Config,
    report: &mut Report,
) -> Duration {
    const HOSTS: &str = "whether the routes have more hosts than the rules";

    let compares_hosts = hosts::restrict_any_rule(config)
        && !matches!(reach, Reach::Unknown)
        && reach.routes_by_host();
    let has_routes = index.has_any::<VirtualService>()
        || index.has_any::<HttpRoute>()
        || index.has_any::<GrpcRoute>()
        || index.has_any::<BackendTrafficPolicy>();
    if !has_routes {
        if compares_hosts {
            report.add_unchecked(HOSTS);
        }
        return Duration::ZERO;
    }

    let rules = RuleSet::new(config);
    let rule_prefix = common_rule_prefix(config);
    let ends_segment = ends_segment(config, rule_prefix.len());
    let mut walk = Walk {
        index,
        reach,
        config,
        rules,
        detached: RuleSet::filtered(config, |rule| {
            rule.execute_timeout().is_some() && !rule.is_direct && !matches!(reach, Reach::Unknown)
        }),
        rule_prefix,
        ends_segment,
        longest_timeout: None,
        compares_hosts,
        has_seen_hosts: false,
    };

    walk.check_virtual_services(report);
    for route in index.all::<HttpRoute>() {
        walk.check_http_route(*route, report);
    }
    let refusing = LazyCell::new(|| refused::rules(config));
    for route in index.all::<GrpcRoute>() {
        walk.check_grpc_route(*route, &refusing, report);
    }
    walk.check_traffic_policies(report);

    if compares_hosts && !walk.has_seen_hosts {
        report.add_unchecked(HOSTS);
    }
    if walk.longest_timeout.is_none() {
        report.add_unchecked("the retries of the filter's own routes");
    }
    walk.longest_timeout.unwrap_or_default()
}

impl<'m> Walk<'_, 'm> {
    /// Checks each `VirtualService`, once for every one that delegates to it, or else on its own.
    fn check_virtual_services(&mut self, report: &mut Report) {
        let index = self.index;
        let roots_by_delegate: ById<'m, VirtualService<'m>> = index
            .all::<VirtualService>()
            .flat_map(|root| root.delegates().map(move |id| (id, root)))
            .collect();

        for service in index.all::<VirtualService>() {
            let mut roots: Vec<_> = roots_by_delegate.get(service.id()).copied().collect();
            if roots.is_empty() {
                roots.push(service);
            }

            for root in roots {
                self.check_virtual_service(service, root, report);
            }
        }
    }

    /// Checks the routes of a `VirtualService` that take covered requests. `root` has the hosts and
    /// gateways: the resource itself, or one that delegates to it. The first route that matches
    /// wins, so one that takes all paths of the rules shadows those after it.
    fn check_virtual_service(
        &mut self,
        service: VirtualService<'m>,
        root: VirtualService<'m>,
        report: &mut Report,
    ) {
        let is_used = Overlap::from(self.reach.virtual_service_usage(self.index, root));
        if is_used == Overlap::No {
            return;
        }

        let hosts = if self.reach.routes_by_host() {
            root.hosts()
        } else {
            Vec::new()
        };
        let list = HostList::from_virtual_service(root);
        let mut is_shadowed = false;

        for (number, route) in service.routes().enumerate() {
            let matches = matches(route.conditions(), &hosts);
            if self.may_detach(&matches) {
                detached::check_virtual_route(self.index, service, route, report);
            }

            let overlap = overlap(&self.rules, &matches).min(is_used.clone());
            if overlap != Overlap::No {
                let path = service.route_path(number);
                report_faults(
                    retries::virtual_route_faults(route, &path),
                    &overlap,
                    is_shadowed,
                    report,
                );
                if !is_shadowed && route.forwards() {
                    self.record_covered_route(&list, &matches, route.timeout(), report);
                }
            }

            let are_path_only = route.conditions().map(VirtualMatch::is_path_only);
            is_shadowed |= self
                .longest_covering_prefix_len(are_path_only, &matches)
                .is_some();
        }
    }

    /// Checks the rules of an `HTTPRoute` that take covered requests. The longest prefix wins, so
    /// one that takes all paths of the filter's rules shadows the shorter ones.
    fn check_http_route(&mut self, route: Route<'m>, report: &mut Report) {
        let hosts = self.hostnames(route);
        let list = HostList::from_route(route);
        let rules: Vec<_> = route
            .rules()
            .map(|rule| (rule, matches(rule.conditions(), &hosts)))
            .collect();
        let covers = rules.iter().filter_map(|(rule, matches)| {
            self.longest_covering_prefix_len(
                rule.conditions().map(RuleMatch::is_path_only),
                matches,
            )
        });
        let covering_len = covers.max();

        for (number, (rule, matches)) in rules.iter().enumerate() {
            let is_used = Overlap::from(self.reach.rule_usage(self.index, route, *rule));
            if is_used == Overlap::No {
                continue;
            }
            let overlap = overlap(&self.rules, matches).min(is_used);
            if overlap == Overlap::No {
                continue;
            }

            if self.may_detach(matches) {
                detached::check_rule(self.index, route, *rule, report);
            }

            let is_shadowed = matches.iter().all(|route_match| {
                prefix(route_match).is_some_and(|prefix| Some(prefix.len()) < covering_len)
            });
            let path = route.rule_path(number);
            report_faults(
                retries::http_rule_faults(*rule, &path),
                &overlap,
                is_shadowed,
                report,
            );
            if !is_shadowed && !rule.redirects() {
                self.record_covered_route(&list, matches, rule.timeout(), report);
            }
        }
    }

    /// Checks the hosts and backends of a `GRPCRoute`, and warns if a rule of `refusing` gets its
    /// calls.
    fn check_grpc_route(&mut self, route: Route<'m>, refusing: &RuleSet<'_>, report: &mut Report) {
        let hosts = self.hostnames(route);
        let list = HostList::from_route(route);

        for rule in route.rules() {
            if self.reach.rule_usage(self.index, route, rule) != Usage::Yes {
                continue;
            }

            let mut paths: Vec<_> = rule.conditions().map(RuleMatch::call_prefix).collect();
            if paths.is_empty() {
                paths.push(None);
            }
            let matches = paths.iter().map(|path| RouteMatch {
                path: path
                    .as_deref()
                    .map_or(RoutePath::Regex(refused::ANY_METHOD), RoutePath::Prefix),
                hosts: hosts.clone(),
                ..RouteMatch::default()
            });
            let matches: Vec<_> = matches.collect();

            self.check_hosts(&list, &matches, report);
            if self.may_detach(&matches) {
                detached::check_rule(self.index, route, rule, report);
            }

            if let Some(refusing) = matches
                .iter()
                .find_map(|route_match| refused::refusing_rule(refusing, route_match))
            {
                let message = format!(
                    "rule {} refuses the gRPC calls of {}",
                    refusing.name,
                    route.title()
                );
                report.warn(
                    Code::GrpcRefused,
                    (route.path(), rule.span()),
                    message,
                    refused::ADVICE,
                );
            }
        }
    }

    /// Checks the retries of each `BackendTrafficPolicy` that may apply to covered requests.
    fn check_traffic_policies(&self, report: &mut Report) {
        if matches!(self.reach, Reach::Istio(_)) {
            return;
        }

        for policy in self.index.all::<BackendTrafficPolicy>() {
            if matches!(self.reach, Reach::Unknown) || policy.lacks_target() {
                let faults = retries::traffic_policy_faults(policy);
                report_faults(faults, &Overlap::Yes, false, report);
            }
        }

        let Reach::EnvoyGateway(attachment) = self.reach else {
            return;
        };
        for neighbor in attachment.retry_policies(self.index) {
            let is_used = match neighbor.uncertainty {
                Some(why) => Overlap::Maybe(why.to_owned()),
                None => Overlap::Yes,
            };
            let overlap = target_overlap(self.index, &self.rules, neighbor.target).min(is_used);
            let faults = retries::traffic_policy_faults(neighbor.policy);
            report_faults(faults, &overlap, false, report);
        }
    }

    /// Whether a route with these matches may take detached requests. An uncertain match counts,
    /// because the client chooses the spelling of its path.
    fn may_detach(&self, matches: &[RouteMatch<'_>]) -> bool {
        overlap(&self.detached, matches) != Overlap::No
    }

    /// The hosts to which a route is restricted. Empty, which stands for all, if the proxies don't
    /// route by host.
    fn hostnames(&self, route: Route<'m>) -> Vec<&'m str> {
        if self.reach.routes_by_host() {
            effective_hostnames(self.index, route)
        } else {
            Vec::new()
        }
    }

    /// Finds the longest prefix among `matches` that takes the paths of all rules and has no other
    /// condition, and returns its length.
    fn longest_covering_prefix_len(
        &self,
        are_path_only: impl Iterator<Item = bool>,
        matches: &[RouteMatch<'_>],
    ) -> Option<usize> {
        let plain = are_path_only
            .zip(matches)
            .filter(|(is_path_only, _)| *is_path_only);
        plain
            .filter(|(_, route_match)| self.covers_all_rule_paths(route_match))
            .filter_map(|(_, route_match)| prefix(route_match))
            .map(str::len)
            .max()
    }

    /// Whether a route's prefix has the paths of all rules.
    fn covers_all_rule_paths(&self, route: &RouteMatch<'_>) -> bool {
        let RoutePath::Segments(path) = route.path else {
            return prefix(route).is_some_and(|prefix| self.rule_prefix.starts_with(prefix));
        };
        if path == "/" {
            return true;
        }

        let rest = self.rule_prefix.strip_prefix(path.trim_end_matches('/'));
        rest.is_some_and(|rest| rest.starts_with('/') || (rest.is_empty() && self.ends_segment))
    }

    /// Updates `longest_timeout` with a route that takes covered requests, and checks its hosts.
    fn record_covered_route(
        &mut self,
        list: &HostList<'_>,
        matches: &[RouteMatch<'_>],
        timeout: Option<Duration>,
        report: &mut Report,
    ) {
        self.longest_timeout = self.longest_timeout.max(Some(timeout.unwrap_or_default()));
        self.check_hosts(list, matches, report);
    }

    /// Warns of the first host of a covered route that the rules' `hosts` lack.
    fn check_hosts(
        &mut self,
        list: &HostList<'_>,
        matches: &[RouteMatch<'_>],
        report: &mut Report,
    ) {
        if !self.compares_hosts {
            return;
        }

        for covered in matches {
            if self.rules.overlap(covered) != Overlap::Yes {
                continue;
            }

            self.has_seen_hosts |= !covered.hosts.is_empty();
            let Some(host) = covered
                .hosts
                .iter()
                .find(|host| self.is_left_out(covered, host))
            else {
                continue;
            };

            let (cause, advice) = if list.is_empty {
                (
                    "has no hostnames, so it also routes",
                    "give it the hosts of the rules as hostnames, or remove those",
                )
            } else {
                (
                    "also routes",
                    "add it to the hosts of the rules, or remove those",
                )
            };
            return report.warn(
                hosts::CODE,
                list.location,
                format!("{} {cause} {host}, which the rules' hosts lack: if clients can call it, they run unprotected", list.resource.title()),
                advice,
            );
        }
    }

    /// Whether a host of a route, or a part of its wildcard, is outside the rules.
    fn is_left_out(&self, covered: &RouteMatch<'_>, host: &str) -> bool {
        let alone = RouteMatch {
            hosts: vec![host],
            methods: covered.methods.clone(),
            ..*covered
        };

        self.rules.overlap(&alone) == Overlap::No
            || (host.starts_with('*') && hosts::is_wider(self.config, &self.rules, &alone, host))
    }
}

/// Reports the faults of a route. Errors become warnings if the overlap is uncertain or another
/// route shadows this one, and a shadowed route's warnings are dropped.
fn report_faults(faults: Vec<Fault>, overlap: &Overlap, is_shadowed: bool, report: &mut Report) {
    let uncertainty = match overlap {
        Overlap::No => return,
        _ if is_shadowed => Some(SHADOWED),
        Overlap::Maybe(why) => Some(why.as_str()),
        Overlap::Yes => None,
    };

    for fault in faults {
        let at = (fault.path.as_str(), fault.span);
        if fault.is_error {
            error_unless(
                report,
                uncertainty,
                fault.code,
                at,
                fault.message,
                fault.advice,
            );
        } else if !is_shadowed {
            report.warn(fault.code, at, fault.message, fault.advice);
        }
    }
}

fn prefix<'m>(route: &RouteMatch<'m>) -> Option<&'m str> {
    match route.path {
        RoutePath::Any => Some("/"),
        RoutePath::Prefix(prefix) | RoutePath::Segments(prefix) => Some(prefix),
        RoutePath::Exact(_) | RoutePath::Regex(_) | RoutePath::Unknown(_) => None,
    }
}

/// Whether a segment ends at this offset in the paths of all rules.
fn ends_segment(config: &Config, offset: usize) -> bool {
    config.active_rules().all(|rule| match &rule.matcher.path {
        PathMatcher::Exact(path) | PathMatcher::Prefix(path) => {
            path.as_bytes().get(offset).is_none_or(|byte| *byte == b'/')
        }
        matcher @ (PathMatcher::Any | PathMatcher::Regex(_)) => {
            matcher.beginning().as_bytes().get(offset) == Some(&b'/')
        }
    })
}

/// The text with which the paths of all rules begin.
fn common_rule_prefix(config: &Config) -> &str {
    let beginnings = config.active_rules().map(|rule| match &rule.matcher.path {
        PathMatcher::Exact(path) | PathMatcher::Prefix(path) => path.as_str(),
        matcher @ (PathMatcher::Any | PathMatcher::Regex(_)) => matcher.beginning(),
    });

    beginnings.reduce(common_prefix).unwrap_or_default()
}

fn common_prefix<'a>(left: &'a str, right: &'a str) -> &'a str {
    let length = left
        .bytes()
        .zip(right.bytes())
        .take_while(|(left, right)| left == right)
        .count();
    left.get(..length).unwrap_or_default()
}
