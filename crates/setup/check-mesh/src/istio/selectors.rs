//! Finds a `selector` or a `workloadSelector` that matches no proxy.

use envoy_mesh::gateway::Gateway;
use envoy_mesh::istio::{Proxies, Proxy, VirtualService, gateway_name, reaches};
use envoy_mesh::kubernetes::Index;
use idempotency_check::Code;
use idempotency_check::Report;

use crate::shared::severity::error_unless;
use crate::shared::targets::{UNPROTECTED, report_namespace};

const CODE: Code = Code::NotInserted;

/// Reports a selector that is meant for a waypoint, or that matches no pod in its namespace.
pub fn check<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    const TARGETS: &str =
        "replace the selector with targetRefs that name the waypoint's Gateway or its Services";

    let resource = proxies.resource;
    let labels = &proxies.selection.labels;
    let at = resource.selector_location();

    let is_unknown_waypoint = |name: &'m str| {
        name.contains("waypoint")
            && index
                .get::<Gateway>(name, proxies.selection.namespace)
                .is_none()
    };
    let ignores =
        format!("a waypoint ignores selectors: Istio never inserts the module, and {UNPROTECTED}");
    if proxies.kind == Proxy::Waypoint {
        return report.error(CODE, at, ignores, TARGETS);
    }
    if let Some(name) = gateway_name(labels).filter(|name| is_unknown_waypoint(name)) {
        let uncertainty = format!(
            "the Gateway {name} is not in these files, and only its name says that it is one"
        );
        return error_unless(report, Some(&uncertainty), CODE, at, ignores, TARGETS);
    }

    if labels.is_empty() || !proxies.workloads.is_empty() {
        return;
    }
    if let Some(elsewhere) = index
        .workloads
        .iter()
        .find(|workload| labels.is_subset(&workload.labels))
    {
        return report_namespace(*resource, elsewhere.resource, report);
    }

    check_gateways_namespace(index, proxies, report);
    report_nearest_workload(index, proxies, report);
}

/// Warns that the selector matches no pod, and names the workload whose labels come closest. Silent
/// if no workload has a label with one of the selector's names.
fn report_nearest_workload<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    let at = proxies.resource.selector_location();
    let labels = &proxies.selection.labels;

    let reached = index
        .workloads
        .iter()
        .filter(|workload| reaches(proxies.selection.namespace, workload.namespace));
    let similar = reached.filter(|workload| {
        labels
            .iter()
            .any(|(name, _)| workload.label(name).is_some())
    });

    if let Some(nearest) =
        similar.max_by_key(|workload| labels.intersection(&workload.labels).count())
        && let Some((name, value)) = labels.difference(&nearest.labels).next()
    {
        report.warn(
            Code::NoTarget,
            at,
            format!(
                "the selector matches no pod of these files ({} lacks {name}: {value}): unless its pods are elsewhere, {UNPROTECTED}",
                nearest.resource.title()
            ),
            "correct the selector, or validate its workload too",
        );
    }
}

/// Reports a resource that is in another namespace than the gateways which `VirtualService`s name.
/// The files lack the gateway's pods, so the namespace of its `Gateway` stands for theirs.
fn check_gateways_namespace(index: &Index<'_>, proxies: &Proxies<'_, '_>, report: &mut Report) {
    let resource = proxies.resource;
    let filter_namespace = proxies.selection.namespace;

    let named = index
        .all()
        .flat_map(VirtualService::gateways)
        .filter(|gateway| *gateway != (None, "mesh"));
    let namespaces: Option<Vec<&str>> = named.map(|(namespace, _)| namespace).collect();

    if let Some(namespaces) = namespaces.as_deref()
        && proxies.kind == Proxy::Gateway
        && !namespaces.iter().any(|namespace| reaches(filter_namespace, namespace))
        // A gateway with a filter of its own belongs to another installation.
        && let Some(namespace) = namespaces.iter().find(|namespace| !index.has_module_in(namespace))
    {
        report.error(
            Code::Namespace,
            resource.namespace_location(),
            format!(
                "the {} is in {filter_namespace}, and the gateway in {namespace}: it does not reach the gateway's pods",
                resource.kind()
            ),
            format!("set namespace: {namespace}"),
        );
    }
}
