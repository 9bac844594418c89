//! Checks that the requests of a Service pass the filter in its waypoint, and that the waypoint can
//! reach the store.

use envoy_mesh::gateway::Gateway;
use envoy_mesh::istio::{
    Proxies, Proxy, REFERENCED_SERVICES, USE_CANARY, WAYPOINT_FOR, parse_outbound_cluster,
};
use envoy_mesh::kubernetes::{Index, ResourceKind, Service, may_be_same_namespace};
use envoy_yaml::Filter;
use idempotency::config::Config;
use idempotency_check::Code;
use idempotency_check::Report;

use super::ports::{self, NEVER};

const CODE: Code = Code::Bypassed;

/// Checks each Service or Gateway that the `targetRefs` of a waypoint's filter name.
pub fn check<'m>(
    index: &Index<'m>,
    proxies: &Proxies<'_, 'm>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let namespace = proxies.selection.namespace;
    if proxies.kind != Proxy::Waypoint || proxies.selection.targets.is_empty() {
        return;
    }

    let mut services = Vec::new();
    for (kind, name) in proxies.resource.targets() {
        let Some(target) = index.find((kind, name, namespace)) else {
            continue;
        };

        if let Some(service) = target.cast() {
            services.push(service);
            if proxies.is_waypoint_of_the_chart() {
                check_canary(index, service, report);
            }
            if let Some(gateway) = check_service(index, service, report) {
                check_cluster(index, gateway, filter, config, report);
            }
        } else if let Some(gateway) = target.cast() {
            check_waypoint_for_label(index, gateway, &["none"], report);
            check_cluster(index, gateway, filter, config, report);
        }
    }

    check_other_services(index, proxies, &services, report);
}

/// Reports what keeps a Service's requests from its waypoint. Returns that waypoint's Gateway, if
/// the files have it.
fn check_service<'m>(
    index: &Index<'m>,
    service: Service<'m>,
    report: &mut Report,
) -> Option<Gateway<'m>> {
    if service.is_headless() {
        let message = format!("{} is headless, so {NEVER}", service.title());
        report.error(
            CODE,
            service.cluster_ip_location(),
            message,
            "give it a cluster IP",
        );
    }

    ports::check(&[service], report);

    let Some((name, namespace)) = service.waypoint(index) else {
        if service.is_waypoint_known(index) {
            let message = format!("{} has no waypoint, so {NEVER}", service.title());
            let advice = "label it or its namespace with istio.io/use-waypoint: WAYPOINT";
            report.error(CODE, service.labels_location(), message, advice);
        }
        return None;
    };

    let gateway = index.get(name, namespace);
    match gateway {
        Some(gateway) => check_waypoint_for_label(index, gateway, &["none", "workload"], report),
        None if index.all().any(Gateway::is_waypoint) => report.warn(
            Code::NoTarget,
            service.labels_location(),
            format!(
                "these files have other waypoints, but not {name} of {}: unless it is elsewhere, {NEVER}",
                service.title()
            ),
            "correct istio.io/use-waypoint, or validate that Gateway too",
        ),
        None => {}
    }

    gateway
}

/// Warns of a Service's second waypoint, since a release of the chart sets up only one.
fn check_canary<'m>(index: &Index<'m>, service: Service<'m>, report: &mut Report) {
    if let Some((name, _)) = service.canary_waypoint(index) {
        let message = format!(
            "{} may send requests to the waypoint {name}, which lacks the filter or its way to the store",
            service.title()
        );
        let advice = format!("remove the label {USE_CANARY}");
        report.warn(CODE, service.labels_location(), message, advice);
    }
}

/// Reports a waypoint whose `waypoint-for` label has one of the `wrong` values.
fn check_waypoint_for_label<'m>(
    index: &Index<'m>,
    gateway: Gateway<'m>,
    wrong: &[&str],
    report: &mut Report,
) {
    if let Some(traffic) = gateway
        .waypoint_traffic(index)
        .filter(|traffic| wrong.contains(traffic))
    {
        report.error(
            CODE,
            gateway.labels_location(),
            format!(
                "with {WAYPOINT_FOR}: {traffic}, requests to a Service don't pass {}, and run unprotected",
                gateway.title()
            ),
            format!("label it with {WAYPOINT_FOR}: service, or all"),
        );
    }
}

/// Warns of a Service that is no target, and selects the same pods as one that is. A plugin
/// attaches to the Service that the client called, not to the pods behind it.
fn check_other_services(
    index: &Index<'_>,
    proxies: &Proxies<'_, '_>,
    services: &[Service<'_>],
    report: &mut Report,
) {
    let targets = &proxies.selection.targets;
    if services.is_empty() || targets.iter().any(|(kind, _)| *kind != Service::KIND) {
        return;
    }

    let selectors: Vec<_> = services
        .iter()
        .map(|service| (service.pod_selector(), service))
        .filter(|(selector, _)| !selector.is_empty())
        .collect();

    for candidate in index.all::<Service>() {
        let name = candidate.name();
        let namespace = candidate.namespace();
        let selector = candidate.pod_selector();
        if selector.is_empty()
            || !may_be_same_namespace(namespace, proxies.selection.namespace)
            || targets.contains(&(Service::KIND, name))
        {
            continue;
        }

        if let Some((_, service)) = selectors
            .iter()
            .find(|(targeted, _)| targeted.is_subset(&selector) || selector.is_subset(targeted))
        {
            report.warn(
                CODE,
                candidate.selector_location(),
                format!(
                    "{} selects pods of {} too, and is no target: if clients call it, {NEVER}",
                    candidate.title(),
                    service.title()
                ),
                "add it to targetRefs",
            );
        }
    }
}

/// Warns if nothing in the files gives the waypoint a cluster for the store.
fn check_cluster(
    index: &Index<'_>,
    gateway: Gateway<'_>,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let Some(redis) = config.redis() else { return };
    let Some((_, host)) = parse_outbound_cluster(&redis.cluster) else {
        return;
    };

    if !gateway.waypoint_may_have_cluster(index, host) {
        let name = gateway.name();
        report.warn(
            Code::RedisCluster,
            (&filter.path, filter.plugin.span_at("store.redis.cluster")),
            format!(
                "nothing in these files gives the waypoint {name} a cluster for {host}: unless a route or an extension provider \
                 elsewhere names it, the store is never available"
            ),
            format!("add an EnvoyFilter with the annotation {REFERENCED_SERVICES}: {host}, whose targetRefs name the waypoint's Gateway"),
        );
    }
}
