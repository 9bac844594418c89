//! Finds the policies that a detached request would lose under Envoy Gateway.

use idempotency::config::Config;

use crate::codes::Code;
use crate::model::gateway::{
    Attachment, BackendTrafficPolicy, HttpRoute, ProxySettings, SecurityPolicy,
};
use crate::model::kubernetes::Index;
use crate::paths::overlap::RuleSet;
use crate::report::Report;
use crate::rules::mesh::detached::{INLINE, check_resource};
use crate::rules::mesh::matches::http_rule_may_take;

pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    all: &[ProxySettings<'m>],
    config: &Config,
    report: &mut Report,
) {
    if config.rules_through_listener().next().is_none() {
        return;
    }
    check_late_headers(index, attachment, &RuleSet::new(config), report);
    for other in attachment.neighbours::<BackendTrafficPolicy>(index) {
        check_resource(**other.policy, report);
        for (limit, span) in other.policy.rate_limits() {
            let is_behind = |settings: &ProxySettings<'_>| {
                settings
                    .filter_order()
                    .sort(&|kind| ["wasm", limit].contains(&kind))
                    .first()
                    == Some(&"wasm")
            };
            if all.iter().any(is_behind) {
                report.error(
                    Code::ExecuteFilters,
                    (other.policy.path(), span),
                    format!("the rate limit of {} is behind the filter, so a detached request skips it", other.policy.title()),
                    format!("in filterOrder of the Gateway's EnvoyProxy, put envoy.filters.http.wasm after envoy.filters.http.{limit}, {INLINE}"),
                );
            }
        }
    }
}

/// The execution listener chooses the route again, with the headers that authentication has set.
fn check_late_headers<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    rules: &RuleSet<'_>,
    report: &mut Report,
) {
    for other in attachment.neighbours::<SecurityPolicy>(index) {
        for (header, span) in other.policy.late_headers() {
            let reads_it = |route: &HttpRoute<'m>| {
                route.rules().any(|rule| {
                    rule.conditions().any(|it| it.reads_header(header))
                        && http_rule_may_take(rules, rule)
                })
            };
            if let Some(route) = index.all::<HttpRoute>().find(reads_it) {
                report.error(
                    Code::ExecuteContext,
                    (other.policy.path(), span),
                    format!(
                        "{} sets {header} after the route is chosen, and {} matches on it: a detached request would take another route than the one that authorized it",
                        other.policy.title(),
                        route.title()
                    ),
                    format!("set recomputeRoute, {INLINE}"),
                );
            }
        }
    }
}
