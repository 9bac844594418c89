//! Checks that a set has a filter and each resource once, and notes what its files don't show.
//!
//! A set is all the files that were given. A group is those of them that are checked together.

use std::collections::HashMap;

use envoy_mesh::istio::{ConfigPatch, EnvoyFilter};
use envoy_mesh::kubernetes::{Resource, resources};
use envoy_model::envoy::ConnectionManager;
use envoy_yaml::{Filter, Group, Host, Manifest, Set, Span, namespace};

use crate::codes::Code;
use crate::report::Report;

/// The kinds whose absence no other check would notice.
const KINDS: &str = "WasmPlugin TrafficExtension EnvoyFilter VirtualService EnvoyExtensionPolicy EnvoyPatchPolicy EnvoyProxy \
    BackendTrafficPolicy ClientTrafficPolicy SecurityPolicy Gateway GatewayClass HTTPRoute GRPCRoute";

/// Reports each file of a group that lacks an idempotency filter. With `other_group_has_filter`,
/// the finding is only a warning. `is_separate` says that the files are checked one by one.
pub fn check_filter(
    group: &Group,
    other_group_has_filter: bool,
    is_separate: bool,
    report: &mut Report,
) {
    const ADVICE: &str = "a filter is found by its configuration (store and rules), or by \"idempotency\" in its name, \
                          root_id or module; give a file of routes together with the file that loads the filter";

    let manifest = &group.manifest;

    // A reader's filter may be in a file that was not given. It must be beside the reader only if
    // the files show all that a request passes, or are the whole set and have no filter.
    let needs_filter_beside = |reader: &Filter| {
        let is_in_whole_set = reader.host != Host::None && !other_group_has_filter && !is_separate;
        reader.host == Host::EnvoyGateway || manifest.is_closed || is_in_whole_set
    };
    if !manifest.filters.is_empty() || !manifest.readers.iter().all(needs_filter_beside) {
        return;
    }

    if has_only_retries_of_sidecars(manifest) {
        return report.add_unchecked("the filter, which is in another proxy than these patches");
    }

    if let Some(store) = store_of_disabled_chart(manifest).filter(|_| !other_group_has_filter) {
        report.note(
            Code::NoFilter,
            store.location(),
            "the Helm chart is rendered without its filter, so nothing is protected yet",
            "set enabled: true once the store and the proxies are ready",
        );
        return report.add_unchecked("the filter, which the chart has switched off");
    }

    let advice = match manifest.kind.advice_without_filter() {
        Some(for_kind) => format!("{for_kind}; otherwise, {ADVICE}"),
        None => ADVICE.to_owned(),
    };

    for file in &group.files {
        let path = group.path_prefix(*file);
        if other_group_has_filter {
            let message =
                "none of the filters applies to this file, so what it serves may be unprotected";
            report.warn(Code::NoFilter, (path, Span::NONE), message, &advice);
            report.add_unchecked("files that no filter applies to");
        } else {
            report.error(
                Code::NoFilter,
                (path, Span::NONE),
                "there is no idempotency filter in this file",
                &advice,
            );
        }
    }
}

/// Whether the files have nothing but patches that make the retries of a service's sidecar safe.
/// Those belong to the service, and are deployed without the filter.
fn has_only_retries_of_sidecars(manifest: &Manifest) -> bool {
    let is_of_sidecar = |filter: &EnvoyFilter<'_>| {
        filter.patches().next().is_some()
            && filter
                .patches()
                .all(ConfigPatch::only_sets_safe_inbound_retries)
    };
    let count = resources::<EnvoyFilter>(manifest)
        .filter(is_of_sidecar)
        .count();

    count > 0 && count == manifest.resources.len() && manifest.listeners.is_empty()
}

/// Finds the store's Service in what the Helm chart renders with `enabled: false`. Without its
/// label, the filter was lost instead.
fn store_of_disabled_chart(manifest: &Manifest) -> Option<Resource<'_>> {
    let mut resources = manifest.resources.iter().map(Resource::new);
    resources.find(|resource| resource.label("envoy-idempotency/filter") == Some("disabled"))
}

/// Reports a resource whose kind is mistyped, since no other check would look at it.
pub fn check_kinds(manifest: &Manifest, report: &mut Report) {
    for resource in &manifest.resources {
        let kind = resource.kind();
        let is_near = |known: &&str| {
            strsim::damerau_levenshtein(&kind.to_ascii_lowercase(), &known.to_ascii_lowercase())
                <= 1
        };

        // The Gateway API puts an X in front of its experimental kinds.
        let meant = KINDS
            .split(' ')
            .find(is_near)
            .filter(|known| *known != kind.trim_start_matches('X'));

        let is_of_mesh = Resource::new(resource).api_version().is_none_or(|api| {
            ["istio.io/", "envoyproxy.io/", "gateway.networking."]
                .iter()
                .any(|group| api.contains(group))
        });
        let is_malformed = !kind.bytes().all(|byte| byte.is_ascii_alphanumeric());

        if is_of_mesh && (meant.is_some() || is_malformed) {
            report.error(
                Code::UnknownKind,
                Resource::new(resource).kind_location(),
                format!("there is no kind {kind}: Kubernetes refuses the resource, and it is not checked"),
                meant
                    .map_or_else(|| "write it in ASCII letters".to_owned(), |known| format!("write kind: {known}")),
            );
        }
    }
}

/// Notes each resource that has the same kind, namespace and name as an earlier one.
pub fn check_duplicates(set: &Set, reports: &mut [Report]) {
    let mut first = HashMap::new();

    for (index, (group, report)) in set.groups.iter().zip(reports).enumerate() {
        for resource in &group.manifest.resources {
            let (name, _) = resource.identity();
            // A file can be in several groups. Its resources count only in the first, its home.
            let file = group.holder(&resource.path, Span::NONE);
            if name.is_empty() || !set.is_home(index, file) {
                continue;
            }

            // Istio and the Gateway API both have a Gateway.
            let api = Resource::new(resource)
                .api_version()
                .and_then(|version| version.split_once('/'));
            let identity = (
                api.map(|(api, _)| api),
                resource.kind(),
                namespace(resource),
                name,
            );

            let Some((earlier_group, earlier_file)) = first.get(&identity).copied() else {
                first.insert(identity, (index, file));
                continue;
            };

            let earlier = set.file_name(earlier_file);
            let how = if earlier_group == index {
                "both are checked"
            } else {
                "each is checked with its own filter"
            };
            report.note(
                Code::Duplicate,
                Resource::new(resource).name_location(),
                format!(
                    "the {} {name} is also in {earlier}, and a cluster keeps only one: {how}",
                    resource.kind()
                ),
                "for an exact result, give only the files that are applied together",
            );
        }
    }
}

/// Names what the checks of a filter could not see.
pub fn note_gaps(manifest: &Manifest, filter: &Filter, report: &mut Report) {
    if filter.host == Host::None {
        return report.add_unchecked("the Envoy that loads these settings");
    }

    let manager = ConnectionManager::containing(manifest, filter);
    let has_routes = manager.map_or(!manifest.routes.is_empty(), |manager| {
        manager.routes(manifest).is_some()
    });
    if !has_routes {
        report.add_unchecked("retries, for lack of routes");
    }

    if manager.is_none() {
        report.add_unchecked("the filter chain that the control plane builds");
    } else if !manifest.is_closed {
        report.add_unchecked("what Envoy gets from elsewhere");
    }
}
