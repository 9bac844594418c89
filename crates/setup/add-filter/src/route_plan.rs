//! Decides what must change on each route that a covered request can take.

use std::collections::BTreeSet;
use std::time::Duration;

use envoy_model::envoy::{
    ConnectionManager, FilterPosition, GuardGap, HttpFilter, Mechanism, RefusedStreams, Risk,
    RouteAction, RouteLevel, RouteRetries, safe_part_of,
};
use envoy_model::meaning::Effects;
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table::{self, RoutePosition, VisitedRoute};
use envoy_templates::largest_body;
use envoy_yaml::{Manifest, Span};
use idempotency::config::{Config, Mode, PathMatcher, Rule};
use idempotency_check::{Code, describe_retry};

use crate::detachment::Detachment;
use crate::guard_plan::Guarded;

/// The changes of one route.
pub struct Plan {
    pub position: RoutePosition,
    pub span: Span,
    pub takes: Takes,
    /// What covered requests must not have. They get a copy of the route without it.
    pub faults: Vec<Fault>,
    /// Why requests that no rule covers lose their retries on that copy, if any may.
    pub uncovered_loss: Option<GuardGap>,
    /// Whether the retry guard runs on the route in the listener for clients, and stops all its
    /// unsafe retries.
    pub is_guarded: bool,
    pub resets: Resets,
    pub pinned_retries: PinnedRetries,
    /// Whether its detached requests are still retried if they have not reached the service.
    pub keeps_safe_retries: bool,
    /// The `execute_timeout` of each of the route's detached rules. Empty if the route runs inline.
    pub execute_timeouts: BTreeSet<RuleTimeout>,
    /// The route's own timeout. Zero turns it off.
    pub timeout_seconds: f64,
    /// The longest time that the route gives a request; `None` if it has no limit.
    pub longest_seconds: Option<f64>,
    /// Whether other routes take the usual paths of its detached rules, and this one at most the
    /// rest.
    pub is_secondary: bool,
    /// The names of its other time limits, which a detached request doesn't have.
    pub stream_limits: Vec<&'static str>,
    /// The `execute_timeout` of each of the route's direct rules.
    pub direct_timeouts: BTreeSet<RuleTimeout>,
    /// The names of its time limits for each try.
    pub try_limits: Vec<&'static str>,
    /// Whether a header tells the router how to retry.
    pub has_retry_headers: bool,
}

/// A rule's `execute_timeout`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleTimeout {
    pub limit: Duration,
    pub rule: String,
    /// What happens to the retry of a request that has reached the limit.
    pub retry: String,
}

impl RuleTimeout {
    fn from_rule(rule: &Rule) -> Option<Self> {
        Some(Self {
            limit: rule.execute_timeout()?,
            rule: rule.name.clone(),
            retry: describe_retry(rule),
        })
    }
}

/// Which covered requests a route can take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Takes {
    /// Requests that a rule matches. The route's copy then takes all with the rules' methods.
    Methods,
    /// The route's metadata names a rule, which then covers every method that isn't safe.
    UnsafeMethods,
    /// Only detours: paths like `/static/../payments`, which match this route as written and a rule
    /// once they are normalized. They run inline.
    Detours,
}

/// A setting of a route that would harm a covered request: send it twice, or refuse its body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Retries(GuardGap),
    Hedging,
    Mirrors,
    SmallBuffer,
}

impl Fault {
    /// The code under which `validate` reports it.
    pub const fn code(self) -> Code {
        match self {
            Self::Retries(_) => Code::RouteRetries,
            Self::Hedging => Code::Hedging,
            Self::Mirrors => Code::Mirroring,
            Self::SmallBuffer => Code::BufferLimit,
        }
    }

    pub const fn retry_gap(self) -> Option<GuardGap> {
        match self {
            Self::Retries(gap) => Some(gap),
            Self::Hedging | Self::Mirrors | Self::SmallBuffer => None,
        }
    }
}

/// What a route needs so that a refused HTTP/2 stream is retried or released. The guard alone would
/// block its key.
#[derive(Clone, PartialEq, Eq)]
pub enum Resets {
    Unchanged,
    /// The route retries no reset that may follow an execution, which its metadata tells the guard.
    Marked,
    /// The route does retry such resets, so covered requests get other retries: in the execution
    /// listener, and inline by a copy of the route for each of these path prefixes.
    Narrowed {
        inline_prefixes: BTreeSet<String>,
        /// Whether a header asks for those retries, so that a narrower `retry_on` can't stop them.
        is_by_header: bool,
    },
}

