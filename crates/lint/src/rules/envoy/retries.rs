//! Checks retries, hedging and mirrors, which copy a request behind the filter, unless the retry
//! guard stops them.
//!
//! The *retry guard* is generated Envoy configuration that stops the router from sending a claimed
//! request again. A *gap* is a reason why it fails to do so on a route.

use idempotency::config::{Config, Mode, Rule};
use idempotency_manifest::{Filter, Manifest, Span};
use idempotency_model::envoy::{
    Cluster, ConnectionManager, GuardGap, GuardNeed, HttpFilter, RefusedStreams, RetryControl,
    RetryHeaderKind, RetryPolicy, RouteAction, RouteLevel, RouteRetries, SAFE_RETRIES,
};
use idempotency_model::paths::overlap::{Overlap, RuleSet};
use idempotency_model::paths::route_table::VisitedRoute;

use crate::codes::Code;
use crate::report::Report;
use crate::rules::listener_pair::GENERATE;
use crate::rules::resending::MIRRORED;

const ONLY_SAFE: &str = "allow only retry_on: connect-failure,refused-stream,reset-before-request on covered routes, and then set \
                         trust_route_retries: true";
const HEDGED: &str =
    "hedging sends a second request while the first still runs: both execute under one claim";
const NO_HEADER: &str = "take this header out of covered routes";

/// Checks the settings by which the router of one connection manager may send a request twice.
pub struct RetryCheck<'a> {
    manifest: &'a Manifest,
    filter: &'a Filter,
    config: &'a Config,
    manager: Option<ConnectionManager<'a>>,
    control: RetryControl<'a>,
    /// The filters whose headers reach the router.
    header_sources: Vec<HttpFilter<'a>>,
    is_execution_listener: bool,
}

/// The context of a finding about a setting that the retry guard doesn't cover.
struct Unguarded<'a> {
    path: &'a str,
    /// Whether requests of the rules meet the setting, which decides between an error and a
    /// warning.
    overlap: &'a Overlap,
    /// Why the guard doesn't cover the setting. `None` if no guard applies.
    gap: Option<GuardGap>,
}

impl<'a> RetryCheck<'a> {
    /// A check of the router in the filter's own chain.
    pub fn for_clients(manifest: &'a Manifest, filter: &'a Filter, config: &'a Config) -> Self {
        let place = ConnectionManager::containing(manifest, filter);
        let mut control = RetryControl::None;
        let mut header_sources = Vec::new();

        if let Some((manager, position)) = place {
            control = RetryControl::behind(manager, position);
            header_sources = manager.retry_header_sources(position, config);
        }

        Self {
            manifest,
            filter,
            config,
            manager: place.map(|(manager, _)| manager),
            control,
            header_sources,
            is_execution_listener: false,
        }
    }

    /// A check of the router in the execution listener.
    pub fn for_executions(
        manifest: &'a Manifest,
        filter: &'a Filter,
        config: &'a Config,
        execution: ConnectionManager<'a>,
    ) -> Self {
        Self {
            manifest,
            filter,
            config,
            manager: Some(execution),
            control: RetryControl::of_execution(execution),
            header_sources: execution.http_filters(),
            is_execution_listener: true,
        }
    }

    /// Reports what needs the retry guard in a manager that `--into` has written without it.
    pub fn check_manager(&self, report: &mut Report) {
        let Some(manager) = self.manager else { return };

        let of_filters = match self.control {
            RetryControl::SingleAttempt(filter) => need_of_switched_filter(filter, manager),
            RetryControl::SafeRetries(_) => GuardNeed::of_execution(manager),
            RetryControl::Guard(_) | RetryControl::None => return,
        };
        let of_manager = GuardNeed::of_manager(self.manifest, manager, self.config);

        if let Some(need) = of_filters.or(of_manager) {
            report_need(&need, manager.path(), report);
        }
    }

