//! Compares a reader and a filter in one of Envoy's filter chains.

use idempotency::config::Config;
use idempotency_manifest::{Filter, Manifest, Node};

use super::between::{Between, Effect};
use super::position::ReaderPosition;
use crate::model::envoy::{ConnectionManager, Levels, Matcher};
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table;
use crate::rules::envoy::matcher;

/// Returns `None` if the reader is not in the chain.
pub fn position(
    manifest: &Manifest,
    reader: &Filter,
    (filter, config): (&Filter, &Config),
    (index, place): (usize, usize),
) -> Option<ReaderPosition> {
    let (_, readers_place) = manifest
        .places(reader)
        .into_iter()
        .find(|(chain, _)| *chain == index)?;
    let manager = ConnectionManager::from_index(manifest, index)?;
    let entries = manager.http_filters();
    let (readers, own) = (entries.get(readers_place)?, entries.get(place)?);
    if readers_place > place {
        return Some(ReaderPosition::Behind(
            readers.span(),
            "put the reader right before the filter",
        ));
    }
    let conditions = |it: &Filter| {
        Some(
            Matcher::from_extension(it.matcher.as_ref()?)?
                .node()
                .to_json(),
        )
    };
    let skipped = if conditions(reader) == conditions(filter) {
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
    let routes = table.as_ref().map_or(vec![[&Node::NULL; 3]], |table| {
        covered_routes(&table.node, config)
    });
    let routes: Vec<_> = routes
        .into_iter()
        .filter(|levels| own.is_enabled(levels))
        .collect();
    if let Some(levels) = routes.iter().find(|levels| !readers.is_enabled(levels)) {
        let span = readers
            .route_setting(levels)
            .map_or(readers.is_disabled_by_default().span, Node::span);
        return Some(ReaderPosition::OtherTraffic(
            span,
            "it is disabled on a route that has the filter".to_owned(),
        ));
    }
    let between = entries
        .iter()
        .enumerate()
        .take(place)
        .skip(readers_place + 1)
        .map(|(at, entry)| {
            let between = Between::from_entry(*entry, manager.path());
            let runs = routes.is_empty() || routes.iter().any(|levels| entry.is_enabled(levels));
            if runs && !manifest.has_reader_at(index, at) {
                between
            } else {
                Between {
                    effect: Effect::None,
                    ..between
                }
            }
        });
    Some(match skipped {
        Some((span, _)) => ReaderPosition::ComplexMatcher(span, between.collect()),
        None => ReaderPosition::InFront(between.collect()),
    })
}

/// Why a reader may be in front of the filter although the file shows none.
pub fn doubt(manifest: &Manifest, (index, place): (usize, usize)) -> Option<String> {
    let manager = ConnectionManager::from_index(manifest, index)?;
    if manager.is_bare_list() {
        return Some("this list of filters may be only a part of the chain".to_owned());
    }
    let name = manager
        .http_filters()
        .into_iter()
        .take(place)
        .find(|entry| entry.is_discovered())?
        .name()?;
    Some(format!(
        "Envoy discovers the filter {name} later, which may be the reader"
    ))
}

fn covered_routes<'m>(table: &'m Node, config: &'m Config) -> Vec<Levels<'m>> {
    let (rules, mut covered) = (RuleSet::new(config), Vec::new());
    route_table::walk(table, config, |route| {
        if route.overlap(&rules) != Overlap::No {
            covered.push(route.levels);
        }
    });
    covered
}
