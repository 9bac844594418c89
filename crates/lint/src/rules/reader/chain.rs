//! Compares a reader and a filter in one of Envoy's filter chains.

use idempotency::config::Config;
use idempotency_manifest::{Filter, Manifest, Node};

use super::between::{Between, Effect};
use super::position::ReaderPosition;
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table::{self, Levels, is_enabled, setting_for};
use crate::rules::envoy::matcher;

/// Returns `None` if the reader is not in the chain.
pub fn position(
    manifest: &Manifest,
    reader: &Filter,
    (filter, config): (&Filter, &Config),
    (index, place): (usize, usize),
) -> Option<ReaderPosition> {
    let (_, readers_place) = manifest.places(reader).into_iter().find(|(chain, _)| *chain == index)?;
    let chain = manifest.chains.get(index)?;
    let entries = chain.manager.list("http_filters");
    let (readers, own) = (entries.get(readers_place)?, entries.get(place)?);
    if readers_place > place {
        return Some(ReaderPosition::Behind(readers.span(), "put the reader right before the filter"));
    }
    let conditions = |it: &Filter| it.matcher.as_ref().and_then(matcher::conditions).map(Node::to_json);
    let skipped =
        if conditions(reader) == conditions(filter) { None } else { matcher::skips_rule(reader, config) };
    if let Some((span, Ok(rule))) = skipped {
        return Some(ReaderPosition::OtherTraffic(
            span,
            format!("its matcher may skip requests of rule {rule}"),
        ));
    }
    let table = manifest.routes_of(chain);
    let routes = table.as_ref().map_or(vec![[&Node::NULL; 3]], |table| covered_routes(&table.node, config));
    let routes: Vec<_> = routes.into_iter().filter(|levels| is_enabled(own, levels)).collect();
    if let Some(levels) = routes.iter().find(|levels| !is_enabled(readers, levels)) {
        let span =
            setting_for(readers, levels).map_or(readers.span_at(&["disabled"]), |setting| setting.span());
        return Some(ReaderPosition::OtherTraffic(
            span,
            "it is disabled on a route that has the filter".to_owned(),
        ));
    }
    let between = entries.iter().enumerate().take(place).skip(readers_place + 1).map(|(at, entry)| {
        let between = Between::from_entry(entry, &chain.path);
        let runs = routes.is_empty() || routes.iter().any(|levels| is_enabled(entry, levels));
        if runs && !manifest.has_reader_at(index, at) {
            between
        } else {
            Between { effect: Effect::None, ..between }
        }
    });
    Some(match skipped {
        Some((span, _)) => ReaderPosition::ComplexMatcher(span, between.collect()),
        None => ReaderPosition::InFront(between.collect()),
    })
}

/// Why a reader may be in front of the filter although the file shows none.
pub fn doubt(manifest: &Manifest, (index, place): (usize, usize)) -> Option<String> {
    let chain = manifest.chains.get(index)?;
    if !chain.is_manager() {
        return Some("this list of filters may be only a part of the chain".to_owned());
    }
    let earlier = chain.manager.list("http_filters").iter().take(place);
    let mut discovered = earlier.filter(|entry| entry.get("config_discovery").is_some());
    let name = discovered.next()?.text_of("name")?;
    Some(format!("Envoy discovers the filter {name} later, which may be the reader"))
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
