//! Checks that each filter with `body_from: reader` has a body reader right in front of it.
//!
//! A `place` is the index of a chain that has the filter, and the filter's position in that chain.

mod between;
mod chain;
mod patches;
mod plugins;
mod position;

use std::collections::BTreeSet;

use envoy_mesh::kubernetes::Resource;
use envoy_model::envoy::FilterPosition;
use envoy_yaml::{Filter, Host, Manifest};
use idempotency::config::{BodyFrom, Config};

use self::position::ReaderPosition;
use super::envoy::host_settings;
use crate::codes::Code;
use crate::report::Report;

const REFUSED: &str = "covered requests with a body are refused";

/// A filter that uses a reader.
struct ReaderUser<'m> {
    filter: &'m Filter,
    config: &'m Config,
    needs_body: bool,
    /// The index of each reader, and where that reader is relative to the filter.
    positions: Vec<(usize, ReaderPosition)>,
}

/// Reports each filter whose reader is missing or misplaced, and each reader that no filter uses.
pub fn check(manifest: &Manifest, loaded: &[(&Filter, Config)], report: &mut Report) {
    let users = find_reader_users(manifest, loaded);
    let positions = users.iter().flat_map(|user| &user.positions);
    let serving: BTreeSet<usize> = positions
        .filter(|(_, position)| {
            matches!(
                position,
                ReaderPosition::InFront(_) | ReaderPosition::ComplexMatcher(..)
            )
        })
        .map(|(index, _)| *index)
        .collect();

    let mut used = serving.clone();
    for user in &users {
        if let Some((index, position)) = user.intended_reader(&serving)
            && let Some(reader) = manifest.readers.get(*index)
        {
            used.insert(*index);
            report_position(reader, position, report);
        } else if user.needs_body {
            report_missing(manifest, user, report);
        }
    }

    // A filter whose configuration has an error may be the one that uses a reader.
    let are_all_loaded = loaded.len() == manifest.filters.len();
    // A reader that several chains load by ECDS is needed if one of them uses it.
    let used_paths: BTreeSet<&String> = used
        .into_iter()
        .filter_map(|index| Some(&manifest.readers.get(index)?.path))
        .collect();

    for (_, reader) in hosted_readers(manifest) {
        host_settings::check_reader(manifest, reader, report);
        if are_all_loaded && !used_paths.contains(&reader.path) {
            report_unused(reader, report);
        }
    }
}

impl ReaderUser<'_> {
    /// Picks the best placed reader as the one that is meant for the filter. `serving` has the
    /// indexes of the readers that are in front of any filter.
    fn intended_reader(&self, serving: &BTreeSet<usize>) -> Option<&(usize, ReaderPosition)> {
        // A reader that serves another filter is not a misconfigured reader of this one.
        let serves_other_filter = |index: &usize, position: &ReaderPosition| {
            self.filter.chain.is_none()
                && serving.contains(index)
                && matches!(position, ReaderPosition::OtherTraffic(..))
        };

        self.positions
            .iter()
            .filter(|(index, position)| !serves_other_filter(index, position))
            .min_by_key(|(_, position)| position.rank())
    }
}

/// Lists each filter that uses a reader, with the positions of all readers to it.
fn find_reader_users<'m>(
    manifest: &Manifest,
    loaded: &'m [(&'m Filter, Config)],
) -> Vec<ReaderUser<'m>> {
    let mut users = Vec::new();

    for (filter, config) in loaded {
        if !uses_reader(filter, config) {
            continue;
        }

        let positions = hosted_readers(manifest)
            .filter_map(|(index, reader)| {
                Some((index, position(manifest, reader, filter, config)?))
            })
            .collect();
        users.push(ReaderUser {
            filter,
            config,
            needs_body: host_settings::rule_with_body(config).is_some(),
            positions,
        });
    }

    users
}

/// The readers that Envoy loads, each with its index.
fn hosted_readers(manifest: &Manifest) -> impl Iterator<Item = (usize, &Filter)> {
    manifest
        .readers
        .iter()
        .enumerate()
        .filter(|(_, reader)| reader.host != Host::None)
}

/// Whether a filter that Envoy loads gets its bodies from a reader. The native module reads them
/// itself.
fn uses_reader(filter: &Filter, config: &Config) -> bool {
    config.body_from == BodyFrom::Reader && filter.host != Host::None && !filter.is_native
}

