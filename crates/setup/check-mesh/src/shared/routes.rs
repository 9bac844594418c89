//! Finds the routes of a mesh that take covered requests behind the filter, and checks their
//! retries and mirrors.

use std::cell::LazyCell;
use std::time::Duration;

use envoy_mesh::entries::{RouteEntry, Source, overlap};
use envoy_mesh::gateway::{BackendTrafficPolicy, GrpcRoute, HttpRoute};
use envoy_mesh::istio::VirtualService;
use envoy_mesh::kubernetes::{Id, Index};
use envoy_mesh::nearby::Roots;
use envoy_mesh::target_proxies::TargetProxies;
use envoy_model::envoy::{GuardGap, names_retry_header};
use envoy_model::paths::overlap::{Overlap, RouteMatch, RuleSet};
use idempotency::config::Config;
use idempotency_check::Code;
use idempotency_check::Report;
use idempotency_check::rules::grpc::refused;

use super::guard::GatewayGuard;
use super::matches::target_overlap;
use super::retries::{self, Fault, Faults};
use super::severity::error_unless;
use super::{detached, hosts, shadowing};

const SHADOWED: &str =
    "another route takes the rules' paths, and this one only gets other spellings or longer names";

/// The state of one pass over the routes of a mesh.
struct Walk<'a, 'm> {
    index: &'a Index<'m>,
    target_proxies: &'a TargetProxies<'a, 'm>,
    config: &'a Config,
    rules: RuleSet<'a>,
    /// The rules whose requests take the routes in an execution listener of the mesh's proxies.
    detached: RuleSet<'a>,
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
    backends: &'a [Id<'a>],
}

