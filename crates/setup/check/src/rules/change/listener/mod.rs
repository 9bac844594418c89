//! Compares the listener around a filter: what it does to retries without any change of the rules.

mod authorization;
mod browsers;
pub mod chains;
mod dependencies;
mod filter_steps;
mod front;
mod inputs;
mod issuers;
mod mutations;
mod route_inputs;
mod route_settings;
mod settings;
mod sources;
mod step;
mod steps;
mod token_providers;
mod tokens;

use std::collections::BTreeMap;

use envoy_model::envoy::spelling::{as_in_dump, with_proto_names};
use envoy_model::envoy::{ConnectionManager, FilterPosition, Route, RouteCondition};
use envoy_model::paths::overlap::RuleSet;
use envoy_model::paths::route_table;
use envoy_yaml::{Manifest, Span};
use idempotency::config::{Mode, Rule};
use serde_json::{Value, json};

use super::rule::price_of_inline;
use crate::codes::Code;
use crate::report::Report;

/// How a route treats the requests of an enforced rule.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Treatment {
    Detached,
    /// The rule is detached, but the route is not.
    Inline,
    /// The route switches the filter off.
    Unfiltered,
}

struct CoveredRoute<'m> {
    treatment: Treatment,
    rule: &'m Rule,
    path: String,
    span: Span,
}

/// The routes by their domains and their condition on the path. That leaves out the conditions by
/// which `--into` splits a route.
type CoveredRoutes<'m> = BTreeMap<String, Vec<CoveredRoute<'m>>>;

/// Reports what the new filter's listener does worse than that of the old one.
pub fn compare(old: FilterPosition<'_>, new: FilterPosition<'_>, report: &mut Report) {
    if old.config.enforced_rules().next().is_some() {
        compare_routes(old, new, report);
        inputs::compare(old, new, report);
    }

    browsers::compare(old, new.manifest, new.manager, report);
}

/// Reports that `manager` takes the place of the old filter's, and has no filter.
pub fn report_removal(
    old: FilterPosition<'_>,
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    report: &mut Report,
) {
    if let Some(listener) = manager.listener()
        && old.config.enforced_rules().next().is_some()
    {
        report.error(
            Code::ChangedCoverage,
            (manager.path(), manager.span()),
            format!(
                "{} no longer has the filter, so retries of earlier requests run again",
                listener.title()
            ),
            "keep the filter there, and keep the listener in envoy.listeners or --listener if you \
             use that setting. If its requests no longer need protection, take planned downtime \
             (docs/operate/upgrade.md#planned-downtime) before you remove the filter",
        );
    }

    browsers::compare(old, manifest, manager, report);
}

fn compare_routes(old: FilterPosition<'_>, new: FilterPosition<'_>, report: &mut Report) {
    if old.manager.routes(old.manifest).is_none() {
        return;
    }
    let before = covered_routes(old);
    let had_detached_route = before
        .values()
        .flatten()
        .any(|route| route.treatment == Treatment::Detached);

    for (requests, routes) in covered_routes(new) {
        let earlier = before.get(&requests).map(Vec::as_slice).unwrap_or_default();

        for treatment in [Treatment::Inline, Treatment::Unfiltered] {
            let is_treated = |route: &&CoveredRoute<'_>| route.treatment == treatment;
            let Some(route) = routes.iter().rfind(is_treated) else {
                continue;
            };
            let is_as_before = earlier.iter().any(|route| is_treated(&route));
            if !is_as_before && (had_detached_route || treatment == Treatment::Unfiltered) {
                report_route(route, report);
            }
        }
    }
}

fn report_route(route: &CoveredRoute<'_>, report: &mut Report) {
    let at = (route.path.as_str(), route.span);
    let name = &route.rule.name;

    if route.treatment == Treatment::Unfiltered {
        let message = format!(
            "a route now switches the filter off for requests of rule {name}, so retries of \
             earlier requests run again"
        );
        let advice = "remove the filter from the route's typed_per_filter_config";
        report.warn(Code::ChangedRoute, at, message, advice);
    } else {
        let message = format!(
            "a route now runs requests of rule {name} inline, so {}",
            price_of_inline(route.rule)
        );
        let advice = "`protect` and `envoy-snippet --into` print a warning that says why the route \
            runs inline. Follow the advice of that warning";
        report.warn(Code::ChangedRoute, at, message, advice);
    }
}

/// A route's condition on the path, with the same spelling in a file and in a dump.
fn path_condition(route: Route<'_>) -> Value {
    let condition = route.node().get("match").map(with_proto_names);
    let condition = as_in_dump(&condition.unwrap_or_default());

    let mut fields = json!(RouteCondition::PATH_FIELDS.map(|name| condition.get(name)));
    fields.sort_all_objects();
    fields
}

fn covered_routes(position: FilterPosition<'_>) -> CoveredRoutes<'_> {
    let mut routes = CoveredRoutes::new();
    let Some(table) = position.manager.routes(position.manifest) else {
        return routes;
    };
    let entry = position.entry();
    let rules = RuleSet::new(position.config);

    route_table::walk(&table.node, position.config, |visited| {
        let route = visited.route();
        let is_enforced = |rule: &Rule| rule.mode == Mode::Enforce;
        let is_detached = |rule: &Rule| is_enforced(rule) && rule.execute_timeout().is_some();

        let (treatment, (_, rule)) = if !visited.runs(entry) {
            (Treatment::Unfiltered, visited.find(&rules, is_enforced))
        } else if route.lacks_detached_mark(&position.config.execute_if) {
            (Treatment::Inline, visited.find(&rules, is_detached))
        } else {
            (Treatment::Detached, visited.find(&rules, is_detached))
        };

        if let Some(rule) = rule.filter(|_| route.action().is_some()) {
            let domains: Vec<&str> = visited.host().domains().collect();
            let requests = format!("{domains:?} {}", path_condition(route));
            routes.entry(requests).or_default().push(CoveredRoute {
                treatment,
                rule,
                path: format!("{}{}", table.path, visited.path),
                span: route.span(),
            });
        }
    });

    routes
}
