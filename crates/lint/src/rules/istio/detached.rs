//! Finds the extensions that a detached request would skip under Istio, and the ports that would get another protocol.

use idempotency::config::Config;

use crate::codes::Code;
use crate::model::istio::{
    ConfigPatch, Context, DestinationRule, EnvoyFilter, Extension, Operation, Proxies, Proxy,
    TrafficExtension, WasmPlugin,
};
use crate::model::kubernetes::{Index, Location, Resource, Service, is_same_namespace};
use crate::report::Report;
use crate::rules::mesh::detached::{INLINE, report_needs};

/// The ends of the names of the filters that Istio puts behind all plugins.
const LAST_FILTERS: [&str; 7] = [
    ".router",
    ".cors",
    ".fault",
    ".grpc_stats",
    ".grpc_web",
    ".stats",
    ".alpn",
];

pub fn check<'m>(
    index: &Index<'m>,
    proxies: &Proxies<'_, 'm>,
    config: &Config,
    report: &mut Report,
) {
    // An EnvoyFilter that loads the filter chooses its place itself.
    if config.rules_through_listener().next().is_none() || proxies.resource.is::<EnvoyFilter>() {
        return;
    }
    let is_foreign = |other: &Extension<'m>| {
        !other.is_same(*proxies.resource)
            && !other.is_of_the_chart()
            && !other.selection().is_apart(&proxies.selection)
    };
    let plugins = index
        .all::<WasmPlugin>()
        .map(|it| *it)
        .chain(index.all::<TrafficExtension>().map(|it| *it));
    for plugin in plugins
        .filter(is_foreign)
        .filter(|it| it.position() >= proxies.resource.position())
    {
        skipped(
            plugin,
            plugin.priority_location(),
            "give it a higher priority than the body reader",
            report,
        );
    }
    let is_sidecar = proxies.is_only_in_server_sidecars() || proxies.kind == Proxy::Sidecar;
    let context = if is_sidecar {
        Context::SidecarInbound
    } else {
        Context::Gateway
    };
    for filter in index.all::<EnvoyFilter>().map(|it| *it).filter(is_foreign) {
        for patch in filter
            .patches()
            .filter(|patch| patch.context().is_none_or(|own| own == context))
        {
            if patch.applies_to_http_filter() && is_behind_plugins(patch) {
                skipped(
                    filter,
                    patch.operation_location(),
                    "insert it with INSERT_FIRST",
                    report,
                );
            } else if is_sidecar && patch.changes_what_a_route_sends() {
                report.error(
                    Code::ExecuteRoutes,
                    patch.operation_location(),
                    format!(
                        "{} changes an inbound route, and the execution listener has Istio's own",
                        filter.title()
                    ),
                    format!("make that change in a filter in front, {INLINE}"),
                );
            }
        }
    }
    if is_sidecar {
        check_ports(index, proxies, report);
        let sidecars = index.with_kind("Sidecar").map(Extension::from);
        sidecars
            .filter(is_foreign)
            .for_each(|sidecar| check_inbound_protocol(*sidecar, report));
    }
}

fn is_behind_plugins(patch: ConfigPatch<'_>) -> bool {
    match (patch.operation(), patch.anchor()) {
        (Some(Operation::Add), _) => !matches!(patch.filter_class(), Some("AUTHN" | "AUTHZ")),
        (Some(Operation::InsertAfter), None) => true,
        (Some(Operation::InsertBefore | Operation::InsertAfter), Some(anchor)) => {
            LAST_FILTERS.iter().any(|end| anchor.ends_with(end))
        }
        _ => false,
    }
}

fn skipped(extension: Extension<'_>, at: Location<'_>, remedy: &str, report: &mut Report) {
    let message = format!(
        "{} is behind the filter, so a detached request skips it",
        extension.title()
    );
    report.error(
        Code::ExecuteFilters,
        at,
        message,
        format!("{remedy}, {INLINE}"),
    );
}

/// A sidecar takes no other of these settings for its own service.
fn check_inbound_protocol(resource: Resource<'_>, report: &mut Report) {
    let mut needs = resource.client_needs();
    needs.retain(|(name, _)| name == "useClientProtocol");
    report_needs(resource, needs, report);
}

fn check_ports<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    let selects_proxies = |service: &Service<'m>| {
        let selector = service.pod_selector();
        let has_own_labels = !selector.is_empty() && selector.is_subset(&proxies.selection.labels);
        (has_own_labels && is_same_namespace(service.namespace(), proxies.selection.namespace))
            || proxies
                .workloads
                .iter()
                .any(|workload| service.selects(workload))
    };
    for service in index.all::<Service>().filter(selects_proxies) {
        for rule in index
            .all::<DestinationRule>()
            .filter(|it| it.may_apply_to(service.name(), service.namespace()))
        {
            check_inbound_protocol(*rule, report);
        }
        if service.ports().any(|port| !port.declares_protocol()) {
            report.error(
                Code::ExecuteContext,
                service.ports_location(),
                format!(
                    "a port of {} declares no protocol, so Istio calls the service over the HTTP/2 of the execution listener",
                    service.title()
                ),
                format!("give each port an appProtocol that Istio knows, such as http, {INLINE}"),
            );
        }
    }
}
