//! Compares a reader and a filter in the plugin resources of Istio and Envoy Gateway.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use idempotency_manifest::{Filter, Manifest, Placed};

use super::between::Between;
use super::standing::Standing;
use crate::rules::istio::{Selection, position};

/// Compares two `WasmPlugin`s or `TrafficExtension`s.
pub fn of_istio(manifest: &Manifest, reader: &Placed, filter: &Placed) -> Standing {
    const ADVICE: &str = "give both the same phase, and the reader the higher priority";
    let selection = Selection::of(filter);
    if let Some(standing) = other_workloads(reader, filter) {
        return standing;
    }
    let (first, last) = (position(reader), position(filter));
    let span = reader.node.span_at(&["spec", if first.0 == last.0 { "priority" } else { "phase" }]);
    match first.cmp(&last) {
        Ordering::Greater => Standing::Behind(span, ADVICE),
        Ordering::Equal => Standing::Undefined(span, ADVICE),
        Ordering::Less => {
            let readers: BTreeSet<&str> = manifest
                .readers
                .iter()
                .filter_map(|it| Some(manifest.resource_of(it)?.path.as_str()))
                .collect();
            let others = manifest.of_kind("WasmPlugin").chain(manifest.of_kind("TrafficExtension"));
            let between = others
                .filter(|other| other.path != filter.path && !readers.contains(other.path.as_str()))
                .filter(|other| {
                    (first..=last).contains(&position(other)) && !Selection::of(other).is_apart(&selection)
                })
                .map(|other| {
                    Between::plugin(
                        other.identity().0,
                        &other.path,
                        other.node.span_at(&["spec", "priority"]),
                    )
                });
            Standing::InFront(between.collect())
        }
    }
}

/// Finds the setting by which the reader's resource misses workloads or listeners of the filter's.
pub fn other_workloads(reader: &Placed, filter: &Placed) -> Option<Standing> {
    let setting = Selection::of(reader).lacks(&Selection::of(filter))?;
    let span = reader.node.span_at(&[if setting == "namespace" { "metadata" } else { "spec" }, setting]);
    Some(Standing::OtherTraffic(span, format!("the two differ in {setting}")))
}

/// Compares two `wasm` entries. A route gets the list of one `EnvoyExtensionPolicy` only.
pub fn of_envoy_gateway(
    manifest: &Manifest,
    (reader, readers_policy): (&Filter, &Placed),
    (filter, policy): (&Filter, &Placed),
) -> Standing {
    let span = reader.settings.span();
    if readers_policy.path != policy.path {
        let cause = "it is in another EnvoyExtensionPolicy, and a route gets the wasm list of only one";
        return Standing::OtherTraffic(span, cause.to_owned());
    }
    let (first, last) = (reader.index_in_policy().unwrap_or(0), filter.index_in_policy().unwrap_or(0));
    if first > last {
        return Standing::Behind(span, "put the reader's entry of wasm before the filter's");
    }
    let is_reader = |index: usize| {
        manifest.readers.iter().any(|it| it.path == format!("{}spec.wasm[{index}]", policy.path))
    };
    let entries = policy.node.list_at(&["spec", "wasm"]).iter().enumerate().take(last).skip(first + 1);
    let between = entries.filter(|(index, _)| !is_reader(*index)).map(|(index, entry)| {
        let path = format!("{}spec.wasm[{index}]", policy.path);
        Between::plugin(entry.text_of("name").unwrap_or("wasm"), &path, entry.span())
    });
    Standing::InFront(between.collect())
}
