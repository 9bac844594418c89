//! Finds resources of Istio that select no proxy, or none of its listeners. Istio accepts them, and says nothing.

use idempotency_manifest::{Filter, Host, Node, Placed, Span};

use super::proxies::{Proxies, Proxy, gateway_name, of_workload, reaches};
use super::waypoint::check_ports;
use crate::codes::Code;
use crate::model::lookup::did_you_mean;
use crate::report::Report;
use crate::rules::mesh::index::{ISTIOS_GATEWAY, Index};
use crate::rules::mesh::reach::texts;
use crate::rules::mesh::verdict::{at, judge, title};
use crate::rules::mesh::workload::{Workload, is_of_store, label, selector_of};

const CODE: Code = Code::NotInserted;
const UNPROTECTED: &str = "requests run unprotected";

/// Istio counts the listeners of a gateway as CLIENT, and those of a waypoint as SERVER.
pub fn check_mode(instance: &Filter, proxies: &Proxies<'_, '_>, report: &mut Report) {
    const ADVICE: &str = "remove match: only a sidecar needs mode: SERVER";
    if instance.host != Host::Istio {
        return check_context(proxies, report);
    }
    if instance.settings.text_of("type") == Some("NETWORK") {
        let at = (instance.path.as_str(), instance.settings.span_at(&["type"]));
        let message = "with type: NETWORK, the module is in no chain of HTTP filters";
        report.error(CODE, at, message, "set type: HTTP");
    }
    let (selection, entries) = (&proxies.selection, proxies.resource.node.list_at(&["spec", "match"]));
    let at =
        |name| (instance.path.as_str(), entries.first().map_or(Span::NONE, |entry| entry.span_at(&[name])));
    let never = |proxy, counted, mode| {
        format!(
            "Istio counts a {proxy} as {counted}, so with mode: {mode} it never inserts the module, and {UNPROTECTED}"
        )
    };
    match proxies.kind {
        Proxy::Gateway if selection.has_only("SERVER") => {
            report.error(CODE, at("mode"), never("gateway", "CLIENT", "SERVER"), ADVICE);
        }
        Proxy::Waypoint if selection.has_only("CLIENT") => {
            report.error(CODE, at("mode"), never("waypoint", "SERVER", "CLIENT"), ADVICE);
        }
        Proxy::Waypoint if !entries.is_empty() && entries.iter().all(|it| !it.list("ports").is_empty()) => {
            let message = format!("a waypoint matches no ports, so Istio never inserts the module, and {UNPROTECTED}");
            report.error(CODE, at("ports"), message, ADVICE);
        }
        Proxy::GatewayOrWaypoint if selection.has_only("SERVER") => report.warn(
            CODE,
            at("mode"),
            "with mode: SERVER, Istio inserts the module only if the Gateway is a waypoint, and the Gateway is not in these files",
            ADVICE,
        ),
        Proxy::Gateway | Proxy::GatewayOrWaypoint | Proxy::Waypoint | Proxy::Unknown | Proxy::Sidecar => {}
    }
}

/// The `context` of an `EnvoyFilter`'s patches must be that of its proxies.
fn check_context(proxies: &Proxies<'_, '_>, report: &mut Report) {
    let (proxy, wanted, others): (_, _, &[&str]) = match proxies.kind {
        Proxy::Gateway => ("gateway", "GATEWAY", &["SIDECAR_INBOUND", "SIDECAR_OUTBOUND"]),
        Proxy::Sidecar => ("sidecar", "SIDECAR_INBOUND", &["GATEWAY"]),
        Proxy::Waypoint => ("waypoint", "SIDECAR_INBOUND", &["GATEWAY", "SIDECAR_OUTBOUND"]),
        Proxy::GatewayOrWaypoint | Proxy::Unknown => return,
    };
    let patches = proxies.resource.node.list_at(&["spec", "configPatches"]).iter();
    let insertions = patches.filter(|patch| patch.text_of("applyTo") == Some("HTTP_FILTER"));
    let contexts: Option<Vec<&Node>> = insertions
        .map(|patch| {
            patch.at(&["match", "context"]).filter(|it| others.contains(&it.text().unwrap_or_default()))
        })
        .collect();
    if let Some([context, ..]) = contexts.as_deref() {
        let message = format!(
            "a {proxy} has no listener of this context: the filter is never inserted, and {UNPROTECTED}"
        );
        report.error(
            CODE,
            (&proxies.resource.path, context.span()),
            message,
            format!("set context: {wanted}"),
        );
    }
}

