//! Finds the routes of a mesh that take covered requests behind the filter, and has their retries and mirrors checked.

use std::cell::LazyCell;
use std::time::Duration;

use idempotency::config::Config;
use idempotency_model::envoy::{GuardGap, names_retry_header};
use idempotency_model::gateway::{
    BackendTrafficPolicy, GrpcRoute, HttpRoute, Route, RuleMatch, effective_hostnames,
};
use idempotency_model::istio::{VirtualMatch, VirtualService};
use idempotency_model::kubernetes::{ById, Id, Index, Location, Resource};
use idempotency_model::paths::overlap::{Overlap, RouteMatch, RuleSet};
use idempotency_model::reach::Reach;

use super::guard::GatewayGuard;
use super::matches::{call_matches, call_prefixes, matches, overlap, target_overlap};
use super::retries::{self, Fault, Faults};
use super::severity::error_unless;
use super::shadowing::{RulePaths, prefix};
use super::{detached, hosts};
use crate::codes::Code;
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
    rule_paths: RulePaths<'a>,
    guard: Option<GatewayGuard<'a>>,
    /// The longest timeout of a route that takes covered requests. `None` until there is such a
    /// route.
    longest_timeout: Option<Duration>,
    /// Whether a rule is only for some hosts, and the proxies are known to route by host.
    compares_hosts: bool,
    /// Whether the walk has met a route that takes covered requests and names its hosts.
    has_seen_hosts: bool,
}

