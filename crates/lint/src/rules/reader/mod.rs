//! Checks that each filter with `body_from: reader` has a body reader right in front of it.

mod between;
mod chain;
mod patches;
mod plugins;
mod standing;

use std::collections::BTreeSet;

use idempotency::config::{BodyFrom, Config};
use idempotency_manifest::{Filter, Host, Manifest};

use self::standing::Standing;
use super::envoy::surroundings;
use crate::codes::Code;
use crate::report::Report;

const REFUSED: &str = "covered requests with a body are refused";

/// A filter at one of its places, and how the readers stand to it, each with its index.
struct Need<'m> {
    filter: &'m Filter,
    needs_body: bool,
    place: Option<(usize, usize)>,
    standings: Vec<(usize, Standing)>,
}

pub fn check(manifest: &Manifest, loaded: &[(&Filter, Config)], report: &mut Report) {
    let readers = || manifest.readers.iter().enumerate().filter(|(_, reader)| reader.host != Host::None);
    let mut needs = Vec::new();
    for (filter, config) in loaded.iter().filter(|(filter, config)| uses_reader(filter, config)) {
        let places: Vec<_> = manifest.places(filter).into_iter().map(Some).collect();
        for place in if places.is_empty() { vec![None] } else { places } {
            let standings = readers().filter_map(|(index, reader)| {
                Some((index, standing(manifest, reader, (filter, config), place)?))
            });
            let needs_body = surroundings::rule_with_body(config).is_some();
            needs.push(Need { filter, needs_body, place, standings: standings.collect() });
        }
    }
    let all = needs.iter().flat_map(|need| &need.standings);
    let serving: BTreeSet<usize> = all
        .filter(|(_, standing)| matches!(standing, Standing::InFront(_) | Standing::ComplexMatcher(..)))
        .map(|(index, _)| *index)
        .collect();
    let mut used = serving.clone();
    for need in &needs {
        // The resource of another filter's reader is not a mistaken one for this filter.
        let is_anothers = |(index, standing): &&(usize, Standing)| {
            need.place.is_none() && serving.contains(index) && matches!(standing, Standing::OtherTraffic(..))
        };
        let best =
            need.standings.iter().filter(|it| !is_anothers(it)).min_by_key(|(_, standing)| standing.rank());
        match best.and_then(|(index, standing)| Some((*index, manifest.readers.get(*index)?, standing))) {
            Some((index, reader, standing)) => {
                used.insert(index);
                report_standing(reader, standing, report);
            }
            None if need.needs_body => report_missing(manifest, need, report),
            None => {}
        }
    }
    // A filter whose configuration has a mistake may be the one that uses a reader.
    let are_all_loaded = loaded.len() == manifest.filters.len();
    for (index, reader) in readers() {
        surroundings::check_reader(manifest, reader, report);
        if are_all_loaded && !used.contains(&index) {
            report_unused(reader, report);
        }
    }
}

/// Whether a filter that Envoy loads gets its bodies from a reader. The native module reads them itself.
fn uses_reader(filter: &Filter, config: &Config) -> bool {
    config.body_from == BodyFrom::Reader && filter.host != Host::None && !filter.is_native
}

/// Returns `None` if the two have nothing to do with each other.
fn standing(
    manifest: &Manifest,
    reader: &Filter,
    (filter, config): (&Filter, &Config),
    place: Option<(usize, usize)>,
) -> Option<Standing> {
    if let Some(place) = place {
        return chain::standing(manifest, reader, (filter, config), place);
    }
    Some(match (reader.host, filter.host, manifest.resource_of(reader).zip(manifest.resource_of(filter))) {
        (Host::Istio, Host::Istio, Some((readers, own))) => plugins::of_istio(manifest, readers, own),
        (Host::EnvoyGateway, Host::EnvoyGateway, Some((readers, own))) => {
            plugins::of_envoy_gateway(manifest, (reader, readers), (filter, own))
        }
        _ => patches::standing(manifest, reader, filter),
    })
}

fn report_standing(reader: &Filter, standing: &Standing, report: &mut Report) {
    let path = reader.path.as_str();
    match standing {
        Standing::InFront(between) => between.iter().for_each(|other| other.report(report)),
        Standing::ComplexMatcher(span, between) => {
            report.warn(
                Code::ReaderSelection,
                (path, *span),
                format!("the reader's matcher is too complex to check: if it skips requests of the filter, {REFUSED}"),
                "give the reader the same matcher as the filter, or none",
            );
            between.iter().for_each(|other| other.report(report));
        }
        Standing::Unknown(reason) => report.warn(
            Code::ReaderOrder,
            (path, reader.plugin.span_at("role")),
            format!("can't tell whether the reader is right in front of the filter: {reason}"),
            "validate the /config_dump of a running Envoy",
        ),
        Standing::Behind(span, advice) => {
            report.error(Code::ReaderOrder, (path, *span), format!("the reader is behind the filter: {REFUSED}"), *advice);
        }
        Standing::Undefined(span, advice) => report.error(
            Code::ReaderOrder,
            (path, *span),
            format!("nothing sets the order of the reader and the filter: if Istio puts the filter first, {REFUSED}"),
            *advice,
        ),
        Standing::OtherTraffic(span, cause) => report.error(
            Code::ReaderSelection,
            (path, *span),
            format!("the reader does not get all requests of the filter, because {cause}: there, {REFUSED}"),
            "let the reader select the same workloads and routes as the filter",
        ),
    }
}

fn report_missing(manifest: &Manifest, Need { filter, place, .. }: &Need<'_>, report: &mut Report) {
    const CODE: Code = Code::ReaderMissing;
    const ADVICE: &str = "load the module once more right in front of the filter, with the configuration {\"role\": \"body_reader\"}";
    let at = (filter.path.as_str(), filter.plugin.span_at("body_from"));
    let doubt = match (place, filter.host) {
        (Some(place), _) => chain::doubt(manifest, *place),
        // A route gets the `wasm` list of one policy only.
        (None, Host::EnvoyGateway) => None,
        (None, _) => Some("it is a resource of its own, which may be in another file".to_owned()),
    };
    let chain = place.and_then(|(chain, _)| manifest.chains.get(chain));
    let listener = chain.and_then(|chain| chain.listener.as_ref());
    let within = listener.map(|listener| format!(" in the listener {}", listener.name())).unwrap_or_default();
    match doubt {
        Some(doubt) => {
            let message = format!(
                "can't tell whether a reader is in front of the filter{within}: {doubt}. Without one, {REFUSED}"
            );
            report.warn(CODE, at, message, ADVICE);
        }
        None => {
            let message =
                format!("body_from is reader, and no reader is in front of the filter{within}: {REFUSED}");
            report.error(CODE, at, message, ADVICE);
        }
    }
}

fn report_unused(reader: &Filter, report: &mut Report) {
    let is_whole = reader.chain.is_some() || reader.host == Host::EnvoyGateway;
    let elsewhere = if is_whole { "" } else { "; the filter may be in another file" };
    report.warn(
        Code::ReaderUnused,
        (&reader.path, reader.plugin.span_at("role")),
        format!("no filter uses this reader, which protects nothing by itself{elsewhere}"),
        "set body_from: reader in the filter behind it, or remove the reader",
    );
}
