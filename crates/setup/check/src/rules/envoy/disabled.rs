//! Finds a filter that Envoy's `disabled` switches off in its chain, and that no route enables.

use envoy_model::envoy::{FilterPosition, HttpFilter};
use envoy_model::paths::route_table;
use envoy_yaml::{Filter, Manifest};
use idempotency::config::Config;

use crate::codes::Code;
use crate::report::Report;

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    if config.active_rules().next().is_none() {
        return;
    }

    if let Some(position) = FilterPosition::for_filter(manifest, filter, config)
        && let Some(entry) = position.entry()
        && entry.is_disabled_by_default().value
    {
        check_for_enabling_route(position, entry, report);
    }
}

/// Reports a filter that is disabled in its chain, unless a route enables it.
fn check_for_enabling_route(
    position: FilterPosition<'_>,
    entry: HttpFilter<'_>,
    report: &mut Report,
) {
    const MESSAGE: &str = "the filter is disabled, so every request runs unprotected unless its route enables the filter";
    const ADVICE: &str = "remove `disabled` from the filter, or enable it in the typed_per_filter_config of the covered routes, by a FilterConfig with config: {}";

    let at = (position.manager.path(), entry.is_disabled_by_default().span);
    let tables = position.manager.possible_tables(position.manifest);
    if tables.is_empty() {
        let doubt = "the files don't show the routes";
        return report.warn_in_doubt(doubt, Code::FilterDisabled, at, MESSAGE, ADVICE);
    }

    let mut is_enabled_by_route = false;
    for table in &tables {
        route_table::walk(&table.node, position.config, |visited| {
            is_enabled_by_route |= entry.is_enabled(&visited.levels);
        });
    }

    if !is_enabled_by_route {
        let message = format!("{MESSAGE}, and no route does");
        report.error(Code::FilterDisabled, at, message, ADVICE);
    }
}