pub fn check<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    let resource = proxies.resource;
    for (kind, name) in resource.targets() {
        let id = |kind| (kind, name, proxies.selection.namespace);
        let here = at(resource, &["spec", "targetRefs"]);
        if kind != "Gateway" && kind != "GatewayClass" && resource.kind() == "EnvoyFilter" {
            let message = format!("an EnvoyFilter doesn't attach by a {kind}, so {UNPROTECTED}");
            report.error(
                CODE,
                here,
                message,
                "name the waypoint's Gateway, or load the module with WasmPlugins",
            );
        } else if kind == "Gateway"
            && index.find(id(kind)).is_none()
            && index.find(id(ISTIOS_GATEWAY)).is_some()
        {
            let message = format!(
                "targetRefs name only Gateways of the Gateway API, and {name} is one of networking.istio.io: {UNPROTECTED}"
            );
            report.error(CODE, here, message, "replace targetRefs with a selector for the gateway's pods");
        } else {
            check_target(index, resource, (kind, name), report);
        }
    }
    if proxies.selection.targets.is_empty() {
        check_selector(index, proxies, report);
        check_sidecars(index, proxies, report);
    }
}

/// A policy or a plugin attaches only to a target in its own namespace.
pub fn check_target<'m>(
    index: &Index<'m>,
    resource: &'m Placed,
    (kind, name): (&'m str, &'m str),
    report: &mut Report,
) {
    let own = resource.identity().1;
    if index.find((kind, name, own)).is_some() {
        return;
    }
    if let Some(elsewhere) = index.find((kind, name, "")) {
        return report_namespace(resource, elsewhere, report);
    }
    let others = index.of_kind(kind).filter(|it| !is_of_store(&selector_of(it)));
    let mut names = others.map(|it| it.identity().0).peekable();
    if names.peek().is_some() {
        report.warn(
            Code::NoTarget,
            at(resource, &["spec", "targetRefs"]),
            format!(
                "these files have other resources of the kind {kind}, but not {name}{}: unless it is elsewhere, {UNPROTECTED}",
                did_you_mean(name, names)
            ),
            format!("correct the name, or validate the {kind} too"),
        );
    }
}

fn report_namespace(resource: &Placed, target: &Placed, report: &mut Report) {
    let (own, namespace) = (resource.identity().1, target.identity().1);
    report.error(
        Code::Namespace,
        at(resource, &["metadata", "namespace"]),
        format!(
            "the {} is in {own}, and {} in {namespace}: it is attached to nothing",
            resource.kind(),
            title(target)
        ),
        format!("set namespace: {namespace}"),
    );
}

fn check_selector<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    const TARGETS: &str =
        "replace the selector with targetRefs that name the waypoint's Gateway or its Services";
    let (resource, labels) = (proxies.resource, &proxies.selection.labels);
    let here = selector_at(resource);
    let is_unknown_waypoint = |name: &'m str| {
        name.contains("waypoint") && index.find(("Gateway", name, proxies.selection.namespace)).is_none()
    };
    let ignores = format!("a waypoint ignores selectors: Istio never inserts the module, and {UNPROTECTED}");
    if proxies.kind == Proxy::Waypoint {
        return report.error(CODE, here, ignores, TARGETS);
    }
    if let Some(name) = gateway_name(labels).filter(|name| is_unknown_waypoint(name)) {
        let doubt =
            format!("the Gateway {name} is not in these files, and only its name says that it is one");
        return judge(report, Some(&doubt), CODE, here, ignores, TARGETS);
    }
    if labels.is_empty() || !proxies.workloads.is_empty() {
        return;
    }
    if let Some(elsewhere) = index.workloads.iter().find(|it| labels.is_subset(&it.labels)) {
        return report_namespace(resource, elsewhere.resource, report);
    }
    check_gateways_namespace(index, proxies, report);
    let reached = index.workloads.iter().filter(|it| reaches(proxies.selection.namespace, it.namespace));
    let similar = reached.filter(|it| labels.iter().any(|(name, _)| it.label(name).is_some()));
    if let Some(nearest) = similar.max_by_key(|it| labels.intersection(&it.labels).count())
        && let Some((name, value)) = labels.difference(&nearest.labels).next()
    {
        report.warn(
            Code::NoTarget,
            here,
            format!(
                "the selector matches no pod of these files ({} lacks {name}: {value}): unless its pods are elsewhere, {UNPROTECTED}",
                title(nearest.resource)
            ),
            "correct the selector, or validate its workload too",
        );
    }
}

