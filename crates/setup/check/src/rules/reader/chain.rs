//! Compares a reader and a filter in one of Envoy's filter chains.

use envoy_model::envoy::{FilterPosition, HttpFilter, Levels, Matcher};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_yaml::{Filter, Manifest, Node, Span};
use idempotency::config::Config;

use super::between::{Between, Effect};
use super::position::ReaderPosition;
use crate::rules::envoy::matcher;

/// Works out where a reader is relative to the filter in one chain, and whether it gets all of the
/// filter's requests. `None` if the reader is not in that chain.
pub fn position(
    manifest: &Manifest,
    reader: &Filter,
    filter: &Filter,
    config: &Config,
) -> Option<ReaderPosition> {
    if reader.chain?.0 != filter.chain?.0 {
        return None;
    }

    let position = FilterPosition::for_filter(manifest, filter, config)?;
    let reader_position = FilterPosition::for_filter(manifest, reader, config)?;
    let manager = position.manager;
    let reader_entry = reader_position.entry()?;
    let filter_entry = position.entry()?;
    let Some(entries_between) = position.filters_since(reader_position) else {
        return Some(ReaderPosition::Behind(
            reader_entry.span(),
            "put the reader right before the filter",
        ));
    };

    let skipped = if matcher_json(reader) == matcher_json(filter) {
        None
    } else {
        matcher::skips_rule(reader, config)
    };
    if let Some((span, Ok(rule))) = skipped {
        return Some(ReaderPosition::OtherTraffic(
            span,
            format!("its matcher may skip requests of rule {rule}"),
        ));
    }

    let table = manager.routes(manifest);
    let mut routes = match &table {
        Some(table) => covered_routes(&table.node, config),
        None => vec![[&Node::NULL; 3]],
    };
    routes.retain(|levels| filter_entry.is_enabled(levels));
    if let Some(span) = where_disabled(reader_entry, &routes) {
        return Some(ReaderPosition::OtherTraffic(
            span,
            "it is disabled on a route that has the filter".to_owned(),
        ));
    }

    let mut between = Vec::new();
    for entry in entries_between {
        let mut neighbor = Between::from_entry(entry, manager.path());
        let runs = routes.is_empty() || routes.iter().any(|levels| entry.is_enabled(levels));
        if !runs || position.is_reader(entry) {
            neighbor.effect = Effect::None;
        }
        between.push(neighbor);
    }

    Some(match skipped {
        Some((span, _)) => ReaderPosition::ComplexMatcher(span, between),
        None => ReaderPosition::InFront(between),
    })
}

/// Finds the setting that disables a filter on the first of `routes` where it doesn't run.
fn where_disabled(entry: HttpFilter<'_>, routes: &[Levels<'_>]) -> Option<Span> {
    let levels = routes.iter().find(|levels| !entry.is_enabled(levels))?;
    let setting = entry.route_setting(levels);
    Some(setting.map_or(entry.is_disabled_by_default().span, Node::span))
}

fn matcher_json(instance: &Filter) -> Option<serde_json::Value> {
    let matcher = Matcher::from_extension(instance.matcher.as_ref()?)?;
    Some(matcher.node().to_json())
}

/// Why a reader may be in front of the filter although the file shows none.
pub fn uncertainty(position: FilterPosition<'_>) -> Option<String> {
    if position.manager.is_bare_list() {
        return Some("this list of filters may be only a part of the chain".to_owned());
    }

    let name = position
        .in_front()
        .into_iter()
        .find(|entry| entry.is_discovered())?
        .name()?;
    Some(format!(
        "Envoy discovers the filter {name} later, which may be the reader"
    ))
}

fn covered_routes<'m>(table: &'m Node, config: &'m Config) -> Vec<Levels<'m>> {
    let rules = RuleSet::new(config);
    let mut covered = Vec::new();
    route_table::walk(table, config, |route| {
        if route.overlap(&rules) != Overlap::No {
            covered.push(route.levels);
        }
    });
    covered
}
