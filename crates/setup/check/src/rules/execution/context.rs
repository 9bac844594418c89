//! Reports what a detached request needs from the listener for clients, and the execution listener
//! lacks.

use envoy_model::envoy::{ConnectionManager, HttpFilter, RouteTable};
use envoy_model::meaning::{Difference, RouteChecker, Routing, Verdict};
use envoy_yaml::Span;

use crate::codes::Code;
use crate::report::Report;
use crate::rules::listener_pair::ListenerPair;

const INLINE: &str = "give the rule \"execution\": \"inline\" and on_unknown: retain, so that a \
    client's disconnect blocks its key";
const GENERATE: &str =
    "generate the file again with `idempotency envoy-snippet --into` or `protect`";

pub fn check(listeners: &ListenerPair<'_>, report: &mut Report) {
    check_forwarding(listeners, report);
    check_context_headers(listeners, report);

    let vouched = listeners.execution.vouched_names();
    for difference in differences(listeners) {
        // A mesh's resources show neither its filters nor its clusters, so all would be unknown.
        let is_hidden_by_mesh = listeners.main.is_none() && !difference.is_lost();

        if !is_hidden_by_mesh && !difference.is_vouched_for(&vouched) {
            add(&difference, report);
        }
    }
}

fn differences(listeners: &ListenerPair<'_>) -> Vec<Difference> {
    let detachment = listeners.hop();
    let mut found = Vec::new();

    match detachment.routing {
        Routing::Pinned { .. } => {
            let mut has_detached_route = false;
            for table in listeners.main_tables() {
                let checker = RouteChecker::new(&detachment, &table);
                listeners.walk_pinned(&table, |visited| {
                    has_detached_route = true;
                    found.extend(checker.differences(visited));
                });
            }

            if !has_detached_route {
                return found;
            }
        }
        Routing::Repeated => {
            if listeners.routes.tables.is_empty() {
                found.extend(Difference::from_route_source(listeners.execution));
            }

            for table in &listeners.routes.tables {
                let routes = RouteTable::from(&table.node);
                found.extend(Difference::from_internal_only_headers(routes, &table.path));

                let checker = RouteChecker::new(&detachment, table);
                listeners.walk_covered(table, |visited| found.extend(checker.differences(visited)));
            }
        }
    }

    found.extend(detachment.listener_differences());
    found.extend(detachment.main.and_then(missing_trace_headers));
    found
}

/// Reports a listener that traces, and doesn't give detached requests their trace headers.
fn missing_trace_headers(main: ConnectionManager<'_>) -> Option<Difference> {
    let tracing = main.tracing()?;
    if main
        .http_filters()
        .into_iter()
        .any(HttpFilter::fetches_trace_headers)
    {
        return None;
    }

    let reason = "a detached request gets no trace headers from Envoy, so the service's spans may be in another trace";
    Some(Difference::unknown(
        "tracing",
        (main.path(), tracing.span()),
        reason.to_owned(),
    ))
}

fn add(difference: &Difference, report: &mut Report) {
    let at = (difference.path.as_str(), difference.span);

    match difference.verdict {
        Verdict::Lost => {
            let advice = format!("{}, or {INLINE}", difference.remedy);
            report.error(Code::ExecuteContext, at, &difference.reason, advice);
        }
        Verdict::Unknown => {
            let advice = format!(
                "{GENERATE}, which lets a route run inline if it may not work detached; or {INLINE}"
            );
            report.warn(Code::ExecuteContext, at, &difference.reason, advice);
        }
    }
}

/// Reports settings of the execution listener that change the forwarding headers.
fn check_forwarding(listeners: &ListenerPair<'_>, report: &mut Report) {
    let execution = listeners.execution;

    let forwarding = execution.client_certificate_details();
    let has_certificates = listeners
        .main
        .is_some_and(|main| main.manager.client_certificate_details().value != "SANITIZE");
    if has_certificates && forwarding.value != "ALWAYS_FORWARD_ONLY" {
        report.error(
            Code::ExecuteContext,
            (execution.path(), forwarding.span),
            "the execution listener removes x-forwarded-client-cert, which tells the service who the caller is",
            "set forward_client_cert_details: ALWAYS_FORWARD_ONLY there",
        );
    }

    let is_edge = execution.uses_remote_address();
    if is_edge.value {
        report.error(
            Code::ExecuteContext,
            (execution.path(), is_edge.span),
            "with use_remote_address, the execution listener takes Envoy itself for the caller",
            "remove it there",
        );
    }
}

/// Reports an execution listener that trusts the headers of the context, where a client could set
/// them.
fn check_context_headers(listeners: &ListenerPair<'_>, report: &mut Report) {
    let execution = listeners.execution;
    let mut add_error =
        |at: (&str, Span), message: &str| report.error(Code::ExecuteContext, at, message, GENERATE);

    if execution.pinned_routes().is_none() {
        if execution.reads_client_header() {
            let message = "the execution listener takes every request for internal while it chooses the route again";
            add_error((execution.path(), execution.span()), message);
        }
        return;
    }

    let context_filters = filters_that_pass_context(listeners);
    let message = "idempotency_context doesn't run right in front of the filter for each of its requests, so a detached \
                   request may take another route, or a client may choose its route and its address";

    for table in listeners.main_tables() {
        listeners.walk_pinned(&table, |visited| {
            let applies = |filter: &HttpFilter<'_>| {
                filter.is_enabled(&visited.levels)
                    && filter.route_setting(&visited.levels).is_none()
            };
            let is_in_effect = context_filters
                .as_ref()
                .is_some_and(|filters| filters.iter().all(applies));

            if !is_in_effect {
                add_error((&table.path, visited.route().span()), message);
            }
        });
    }
}

/// Finds the filter that passes on the context. Its gate makes Envoy choose the route, or else a
/// header mutation before it. A filter of the user behind them could change the route again.
fn filters_that_pass_context<'m>(listeners: &ListenerPair<'m>) -> Option<Vec<HttpFilter<'m>>> {
    let own_entry = listeners.main?.entry()?;
    let mut backwards = listeners.earlier_filters().into_iter().rev();

    let context = backwards
        .find(|filter| filter.passes_context() || filter.may_reroute() && !filter.is_generated())
        .filter(|filter| filter.passes_context())?;
    if !context.is_header_mutation() {
        return context.is_gated_like(own_entry).then(|| vec![context]);
    }

    let choice = backwards.next()?;
    choice.is_header_mutation().then(|| vec![choice, context])
}