/// Which retries the route's copy in a pinned execution listener can keep despite its faults.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PinnedRetries {
    /// Those that follow no execution.
    Safe,
    /// The same, and its metadata must let the guard pass the retry of a refused HTTP/2 stream.
    SafeAndMarked,
    /// Something besides the route's policy asks for retries, or defeats the guard.
    None,
}

/// Plans the routes of one connection manager.
pub struct Planner<'m> {
    manifest: &'m Manifest,
    manager: ConnectionManager<'m>,
    config: &'m Config,
    rules: RuleSet<'m>,
    /// The filters whose headers, such as `x-envoy-retry-on`, reach the router.
    header_sources: Vec<HttpFilter<'m>>,
    /// Whether a filter can leave a covered request on any route.
    is_rerouted: bool,
    detachment: Option<&'m Detachment<'m>>,
    /// Without the guard, a claimed request that runs inline has a single attempt.
    guarded: &'m Guarded,
}

impl<'m> Planner<'m> {
    pub fn new(
        position: FilterPosition<'m>,
        detachment: Option<&'m Detachment<'m>>,
        guarded: &'m Guarded,
    ) -> Self {
        let FilterPosition {
            manifest,
            manager,
            config,
            ..
        } = position;
        let may_hide_target = Effects::in_front(position)
            .iter()
            .any(Effects::may_keep_route_of_changed_target);

        Self {
            manifest,
            manager,
            config,
            rules: RuleSet::new(config),
            header_sources: position.retry_header_sources(),
            is_rerouted: may_hide_target
                || detachment.is_some_and(|detachment| detachment.hop.may_change_target())
                || position.behind().iter().any(|filter| filter.may_reroute()),
            detachment,
            guarded,
        }
    }

    /// Plans the routes in their order, for the rules in this mode. Routes from RDS stay as they
    /// are.
    pub fn plans(&self, mode: Mode) -> Vec<Plan> {
        if self.manager.uses_rds() {
            return Vec::new();
        }
        let Some(table) = self.manager.routes(self.manifest) else {
            return Vec::new();
        };

        let mut plans = Vec::new();
        route_table::walk(&table.node, self.config, |visited| {
            plans.extend(self.plan(visited, mode))
        });

        // A route stays secondary only if each of its rules has one that isn't.
        let rules_with_route: BTreeSet<_> = plans
            .iter()
            .filter(|plan| !plan.is_secondary)
            .flat_map(|plan| plan.execute_timeouts.clone())
            .collect();
        for plan in &mut plans {
            plan.is_secondary &= plan.execute_timeouts.is_subset(&rules_with_route);
        }

        plans
    }

    /// Decides what one route needs. Returns `None` if it forwards nothing, takes no request of a
    /// rule in this mode, or is not in a list of routes.
    fn plan(&self, visited: &VisitedRoute<'_, '_>, mode: Mode) -> Option<Plan> {
        let action = visited.route().action()?;
        let retries =
            RouteRetries::for_route(self.manifest, &visited.levels, &self.header_sources)?;
        let takes = self.takes(visited, mode)?;
        let position = visited.position?;

        let faults = self.faults(visited, &retries, takes);
        let retry_gap = faults.iter().find_map(|fault| fault.retry_gap());
        // A copy without retries retries no reset either.
        let resets =
            if !self.guarded.main_listener() || retry_gap.is_some() || takes == Takes::Detours {
                Resets::Unchanged
            } else {
                self.resets(visited, &retries, takes)
            };

        Some(Plan {
            position,
            span: visited.route().span(),
            takes,
            faults,
            uncovered_loss: retry_gap.filter(|_| self.may_take_uncovered(visited, takes)),
            is_guarded: self.guarded.main_listener()
                && takes != Takes::Detours
                && retries.verdict(Mechanism::Guard, self.config).is_stopped,
            resets,
            pinned_retries: self.pinned_retries(&retries),
            keeps_safe_retries: takes != Takes::Detours
                && self.keeps_safe_retries(visited, &retries),
            execute_timeouts: self.execute_timeouts(visited),
            timeout_seconds: action.timeout_seconds().value,
            longest_seconds: longest_seconds(action),
            is_secondary: !self.takes_detached_rule(visited),
            stream_limits: action.stream_limits(),
            direct_timeouts: self.direct_timeouts(visited, mode),
            try_limits: retries.try_limits(),
            has_retry_headers: !retries.headers.is_empty(),
        })
    }