/// Without the gateway's pods, the namespace of its `Gateway` stands for theirs.
fn check_gateways_namespace(index: &Index<'_>, proxies: &Proxies<'_, '_>, report: &mut Report) {
    let (resource, own) = (proxies.resource, proxies.selection.namespace);
    let named = index.of_kind("VirtualService").flat_map(|service| {
        let gateways = texts(service, "gateways").into_iter().filter(|name| *name != "mesh");
        gateways.map(|name| name.split_once('/').map(|(namespace, _)| namespace))
    });
    let namespaces: Option<Vec<&str>> = named.collect();
    if let Some(namespaces) = namespaces.as_deref()
        && proxies.kind == Proxy::Gateway
        && !namespaces.iter().any(|it| reaches(own, it))
        // A gateway with a filter of its own belongs to another installation.
        && let Some(namespace) = namespaces.iter().find(|it| !index.has_module_in(it))
    {
        report.error(
            Code::Namespace,
            at(resource, &["metadata", "namespace"]),
            format!(
                "the {} is in {own}, and the gateway in {namespace}: it does not reach the gateway's pods",
                resource.kind()
            ),
            format!("set namespace: {namespace}"),
        );
    }
}

/// A selector also matches pods that have no proxy.
fn check_sidecars<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    const ADVICE: &str =
        "give the pods a sidecar, narrow the selector, or name a waypoint's Services in targetRefs";
    let is_for_sidecar = |workload: &&&Workload<'m>| of_workload(index, workload) == Proxy::Sidecar;
    let mut without = (proxies.workloads.iter().filter(is_for_sidecar))
        .filter_map(|workload| Some((workload, lacks_sidecar(index, workload)?)));
    let Some((workload, (cause, doubt))) = without.next() else {
        return check_services(index, proxies, report);
    };
    // A resource without a selector may be meant for any pod that has a proxy.
    if proxies.are_all() && without.count() + 1 < proxies.workloads.len() {
        return;
    }
    let doubt = doubt
        .or(proxies.are_all().then_some("the resource may be meant for pods that are not in these files"));
    let message =
        format!("{} has no sidecar, because {cause}: there, {UNPROTECTED}", title(workload.resource));
    judge(report, doubt, CODE, selector_at(proxies.resource), message, ADVICE);
}

/// The cause, and a doubt about it.
fn lacks_sidecar<'m>(
    index: &Index<'m>,
    workload: &Workload<'m>,
) -> Option<(&'static str, Option<&'static str>)> {
    const INJECT: &str = "sidecar.istio.io/inject";
    let namespace = index.namespace_of(workload.resource);
    let of_namespace = |name| label(namespace?, name);
    let wish = workload.label(INJECT).or_else(|| workload.annotation(INJECT)?.text());
    if workload.is_admitted() {
        return workload.istio_proxy().is_none().then_some(("it has no container istio-proxy", None));
    }
    let is_asked_for = workload.label(INJECT) == Some("true")
        || of_namespace("istio-injection") == Some("enabled")
        || workload.label("istio.io/rev").or(of_namespace("istio.io/rev")).is_some();
    if workload.runs_as("sidecar") {
        None
    } else if wish == Some("false") {
        Some(("its pods have sidecar.istio.io/inject: \"false\"", None))
    } else if of_namespace("istio-injection") == Some("disabled") {
        Some(("its namespace has istio-injection: disabled", None))
    } else if is_asked_for || namespace.is_none() {
        None
    } else if of_namespace("istio.io/dataplane-mode") == Some("ambient") {
        Some(("its namespace is in ambient mode", None))
    } else {
        Some(("no label asks for one", Some("the mesh may inject sidecars by default")))
    }
}

/// A sidecar takes the protocol of a port from the Services of its pod.
fn check_services<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    let Some(workload) = proxies.workloads.first().filter(|_| proxies.kind == Proxy::Sidecar) else { return };
    let is_its = |service: &&Placed| {
        let selector = selector_of(service);
        service.identity().1 == workload.namespace
            && !selector.is_empty()
            && selector.is_subset(&workload.labels)
    };
    check_ports(&index.of_kind("Service").filter(is_its).collect::<Vec<_>>(), report);
}

fn selector_at(resource: &Placed) -> (&str, Span) {
    at(resource, &["spec", if resource.kind() == "EnvoyFilter" { "workloadSelector" } else { "selector" }])
}
