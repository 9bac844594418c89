//! Checks retries, hedging and mirrors, which copy a request behind the filter, unless the retry
//! guard or a limit of one attempt stops them.
//!
//! A gap is a reason why the guard fails to stop them on a route.

use envoy_model::envoy::{
    Cluster, ConnectionManager, FilterPosition, GuardGap, GuardNeed, HttpFilter, RefusedStreams,
    RetryControl, Risk, RouteAction, RouteLevel, RouteRetries, SAFE_RETRIES,
};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table::VisitedRoute;
use envoy_yaml::{Filter, Manifest, Span};
use idempotency::config::{Config, Mode, Rule};

use crate::codes::Code;
use crate::report::Report;
use crate::rules::listener_pair::GENERATE;
use crate::rules::resending::MIRRORED;

const ONLY_SAFE: &str = "allow only retry_on: connect-failure,refused-stream,reset-before-request on covered routes, and then set \
                         trust_route_retries: true";
const ONLY_SAFE_IN_LATER_PROXY: &str =
    "allow only retry_on: refused-stream in a proxy between the filter and the service";
const HEDGED: &str = "hedging sends a second request while the first is still running. The filter \
    sees only one request, but your service runs both";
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
    router: Router,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Router {
    /// That of the filter's own chain.
    ForClients,
    ForExecutions,
    /// That of another proxy, between the filter and the service.
    OfLaterProxy,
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
        let position = FilterPosition::for_filter(manifest, filter, config);

        Self {
            manifest,
            filter,
            config,
            manager: position.map(|position| position.manager),
            control: position.map_or(RetryControl::None, RetryControl::behind),
            header_sources: position
                .map(FilterPosition::retry_header_sources)
                .unwrap_or_default(),
            router: Router::ForClients,
        }
    }

    /// A check of the router in another proxy that a claimed request may pass.
    pub fn for_later_proxy(manifest: &'a Manifest, filter: &'a Filter, config: &'a Config) -> Self {
        Self {
            router: Router::OfLaterProxy,
            ..Self::for_clients(manifest, filter, config)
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
            control: RetryControl::for_execution(execution),
            header_sources: execution.http_filters(),
            router: Router::ForExecutions,
        }
    }

    /// Reports what needs the retry guard in a manager that `--into` has written without it.
    pub fn check_manager(
        &self,
        need_of_routes: impl FnOnce(ConnectionManager<'_>) -> Option<GuardNeed>,
        report: &mut Report,
    ) {
        let Some(manager) = self.manager else { return };

        let of_filters = match self.control {
            RetryControl::SingleAttempt(filter) => need_of_switched_filter(filter, manager),
            RetryControl::SafeRetries(_) => GuardNeed::for_execution(manager),
            RetryControl::Guard(_) | RetryControl::ByModule | RetryControl::None => return,
        };
        let of_manager =
            GuardNeed::with_routes(self.manifest, manager, self.config, need_of_routes(manager));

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
        let Some(retries) =
            RouteRetries::for_route(self.manifest, &visited.levels, &self.header_sources)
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

        let mechanism = self
            .control
            .on_route(&visited.levels, &retries, self.has_second_filter());
        let verdict = retries.verdict(mechanism, self.config);
        let unguarded = Unguarded {
            path,
            overlap: &overlap,
            gap: verdict.gap,
        };
        for risk in verdict.risks {
            self.report_risk(risk, &unguarded, report);
        }

        self.check_pinned_clusters(action, path, report);
        for cluster in action
            .clusters()
            .filter_map(|name| Cluster::named(self.manifest, name))
        {
            let (direct, _) = visited.find(rules, |rule| rule.is_direct);
            if !verdict.is_stopped {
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
            && let Some(need) = GuardNeed::for_clusters(self.manifest, action)
        {
            report_need(&need, path, report);
        }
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

        for risk in Risk::from_patch(levels, self.config) {
            self.report_risk(risk, &unguarded, report);
        }
    }

    /// Whether this router's chain has two idempotency filters.
    fn has_second_filter(&self) -> bool {
        if self.router != Router::ForClients {
            return false;
        }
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
        let is_execution_listener = self.router == Router::ForExecutions;

        rule.mode == Mode::Enforce && rule.execute_timeout().is_some() == is_execution_listener
    }

    fn check_cluster_policy(
        &self,
        cluster: Cluster<'_>,
        unguarded: &Unguarded<'_>,
        report: &mut Report,
    ) {
        let in_cluster = Unguarded {
            path: cluster.path(),
            ..*unguarded
        };

        for risk in Risk::from_policy(cluster.retry_policy(), self.config) {
            self.report_risk(risk, &in_cluster, report);
        }
    }

    fn report_risk(&self, risk: Risk<'_>, unguarded: &Unguarded<'_>, report: &mut Report) {
        let Unguarded { path, overlap, .. } = *unguarded;

        match risk {
            Risk::HedgePolicy(span) => {
                let advice = "take hedge_policy out of covered routes";
                report.add_if_covered(overlap, Code::Hedging, (path, span), HEDGED, advice);
            }
            Risk::HedgeHeader(span) => {
                report.add_if_covered(overlap, Code::Hedging, (path, span), HEDGED, NO_HEADER);
            }
            Risk::Mirrors(span) => warn_of_mirror(path, span, report),
            Risk::UnsafePolicy(policy) => {
                let setting = format!("retry_on: {}", policy.unsafe_conditions().join(","));
                let advice = match self.control {
                    _ if self.router == Router::OfLaterProxy => ONLY_SAFE_IN_LATER_PROXY,
                    RetryControl::SingleAttempt(_) | RetryControl::SafeRetries(_) => GENERATE,
                    RetryControl::Guard(_) | RetryControl::ByModule | RetryControl::None => {
                        ONLY_SAFE
                    }
                };
                unguarded.report_resending(&setting, policy.retry_on().span, advice, report);
            }
            Risk::UnsafeHeader(header) => {
                let setting = format!("the header {}: {}", header.name, header.value);
                unguarded.report_resending(&setting, header.span, NO_HEADER, report);
            }
            Risk::TryTimeout { setting, span } => {
                warn_of_per_try_timeout(setting, (path, span), report);
            }
            Risk::Distrusted { rule, .. } => {
                self.warn_of_untrusted_retries(rule, unguarded, report)
            }
            // `unread-value` names it.
            Risk::UnreadablePolicy => {}
        }
    }

    /// Warns at the rule with this index, which lacks `trust_route_retries`.
    fn warn_of_untrusted_retries(
        &self,
        index: usize,
        unguarded: &Unguarded<'_>,
        report: &mut Report,
    ) {
        // `trust_route_retries` is about the routes of the filter's own proxy.
        if self.router == Router::OfLaterProxy {
            return;
        }
        // That filter reports a single attempt, so the rule never learns of a retry.
        if let RetryControl::SafeRetries(_) = self.control {
            return;
        }

        let advice = match unguarded.gap {
            None | Some(GuardGap::TrustedRetries) => {
                "set trust_route_retries: true, and keep retry_on as it is".to_owned()
            }
            Some(gap) => format!(
                "let the retry guard (the filters that stop Envoy from sending a request twice) \
                 cover these retries. It doesn't cover them now, because {}",
                gap.reason()
            ),
        };
        report.warn(
            Code::TrustRouteRetries,
            (
                &self.filter.path,
                self.filter
                    .plugin
                    .setting_span(index, "trust_route_retries"),
            ),
            "the retries of a route are safe, but a rule doesn't have trust_route_retries. So an \
             inline request gets only one attempt. If any request fails after several attempts, its \
             key is blocked, although nothing ran",
            advice,
        );
    }
}

impl Unguarded<'_> {
    fn report_resending(&self, setting: &str, span: Span, advice: &str, report: &mut Report) {
        let mut message =
            format!("{setting} may send a request again that your service has already run");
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
        "the router has no retry guard (the filters that stop Envoy from sending a request twice), \
         but {}. A request may therefore run twice",
        need.reason
    );

    if need.is_unseen {
        report.warn(Code::RouteRetries, at, message, GENERATE);
    } else {
        report.error(Code::RouteRetries, at, message, GENERATE);
    }
}

fn warn_of_mirror(path: &str, span: Span, report: &mut Report) {
    let advice = "take the mirror out of the routes that your rules cover, and out of their \
        clusters. If the mirror has no side effects, accept this with the comment `# validate \
        --allow mirroring`";
    report.warn(Code::Mirroring, (path, span), MIRRORED, advice);
}

fn warn_of_per_try_timeout(setting: &str, at: (&str, Span), report: &mut Report) {
    report.warn(
        Code::RouteRetries,
        at,
        format!(
            "{setting} gives up on an attempt that your service may still be running. If the route \
             retries after a reset, or uses hedging, the request is then run again"
        ),
        format!("take {setting} out of covered routes"),
    );
}

/// Reports a route on which the retry guard would stop the safe retry of a refused HTTP/2 stream.
fn check_refused_streams(retries: &RouteRetries<'_>, at: (&str, Span), report: &mut Report) {
    const MESSAGE: &str = "when your service refuses an HTTP/2 stream, the retry guard stops Envoy \
        from retrying the request. The request's key is then blocked, although nothing ran";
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
                "{MESSAGE}. This doesn't apply to a request that takes a copy of this route with \
                 other retry settings"
            );
            report.note(Code::RefusedStreams, at, message, advice);
        }
    }
}