    /// Checks the retries, hedging and mirrors of a route and its clusters, if requests of `rules`
    /// may take the route.
    pub fn check_route(
        &self,
        visited: &VisitedRoute<'_, '_>,
        path: &str,
        rules: &RuleSet<'_>,
        report: &mut Report,
    ) {
        let Some(action) = visited.route().action() else {
            return;
        };
        let Some(retries) = RouteRetries::of(self.manifest, &visited.levels, &self.header_sources)
        else {
            return;
        };

        // `envoy-snippet --into` leaves the routes of a shadow rule as they are.
        let stops_retries = self.control.stops_retries();
        let counts = |rule: &Rule| !stops_retries || rule.mode == Mode::Enforce;
        let (overlap, _) = visited.find(rules, counts);
        if overlap == Overlap::No {
            return;
        }

        let gap = self.find_gap(visited, &retries);
        let is_guarded = stops_retries && gap.is_none();
        let unguarded = Unguarded {
            path,
            overlap: &overlap,
            gap,
        };

        let [_, host, table] = visited.settings();
        check_hedging_and_mirrors(&[action.level(), host, table], &unguarded, report);

        if !is_guarded && !retries.is_switched_off() {
            self.check_unguarded_retries(&retries, &unguarded, report);
        }

        self.check_pinned_clusters(action, path, report);
        for cluster in action
            .clusters()
            .filter_map(|name| Cluster::named(self.manifest, name))
        {
            let (direct, _) = visited.find(rules, |rule| rule.is_direct);
            if !is_guarded {
                self.check_cluster_policy(cluster, &unguarded, report);
            } else if direct != Overlap::No {
                // A direct execution has a router of its own, without the guard.
                let for_direct = Unguarded {
                    path,
                    overlap: &direct,
                    gap: None,
                };
                self.check_cluster_policy(cluster, &for_direct, report);
            }

            if let Some(span) = cluster.mirrors_span() {
                warn_of_mirror(cluster.path(), span, report);
            }
        }

        let (usual, _) = visited.find(rules, |rule| self.usually_sends(rule));
        if matches!(self.control, RetryControl::Guard(_))
            && usual != Overlap::No
            && !visited.route().is_marked_for_safe_resets()
        {
            check_refused_streams(&retries, (path, visited.route().span()), report);
        }
    }

    fn check_pinned_clusters(&self, action: RouteAction<'_>, path: &str, report: &mut Report) {
        if let RetryControl::SafeRetries(_) = self.control
            && let Some(need) = GuardNeed::of_clusters(self.manifest, action)
        {
            report_need(&need, path, report);
        }
    }

    /// Checks the retry policy and the retry headers of a route that the guard doesn't cover.
    fn check_unguarded_retries(
        &self,
        retries: &RouteRetries<'_>,
        unguarded: &Unguarded<'_>,
        report: &mut Report,
    ) {
        let has_count_header = retries.header(RetryHeaderKind::MaxRetries).is_some();
        if let Some(policy) = retries.policy
            && (policy.allows_retries() || has_count_header)
        {
            self.check_policy(policy, unguarded, report);
        }

        self.check_headers(retries, unguarded, report);
    }

