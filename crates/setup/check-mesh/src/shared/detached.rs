//! Finds what a detached request would lose on the routes of a mesh: its caller, a limit or its
//! backend.
//!
//! Some settings work only with the client's connection or with the filters of the clients'
//! listener. The execution listener has neither.

use envoy_mesh::entries::{RouteEntry, Source};
use envoy_mesh::istio::DestinationRule;
use envoy_mesh::kubernetes::{Index, Resource};
use envoy_mesh::meaning::unknown_commands;
use envoy_yaml::Span;
use idempotency_check::Code;
use idempotency_check::Report;

use super::unread::list_unchecked;

pub const INLINE: &str = "or let the rule run inline";

/// Reports what an entry and the resources that it names need of the client's connection.
pub fn check_entry<'m>(index: &Index<'m>, entry: &RouteEntry<'m>, report: &mut Report) {
    let resource = entry.resource;
    for command in unknown_commands(entry.node()) {
        list_unchecked(resource, &command, report);
    }

    match entry.source {
        Source::Virtual { route, .. } => {
            report_needs(resource, route.client_needs(), report);
            for host in route.destinations() {
                check_backend(index, host, resource.namespace(), report);
            }
        }
        Source::GatewayApi { rule, .. } => {
            report_needs(resource, rule.client_needs(), report);
            for id @ (kind, name, namespace) in rule.references(resource.namespace()) {
                if kind == "Service" {
                    check_backend(index, name, namespace, report);
                } else if let Some(named) = index.find(id) {
                    check_resource(named, report);
                }
            }
        }
    }
}

pub fn check_resource(resource: Resource<'_>, report: &mut Report) {
    report_needs(resource, resource.client_needs(), report);
}

fn check_backend(index: &Index<'_>, host: &str, namespace: &str, report: &mut Report) {
    for rule in index.all::<DestinationRule>() {
        if rule.may_apply_to(host, namespace) {
            check_resource(*rule, report);
        }
    }
}

/// Reports each of `needs`: the settings of a resource that don't work in an execution listener.
pub fn report_needs(resource: Resource<'_>, needs: Vec<(String, Span)>, report: &mut Report) {
    for (name, span) in needs {
        report.error(
            Code::ExecuteContext,
            (resource.path(), span),
            format!(
                "{name} in {} needs the client's connection or other filters, which the execution listener lacks: a detached \
                 request may run as another caller, or reach something else",
                resource.title()
            ),
            format!("use a header that authentication sets, as outputClaimToHeaders and claimToHeaders do, {INLINE}"),
        );
    }
}
