//! Compares a reader and a filter that the patches of Istio's `EnvoyFilter`s insert.

use idempotency_manifest::{Filter, Manifest, Node, Placed, Span};

use super::between::{Between, Effect};
use super::plugins::other_workloads;
use super::standing::Standing;
use crate::rules::istio::Selection;

const ADVICE: &str = "insert both before the router in one EnvoyFilter, the reader first";
/// What limits a patch to some of a workload's chains.
const LIMITS: [&[&str]; 5] = [
    &["match", "context"],
    &["match", "listener", "portNumber"],
    &["match", "listener", "name"],
    &["match", "listener", "filterChain", "name"],
    &["match", "listener", "filterChain", "sni"],
];

/// A patch that adds an HTTP filter.
struct Patch<'m> {
    resource: &'m Placed,
    path: String,
    node: &'m Node,
    operation: &'m str,
    entry: &'m Node,
    /// The name of the filter beside which it inserts.
    anchor: Option<&'m str>,
}

impl Patch<'_> {
    fn name(&self) -> Option<&str> {
        self.entry.text_of("name")
    }

    fn inserts(&self, instance: &Filter) -> bool {
        let discovers = self.entry.get("config_discovery").is_some() && self.name() == Some(&instance.name);
        discovers || instance.path.starts_with(&self.path)
    }

    /// The setting by which this patch misses chains that `other` reaches.
    fn lacks(&self, other: &Self) -> Option<(&'static str, Span)> {
        LIMITS.iter().find_map(|path| {
            let own = self.node.at(path).filter(|own| own.text() != Some("ANY"))?;
            (other.node.at(path).map(Node::to_json) != Some(own.to_json()))
                .then_some((*path.last()?, own.span()))
        })
    }
}

pub fn standing(manifest: &Manifest, reader: &Filter, filter: &Filter) -> Standing {
    let patches = patches(manifest);
    let find = |instance| patches.iter().find(|patch| patch.inserts(instance));
    let (Some(readers), Some(own)) = (find(reader), find(filter)) else {
        return Standing::Unknown(
            "the two are not loaded in the same way, or the file doesn't show where they are inserted",
        );
    };
    if let Some(standing) = other_workloads(readers.resource, own.resource) {
        return standing;
    }
    if let Some((setting, span)) = readers.lacks(own) {
        return Standing::OtherTraffic(span, format!("their patches differ in {setting}"));
    }
    let span = readers.node.span_at(&["patch", "operation"]);
    let priority = |patch: &Patch<'_>| patch.resource.priority().unwrap_or(0);
    if readers.resource.path != own.resource.path && priority(readers) == priority(own) {
        return Standing::Undefined(span, ADVICE);
    }
    let first = if readers.anchor == own.name() {
        own
    } else if own.anchor == readers.name()
        || (own.anchor, own.operation) == (readers.anchor, readers.operation)
    {
        readers
    } else {
        return Standing::Unknown("the two are inserted beside different filters of Istio");
    };
    let selection = Selection::of(own.resource);
    let meets = |other: &&Patch<'_>| {
        (other.lacks(own).is_none() || own.lacks(other).is_none())
            && !Selection::of(other.resource).is_apart(&selection)
    };
    let chain = apply(patches.iter().filter(meets), first.anchor);
    let place = |wanted: &Patch<'_>| chain.iter().position(|patch| patch.path == wanted.path);
    match (place(readers), place(own)) {
        (Some(first), Some(last)) if first < last => {
            let between = chain.iter().take(last).skip(first + 1);
            let between = between.filter(|patch| !manifest.readers.iter().any(|it| patch.inserts(it)));
            let judge = |patch: &&Patch<'_>| {
                let between = Between::of_entry(patch.entry, &patch.path);
                if Selection::of(patch.resource).is_nested(&selection) {
                    between
                } else {
                    // It may select other pods.
                    Between { effect: between.effect.max(Effect::Unknown), ..between }
                }
            };
            Standing::InFront(between.map(judge).collect())
        }
        (Some(_), Some(_)) => Standing::Behind(span, ADVICE),
        _ => {
            Standing::OtherTraffic(span, "a patch names a filter that only a later patch inserts".to_owned())
        }
    }
}

/// The patches in the order in which Istio applies them.
fn patches(manifest: &Manifest) -> Vec<Patch<'_>> {
    let mut found = Vec::new();
    for resource in manifest.of_kind("EnvoyFilter") {
        let all = resource.node.list_at(&["spec", "configPatches"]).iter().enumerate();
        found.extend(all.filter(|(_, node)| node.text_of("applyTo") == Some("HTTP_FILTER")).filter_map(
            |(index, node)| {
                Some(Patch {
                    resource,
                    path: format!("{}spec.configPatches[{index}]", resource.path),
                    node,
                    operation: node.at(&["patch", "operation"])?.text()?,
                    entry: node.at(&["patch", "value"])?,
                    anchor: node
                        .at(&["match", "listener", "filterChain", "filter", "subFilter", "name"])
                        .and_then(Node::text),
                })
            },
        ));
    }
    found.sort_by_key(|patch| patch.resource.priority().unwrap_or(0));
    found
}

/// The order of the filters that the patches insert around one filter of Istio.
fn apply<'p, 'm>(patches: impl Iterator<Item = &'p Patch<'m>>, istios: Option<&str>) -> Vec<&'p Patch<'m>> {
    // `None` is Istio's filter.
    let mut chain: Vec<Option<&Patch<'m>>> = vec![None];
    for patch in patches {
        let is_anchor = |entry: &Option<&Patch<'m>>| entry.map_or(istios, Patch::name) == patch.anchor;
        let place = match (patch.operation, patch.anchor) {
            ("INSERT_FIRST", _) | ("INSERT_BEFORE", None) => Some(0),
            ("ADD", _) | ("INSERT_AFTER", None) => Some(chain.len()),
            ("INSERT_BEFORE", Some(_)) => chain.iter().position(is_anchor),
            ("INSERT_AFTER", Some(_)) => chain.iter().position(is_anchor).map(|place| place + 1),
            _ => None,
        };
        if let Some(place) = place {
            chain.insert(place, Some(patch));
        }
    }
    chain.into_iter().flatten().collect()
}
