//! Compares a reader and a filter in the plugin resources of Istio and Envoy Gateway.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use envoy_mesh::gateway::{EnvoyExtensionPolicy, ExtensionList};
use envoy_mesh::istio::{Extension, TrafficExtension, WasmPlugin};
use envoy_mesh::kubernetes::resources;
use envoy_yaml::{Filter, Manifest};

use super::between::Between;
use super::position::ReaderPosition;

/// Compares two `WasmPlugin`s or `TrafficExtension`s.
pub fn istio_position(
    manifest: &Manifest,
    reader: Extension<'_>,
    filter: Extension<'_>,
) -> ReaderPosition {
    const ADVICE: &str = "give both the same phase, and the reader the higher priority";

    if let Some(position) = selection_mismatch(reader, filter) {
        return position;
    }

    let first = reader.position();
    let last = filter.position();
    let (_, span) = if first.0 == last.0 {
        reader.priority_location()
    } else {
        reader.phase_location()
    };

    match first.cmp(&last) {
        Ordering::Greater => ReaderPosition::Behind(span, ADVICE),
        Ordering::Equal => ReaderPosition::Undefined(span, ADVICE),
        Ordering::Less => ReaderPosition::InFront(plugins_between(manifest, reader, filter)),
    }
}

/// The other plugins that Istio may put between a reader and a filter.
fn plugins_between(
    manifest: &Manifest,
    reader: Extension<'_>,
    filter: Extension<'_>,
) -> Vec<Between> {
    let selection = filter.selection();
    let positions = reader.position()..=filter.position();
    let reader_paths: BTreeSet<&str> = manifest
        .readers
        .iter()
        .filter_map(|entry| Some(manifest.owning_resource(entry)?.path.as_str()))
        .collect();

    let wasm_plugins = resources::<WasmPlugin>(manifest).map(|plugin| *plugin);
    let extensions = resources::<TrafficExtension>(manifest).map(|extension| *extension);

    wasm_plugins
        .chain(extensions)
        .filter(|plugin| plugin.path() != filter.path() && !reader_paths.contains(plugin.path()))
        .filter(|plugin| positions.contains(&plugin.position()))
        .filter(|plugin| !plugin.selection().is_apart(&selection))
        .map(|plugin| Between::plugin(plugin.name(), plugin.path(), plugin.priority_location().1))
        .collect()
}

/// Finds the setting by which the reader's resource misses workloads or listeners of the filter's.
pub fn selection_mismatch(reader: Extension<'_>, filter: Extension<'_>) -> Option<ReaderPosition> {
    let setting = reader.selection().narrower_setting(&filter.selection())?;
    let (_, span) = reader.setting_location(setting);
    Some(ReaderPosition::OtherTraffic(
        span,
        format!("the two differ in {setting}"),
    ))
}

/// Compares two `wasm` entries. A route gets the list of one `EnvoyExtensionPolicy` only.
pub fn envoy_gateway_position(
    manifest: &Manifest,
    reader: &Filter,
    readers_policy: EnvoyExtensionPolicy<'_>,
    filter: &Filter,
    policy: EnvoyExtensionPolicy<'_>,
) -> ReaderPosition {
    let span = reader.settings.span();
    if readers_policy.path() != policy.path() {
        let cause =
            "it is in another EnvoyExtensionPolicy, and a route gets the wasm list of only one";
        return ReaderPosition::OtherTraffic(span, cause.to_owned());
    }

    let first = reader.index_in_policy().unwrap_or(0);
    let last = filter.index_in_policy().unwrap_or(0);
    if first > last {
        return ReaderPosition::Behind(span, "put the reader's entry of wasm before the filter's");
    }

    let entries = policy
        .entries(ExtensionList::Wasm)
        .enumerate()
        .take(last)
        .skip(first + 1);
    let between = entries.filter_map(|(index, entry)| {
        let path = policy.entry_path(ExtensionList::Wasm, index);
        let is_reader = manifest.readers.iter().any(|reader| reader.path == path);
        (!is_reader).then(|| Between::plugin(entry.name().unwrap_or("wasm"), &path, entry.span()))
    });

    ReaderPosition::InFront(between.collect())
}
