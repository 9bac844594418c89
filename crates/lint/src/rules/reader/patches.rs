//! Compares a reader and a filter that the patches of Istio's `EnvoyFilter`s insert.

use idempotency_manifest::{Filter, Manifest, Node};

use super::between::{Between, Effect};
use super::plugins::other_workloads;
use super::position::ReaderPosition;
use crate::model::istio::{ConfigPatch, EnvoyFilter, Extension, Operation};
use crate::model::kubernetes::resources;

const ADVICE: &str = "insert both before the router in one EnvoyFilter, the reader first";

/// A patch that adds an HTTP filter.
struct Patch<'m> {
    resource: Extension<'m>,
    path: String,
    source: ConfigPatch<'m>,
    operation: Operation<'m>,
    entry: &'m Node,
    /// The name of the filter beside which it inserts.
    anchor: Option<&'m str>,
}

impl Patch<'_> {
    fn name(&self) -> Option<&str> {
        self.source.filter_name()
    }

    fn inserts(&self, instance: &Filter) -> bool {
        let discovers = self.source.discovered_filter() == Some(&instance.name);
        discovers || instance.path.starts_with(&self.path)
    }
}

pub fn position(manifest: &Manifest, reader: &Filter, filter: &Filter) -> ReaderPosition {
    let patches = patches(manifest);
    let find = |instance| patches.iter().find(|patch| patch.inserts(instance));
    let (Some(readers), Some(own)) = (find(reader), find(filter)) else {
        return ReaderPosition::Unknown(
            "the two are not loaded in the same way, or the file doesn't show where they are inserted",
        );
    };
    if let Some(position) = other_workloads(readers.resource, own.resource) {
        return position;
    }
    if let Some((setting, span)) = readers.source.lacks(own.source) {
        return ReaderPosition::OtherTraffic(span, format!("their patches differ in {setting}"));
    }
    let (_, span) = readers.source.operation_location();
    if readers.resource.path() != own.resource.path()
        && readers.resource.patch_priority() == own.resource.patch_priority()
    {
        return ReaderPosition::Undefined(span, ADVICE);
    }
    let first = if readers.anchor == own.name() {
        own
    } else if own.anchor == readers.name()
        || (own.anchor, own.operation) == (readers.anchor, readers.operation)
    {
        readers
    } else {
        return ReaderPosition::Unknown("the two are inserted beside different filters of Istio");
    };
    let selection = own.resource.selection();
    let meets = |other: &&Patch<'_>| {
        (other.source.lacks(own.source).is_none() || own.source.lacks(other.source).is_none())
            && !other.resource.selection().is_apart(&selection)
    };
    let chain = apply(patches.iter().filter(meets), first.anchor);
    let place = |wanted: &Patch<'_>| chain.iter().position(|patch| patch.path == wanted.path);
    match (place(readers), place(own)) {
        (Some(first), Some(last)) if first < last => {
            let between = chain.iter().take(last).skip(first + 1);
            let between =
                between.filter(|patch| !manifest.readers.iter().any(|it| patch.inserts(it)));
            let judge = |patch: &&Patch<'_>| {
                let between = Between::from_entry(patch.entry.into(), &patch.path);
                if patch.resource.selection().is_nested(&selection) {
                    between
                } else {
                    // It may select other pods.
                    Between {
                        effect: between.effect.max(Effect::Unknown),
                        ..between
                    }
                }
            };
            ReaderPosition::InFront(between.map(judge).collect())
        }
        (Some(_), Some(_)) => ReaderPosition::Behind(span, ADVICE),
        _ => ReaderPosition::OtherTraffic(
            span,
            "a patch names a filter that only a later patch inserts".to_owned(),
        ),
    }
}

/// The patches in the order in which Istio applies them.
fn patches(manifest: &Manifest) -> Vec<Patch<'_>> {
    let mut found = Vec::new();
    for resource in resources::<EnvoyFilter>(manifest) {
        found.extend(
            resource
                .patches()
                .filter(|it| it.applies_to_http_filter())
                .filter_map(|source| {
                    let (operation, entry) = source.operation().zip(source.value())?;
                    Some(Patch {
                        resource: *resource,
                        path: source.path(),
                        source,
                        operation,
                        entry,
                        anchor: source.anchor(),
                    })
                }),
        );
    }
    found.sort_by_key(|patch| patch.resource.patch_priority());
    found
}

/// The order of the filters that the patches insert around one filter of Istio.
fn apply<'p, 'm>(
    patches: impl Iterator<Item = &'p Patch<'m>>,
    istios: Option<&str>,
) -> Vec<&'p Patch<'m>> {
    // `None` is Istio's filter.
    let mut chain: Vec<Option<&Patch<'m>>> = vec![None];
    for patch in patches {
        let is_anchor =
            |entry: &Option<&Patch<'m>>| entry.map_or(istios, Patch::name) == patch.anchor;
        let place = match (patch.operation, patch.anchor) {
            (Operation::InsertFirst, _) | (Operation::InsertBefore, None) => Some(0),
            (Operation::Add, _) | (Operation::InsertAfter, None) => Some(chain.len()),
            (Operation::InsertBefore, Some(_)) => chain.iter().position(is_anchor),
            (Operation::InsertAfter, Some(_)) => {
                chain.iter().position(is_anchor).map(|place| place + 1)
            }
            (Operation::Other(_), _) => None,
        };
        if let Some(place) = place {
            chain.insert(place, Some(patch));
        }
    }
    chain.into_iter().flatten().collect()
}
