//! Looks for the Lua filter in the resources of Istio and Envoy Gateway. Any that a set lacks may
//! be in another file.

use std::cmp::Ordering;

use envoy_mesh::gateway::{EnvoyExtensionPolicy, ExtensionList, ProxySettings};
use envoy_mesh::istio::{ConfigPatch, EnvoyFilter, Extension, Operation, TrafficExtension};
use envoy_mesh::kubernetes::{Resource, resources};
use envoy_model::envoy::contains_grpc_lua;
use envoy_yaml::{Filter, Host, Manifest};
use idempotency::config::Config;

use super::lua::{self, Fault};
use crate::report::Report;

const ELSEWHERE: &str = "it may be in a file that was not given";
const UNKNOWN_PLACE: &str = "the Lua filter for gRPC replays may not be right behind the filter";

/// Finds why calls miss the Lua filter under Istio, or behind a filter whose chain is in none of
/// the files. One Lua filter in the right position is enough.
pub fn fault_in_istio(manifest: &Manifest, filter: &Filter) -> Option<Fault> {
    let mut faults = Vec::new();
    if let Some(loader) = Resource::from_instance(manifest, filter).map(Extension::from) {
        let selection = loader.selection();

        for extension in resources::<TrafficExtension>(manifest) {
            if !extension.selection().is_apart(&selection)
                && contains_grpc_lua(&extension.placed().node)
            {
                // `?` returns "no fault" as soon as one Lua filter is in the right position.
                faults.push(extension_fault(extension, loader, filter)?);
            }
        }

        for resource in resources::<EnvoyFilter>(manifest) {
            if resource.selection().is_apart(&selection) {
                continue;
            }
            for patch in resource.patches() {
                if contains_grpc_lua(patch.node()) {
                    faults.push(patch_fault(patch, loader, filter)?);
                }
            }
        }
    }

    let missing =
        || Fault::missing((&filter.path, filter.settings.span())).with_uncertainty(Some(ELSEWHERE));
    let least_certain = faults
        .into_iter()
        .max_by_key(|fault| fault.uncertainty.is_some());
    Some(least_certain.unwrap_or_else(missing))
}

/// Checks the Lua filter under the `filterOrder` of one Gateway.
pub fn check_envoy_gateway(
    manifest: &Manifest,
    policy: EnvoyExtensionPolicy<'_>,
    settings: &ProxySettings<'_>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    lua::check(filter, config, report, |_| {
        fault_in_envoy_gateway(manifest, policy, settings, filter)
    });
}

/// Returns a fault if the policy lacks the Lua filter, or `filterOrder` doesn't put it behind.
fn fault_in_envoy_gateway(
    manifest: &Manifest,
    policy: EnvoyExtensionPolicy<'_>,
    settings: &ProxySettings<'_>,
    filter: &Filter,
) -> Option<Fault> {
    let mut entries = policy.entries(ExtensionList::Lua);
    let Some(entry) = entries.find(|entry| contains_grpc_lua(entry.node())) else {
        let is_in_other_resource = manifest
            .resources
            .iter()
            .any(|resource| contains_grpc_lua(&resource.node));
        let uncertainty = if is_in_other_resource {
            "another resource has its code"
        } else {
            ELSEWHERE
        };
        return Some(
            Fault::missing((&filter.path, filter.settings.span()))
                .with_uncertainty(Some(uncertainty)),
        );
    };

    if settings.filter_order().puts_lua_behind() {
        return None;
    }

    Some(Fault::in_front((policy.path(), entry.span())).with_uncertainty(settings.uncertainty))
}

/// Returns a fault unless the Lua filter of `extension` is certain to run behind the filter.
fn extension_fault(
    extension: TrafficExtension<'_>,
    loader: Extension<'_>,
    filter: &Filter,
) -> Option<Fault> {
    let at = extension.priority_location();
    let unknown =
        |uncertainty| Some(Fault::new(at, UNKNOWN_PLACE).with_uncertainty(Some(uncertainty)));
    if filter.host != Host::Istio {
        return unknown("the two are not loaded in the same way");
    }

    match extension.position().cmp(&loader.position()) {
        Ordering::Less => Some(Fault::in_front(at)),
        Ordering::Equal => unknown("the two have the same phase and priority"),
        Ordering::Greater => {
            let setting = extension
                .selection()
                .narrower_setting(&loader.selection())?;
            unknown(&format!("the two differ in {setting}"))
        }
    }
}

/// Returns a fault unless `patch` inserts the Lua filter right behind the filter.
fn patch_fault(patch: ConfigPatch<'_>, loader: Extension<'_>, filter: &Filter) -> Option<Fault> {
    let at = patch.operation_location();
    let names_filter = patch.anchor().is_some_and(|anchor| {
        if filter.host == Host::Istio {
            loader.has_filter_name(anchor)
        } else {
            anchor == filter.name
        }
    });

    match patch.operation() {
        Some(Operation::InsertAfter) if names_filter => None,
        Some(Operation::InsertBefore) if names_filter => Some(Fault::in_front(at)),
        Some(Operation::InsertFirst) => Some(Fault::in_front(at)),
        _ => Some(Fault::new(at, UNKNOWN_PLACE).with_uncertainty(Some(
            "it is not inserted with INSERT_AFTER and the filter's name",
        ))),
    }
}
