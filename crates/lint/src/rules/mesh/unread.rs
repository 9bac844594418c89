//! Names the fields that may decide whether a proxy exists, which hosts it serves or which settings it takes, and that no check reads.

use idempotency_manifest::{Node, Placed, operations};

use super::index::{ISTIOS_GATEWAY, Index, id_of};
use crate::report::Report;
use crate::rules::istio::proxies::Proxies;

/// A kind, a path below its `spec` that passes through lists, and the members there that checks read or that decide none of this.
type Known = (&'static str, &'static str, &'static str);

const OF_GATEWAY_API: &[Known] = &[
    ("Gateway", "", "gatewayClassName listeners infrastructure addresses tls"),
    ("Gateway", "listeners", "name port protocol hostname tls"),
    ("Gateway", "infrastructure", "labels annotations parametersRef"),
    ("GatewayClass", "", "controllerName parametersRef description"),
    ("HTTPRoute", "", "parentRefs hostnames rules"),
    ("GRPCRoute", "", "parentRefs hostnames rules"),
    ("GRPCRoute", "rules", "name matches backendRefs"),
];
const OF_ENVOY_GATEWAY: &[Known] = &[
    (
        "EnvoyExtensionPolicy",
        "",
        "targetRef targetRefs targetSelectors mergeType wasm dynamicModule extProc lua backends",
    ),
    ("EnvoyPatchPolicy", "", "targetRef type jsonPatches"),
    ("ClientTrafficPolicy", "", "targetRef targetRefs targetSelectors connection http2 tls tcpKeepalive"),
    (
        "EnvoyProxy",
        "",
        "provider bootstrap filterOrder shutdown mergeType mergeGateways dynamicModules logging telemetry concurrency ipFamily \
         backendTLS routingType",
    ),
    ("EnvoyProxy", "bootstrap", "type value"),
    ("EnvoyProxy", "provider", "type kubernetes"),
    (
        "EnvoyProxy",
        "provider.kubernetes",
        "envoyDeployment envoyDaemonSet envoyHpa envoyService envoyPDB envoyServiceAccount useListenerPortAsContainerPort",
    ),
    (
        "EnvoyProxy",
        "provider.kubernetes.envoyDeployment",
        "name replicas strategy pod container initContainers",
    ),
    ("EnvoyProxy", "provider.kubernetes.envoyDaemonSet", "name strategy pod container"),
    ("EnvoyProxy", "provider.kubernetes.envoyHpa", "name minReplicas maxReplicas metrics behavior"),
];
const OF_ISTIO: &[Known] = &[
    (ISTIOS_GATEWAY, "", "selector"),
    ("VirtualService", "", "hosts gateways http"),
    ("Sidecar", "", "workloadSelector"),
];
/// For the resource that loads the filter.
const OF_ISTIOS_LOADER: &[Known] = &[
    (
        "WasmPlugin",
        "",
        "selector targetRef targetRefs match type phase priority url sha256 imagePullPolicy imagePullSecret pluginName pluginConfig \
         failStrategy vmConfig",
    ),
    ("WasmPlugin", "selector", "matchLabels"),
    ("WasmPlugin", "match", "mode"),
    ("TrafficExtension", "", "selector targetRefs match phase priority wasm"),
    ("TrafficExtension", "selector", "matchLabels"),
    ("TrafficExtension", "match", "mode"),
    ("EnvoyFilter", "", "workloadSelector targetRefs priority configPatches"),
    ("EnvoyFilter", "workloadSelector", "labels"),
    ("EnvoyFilter", "configPatches.match", "context listener routeConfiguration cluster"),
    ("EnvoyFilter", "configPatches.match.listener", "filterChain"),
    ("EnvoyFilter", "configPatches.match.listener.filterChain", "filter"),
];
/// Annotations of a pod by which requests can miss its sidecar.
const INTERCEPTION: [&str; 3] = [
    "traffic.sidecar.istio.io/includeInboundPorts",
    "traffic.sidecar.istio.io/excludeInboundPorts",
    "sidecar.istio.io/interceptionMode",
];

pub fn note_istio(index: &Index<'_>, proxies: &Proxies<'_, '_>, report: &mut Report) {
    let own = proxies.resource;
    note_all(index, OF_ISTIO, ("istio.io", "no kind"), report);
    note_members(own, OF_ISTIOS_LOADER, report);
    note_api(own, "istio.io", report);
    if own.node.at(&["metadata", "labels", "istio.io/rev"]).is_some() {
        note(own, "the label istio.io/rev", report);
    }
    for workload in &proxies.workloads {
        let annotations = INTERCEPTION.into_iter().filter(|name| workload.annotation(name).is_some());
        let has_host_network = workload.pod.at(&["spec", "hostNetwork"]).is_some_and(Node::is_true);
        for name in annotations.chain(has_host_network.then_some("hostNetwork")) {
            note(workload.resource, name, report);
        }
    }
}

pub fn note_envoy_gateway(index: &Index<'_>, own: &Placed, report: &mut Report) {
    note_all(index, OF_ENVOY_GATEWAY, ("gateway.envoyproxy.io", "EnvoyProxy"), report);
    note_api(own, "gateway.envoyproxy.io", report);
    for policy in index.of_kind("EnvoyPatchPolicy") {
        if operations(policy).any(|it| !matches!(it.text_of("op"), Some("add" | "replace") | None)) {
            note(policy, "operations other than add and replace", report);
        }
    }
}

/// `domain` is in the name of the control plane's controller, and `parameters` is the kind of settings that the checks follow.
fn note_all(index: &Index<'_>, known: &[Known], (domain, parameters): (&str, &str), report: &mut Report) {
    for entry in OF_GATEWAY_API.iter().chain(known) {
        index.of_kind(entry.0).for_each(|resource| note_members(resource, &[*entry], report));
    }
    for resource in index.of_kind("Gateway").chain(index.of_kind("GatewayClass")) {
        let spec = resource.node.get("spec").unwrap_or(&Node::NULL);
        if spec.text_of("controllerName").is_some_and(|name| !name.starts_with(domain)) {
            note(resource, "spec.controllerName", report);
        }
        let reference = spec.get("infrastructure").unwrap_or(spec).get("parametersRef");
        if reference.and_then(|it| it.text_of("kind")).is_some_and(|kind| kind != parameters) {
            note(resource, "parametersRef", report);
        }
    }
    for route in index.of_kind("HTTPRoute").chain(index.of_kind("GRPCRoute")) {
        let mut kinds =
            route.node.list_at(&["spec", "parentRefs"]).iter().filter_map(|it| it.text_of("kind"));
        if let Some(kind) = kinds.find(|kind| !["Gateway", "Service"].contains(kind)) {
            note(route, &format!("the parent {kind}"), report);
        }
    }
}

fn note_members(resource: &Placed, known: &[Known], report: &mut Report) {
    for (_, path, members) in known.iter().filter(|it| it.0 == id_of(resource).0) {
        let path: Vec<&str> = ["spec"].into_iter().chain(path.split_terminator('.')).collect();
        let mut nodes = vec![&resource.node];
        for name in &path {
            let inner = nodes.into_iter().filter_map(|node| node.get(name));
            nodes = inner.flat_map(|node| node.items().iter().chain([node])).collect();
        }
        for (name, value) in nodes.into_iter().flat_map(Node::members) {
            if !value.is_null() && !members.split(' ').any(|it| it == name) {
                note(resource, &format!("{}.{name}", path.join(".")), report);
            }
        }
    }
}

/// Other projects have kinds of the same names.
fn note_api(resource: &Placed, domain: &str, report: &mut Report) {
    if resource.node.text_of("apiVersion").is_some_and(|api| !api.contains(&format!("{domain}/"))) {
        note(resource, "apiVersion", report);
    }
}

fn note(resource: &Placed, what: &str, report: &mut Report) {
    report.unchecked(format!("{what} of the kind {}", resource.kind()));
}