/// Checks the routes that take covered requests, and returns their longest timeout.
pub fn check<'m>(
    index: &Index<'m>,
    roots: &Roots<'_, 'm>,
    target_proxies: &TargetProxies<'_, 'm>,
    config: &Config,
    report: &mut Report,
) -> Duration {
    const HOSTS: &str = "whether the routes have more hosts than the rules";

    let compares_hosts = hosts::restrict_any_rule(config)
        && !matches!(target_proxies, TargetProxies::Unknown)
        && target_proxies.routes_by_host();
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
        target_proxies,
        config,
        rules,
        detached: RuleSet::filtered(config, |rule| {
            rule.execute_timeout().is_some() && !rule.is_direct && target_proxies.detaches_routes()
        }),
        guard: GatewayGuard::find(index, target_proxies, config),
        longest_timeout: None,
        compares_hosts,
        has_seen_hosts: false,
    };

    let refusing = LazyCell::new(|| refused::rules(config));
    for (entry, is_shadowed) in shadowing::mark(roots, config) {
        if entry.resource.is::<GrpcRoute>() {
            walk.check_grpc_entry(entry, &refusing, report);
        } else {
            walk.check_http_entry(entry, is_shadowed, report);
        }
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
    /// Checks an entry of a `VirtualService` or an `HTTPRoute`, if it takes covered requests.
    fn check_http_entry(&mut self, entry: &RouteEntry<'m>, is_shadowed: bool, report: &mut Report) {
        let hosts = self.hosts(entry);
        let is_used = Overlap::from(entry.usage(self.index, self.target_proxies));
        if is_used == Overlap::No || !entry.may_take_on(&self.rules, hosts) {
            return;
        }

        let matches = entry.matches(hosts);
        self.check_detached(entry, &matches, report);

        let is_shared = match entry.source {
            Source::Virtual { root, .. } => self
                .target_proxies
                .may_share_virtual_service(self.index, root),
            Source::GatewayApi { route, .. } => {
                self.target_proxies.may_share_route(self.index, route)
            }
        };
        let exposure = Exposure {
            overlap: &|rules| overlap(rules, &matches).min(is_used.clone()),
            is_shadowed,
            is_beyond_guard: is_shared || names_retry_header(entry.node()),
            backends: &entry.backends,
        };
        self.report_faults(retries::entry_faults(entry), &exposure, report);

        if !is_shadowed && entry.forwards() {
            let timeout = entry.timeout().unwrap_or_default();
            self.longest_timeout = self.longest_timeout.max(Some(timeout));
            self.check_hosts(entry, &matches, report);
        }
    }

    /// Checks an entry of a `GRPCRoute`, and warns if a rule of `refusing` gets its calls.
    fn check_grpc_entry(
        &mut self,
        entry: &RouteEntry<'m>,
        refusing: &RuleSet<'_>,
        report: &mut Report,
    ) {
        let is_used = Overlap::from(entry.usage(self.index, self.target_proxies));
        let matches = entry.matches(self.hosts(entry));

        let exposure = Exposure {
            overlap: &|rules| overlap(rules, &matches).min(is_used.clone()),
            is_shadowed: false,
            is_beyond_guard: false,
            backends: &entry.backends,
        };
        self.report_faults(retries::entry_faults(entry), &exposure, report);
        if is_used != Overlap::Yes {
            return;
        }

        self.check_hosts(entry, &matches, report);
        self.check_detached(entry, &matches, report);

        if let Some(rule) = matches
            .iter()
            .find_map(|route_match| refused::refusing_rule(refusing, route_match))
        {
            let title = entry.resource.title();
            let message = format!("rule {} refuses the gRPC calls of {title}", rule.name);
            report.warn(
                Code::GrpcRefused,
                entry.location(),
                message,
                refused::ADVICE,
            );
        }
    }

    /// Checks the retries of each `BackendTrafficPolicy` that may apply to covered requests.
    fn check_traffic_policies(&self, report: &mut Report) {
        if matches!(self.target_proxies, TargetProxies::Istio(_)) {
            return;
        }

        for policy in self.index.all::<BackendTrafficPolicy>() {
            if matches!(self.target_proxies, TargetProxies::Unknown) || policy.lacks_target() {
                self.check_traffic_policy(policy, &|_| Overlap::Yes, report);
            }
        }

        let TargetProxies::EnvoyGateway(attachment) = self.target_proxies else {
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
            backends: &[],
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

        if let Some(gap) = gap.or_else(|| guard.gap(exposure.backends)) {
            exposure.report(fault.despite_guard(gap), &self.rules, report);
        } else if let Some(rules) = &guard.trusting_rules {
            exposure.report(fault.despite_guard(GuardGap::TrustedRetries), rules, report);
        }
    }

    /// Checks an entry that may take detached requests. An uncertain match counts,
    /// because the client chooses the spelling of its path.
    fn check_detached(
        &self,
        entry: &RouteEntry<'m>,
        matches: &[RouteMatch<'_>],
        report: &mut Report,
    ) {
        if overlap(&self.detached, matches) != Overlap::No {
            detached::check_entry(self.index, entry, report);
        }
    }

    /// The hosts to which a route is restricted. Empty, which stands for all, if the proxies don't
    /// route by host.
    fn hosts<'e>(&self, entry: &'e RouteEntry<'m>) -> &'e [&'m str] {
        if self.target_proxies.routes_by_host() {
            &entry.hosts
        } else {
            &[]
        }
    }

    /// Warns of the first host of a covered route that the rules' `hosts` lack.
    fn check_hosts(
        &mut self,
        entry: &RouteEntry<'_>,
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

            let (written, location) = match entry.source {
                Source::Virtual { root, .. } => (root.hosts(), root.hosts_location()),
                Source::GatewayApi { route, .. } => (route.hostnames(), route.hostnames_location()),
            };
            let (cause, advice) = if written.is_empty() {
                (
                    "has no hostnames, so it also routes",
                    "give it the hosts of the rules as hostnames, or let the rules cover all hosts",
                )
            } else {
                (
                    "also routes",
                    "add it to the hosts of the rules, or let the rules cover all hosts",
                )
            };
            return report.warn(
                hosts::CODE,
                location,
                format!("{} {cause} {host}, which the rules' hosts lack: if clients can call it, they run unprotected", entry.root().title()),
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