/// Works out where a reader is relative to a filter, from their chain or else from the resources
/// that load them. `None` if the filter is in a chain that lacks the reader.
fn position(
    manifest: &Manifest,
    reader: &Filter,
    filter: &Filter,
    config: &Config,
) -> Option<ReaderPosition> {
    if filter.chain.is_some() {
        return chain::position(manifest, reader, filter, config);
    }

    let loaders =
        Resource::from_instance(manifest, reader).zip(Resource::from_instance(manifest, filter));
    Some(match (reader.host, filter.host, loaders) {
        (Host::Istio, Host::Istio, Some((reader_loader, filter_loader))) => {
            plugins::istio_position(manifest, reader_loader.into(), filter_loader.into())
        }
        (Host::EnvoyGateway, Host::EnvoyGateway, Some((reader_loader, filter_loader))) => {
            plugins::envoy_gateway_position(
                manifest,
                reader,
                reader_loader.into(),
                filter,
                filter_loader.into(),
            )
        }
        _ => patches::position(manifest, reader, filter),
    })
}

/// Reports what is wrong with a reader's position, and the harmful filters between it and the
/// filter.
fn report_position(reader: &Filter, position: &ReaderPosition, report: &mut Report) {
    let path = reader.path.as_str();
    match position {
        ReaderPosition::InFront(between) => {
            for filter in between {
                filter.report(report);
            }
        }
        ReaderPosition::ComplexMatcher(span, between) => {
            report.warn(
                Code::ReaderSelection,
                (path, *span),
                format!("the reader's matcher is too complex to check: if it skips requests of the filter, {REFUSED}"),
                "give the reader the same matcher as the filter, or none",
            );
            for filter in between {
                filter.report(report);
            }
        }
        ReaderPosition::Unknown(reason) => report.warn(
            Code::ReaderOrder,
            (path, reader.plugin.span_at("role")),
            format!("can't tell whether the reader is right in front of the filter: {reason}"),
            "validate the /config_dump of a running Envoy",
        ),
        ReaderPosition::Behind(span, advice) => {
            report.error(Code::ReaderOrder, (path, *span), format!("the reader is behind the filter: {REFUSED}"), *advice);
        }
        ReaderPosition::Undefined(span, advice) => report.error(
            Code::ReaderOrder,
            (path, *span),
            format!("nothing sets the order of the reader and the filter: if Istio puts the filter first, {REFUSED}"),
            *advice,
        ),
        ReaderPosition::OtherTraffic(span, cause) => report.error(
            Code::ReaderSelection,
            (path, *span),
            format!("the reader does not get all requests of the filter, because {cause}: there, {REFUSED}"),
            "let the reader select the same workloads and routes as the filter",
        ),
    }
}

/// Reports a filter without a reader: as a warning if the files may not show it, else as an error.
fn report_missing(manifest: &Manifest, user: &ReaderUser<'_>, report: &mut Report) {
    const CODE: Code = Code::ReaderMissing;
    const ADVICE: &str = "load the module once more right in front of the filter, with the configuration {\"role\": \"body_reader\"}";

    let filter = user.filter;
    let at = (filter.path.as_str(), filter.plugin.span_at("body_from"));
    let uncertainty = match FilterPosition::for_filter(manifest, filter, user.config) {
        Some(position) => chain::uncertainty(position),
        // A route gets the `wasm` list of one policy only.
        None if filter.host == Host::EnvoyGateway => None,
        None => Some("it is a resource of its own, which may be in another file".to_owned()),
    };

    let chain = filter
        .chain
        .and_then(|(chain, _)| manifest.chains.get(chain));
    let listener = chain.and_then(|chain| chain.listener.as_ref());
    let within = listener
        .map(|listener| format!(" in the listener {}", listener.name()))
        .unwrap_or_default();

    match uncertainty {
        Some(uncertainty) => {
            let message = format!(
                "can't tell whether a reader is in front of the filter{within}: {uncertainty}. Without one, {REFUSED}"
            );
            report.warn(CODE, at, message, ADVICE);
        }
        None => {
            let message = format!(
                "body_from is reader, and no reader is in front of the filter{within}: {REFUSED}"
            );
            report.error(CODE, at, message, ADVICE);
        }
    }
}

fn report_unused(reader: &Filter, report: &mut Report) {
    let shows_all_filters = reader.chain.is_some() || reader.host == Host::EnvoyGateway;
    let elsewhere = if shows_all_filters {
        ""
    } else {
        "; the filter may be in another file"
    };

    report.warn(
        Code::ReaderUnused,
        (&reader.path, reader.plugin.span_at("role")),
        format!("no filter uses this reader, which protects nothing by itself{elsewhere}"),
        "set body_from: reader in the filter behind it, or remove the reader",
    );
}
