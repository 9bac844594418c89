//! Checks that the requests of a Service pass the filter in its waypoint, and that the waypoint can reach the store.

use idempotency::config::Config;
use idempotency_manifest::{Filter, Node, Placed};

use super::proxies::{Proxies, Proxy, class_of, waypoint_of};
use crate::codes::Code;
use crate::report::Report;
use crate::rules::mesh::index::{Index, is_same_namespace};
use crate::rules::mesh::names as mesh;
use crate::rules::mesh::verdict::{at, title};
use crate::rules::mesh::workload::{label, selector_of};

const CODE: Code = Code::Bypassed;
const NEVER: &str = "its requests never meet the filter";

pub fn check<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, own: (&Filter, &Config), report: &mut Report) {
    let namespace = proxies.selection.namespace;
    if proxies.kind != Proxy::Waypoint || proxies.selection.targets.is_empty() {
        return;
    }
    let mut services = Vec::new();
    for target in proxies.resource.targets().filter_map(|(kind, name)| index.find((kind, name, namespace))) {
        match target.kind() {
            "Service" => {
                services.push(target);
                let gateway = check_service(index, target, report);
                gateway.into_iter().for_each(|gateway| check_cluster(index, gateway, own, report));
            }
            "Gateway" => {
                check_traffic(index, target, &["none"], report);
                check_cluster(index, target, own, report);
            }
            _ => {}
        }
    }
    check_other_services(index, proxies, &services, report);
}

/// Returns the Gateway of the Service's waypoint.
fn check_service<'m>(index: &Index<'m>, service: &'m Placed, report: &mut Report) -> Option<&'m Placed> {
    if service.node.at(&["spec", "clusterIP"]).and_then(Node::text) == Some("None") {
        let message = format!("{} is headless, so {NEVER}", title(service));
        report.error(CODE, at(service, &["spec", "clusterIP"]), message, "give it a cluster IP");
    }
    check_ports(&[service], report);
    let Some((name, namespace)) = waypoint_of(index, service) else {
        if index.namespace_of(service).is_some() || label(service, "istio.io/use-waypoint").is_some() {
            let message = format!("{} has no waypoint, so {NEVER}", title(service));
            let advice = "label it or its namespace with istio.io/use-waypoint: WAYPOINT";
            report.error(CODE, at(service, &["metadata", "labels"]), message, advice);
        }
        return None;
    };
    let gateway = index.find(("Gateway", name, namespace));
    match gateway {
        Some(gateway) => check_traffic(index, gateway, &["none", "workload"], report),
        None if index.of_kind("Gateway").filter_map(class_of).any(|class| class.contains("waypoint")) => {
            report.warn(
                Code::NoTarget,
                at(service, &["metadata", "labels"]),
                format!(
                    "these files have other waypoints, but not {name} of {}: unless it is elsewhere, {NEVER}",
                    title(service)
                ),
                "correct istio.io/use-waypoint, or validate that Gateway too",
            )
        }
        None => {}
    }
    gateway
}

/// The Gateway's label wins over that of its class.
fn check_traffic<'m>(index: &Index<'m>, gateway: &'m Placed, wrong: &[&str], report: &mut Report) {
    const LABEL: &str = "istio.io/waypoint-for";
    let of_class = || label(index.find(("GatewayClass", class_of(gateway)?, ""))?, LABEL);
    if let Some(traffic) = label(gateway, LABEL).or_else(of_class).filter(|it| wrong.contains(it)) {
        report.error(
            CODE,
            at(gateway, &["metadata", "labels"]),
            format!(
                "with {LABEL}: {traffic}, requests to a Service don't pass {}, and run unprotected",
                title(gateway)
            ),
            format!("label it with {LABEL}: service, or all"),
        );
    }
}