/// The circumstances in which requests meet the faults of a route or a policy.
struct Exposure<'a> {
    /// Whether requests of these rules meet them.
    overlap: &'a dyn Fn(&RuleSet<'_>) -> Overlap,
    is_shadowed: bool,
    /// Whether the gateway's retry guard is irrelevant, because a later proxy makes the retries, or
    /// the route sets headers for them.
    is_beyond_guard: bool,
    backends: Vec<Id<'a>>,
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
    let mut walk = Walk {
        index,
        reach,
        config,
        rules,
        detached: RuleSet::filtered(config, |rule| {
            rule.execute_timeout().is_some() && !rule.is_direct && reach.detaches_routes()
        }),
        rule_paths: RulePaths::new(config),
        guard: GatewayGuard::find(index, reach, config),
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
        let is_shared = self.reach.may_share_virtual_service(self.index, root);
        let mut is_shadowed = false;

        for (number, route) in service.routes().enumerate() {
            let matches = matches(route.conditions(), &hosts);
            if self.may_detach(&matches) {
                detached::check_virtual_route(self.index, service, route, report);
            }

            if overlap(&self.rules, &matches) != Overlap::No {
                let exposure = Exposure {
                    overlap: &|rules| overlap(rules, &matches).min(is_used.clone()),
                    is_shadowed,
                    is_beyond_guard: is_shared || names_retry_header(route.node()),
                    backends: route.backends(service.namespace()).collect(),
                };
                let faults = retries::virtual_route_faults(route, &service.route_path(number));
                self.report_faults(faults, &exposure, report);

                if !is_shadowed && route.forwards() {
                    self.record_covered_route(&list, &matches, route.timeout(), report);
                }
            }

            let are_path_only = route.conditions().map(VirtualMatch::is_path_only);
            is_shadowed |= self
                .rule_paths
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
            self.rule_paths.longest_covering_prefix_len(
                rule.conditions().map(RuleMatch::is_path_only),
                matches,
            )
        });
        let covering_len = covers.max();

        for (number, (rule, matches)) in rules.iter().enumerate() {
            let is_used = Overlap::from(self.reach.rule_usage(self.index, route, *rule));
            if is_used == Overlap::No || overlap(&self.rules, matches) == Overlap::No {
                continue;
            }

            if self.may_detach(matches) {
                detached::check_rule(self.index, route, *rule, report);
            }

            let is_shadowed = matches.iter().all(|route_match| {
                prefix(route_match).is_some_and(|prefix| Some(prefix.len()) < covering_len)
            });
            let exposure = Exposure {
                overlap: &|rules| overlap(rules, matches).min(is_used.clone()),
                is_shadowed,
                is_beyond_guard: self.reach.may_share_route(self.index, route)
                    || names_retry_header(rule.node()),
                backends: rule.backends(route.namespace()).collect(),
            };
            let faults = retries::http_rule_faults(*rule, &route.rule_path(number));
            self.report_faults(faults, &exposure, report);

            if !is_shadowed && !rule.redirects() {
                self.record_covered_route(&list, matches, rule.timeout(), report);
            }
        }
    }

    /// Checks the filters, hosts and backends of a `GRPCRoute`, and warns if a rule of `refusing` gets its
    /// calls.
    fn check_grpc_route(&mut self, route: Route<'m>, refusing: &RuleSet<'_>, report: &mut Report) {
        let hosts = self.hostnames(route);
        let list = HostList::from_route(route);

        for (number, rule) in route.rules().enumerate() {
            let is_used = Overlap::from(self.reach.rule_usage(self.index, route, rule));
            let prefixes = call_prefixes(rule);
            let matches = call_matches(&prefixes, &hosts);

            let exposure = Exposure {
                overlap: &|rules| overlap(rules, &matches).min(is_used.clone()),
                is_shadowed: false,
                is_beyond_guard: false,
                backends: rule.backends(route.namespace()).collect(),
            };
            let faults = retries::http_rule_faults(rule, &route.rule_path(number));
            self.report_faults(faults, &exposure, report);
            if is_used != Overlap::Yes {
                continue;
            }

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
                self.check_traffic_policy(policy, &|_| Overlap::Yes, report);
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
            self.check_traffic_policy(
                neighbor.policy,
                &|rules| target_overlap(self.index, rules, neighbor.target).min(is_used.clone()),
                report,
            );
        }
    }

    fn check_traffic_policy(
        &self,
        policy: BackendTrafficPolicy<'m>,
        overlap: &dyn Fn(&RuleSet<'_>) -> Overlap,
        report: &mut Report,
    ) {
        let exposure = Exposure {
            overlap,
            is_shadowed: false,
            is_beyond_guard: false,
            backends: Vec::new(),
        };
        self.report_faults(retries::traffic_policy_faults(policy), &exposure, report);
    }

    /// Reports the faults of a route or a policy, apart from the retries that the guard stops.
    fn report_faults(&self, faults: Faults, exposure: &Exposure<'_>, report: &mut Report) {
        if let Some(fault) = faults.retries {
            self.report_retries(fault, faults.gap, exposure, report);
        }

        for fault in faults.others {
            exposure.report(fault, &self.rules, report);
        }
    }

    /// Reports unsafe retries for the rules that the guard leaves out: all if there is a `gap`, and
    /// otherwise those that trust the retries.
    fn report_retries(
        &self,
        fault: Fault,
        gap: Option<GuardGap>,
        exposure: &Exposure<'_>,
        report: &mut Report,
    ) {
        let Some(guard) = self.guard.as_ref().filter(|_| !exposure.is_beyond_guard) else {
            return exposure.report(fault, &self.rules, report);
        };

        if let Some(gap) = gap.or_else(|| guard.gap(&exposure.backends)) {
            exposure.report(fault.despite_guard(gap), &self.rules, report);
        } else if let Some(rules) = &guard.trusting_rules {
            exposure.report(fault.despite_guard(GuardGap::TrustedRetries), rules, report);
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

impl Exposure<'_> {
    /// Reports a fault if requests of `rules` meet it. An error becomes a warning if that is
    /// uncertain or another route shadows this one, and a shadowed route's warning is dropped.
    fn report(&self, fault: Fault, rules: &RuleSet<'_>, report: &mut Report) {
        let overlap = (self.overlap)(rules);
        let uncertainty = match &overlap {
            Overlap::No => return,
            _ if self.is_shadowed => Some(SHADOWED),
            Overlap::Maybe(why) => Some(why.as_str()),
            Overlap::Yes => None,
        };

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
        } else if !self.is_shadowed {
            report.warn(fault.code, at, fault.message, fault.advice);
        }
    }
}
