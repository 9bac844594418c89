//! Looks for the Lua filter in one of Envoy's filter chains.

use envoy_model::envoy::{ConnectionManager, FilterPosition, HttpFilter, contains_grpc_lua};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_yaml::Manifest;
use idempotency::config::Config;

use super::lua::{self, Fault, RulePredicate};
use crate::rules::envoy::matcher;

/// Finds why calls of `rules` don't pass the Lua filter right behind the idempotency filter.
/// `None` if they do, or don't need to.
pub fn fault(position: FilterPosition<'_>, rules: RulePredicate<'_>) -> Option<Fault> {
    let FilterPosition {
        manifest,
        manager,
        config,
        ..
    } = position;

    if takes_only_grpc_web(position) {
        return None;
    }

    let before = position.in_front();
    let filter = position.entry()?;
    let behind = position.behind();

    let Some((distance, entry)) = behind
        .iter()
        .enumerate()
        .find(|(_, entry)| contains_grpc_lua(entry.node()))
    else {
        let fault = match before.iter().find(|entry| contains_grpc_lua(entry.node())) {
            Some(entry) => Fault::in_front((manager.path(), entry.span())),
            None => Fault::missing((manager.path(), filter.span())),
        };
        return Some(fault.with_uncertainty(why_lua_may_be_hidden(manifest, manager, &behind)));
    };

    if distance > 0 {
        return Some(Fault::apart((manager.path(), entry.span())));
    }

    disabled_lua_fault(manifest, manager, filter, *entry, config, rules)
        .or_else(|| skipped_lua_fault(manager, *entry, config, rules))
}

/// Whether gRPC-Web is the only way for a call to reach the filter, since plain gRPC needs HTTP/2
/// or a bridge. Envoy's own answer to gRPC-Web keeps its body, so it needs no Lua filter.
fn takes_only_grpc_web(position: FilterPosition<'_>) -> bool {
    let entries = position.manager.http_filters();
    position.manager.accepts_only_http1()
        && position
            .in_front()
            .iter()
            .any(|entry| entry.kind() == "GrpcWeb")
        && !entries
            .iter()
            .any(|entry| entry.mentions("grpc_http1_bridge"))
}

/// Returns why the Lua code may be behind the filter although the chain doesn't show it.
fn why_lua_may_be_hidden(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    behind: &[HttpFilter<'_>],
) -> Option<&'static str> {
    let has_lua = behind.iter().any(|entry| entry.contains_type(".Lua"));

    if manager.is_bare_list() {
        Some("this list of filters may be only a part of the chain")
    } else if behind.iter().any(|entry| entry.is_discovered()) {
        Some("Envoy discovers a filter behind it later")
    } else if behind.iter().any(|entry| entry.has_unreadable_lua()) {
        Some("the code of a Lua filter behind it is not written here")
    } else if has_lua
        && manager
            .routes(manifest)
            .is_none_or(|table| contains_grpc_lua(&table.node))
    {
        Some("routes may give a Lua filter behind it that code")
    } else {
        None
    }
}

/// Finds a route that runs `filter` for calls of `rules`, and disables the Lua filter `entry`. A
/// certain fault wins over an uncertain one.
fn disabled_lua_fault(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    filter: HttpFilter<'_>,
    entry: HttpFilter<'_>,
    config: &Config,
    rules: RulePredicate<'_>,
) -> Option<Fault> {
    const CAUSE: &str = "the Lua filter for gRPC replays is disabled for covered calls";

    let Some(table) = manager.routes(manifest) else {
        let is_disabled = entry.is_disabled_by_default();
        if !is_disabled.value {
            return None;
        }

        let fault = Fault::new((manager.path(), is_disabled.span), CAUSE);
        return Some(fault.with_uncertainty(Some("routes that are not in the file may enable it")));
    };

    let rules = RuleSet::filtered(config, rules);
    let mut faults = Vec::new();
    route_table::walk_calls(&table.node, config, |visited| {
        if !visited.runs(Some(filter)) || entry.is_enabled(&visited.levels) {
            return;
        }

        let span = entry
            .route_setting(&visited.levels)
            .map_or(visited.route().span(), |setting| setting.span());
        let fault = Fault::new((&format!("{}{}", table.path, visited.path), span), CAUSE);
        match visited.overlap(&rules) {
            Overlap::No => {}
            Overlap::Maybe(why) => faults.push(fault.with_uncertainty(Some(&why))),
            Overlap::Yes => faults.push(fault),
        }
    });

    faults
        .into_iter()
        .min_by_key(|fault| fault.uncertainty.is_some())
}

/// Returns a fault if the matcher around the Lua filter `entry` may skip calls of `rules`.
fn skipped_lua_fault(
    manager: ConnectionManager<'_>,
    entry: HttpFilter<'_>,
    config: &Config,
    rules: RulePredicate<'_>,
) -> Option<Fault> {
    let conditions = entry.matcher()?;
    if lua::skips_only_unmarked(conditions) {
        return None;
    }

    let mut results = config
        .active_rules()
        .filter(|rule| rules(rule))
        .map(|rule| matcher::may_skip_post(conditions, rule));
    // The first rule that may be skipped decides. An `Err` means that the matcher is too complex.
    let is_skip_found = results.find(|result| !matches!(result, Ok(false)))?.is_ok();

    let asks_more = conditions
        .inputs()
        .iter()
        .any(|input| !matches!(input.header(), Some(":method" | ":path")));
    let uncertainty = (!is_skip_found || asks_more)
        .then_some("the matcher is too complex, or asks for more than method and path");

    let cause = "a matcher skips the Lua filter for gRPC replays for covered calls";
    Some(Fault::new((manager.path(), conditions.span()), cause).with_uncertainty(uncertainty))
}
