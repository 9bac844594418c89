//! Finds the policies that a detached request would lose under Envoy Gateway.

use envoy_mesh::entries::http_rule_may_take;
use envoy_mesh::gateway::{
    Attachment, BackendTrafficPolicy, ClientTrafficPolicy, HttpRoute, ProxySettings, SecurityPolicy,
};
use envoy_mesh::kubernetes::Index;
use envoy_model::execution::ExecutionTarget;
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_yaml::Node;
use idempotency::config::Config;
use idempotency_check::Code;
use idempotency_check::Report;

use crate::shared::detached::{INLINE, check_resource};
use crate::shared::matches::target_overlap;
use crate::shared::severity::error_unless;

/// Reports the policies on the filter's routes that a detached request would skip or be misrouted
/// by.
pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    settings: &[ProxySettings<'m>],
    config: &Config,
    report: &mut Report,
) {
    if config.rules_through_listener().next().is_none() {
        return;
    }

    let rules = RuleSet::new(config);
    check_headers_set_after_routing(index, attachment, &rules, report);
    check_scheme(index, attachment, config, report);

    for neighbor in attachment.neighbours::<BackendTrafficPolicy>(index) {
        if target_overlap(index, &rules, neighbor.target) == Overlap::No {
            continue;
        }

        check_resource(**neighbor.policy, report);
        for (limit, span) in neighbor.policy.rate_limits() {
            if settings
                .iter()
                .any(|settings| is_behind_wasm(settings, limit))
            {
                report.error(
                    Code::ExecuteFilters,
                    (neighbor.policy.path(), span),
                    format!("the rate limit of {} is behind the filter, so a detached request skips it", neighbor.policy.title()),
                    format!("in filterOrder of the Gateway's EnvoyProxy, put envoy.filters.http.wasm after envoy.filters.http.{limit}, {INLINE}"),
                );
            }
        }
    }
}

/// Reports `scheme: MatchBackend`, which reaches only the listeners for clients, unless each
/// execution listener has the same setting.
fn check_scheme<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    config: &Config,
    report: &mut Report,
) {
    const SETTING: [&str; 2] = ["scheme_header_transformation", "match_upstream"];

    let all_have_it = ExecutionTarget::all(config)
        .iter()
        .filter_map(|target| target.internal_manager(index.manifest))
        .all(|manager| manager.node().at(&SETTING).is_some_and(Node::is_true));
    if all_have_it {
        return;
    }

    for neighbor in attachment.neighbours::<ClientTrafficPolicy>(index) {
        if let Some(at) = neighbor.policy.backend_scheme_location() {
            let message = format!(
                "the execution listener lacks the scheme of {}, so a service may refuse each detached request",
                neighbor.policy.title()
            );
            let advice = format!(
                "set the chart's envoyGateway.scheme to MatchBackend, or {} in that listener",
                SETTING.join(".")
            );
            error_unless(
                report,
                neighbor.uncertainty,
                Code::ExecuteContext,
                at,
                message,
                advice,
            );
        }
    }
}

fn is_behind_wasm(settings: &ProxySettings<'_>, filter: &str) -> bool {
    let order = settings
        .filter_order()
        .sort(&|kind| ["wasm", filter].contains(&kind));
    order.first() == Some(&"wasm")
}

/// Reports a header that authentication sets and a route matches on. The execution listener chooses
/// the route again with that header, and so may choose another.
fn check_headers_set_after_routing<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    rules: &RuleSet<'_>,
    report: &mut Report,
) {
    for neighbor in attachment.neighbours::<SecurityPolicy>(index) {
        if target_overlap(index, rules, neighbor.target) == Overlap::No {
            continue;
        }

        for (header, span) in neighbor.policy.late_headers() {
            let reads_header = |route: &HttpRoute<'m>| {
                route.rules().any(|rule| {
                    rule.conditions()
                        .any(|condition| condition.reads_header(header))
                        && http_rule_may_take(rules, rule)
                })
            };
            if let Some(route) = index.all::<HttpRoute>().find(reads_header) {
                report.error(
                    Code::ExecuteContext,
                    (neighbor.policy.path(), span),
                    format!(
                        "{} sets {header} after the route is chosen, and {} matches on it: a detached request would take another route than the one that authorized it",
                        neighbor.policy.title(),
                        route.title()
                    ),
                    format!("set recomputeRoute, {INLINE}"),
                );
            }
        }
    }
}
