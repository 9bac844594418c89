//! Checks that the pods of a selector have a sidecar that reads their requests as HTTP.

use envoy_mesh::istio::{NoSidecar, Proxies, Proxy};
use envoy_mesh::kubernetes::{Index, Service};
use idempotency_check::Code;
use idempotency_check::Report;

use super::ports;
use crate::shared::severity::error_unless;
use crate::shared::targets::UNPROTECTED;

const CODE: Code = Code::NotInserted;

/// Reports the first selected workload that has no sidecar. If all have one, checks the ports of
/// the Services.
pub fn check<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    const ADVICE: &str =
        "give the pods a sidecar, narrow the selector, or name a waypoint's Services in targetRefs";

    let candidates = proxies
        .workloads
        .iter()
        .filter(|workload| Proxy::from_workload(index, workload) == Proxy::Sidecar);
    let mut without = candidates.filter_map(|workload| {
        Some((
            workload,
            cause_and_uncertainty(workload.missing_sidecar(index)?),
        ))
    });
    let Some((workload, (cause, uncertainty))) = without.next() else {
        return check_services(index, proxies, report);
    };

    // A resource without a selector may be meant for any pod that has a proxy, so one such workload
    // is enough. The `+ 1` is the workload that `next` took.
    if proxies.selects_all_pods() && without.count() + 1 < proxies.workloads.len() {
        return;
    }

    let uncertainty = uncertainty.or(proxies
        .selects_all_pods()
        .then_some("the resource may be meant for pods that are not in these files"));
    let message = format!(
        "{} has no sidecar, because {cause}: there, {UNPROTECTED}",
        workload.resource.title()
    );
    error_unless(
        report,
        uncertainty,
        CODE,
        proxies.resource.selector_location(),
        message,
        ADVICE,
    );
}

/// The cause, and why it may be uncertain.
fn cause_and_uncertainty(missing: NoSidecar) -> (&'static str, Option<&'static str>) {
    match missing {
        NoSidecar::NoContainer => ("it has no container istio-proxy", None),
        NoSidecar::PodOptsOut => ("its pods have sidecar.istio.io/inject: \"false\"", None),
        NoSidecar::NamespaceOptsOut => ("its namespace has istio-injection: disabled", None),
        NoSidecar::Ambient => ("its namespace is in ambient mode", None),
        NoSidecar::Proxyless => (
            "its inject.istio.io/templates are for proxyless gRPC, which has no Envoy",
            None,
        ),
        NoSidecar::NotRequested => (
            "no label asks for one",
            Some("the mesh may inject sidecars by default"),
        ),
    }
}

/// Checks the Services of the first selected workload, which decide the protocol of its ports.
fn check_services<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    if proxies.kind != Proxy::Sidecar {
        return;
    }
    let Some(workload) = proxies.workloads.first() else {
        return;
    };

    let services: Vec<_> = index
        .all::<Service>()
        .filter(|service| service.selects(workload))
        .collect();
    ports::check(&services, report);
}
