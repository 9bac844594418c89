//! Finds the extensions that a detached request would skip under Istio, and the ports that would
//! get another protocol.

use envoy_mesh::gateway::{Gateway, GatewayClass};
use envoy_mesh::istio::{
    ConfigPatch, Context, DestinationRule, EnvoyFilter, Extension, Operation, Proxies, Proxy,
    TrafficExtension, WasmPlugin,
};
use envoy_mesh::kubernetes::{
    Index, Location, Resource, ResourceKind, Service, may_be_same_namespace,
};
use envoy_mesh::meaning::table::{ALSO_LOST_IN_WAYPOINT, LAST_FILTERS, LOST_IN_SIDECAR};
use idempotency::config::Config;
use idempotency_check::Code;
use idempotency_check::Report;

use crate::shared::detached::{INLINE, report_needs};

/// Reports the plugins, patches and port settings that a detached request would miss.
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

    check_plugins(index, proxies, report);

    let is_sidecar = proxies.is_only_in_server_sidecars() || proxies.kind == Proxy::Sidecar;
    let is_waypoint = proxies.is_waypoint_of_the_chart();
    for filter in index.all::<EnvoyFilter>() {
        if is_other_resource_on_proxies(*filter, proxies) {
            check_patches(*filter, is_sidecar || is_waypoint, report);
        }
    }

    if is_waypoint {
        check_waypoint_services(index, proxies, report);
    }

    if is_sidecar {
        check_ports(index, proxies, report);
        for sidecar in index.with_kind("Sidecar").map(Extension::from) {
            if is_other_resource_on_proxies(sidecar, proxies) {
                check_inbound_protocol(*sidecar, report);
            }
        }
    }
}

/// Whether a resource may apply to the filter's proxies, and belongs neither to the filter nor
/// to this project's Helm chart.
fn is_other_resource_on_proxies<'m>(extension: Extension<'m>, proxies: &Proxies<'_, 'm>) -> bool {
    if extension.is_same(*proxies.resource) || extension.is_of_the_chart() {
        return false;
    }

    let selection = extension.selection();
    if !proxies.is_waypoint_of_the_chart() {
        return !selection.is_apart(&proxies.selection);
    }

    // A waypoint ignores selectors. From the root namespace, its class reaches it.
    let may_be_its_gateway = |name| proxies.gateways.is_empty() || proxies.gateways.contains(&name);
    selection.targets.iter().any(|&(kind, name)| match kind {
        GatewayClass::KIND => name == "istio-waypoint",
        Gateway::KIND => may_be_its_gateway(name) && !selection.is_apart(&proxies.selection),
        _ => !selection.is_apart(&proxies.selection),
    })
}

/// Reports the other plugins that Istio may put behind the filter, which `proxies.resource` loads.
/// A detached request, which the filter sends itself, skips them all. The advice names the body
/// reader, which stands in front of the filter, so that the plugin does not land between the two.
fn check_plugins<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    let wasm_plugins = index.all::<WasmPlugin>().map(|plugin| *plugin);
    let extensions = index.all::<TrafficExtension>().map(|extension| *extension);

    for plugin in wasm_plugins.chain(extensions) {
        if is_other_resource_on_proxies(plugin, proxies)
            && plugin.position() >= proxies.resource.position()
        {
            report_skipped(
                plugin,
                plugin.priority_location(),
                "give it the body reader's phase and a higher priority",
                report,
            );
        }
    }
}

/// Reports the patches of an `EnvoyFilter` that add a filter behind the plugins, or change an
/// inbound route of a sidecar or a waypoint.
fn check_patches(filter: Extension<'_>, is_inbound: bool, report: &mut Report) {
    let context = if is_inbound {
        Context::SidecarInbound
    } else {
        Context::Gateway
    };

    for patch in filter.patches() {
        if patch.context().is_some_and(|patched| patched != context) {
            continue;
        }

        if patch.applies_to_http_filter() && is_behind_plugins(patch) {
            report_skipped(
                filter,
                patch.operation_location(),
                "insert it behind authentication, with operation: ADD and filterClass: AUTHZ",
                report,
            );
        } else if is_inbound && patch.changes_what_a_route_sends() {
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

/// Whether a patch is known to insert its filter behind all of Istio's plugins.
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

fn report_skipped(extension: Extension<'_>, at: Location<'_>, remedy: &str, report: &mut Report) {
    let message = format!(
        "{} is behind the filter, so a detached request skips it",
        extension.title()
    );
    report.error(
        Code::ExecuteFilters,
        at,
        message,
        format!(
            "{remedy}, {INLINE}. Don't move it if it changes a header of the scope or the key, or callers could get \
             each other's responses"
        ),
    );
}

fn check_inbound_protocol(resource: Resource<'_>, report: &mut Report) {
    let mut needs = resource.client_needs();
    needs.retain(|(name, _)| name == LOST_IN_SIDECAR);
    report_needs(resource, needs, report);
}

/// Reports the Services of the filter's pods that would be called with the execution listener's
/// protocol in place of the client's.
fn check_ports<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    let selects_proxies = |service: &Service<'m>| {
        let selector = service.pod_selector();
        let has_proxy_labels =
            !selector.is_empty() && selector.is_subset(&proxies.selection.labels);
        (has_proxy_labels
            && may_be_same_namespace(service.namespace(), proxies.selection.namespace))
            || proxies
                .workloads
                .iter()
                .any(|workload| service.selects(workload))
    };

    for service in index.all::<Service>().filter(selects_proxies) {
        for rule in index
            .all::<DestinationRule>()
            .filter(|rule| rule.may_apply_to(service.name(), service.namespace()))
        {
            check_inbound_protocol(*rule, report);
        }

        check_declared_ports(service, report);
    }
}

/// Reports the settings of a waypoint's Services that the execution listener's own route lacks.
fn check_waypoint_services<'m>(index: &Index<'m>, proxies: &Proxies<'_, 'm>, report: &mut Report) {
    let namespace = proxies.selection.namespace;

    for &(kind, name) in &proxies.selection.targets {
        if kind != Service::KIND {
            continue;
        }

        if let Some(service) = index.get(name, namespace) {
            check_declared_ports(service, report);
        }

        for rule in index.all::<DestinationRule>() {
            if rule.may_apply_to(name, namespace) {
                let mut needs = rule.client_needs();
                needs.retain(|(name, _)| name != "useSourceIp");
                for span in rule.consistent_hash_spans() {
                    needs.push((ALSO_LOST_IN_WAYPOINT.to_owned(), span));
                }
                report_needs(*rule, needs, report);
            }
        }
    }
}

fn check_declared_ports(service: Service<'_>, report: &mut Report) {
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