    /// Works out which requests of the rules in this mode can take the route; `None` if none can.
    fn takes(&self, visited: &VisitedRoute<'_, '_>, mode: Mode) -> Option<Takes> {
        let rules: Vec<&Rule> = self
            .config
            .active_rules()
            .filter(|rule| rule.mode == mode)
            .collect();
        let is_covered = rules
            .iter()
            .any(|rule| self.overlap(visited, rule) != Overlap::No);
        let names_rule = visited.route().named_rule().is_some();

        if is_covered {
            return Some(if names_rule {
                Takes::UnsafeMethods
            } else {
                Takes::Methods
            });
        }

        let mut methods = rules.iter().flat_map(|rule| rule.methods());
        let has_methods = methods.any(|method| visited.has_method(method));
        (!names_rule && has_methods && visited.takes_detours(self.config)).then_some(Takes::Detours)
    }

    /// Whether the route's copy may get ordinary requests that no enforced rule covers.
    fn may_take_uncovered(&self, visited: &VisitedRoute<'_, '_>, takes: Takes) -> bool {
        if takes != Takes::Methods {
            return false;
        }
        // Such a rule may take requests away from an enforced one.
        if self
            .config
            .rules
            .iter()
            .any(|rule| rule.mode != Mode::Enforce)
        {
            return true;
        }

        let is_covered = |method: &String| {
            let (_, rule) = visited.find(&self.rules, |rule| {
                rule.methods().any(|covered| covered == method)
            });
            rule.is_some_and(|rule| visited.is_within(rule))
        };
        let methods: BTreeSet<&String> = self
            .config
            .enforced_rules()
            .flat_map(|rule| rule.methods())
            .collect();

        methods
            .into_iter()
            .any(|method| visited.has_method(method) && !is_covered(method))
    }

    /// Decides whether the route takes requests of the rule. If a filter can reroute, every
    /// route does.
    fn overlap(&self, visited: &VisitedRoute<'_, '_>, rule: &Rule) -> Overlap {
        if self.is_rerouted {
            return Overlap::Yes;
        }

        let (overlap, _) = visited.find(&self.rules, |candidate| candidate.name == rule.name);
        overlap
    }

    /// Lists the route's settings that would harm a covered request: retries that the guard doesn't
    /// cover, hedging, mirrors, and a buffer smaller than the largest body.
    fn faults(
        &self,
        visited: &VisitedRoute<'_, '_>,
        retries: &RouteRetries<'_>,
        takes: Takes,
    ) -> Vec<Fault> {
        let mechanism = if self.guarded.main_listener() {
            Mechanism::Guard
        } else {
            Mechanism::SingleAttempt
        };
        let verdict = retries.verdict(mechanism, self.config);

        let mut faults = Vec::new();
        let mut loses_retries = false;
        for risk in verdict.risks {
            match risk {
                Risk::HedgePolicy(_) => faults.push(Fault::Hedging),
                Risk::Mirrors(_) => faults.push(Fault::Mirrors),
                Risk::UnsafePolicy(_)
                | Risk::UnsafeHeader(_)
                | Risk::UnreadablePolicy
                | Risk::TryTimeout { .. } => loses_retries = true,
                Risk::Distrusted {
                    is_any_enforced, ..
                } => loses_retries |= is_any_enforced,
                // It acts only on the timeout of a try, which is a risk of its own.
                Risk::HedgeHeader(_) => {}
            }
        }
        if loses_retries && let Some(gap) = verdict.gap {
            faults.insert(0, Fault::Retries(gap));
        }

        let [route, host, _] = visited.settings();
        let buffer = [route, host]
            .into_iter()
            .find_map(RouteLevel::buffer_limit)
            .and_then(|limit| limit.value);
        if takes != Takes::Detours && buffer.is_some_and(|bytes| bytes < largest_body(self.config))
        {
            faults.push(Fault::SmallBuffer);
        }

        faults
    }

    /// Decides what the route needs so that a refused HTTP/2 stream doesn't block its key.
    fn resets(
        &self,
        visited: &VisitedRoute<'_, '_>,
        retries: &RouteRetries<'_>,
        takes: Takes,
    ) -> Resets {
        match retries.refused_streams() {
            RefusedStreams::NotRetried => Resets::Unchanged,
            RefusedStreams::RetriedAlone => Resets::Marked,
            // No setting of a route overrides the policy of a cluster.
            RefusedStreams::RetriedWithUnsafeResets if retries.has_cluster_policy() => {
                Resets::Unchanged
            }
            RefusedStreams::RetriedWithUnsafeResets => Resets::Narrowed {
                inline_prefixes: self.inline_prefixes(visited, takes),
                is_by_header: retries.has_header_for_unsafe_resets(),
            },
        }
    }