    /// Checks the settings that a patch merges into routes. The first of the `levels` that has a
    /// setting decides.
    pub fn check_patch(
        &self,
        levels: &[RouteLevel<'_>],
        path: &str,
        overlap: &Overlap,
        report: &mut Report,
    ) {
        let unguarded = Unguarded {
            path,
            overlap,
            gap: None,
        };

        if let Some(policy) = levels.iter().find_map(|level| level.retry_policy())
            && policy.allows_retries()
        {
            self.check_policy(policy, &unguarded, report);
        }
        check_hedging_and_mirrors(levels, &unguarded, report);
    }

    /// Returns why the retry guard doesn't cover the retries of a route, or `None` if it does.
    fn find_gap(
        &self,
        visited: &VisitedRoute<'_, '_>,
        retries: &RouteRetries<'_>,
    ) -> Option<GuardGap> {
        let guard = match &self.control {
            RetryControl::Guard(guard) => guard,
            RetryControl::SingleAttempt(_) if self.has_second_filter() => {
                return Some(GuardGap::SecondFilter);
            }
            RetryControl::SingleAttempt(_) => return retries.copying_gap(),
            RetryControl::SafeRetries(_) | RetryControl::None => return None,
        };

        if !guard.applies_on(&visited.levels) {
            return Some(GuardGap::ChangedByRoute);
        }
        if visited.route().is_marked_for_safe_resets() && retries.retries_unsafe_resets() {
            return Some(GuardGap::WronglyMarked);
        }
        // The module of 0.5.0 would overwrite the state by which the guard knows a claimed request.
        if !self.is_execution_listener && self.has_second_filter() {
            return Some(GuardGap::SecondFilter);
        }

        retries.guard_gap(self.config)
    }

    fn has_second_filter(&self) -> bool {
        let Some((own_chain, _)) = self.filter.chain else {
            return false;
        };
        let chains = self
            .manifest
            .filters
            .iter()
            .filter_map(|filter| filter.chain);

        chains.filter(|(chain, _)| *chain == own_chain).count() > 1
    }

    /// Whether the rule is enforced, and its requests normally pass this router: that of the
    /// execution listener for a detached rule, and that of the filter's own chain for an inline
    /// one.
    fn usually_sends(&self, rule: &Rule) -> bool {
        rule.mode == Mode::Enforce && rule.execute_timeout().is_some() == self.is_execution_listener
    }

    fn check_cluster_policy(
        &self,
        cluster: Cluster<'_>,
        unguarded: &Unguarded<'_>,
        report: &mut Report,
    ) {
        if let Some(policy) = cluster
            .retry_policy()
            .filter(|policy| policy.allows_retries())
        {
            self.check_policy(
                policy,
                &Unguarded {
                    path: cluster.path(),
                    ..*unguarded
                },
                report,
            );
        }
    }

    /// Reports a retry policy with unsafe conditions, with safe ones that a rule doesn't trust, or
    /// with a timeout for each try.
    fn check_policy(
        &self,
        policy: RetryPolicy<'_>,
        unguarded: &Unguarded<'_>,
        report: &mut Report,
    ) {
        let retry_on = policy.retry_on();
        if retry_on.value.is_empty() {
            return;
        }

        let unsafe_conditions = policy.unsafe_conditions();
        if unsafe_conditions.is_empty() {
            self.warn_of_untrusted_retries(unguarded, report);
        } else {
            let setting = format!("retry_on: {}", unsafe_conditions.join(","));
            let advice = match self.control {
                RetryControl::SingleAttempt(_) | RetryControl::SafeRetries(_) => GENERATE,
                RetryControl::Guard(_) | RetryControl::None => ONLY_SAFE,
            };
            unguarded.report_resending(&setting, retry_on.span, advice, report);
        }

        if let Some(span) = policy.per_try_timeout_span() {
            warn_of_per_try_timeout("per_try_timeout", (unguarded.path, span), report);
        }
    }

    /// Reports the request headers by which the configuration asks the router for retries or
    /// hedging.
    fn check_headers(
        &self,
        retries: &RouteRetries<'_>,
        unguarded: &Unguarded<'_>,
        report: &mut Report,
    ) {
        if retries.conditions().is_empty() {
            return;
        }

        for header in &retries.headers {
            let at = (unguarded.path, header.span);

            match header.kind {
                RetryHeaderKind::Conditions => {
                    if header
                        .conditions()
                        .iter()
                        .all(|condition| SAFE_RETRIES.contains(condition))
                    {
                        self.warn_of_untrusted_retries(unguarded, report);
                    } else {
                        let setting = format!("the header {}: {}", header.name, header.value);
                        unguarded.report_resending(&setting, header.span, NO_HEADER, report);
                    }
                }
                RetryHeaderKind::PerTryTimeout => warn_of_per_try_timeout(header.name, at, report),
                RetryHeaderKind::Hedging => {
                    report.add_if_covered(unguarded.overlap, Code::Hedging, at, HEDGED, NO_HEADER)
                }
                RetryHeaderKind::MaxRetries => {}
            }
        }
    }

    /// Warns at the first rule that lacks `trust_route_retries` although the retries are safe.
    fn warn_of_untrusted_retries(&self, unguarded: &Unguarded<'_>, report: &mut Report) {
        if let RetryControl::SafeRetries(_) = self.control {
            return;
        }

        let is_distrusting = |rule: &Rule| rule.mode != Mode::Off && !rule.trust_route_retries;
        let Some(index) = self
            .config
            .rules
            .iter()
            .position(|rule| is_distrusting(rule))
        else {
            return;
        };

        let advice = match unguarded.gap {
            None | Some(GuardGap::TrustedRetries) => {
                "set trust_route_retries: true, and keep retry_on as it is".to_owned()
            }
            Some(gap) => format!(
                "let the retry guard cover them. It doesn't, because {}",
                gap.reason()
            ),
        };
        report.warn(
            Code::TrustRouteRetries,
            (&self.filter.path, self.filter.plugin.setting_span(index, "trust_route_retries")),
            "these retries are safe, but a rule does not trust them: a failure after more than one attempt is retained although nothing ran",
            advice,
        );
    }
}

impl Unguarded<'_> {
    fn report_resending(&self, setting: &str, span: Span, advice: &str, report: &mut Report) {
        let mut message =
            format!("{setting} may send a request again that the service has executed");
        if let Some(gap) = self.gap {
            message = format!(
                "{message}. The retry guard doesn't cover it, because {}",
                gap.reason()
            );
        }

        report.add_if_covered(
            self.overlap,
            Code::RouteRetries,
            (self.path, span),
            message,
            advice,
        );
    }
}

