//! Finds a `mode` or a `context` that matches no listener of the selected proxies.

use std::collections::BTreeSet;

use envoy_mesh::istio::{
    ConfigPatch, Context, EnvoyFilter, Mode, Proxies, Proxy, network_type_span,
};
use envoy_mesh::kubernetes::resources;
use envoy_yaml::{Filter, Host, Manifest};
use idempotency_check::Code;
use idempotency_check::Report;

use crate::shared::targets::UNPROTECTED;

const CODE: Code = Code::NotInserted;

/// Reports a `type`, `mode`, port or `context` with which Istio never inserts the module. Istio
/// counts the listeners of a gateway as CLIENT, and those of a waypoint as SERVER.
pub fn check(instance: &Filter, proxies: &Proxies<'_, '_>, report: &mut Report) {
    const ADVICE: &str = "remove match: only a sidecar needs mode: SERVER";

    if instance.host != Host::Istio {
        return check_context(proxies, report);
    }

    let path = instance.path.as_str();
    if let Some(span) = network_type_span(instance) {
        let message = "with type: NETWORK, the module is in no chain of HTTP filters";
        report.error(CODE, (path, span), message, "set type: HTTP");
    }

    let selection = &proxies.selection;
    let resource = proxies.resource;
    let mode = (path, resource.mode_span());
    let ports = (path, resource.ports_span());

    match proxies.kind {
        Proxy::Gateway if selection.has_only(Mode::Server) => {
            report.error(CODE, mode, never_inserted("gateway", "CLIENT", "SERVER"), ADVICE);
        }
        Proxy::Waypoint if selection.has_only(Mode::Client) => {
            report.error(CODE, mode, never_inserted("waypoint", "SERVER", "CLIENT"), ADVICE);
        }
        Proxy::Waypoint if resource.matches_only_ports() => {
            let message = format!("a waypoint matches no ports, so Istio never inserts the module, and {UNPROTECTED}");
            report.error(CODE, ports, message, ADVICE);
        }
        Proxy::GatewayOrWaypoint if selection.has_only(Mode::Server) => report.warn(
            CODE,
            mode,
            "with mode: SERVER, Istio inserts the module only if the Gateway is a waypoint, and the Gateway is not in these files",
            ADVICE,
        ),
        Proxy::Gateway | Proxy::GatewayOrWaypoint | Proxy::Waypoint | Proxy::Unknown | Proxy::Sidecar => {}
    }
}

fn never_inserted(proxy: &str, counted: &str, mode: &str) -> String {
    format!(
        "Istio counts a {proxy} as {counted}, so with mode: {mode} it never inserts the module, and {UNPROTECTED}"
    )
}

/// Reports an `EnvoyFilter` whose HTTP filter patches all have a `context` that its proxies lack.
fn check_context(proxies: &Proxies<'_, '_>, report: &mut Report) {
    let (proxy, wanted, wrong_contexts): (_, _, &[Context]) = match proxies.kind {
        Proxy::Gateway => (
            "gateway",
            "GATEWAY",
            &[Context::SidecarInbound, Context::SidecarOutbound],
        ),
        Proxy::Sidecar => ("sidecar", "SIDECAR_INBOUND", &[Context::Gateway]),
        Proxy::Waypoint => (
            "waypoint",
            "SIDECAR_INBOUND",
            &[Context::Gateway, Context::SidecarOutbound],
        ),
        Proxy::GatewayOrWaypoint | Proxy::Unknown => return,
    };

    let mut insertions = proxies
        .resource
        .patches()
        .filter(|patch| patch.applies_to_http_filter())
        .peekable();

    if let Some(first) = insertions.peek().copied()
        && insertions.all(|patch| {
            patch
                .context()
                .is_some_and(|context| wrong_contexts.contains(&context))
        })
    {
        let message = format!(
            "a {proxy} has no listener of this context: the filter is never inserted, and {UNPROTECTED}"
        );
        report.error(
            CODE,
            first.context_location(),
            message,
            format!("set context: {wanted}"),
        );
    }
}

/// Reports the patches with `context: WAYPOINT`. Istio applies them to no proxy, so this check
/// needs no index.
pub fn check_waypoint_context(manifest: &Manifest, report: &mut Report) {
    for resource in envoy_filters(manifest) {
        for patch in resource
            .patches()
            .filter(|patch| patch.context() == Some(Context::Waypoint))
        {
            report.error(
                Code::PatchTarget,
                patch.context_location(),
                "the patch changes nothing: Istio accepts context: WAYPOINT, and applies no such patch",
                "load the module with WasmPlugins or TrafficExtensions, whose targetRefs name the waypoint",
            );
        }
    }
}

/// The `EnvoyFilter`s that configure a filter or a reader, or insert one that Envoy discovers.
fn envoy_filters(manifest: &Manifest) -> impl Iterator<Item = EnvoyFilter<'_>> {
    let instances = || manifest.filters.iter().chain(&manifest.readers);
    let paths: BTreeSet<&str> = instances()
        .filter_map(|instance| Some(manifest.owning_resource(instance)?.path.as_str()))
        .collect();
    let names: BTreeSet<&str> = instances().map(|instance| instance.name.as_str()).collect();

    resources::<EnvoyFilter>(manifest).filter(move |resource| {
        let mut discovered = resource
            .patches()
            .filter_map(ConfigPatch::discovered_filter);
        paths.contains(resource.path()) || discovered.any(|name| names.contains(name))
    })
}