    fn pinned_retries(&self, retries: &RouteRetries<'_>) -> PinnedRetries {
        // A listener lacks the guard only if the policies of its copies decide all retries.
        if !self.guarded.execution_listener() {
            PinnedRetries::Safe
        } else if !retries.has_guardable_safe_part(self.config) {
            PinnedRetries::None
        } else if retries.refused_streams() == RefusedStreams::NotRetried {
            PinnedRetries::Safe
        } else {
            PinnedRetries::SafeAndMarked
        }
    }

    /// Whether the route has a copy in a pinned execution listener, with a policy that retries.
    fn keeps_safe_retries(
        &self,
        visited: &VisitedRoute<'_, '_>,
        retries: &RouteRetries<'_>,
    ) -> bool {
        let is_pinned = self
            .detachment
            .is_some_and(|detachment| !detachment.is_repeated())
            && !self.execute_timeouts(visited).is_empty();
        let has_safe_part = retries.policy().is_some_and(|policy| {
            policy.allows_retries() && !safe_part_of(policy.retry_on().value).is_empty()
        });

        is_pinned && has_safe_part && self.pinned_retries(retries) != PinnedRetries::None
    }

    /// Collects the path prefixes of the enforced inline rules on this route; an empty one stands
    /// for all paths. Other spellings of these paths miss the copies, and stay on the original
    /// route under the guard.
    fn inline_prefixes(&self, visited: &VisitedRoute<'_, '_>, takes: Takes) -> BTreeSet<String> {
        let mut prefixes = BTreeSet::new();

        for rule in self.config.enforced_rules() {
            let is_detached =
                rule.is_direct || (rule.execute_timeout().is_some() && self.is_detached(visited));
            if is_detached || self.overlap(visited, rule) == Overlap::No {
                continue;
            }

            let has_any_path = takes == Takes::UnsafeMethods || self.is_rerouted;
            let prefix = match &rule.matcher.path {
                _ if has_any_path => "",
                PathMatcher::Exact(path) | PathMatcher::Prefix(path) => path,
                pattern @ (PathMatcher::Any | PathMatcher::Regex(_)) => pattern.beginning(),
            };
            prefixes.insert(prefix.to_owned());
        }

        prefixes
    }

    fn is_detached(&self, visited: &VisitedRoute<'_, '_>) -> bool {
        self.detachment
            .zip(visited.position)
            .is_some_and(|(detachment, position)| detachment.is_detached(position))
    }

    /// Whether the route is certain to take requests of a detached or direct rule.
    fn takes_detached_rule(&self, visited: &VisitedRoute<'_, '_>) -> bool {
        self.config
            .active_rules()
            .filter(|rule| rule.execute_timeout().is_some())
            .any(|rule| self.overlap(visited, rule) == Overlap::Yes)
    }

    /// Collects the `execute_timeout` of each direct rule in this mode on this route.
    fn direct_timeouts(&self, visited: &VisitedRoute<'_, '_>, mode: Mode) -> BTreeSet<RuleTimeout> {
        self.config
            .active_rules()
            .filter(|rule| rule.is_direct && rule.mode == mode)
            .filter(|rule| self.overlap(visited, rule) == Overlap::Yes)
            .filter_map(RuleTimeout::from_rule)
            .collect()
    }

    /// Collects the `execute_timeout` of each detached rule on this route. Rules that
    /// only may apply count if none is certain to.
    fn execute_timeouts(&self, visited: &VisitedRoute<'_, '_>) -> BTreeSet<RuleTimeout> {
        if !self.is_detached(visited) {
            return BTreeSet::new();
        }

        let mut certain = BTreeSet::new();
        let mut possible = BTreeSet::new();

        for rule in self.config.rules_through_listener() {
            let Some(timeout) = RuleTimeout::from_rule(rule) else {
                continue;
            };

            match self.overlap(visited, rule) {
                Overlap::Yes => certain.insert(timeout),
                Overlap::Maybe(_) => possible.insert(timeout),
                Overlap::No => continue,
            };
        }

        // Another spelling of one rule's path must not change the time of the route's own rules.
        if certain.is_empty() {
            possible
        } else {
            certain
        }
    }
}

/// The shorter of the route's `timeout` and `max_stream_duration`, of which zero turns either off.
fn longest_seconds(action: RouteAction<'_>) -> Option<f64> {
    [
        Some(action.timeout_seconds().value),
        action.max_stream_seconds(),
    ]
    .into_iter()
    .flatten()
    .filter(|seconds| *seconds > 0.0)
    .reduce(f64::min)
}
