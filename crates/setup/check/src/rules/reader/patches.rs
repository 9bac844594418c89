//! Compares a reader and a filter that the patches of Istio's `EnvoyFilter`s insert.

use envoy_mesh::istio::{ConfigPatch, EnvoyFilter, Extension, Operation, Selection};
use envoy_mesh::kubernetes::resources;
use envoy_yaml::{Filter, Manifest, Node};

use super::between::{Between, Effect};
use super::plugins::selection_mismatch;
use super::position::ReaderPosition;

const ADVICE: &str = "insert both before the router in one EnvoyFilter, the reader first";

/// A patch that adds an HTTP filter.
struct Patch<'m> {
    resource: Extension<'m>,
    path: String,
    config_patch: ConfigPatch<'m>,
    operation: Operation<'m>,
    entry: &'m Node,
    /// The name of the filter beside which it inserts.
    anchor: Option<&'m str>,
}

impl Patch<'_> {
    fn name(&self) -> Option<&str> {
        self.config_patch.filter_name()
    }

    fn inserts(&self, instance: &Filter) -> bool {
        let discovers = self.config_patch.discovered_filter() == Some(&instance.name);
        discovers || instance.path.starts_with(&self.path)
    }

    /// Whether one of the two patches reaches all the filter chains of the other.
    fn has_nested_match(&self, other: &Self) -> bool {
        self.config_patch.covers(other.config_patch) || other.config_patch.covers(self.config_patch)
    }
}

/// Works out where the reader ends up relative to the filter, by applying the patches as Istio
/// does.
pub fn position(manifest: &Manifest, reader: &Filter, filter: &Filter) -> ReaderPosition {
    let patches = patches(manifest);
    let find = |instance| patches.iter().find(|patch| patch.inserts(instance));
    let (Some(reader_patch), Some(filter_patch)) = (find(reader), find(filter)) else {
        return ReaderPosition::Unknown(
            "the two are not loaded in the same way, or the file doesn't show where they are inserted",
        );
    };

    if let Some(position) = selection_mismatch(reader_patch.resource, filter_patch.resource) {
        return position;
    }
    if let Some((setting, span)) = reader_patch
        .config_patch
        .narrower_match_field(filter_patch.config_patch)
    {
        return ReaderPosition::OtherTraffic(span, format!("their patches differ in {setting}"));
    }

    let (_, span) = reader_patch.config_patch.operation_location();
    if reader_patch.resource.path() != filter_patch.resource.path()
        && reader_patch.resource.patch_priority() == filter_patch.resource.patch_priority()
    {
        return ReaderPosition::Undefined(span, ADVICE);
    }

    let Some(first) = anchored_at_istio(reader_patch, filter_patch) else {
        return ReaderPosition::Unknown("the two are inserted beside different filters of Istio");
    };

    let selection = filter_patch.resource.selection();
    let same_chain = patches.iter().filter(|patch| {
        patch.has_nested_match(filter_patch) && !patch.resource.selection().is_apart(&selection)
    });
    let chain = simulate_chain(same_chain, first.anchor);
    let position_of = |wanted: &Patch<'_>| chain.iter().position(|patch| patch.path == wanted.path);
    let (Some(reader_position), Some(filter_position)) =
        (position_of(reader_patch), position_of(filter_patch))
    else {
        let cause = "a patch names a filter that only a later patch inserts";
        return ReaderPosition::OtherTraffic(span, cause.to_owned());
    };
    if reader_position >= filter_position {
        return ReaderPosition::Behind(span, ADVICE);
    }

    let between = chain
        .iter()
        .take(filter_position)
        .skip(reader_position + 1)
        .filter(|patch| !manifest.readers.iter().any(|reader| patch.inserts(reader)))
        .map(|patch| classify(patch, &selection));
    ReaderPosition::InFront(between.collect())
}

/// Returns the patch that is anchored at a filter of Istio, and not at the other patch's filter.
/// `None` if the two are inserted at different places among Istio's filters.
fn anchored_at_istio<'p, 'm>(
    reader: &'p Patch<'m>,
    filter: &'p Patch<'m>,
) -> Option<&'p Patch<'m>> {
    if reader.anchor == filter.name() {
        return Some(filter);
    }

    let is_same_place = filter.anchor == reader.anchor && filter.operation == reader.operation;
    (filter.anchor == reader.name() || is_same_place).then_some(reader)
}

/// What the filter of a patch does to requests on the pods of `selection`.
fn classify(patch: &Patch<'_>, selection: &Selection<'_>) -> Between {
    let mut between = Between::from_entry(patch.entry.into(), &patch.path);

    // The patch may select other pods, so `max` softens any effect that is worse than `Unknown`.
    if !patch.resource.selection().is_nested(selection) {
        between.effect = between.effect.max(Effect::Unknown);
    }

    between
}

/// The patches in the order in which Istio applies them.
fn patches(manifest: &Manifest) -> Vec<Patch<'_>> {
    let mut found = Vec::new();
    for resource in resources::<EnvoyFilter>(manifest) {
        for config_patch in resource.patches() {
            if config_patch.applies_to_http_filter()
                && let Some(operation) = config_patch.operation()
                && let Some(entry) = config_patch.value()
            {
                found.push(Patch {
                    resource: *resource,
                    path: config_patch.path(),
                    config_patch,
                    operation,
                    entry,
                    anchor: config_patch.anchor(),
                });
            }
        }
    }

    found.sort_by_key(|patch| patch.resource.patch_priority());
    found
}

/// Applies the patches to a chain that has only `istio_filter`, and returns them in the order of
/// their filters. A patch whose anchor is not in the chain yet is left out.
fn simulate_chain<'p, 'm>(
    patches: impl Iterator<Item = &'p Patch<'m>>,
    istio_filter: Option<&str>,
) -> Vec<&'p Patch<'m>> {
    // `None` is Istio's filter.
    let mut chain: Vec<Option<&Patch<'m>>> = vec![None];
    for patch in patches {
        let is_anchor =
            |entry: &Option<&Patch<'m>>| entry.map_or(istio_filter, Patch::name) == patch.anchor;
        let position = match (patch.operation, patch.anchor) {
            (Operation::InsertFirst, _) | (Operation::InsertBefore, None) => Some(0),
            (Operation::Add, _) | (Operation::InsertAfter, None) => Some(chain.len()),
            (Operation::InsertBefore, Some(_)) => chain.iter().position(is_anchor),
            (Operation::InsertAfter, Some(_)) => chain
                .iter()
                .position(is_anchor)
                .map(|position| position + 1),
            (Operation::Other(_), _) => None,
        };

        if let Some(position) = position {
            chain.insert(position, Some(patch));
        }
    }

    chain.into_iter().flatten().collect()
}
