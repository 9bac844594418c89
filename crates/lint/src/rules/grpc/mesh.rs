//! Looks for the Lua filter in the resources of Istio and Envoy Gateway. Any that a set lacks may be in another file.

use std::cmp::Ordering;

use idempotency::config::Config;
use idempotency_manifest::{Filter, Host, Manifest};

use super::lua::{self, Fault};
use crate::model::envoy::contains_grpc_lua;
use crate::model::gateway::{EnvoyExtensionPolicy, ExtensionList, ProxySettings};
use crate::model::istio::{ConfigPatch, EnvoyFilter, Extension, Operation, TrafficExtension};
use crate::model::kubernetes::{Resource, resources};
use crate::report::Report;

const ELSEWHERE: &str = "it may be in a file that was not given";
const UNKNOWN_PLACE: &str = "the Lua filter for gRPC replays may not be right behind the filter";

/// Also for a filter whose chain is in none of the files.
pub fn fault_in_istio(manifest: &Manifest, filter: &Filter) -> Option<Fault> {
    let mut faults = Vec::new();
    if let Some(own) = Resource::from_instance(manifest, filter).map(Extension::from) {
        let selection = own.selection();
        let extensions = resources::<TrafficExtension>(manifest)
            .filter(|it| !it.selection().is_apart(&selection));
        for extension in extensions.filter(|it| contains_grpc_lua(&it.placed().node)) {
            faults.push(extension_fault(extension, own, filter)?);
        }
        for resource in
            resources::<EnvoyFilter>(manifest).filter(|it| !it.selection().is_apart(&selection))
        {
            for patch in resource.patches().filter(|it| contains_grpc_lua(it.node())) {
                faults.push(patch_fault(patch, own, filter)?);
            }
        }
    }
    let missing = || Fault::missing((&filter.path, filter.settings.span())).unless(Some(ELSEWHERE));
    Some(
        faults
            .into_iter()
            .max_by_key(|fault| fault.doubt.is_some())
            .unwrap_or_else(missing),
    )
}

/// For the `filterOrder` of one Gateway.
pub fn check_envoy_gateway(
    manifest: &Manifest,
    policy: EnvoyExtensionPolicy<'_>,
    settings: &ProxySettings<'_>,
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    lua::check((filter, config), report, |_| {
        let Some(entry) = policy
            .entries(ExtensionList::Lua)
            .find(|entry| contains_grpc_lua(entry.node()))
        else {
            let doubt = match manifest
                .resources
                .iter()
                .any(|resource| contains_grpc_lua(&resource.node))
            {
                true => "another resource has its code",
                false => ELSEWHERE,
            };
            return Some(
                Fault::missing((&filter.path, filter.settings.span())).unless(Some(doubt)),
            );
        };
        let is_behind = settings.filter_order().puts_lua_behind();
        (!is_behind).then(|| Fault::in_front((policy.path(), entry.span())).unless(settings.doubt))
    });
}

fn extension_fault(
    extension: TrafficExtension<'_>,
    own: Extension<'_>,
    filter: &Filter,
) -> Option<Fault> {
    let at = extension.priority_location();
    let unknown = |doubt| Some(Fault::new(at, UNKNOWN_PLACE).unless(Some(doubt)));
    if filter.host != Host::Istio {
        return unknown("the two are not loaded in the same way");
    }
    match extension.position().cmp(&own.position()) {
        Ordering::Less => Some(Fault::in_front(at)),
        Ordering::Equal => unknown("the two have the same phase and priority"),
        Ordering::Greater => {
            let setting = extension.selection().lacks(&own.selection())?;
            unknown(&format!("the two differ in {setting}"))
        }
    }
}

fn patch_fault(patch: ConfigPatch<'_>, own: Extension<'_>, filter: &Filter) -> Option<Fault> {
    let at = patch.operation_location();
    let names_filter = patch.anchor().is_some_and(|anchor| {
        if filter.host == Host::Istio {
            own.has_filter_name(anchor)
        } else {
            anchor == filter.name
        }
    });
    match patch.operation() {
        Some(Operation::InsertAfter) if names_filter => None,
        Some(Operation::InsertBefore) if names_filter => Some(Fault::in_front(at)),
        Some(Operation::InsertFirst) => Some(Fault::in_front(at)),
        _ => Some(Fault::new(at, UNKNOWN_PLACE).unless(Some(
            "it is not inserted with INSERT_AFTER and the filter's name",
        ))),
    }
}
