//! Finds routes that a claimed inline request can leave or enter when the Wasm module limits the
//! router to one attempt.
//!
//! The module sets a header for that, so Envoy chooses the route again, by the request as the
//! earlier filters have left it.

use envoy_model::envoy::{FilterPosition, Route};
use envoy_model::meaning::{Area, Change, Effects};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_yaml::NodeAtPath;
use idempotency::config::{Mode, Rule};

use crate::codes::Code;
use crate::report::Report;

const ADVICE: &str = "select the route by something that no earlier filter changes. If the route's \
    retries are all safe, trust_route_retries: true also keeps the first choice";

/// Warns of each route that depends on something which an earlier filter changes.
pub fn check(position: FilterPosition<'_>, table: &NodeAtPath, report: &mut Report) {
    let mut in_front = Effects::in_front(position);
    in_front.retain(Effects::keeps_route);
    if in_front.is_empty() {
        return;
    }

    let rules = RuleSet::new(position.config);
    route_table::walk(&table.node, position.config, |visited| {
        let route = visited.route();
        let changed = in_front
            .iter()
            .find_map(|effects| Some((effects.name(), changed_condition(route, effects)?)));
        let Some((filter, condition)) = changed else {
            return;
        };
        if route.is_marked_as_guarded() || visited.find(&rules, gets_one_attempt).0 == Overlap::No {
            return;
        }

        report.warn(
            Code::RouteStale,
            (&format!("{}{}", table.path, visited.path), route.span()),
            format!(
                "this route depends on {condition}, which {filter} may change or remove. The Wasm module makes Envoy \
                 choose the route of a protected request again, so the request can end on another route"
            ),
            ADVICE,
        );
    });
}

fn gets_one_attempt(rule: &Rule) -> bool {
    rule.mode == Mode::Enforce && rule.execute_timeout().is_none() && !rule.trust_route_retries
}

/// Names a part of the request that the route tests, and that the filter may change.
fn changed_condition(route: Route<'_>, effects: &Effects<'_>) -> Option<String> {
    let condition = route.condition();
    if condition.tests_query() && effects.on_area(Area::Query) != Change::No {
        return Some("the query".to_owned());
    }
    if effects.on_target() == Change::Written {
        return Some("the method, the host and the path".to_owned());
    }

    condition
        .headers()
        .map(|header| header.name().to_ascii_lowercase())
        .find(|name| !name.starts_with(':') && effects.on_header(name) != Change::No)
        .map(|name| format!("the header {name}"))
}