/// Finds a way in which a request may pass the filter that forbids its retries.
fn need_of_switched_filter(
    filter: HttpFilter<'_>,
    manager: ConnectionManager<'_>,
) -> Option<GuardNeed> {
    let has_route_setting = manager
        .inline_routes()
        .is_some_and(|table| filter.has_setting_below(table.node()));
    if !has_route_setting && !filter.is_disabled_by_default().value {
        return None;
    }

    let reason = "the filter that forbids retries is disabled, or a route has settings for it";
    Some(GuardNeed::seen(reason, filter.span()))
}

fn report_need(need: &GuardNeed, path: &str, report: &mut Report) {
    let at = (path, need.span);
    let message = format!(
        "the router has no retry guard, but {}: a request may run twice",
        need.reason
    );

    if need.is_unseen {
        report.warn(Code::RouteRetries, at, message, GENERATE);
    } else {
        report.error(Code::RouteRetries, at, message, GENERATE);
    }
}

/// Checks hedging and mirrors. The first of the `levels` that has a setting decides.
fn check_hedging_and_mirrors(
    levels: &[RouteLevel<'_>],
    unguarded: &Unguarded<'_>,
    report: &mut Report,
) {
    if let Some(hedge) = levels.iter().find_map(|level| level.hedge_policy())
        && hedge.sends_copies()
    {
        let advice = "take hedge_policy out of covered routes";
        report.add_if_covered(
            unguarded.overlap,
            Code::Hedging,
            (unguarded.path, hedge.span()),
            HEDGED,
            advice,
        );
    }

    if let Some(span) = RouteLevel::mirrors_span(levels) {
        warn_of_mirror(unguarded.path, span, report);
    }
}

fn warn_of_mirror(path: &str, span: Span, report: &mut Report) {
    let advice = "take the mirror out of covered routes and their clusters. If it has no side effects, accept it with the \
                  comment `# validate --allow mirroring`";
    report.warn(Code::Mirroring, (path, span), MIRRORED, advice);
}

fn warn_of_per_try_timeout(setting: &str, at: (&str, Span), report: &mut Report) {
    report.warn(
        Code::RouteRetries,
        at,
        format!("{setting} gives up a try that may be executing; with retries of resets or hedging it is run again"),
        format!("take {setting} out of covered routes"),
    );
}

/// Reports a route on which the retry guard would stop the safe retry of a refused HTTP/2 stream.
fn check_refused_streams(retries: &RouteRetries<'_>, at: (&str, Span), report: &mut Report) {
    const MESSAGE: &str = "the retry guard stops the retry of a refused HTTP/2 stream: its key is blocked although nothing ran";
    const MARK: &str = "give the route metadata: { filter_metadata: { idempotency_retry_guard: { only_safe_resets: true } } }";

    match retries.refused_streams() {
        RefusedStreams::NotRetried => {}
        RefusedStreams::RetriedAlone => report.warn(Code::RefusedStreams, at, MESSAGE, MARK),
        // `--into` puts a copy in front of such a route, which takes the usual spelling of a
        // covered path.
        RefusedStreams::RetriedWithUnsafeResets => {
            let advice = format!(
                "replace 5xx, gateway-error and reset by {}, and {MARK}",
                SAFE_RETRIES.join(",")
            );
            let message = format!(
                "{MESSAGE}, unless its request takes a copy of this route with other retries"
            );
            report.note(Code::RefusedStreams, at, message, advice);
        }
    }
}
