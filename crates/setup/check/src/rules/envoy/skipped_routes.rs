//! Finds routes whose covered requests skip the filter, although its matcher fits the rules.

use std::cell::LazyCell;

use envoy_model::envoy::{FilterPosition, HttpFilter, Matcher, RouteAction};
use envoy_model::meaning::{Change, Effects};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table::{self, VisitedRoute};
use envoy_templates::blocks::Uncovered;
use envoy_yaml::{Filter, Manifest};
use idempotency::config::Config;

use super::client_choices::WITHOUT_PREFIX;
use super::matcher::{may_skip_rule, skips_paths};
use crate::codes::Code;
use crate::report::Report;

const GENERATE: &str = "print the matcher again with `idempotency envoy-snippet`";

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let Some(matcher) = filter.matcher.as_ref().and_then(Matcher::from_extension) else {
        return;
    };
    let Some(position) = FilterPosition::for_filter(manifest, filter, config) else {
        return;
    };

    let entry = position.entry();
    let rules = RuleSet::new(config);
    let is_by_path = LazyCell::new(|| skips_paths(matcher));
    let redirect_advice = LazyCell::new(|| {
        // The header that marks a redirected request then has another name.
        if manifest.header_prefix.is_some() {
            return Some(format!(
                "remove header_prefix, or the route's internal redirect. {WITHOUT_PREFIX}"
            ));
        }

        advice_on_redirects(matcher, Effects::on_redirect_header(position)).map(str::to_owned)
    });

    for table in position.manager.possible_tables(manifest) {
        route_table::walk(&table.node, config, |visited| {
            let route = visited.route();
            let at = (table.path.as_str(), route.span());
            let is_covered = || visited.overlap(&rules) != Overlap::No;

            if route.named_rule().is_some() && *is_by_path && is_covered() {
                let message = "this route names a rule, but the matcher skips the filter by path: a request may run unprotected";
                let advice = format!("{GENERATE}, without --skip-uncovered");
                report.error(Code::MatcherSkips, at, message, advice);
            }

            if entry.is_some_and(|entry| has_skipping_matcher(visited, entry, &rules)) {
                let message = "this route's own matcher for the filter may skip a covered request, which then runs unprotected";
                report.warn(Code::MatcherSkips, at, message, "remove that matcher");
            }

            if let Some(span) = route.action().and_then(RouteAction::internal_redirect_span)
                && let Some(advice) = redirect_advice.as_deref()
                && is_covered()
            {
                let message = "after this internal redirect, the matcher may skip the filter: the request loses its claim";
                report.warn(Code::MatcherSkips, (&table.path, span), message, advice);
            }
        });
    }
}

/// Returns `None` if a redirected request keeps its claim. `change` is that of the header which
/// marks such a request.
fn advice_on_redirects(matcher: Matcher<'_>, change: Change) -> Option<&'static str> {
    let mut inputs = matcher.inputs().into_iter();
    if !inputs.any(|input| input.request_header() == Some(Uncovered::REDIRECT_HEADER)) {
        return Some(GENERATE);
    }

    match change {
        Change::Written => Some("let no filter in front remove x-envoy-original-url"),
        Change::Unseen if skips_paths(matcher) => Some("skip safe methods only"),
        Change::Unseen | Change::No => None,
    }
}

fn has_skipping_matcher(
    visited: &VisitedRoute<'_, '_>,
    entry: HttpFilter<'_>,
    rules: &RuleSet<'_>,
) -> bool {
    let Some(setting) = entry.route_setting(&visited.levels) else {
        return false;
    };
    // A `FilterConfig` wraps the setting.
    let Some(matcher) = Matcher::from_extension(setting.get("config").unwrap_or(setting)) else {
        return false;
    };

    let (overlap, _) = visited.find(rules, |rule| may_skip_rule(matcher, rule));
    overlap != Overlap::No
}
