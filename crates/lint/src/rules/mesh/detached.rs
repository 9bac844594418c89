//! Finds what a detached request would lose on the routes of a mesh: its caller, a limit or its backend.
//!
//! A *need* is a setting that works only with the client's connection or with the filters of the
//! clients' listener. The execution listener has neither.

use idempotency_manifest::{Node, Span};
use idempotency_model::gateway::{Route, RouteRule};
use idempotency_model::istio::{DestinationRule, VirtualRoute, VirtualService};
use idempotency_model::kubernetes::{Index, Resource};
use idempotency_model::meaning::unknown_commands;

use super::unread::list_unchecked;
use crate::codes::Code;
use crate::report::Report;

pub const INLINE: &str = "or let the rule run inline";

/// Reports what a route of a `VirtualService` and its destinations need of the client's connection.
pub fn check_virtual_route(
    index: &Index<'_>,
    service: VirtualService<'_>,
    route: VirtualRoute<'_>,
    report: &mut Report,
) {
    list_unknown_commands(*service, route.node(), report);
    report_needs(*service, route.client_needs(), report);
    for host in route.destinations() {
        check_backend(index, host, service.namespace(), report);
    }
}

/// Reports what a route's rule and the resources that it names need of the client's connection.
pub fn check_rule<'m>(
    index: &Index<'m>,
    route: Route<'m>,
    rule: RouteRule<'m>,
    report: &mut Report,
) {
    list_unknown_commands(*route, rule.node(), report);
    report_needs(*route, rule.client_needs(), report);
    for id @ (kind, name, namespace) in rule.references(route.namespace()) {
        if kind == "Service" {
            check_backend(index, name, namespace, report);
        } else if let Some(resource) = index.find(id) {
            check_resource(resource, report);
        }
    }
}

pub fn check_resource(resource: Resource<'_>, report: &mut Report) {
    report_needs(resource, resource.client_needs(), report);
}

fn list_unknown_commands(resource: Resource<'_>, part: &Node, report: &mut Report) {
    for command in unknown_commands(part) {
        list_unchecked(resource, &command, report);
    }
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