/// Istio gives a port no HTTP filters if it is declared as another protocol.
pub fn check_ports(services: &[&Placed], report: &mut Report) {
    const OPAQUE: [&str; 3] = ["tcp", "tls", "https"];
    let is_opaque = |port: &Node| {
        let protocol = port.text_of("appProtocol").or_else(|| port.text_of("name")?.split('-').next());
        protocol.is_some_and(|protocol| OPAQUE.iter().any(|it| it.eq_ignore_ascii_case(protocol)))
    };
    let mut ports = services.iter().flat_map(|service| service.node.list_at(&["spec", "ports"])).peekable();
    if let Some(service) = services.first().filter(|_| ports.peek().is_some() && ports.all(is_opaque)) {
        report.error(
            CODE,
            at(service, &["spec", "ports"]),
            format!("Istio treats every port of {} as TCP or TLS, so {NEVER}", title(service)),
            "serve plain HTTP inside the mesh, and set appProtocol: http",
        );
    }
}

/// A plugin attaches to the Service that the client called, not to the pods behind it.
fn check_other_services(
    index: &Index<'_>,
    proxies: &Proxies<'_, '_>,
    services: &[&Placed],
    report: &mut Report,
) {
    let targets = &proxies.selection.targets;
    if services.is_empty() || targets.iter().any(|(kind, _)| *kind != "Service") {
        return;
    }
    let selectors: Vec<_> =
        services.iter().map(|it| (selector_of(it), it)).filter(|it| !it.0.is_empty()).collect();
    for other in index.of_kind("Service") {
        let ((name, namespace), selector) = (other.identity(), selector_of(other));
        if selector.is_empty()
            || !is_same_namespace(namespace, proxies.selection.namespace)
            || targets.contains(&("Service", name))
        {
            continue;
        }
        if let Some((_, service)) =
            selectors.iter().find(|it| it.0.is_subset(&selector) || selector.is_subset(&it.0))
        {
            report.warn(
                CODE,
                at(other, &["spec", "selector"]),
                format!(
                    "{} selects pods of {} too, and is no target: if clients call it, {NEVER}",
                    title(other),
                    title(service)
                ),
                "add it to targetRefs",
            );
        }
    }
}

/// A waypoint has only the clusters of its routes, of extension providers, and of an annotation.
fn check_cluster(
    index: &Index<'_>,
    gateway: &Placed,
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    const ANNOTATION: &str = "envoyfilter.istio.io/referenced-services";
    let Some(redis) = config.redis() else { return };
    let Some((_, host)) = mesh::outbound(&redis.cluster) else { return };
    let (name, namespace) = gateway.identity();
    let annotates = |resource: &Placed| {
        let hosts = resource.node.at(&["metadata", "annotations", ANNOTATION]).and_then(Node::text);
        let is_near = is_same_namespace(resource.identity().1, namespace);
        hosts.is_some_and(|hosts| hosts.split([',', '/']).any(|it| it.trim() == host))
            && resource.targets().any(|it| (it == ("Gateway", name) && is_near) || it.0 == "GatewayClass")
    };
    let short = host.split('.').next();
    let names_store = |node: &Node| {
        node.text()
            .is_some_and(|text| text == host || (text.contains("extensionProviders") && text.contains(host)))
            || node.at(&["destination", "host"]).is_some_and(|it| it.text() == short)
            || node.list("backendRefs").iter().any(|it| it.text_of("name") == short)
    };
    let mut others = ["VirtualService", "HTTPRoute", "ConfigMap", "IstioOperator"]
        .into_iter()
        .flat_map(|it| index.of_kind(it));
    if !index.of_kind("EnvoyFilter").any(annotates) && !others.any(|it| it.node.any(&names_store)) {
        report.warn(
            Code::RedisCluster,
            (&filter.path, filter.plugin.span_at("store.redis.cluster")),
            format!(
                "nothing in these files gives the waypoint {name} a cluster for {host}: unless a route or an extension provider \
                 elsewhere names it, the store is never available"
            ),
            format!("add an EnvoyFilter with the annotation {ANNOTATION}: {host}, whose targetRefs name the waypoint's Gateway"),
        );
    }
}
