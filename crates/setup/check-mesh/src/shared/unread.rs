//! Names the fields that may decide whether a proxy exists, which hosts it serves or which settings
//! it takes, and that no check reads.

use envoy_mesh::gateway::known_fields::GATEWAY_API;
use envoy_mesh::gateway::{Gateway, GatewayClass, Route};
use envoy_mesh::kubernetes::{Index, KnownFields, Resource, ResourceKind, Service};
use envoy_mesh::meaning::table::KNOWN_FIELDS;

use idempotency_check::Report;

/// Lists as unchecked the unknown fields, foreign controllers and parameters, and unusual route
/// parents in the files. `domain` is in the name of the control plane's controller, and
/// `parameters` is the kind of settings that the checks follow.
pub fn list_unchecked_settings(
    index: &Index<'_>,
    known: &[KnownFields],
    domain: &str,
    parameters: &str,
    report: &mut Report,
) {
    for entry in GATEWAY_API.iter().chain(KNOWN_FIELDS).chain(known) {
        for resource in index.with_kind(entry.0) {
            list_unknown_fields(resource, &[*entry], report);
        }
    }

    let gateways = index.with_kind(Gateway::KIND);
    let classes = index.with_kind(GatewayClass::KIND);
    for resource in gateways.chain(classes) {
        if resource
            .controller_name()
            .is_some_and(|name| !name.starts_with(domain))
        {
            list_unchecked(resource, "spec.controllerName", report);
        }
        if resource
            .parameters_kind()
            .is_some_and(|kind| kind != parameters)
        {
            list_unchecked(resource, "parametersRef", report);
        }
    }

    for route in Route::all(index) {
        let mut kinds = route.parent_refs().map(|parent| parent.kind());
        if let Some(kind) = kinds.find(|kind| ![Gateway::KIND, Service::KIND].contains(kind)) {
            list_unchecked(*route, &format!("the parent {kind}"), report);
        }
    }
}

pub fn list_unknown_fields(resource: Resource<'_>, known: &[KnownFields], report: &mut Report) {
    for field in &resource.unknown_fields(known) {
        list_unchecked(resource, field, report);
    }
}

/// Lists a resource as unchecked if its `apiVersion` is outside `domain`, since other projects have
/// kinds of the same names.
pub fn list_foreign_api(resource: Resource<'_>, domain: &str, report: &mut Report) {
    if resource
        .api_version()
        .is_some_and(|api| !api.contains(&format!("{domain}/")))
    {
        list_unchecked(resource, "apiVersion", report);
    }
}

pub fn list_unchecked(resource: Resource<'_>, what: &str, report: &mut Report) {
    report.add_unchecked(format!("{what} of the kind {}", resource.kind()));
}
