//! Recognises a request whose route the execution listener doesn't have.
//!
//! After an update of Envoy's listeners, open connections keep the old listener for clients, but
//! their detached requests reach the new execution listener. Only a new connection has the new
//! routes, so the refusal closes the old one.

use crate::config::Config;
use crate::exchange::target::ExecutionReport;
use crate::response::reply::LocalReply;

/// The namespace of the metadata by which `envoy-snippet --into` marks a route as pinned: the
/// execution listener then has a copy of it, which an ID selects.
pub const PINNING_NAMESPACE: &str = "idempotency_execution";

/// Whether the execution listener has refused a request with an ID, because it doesn't know that.
pub(super) fn is_stale(report: ExecutionReport<'_>, status: u16, config: &Config) -> bool {
    match report.code_details {
        // A listener of version 0.6.0 leaves the status at 404.
        b"route_not_found" => status == 503 || pins_routes(config),
        // A listener that chooses the route again tests the ID of the whole table.
        b"fault_filter_abort" => status == 503,
        _ => false,
    }
}

/// Adapts the refusal of a request that has reached no execution listener. In a file with IDs, an
/// update may have given that listener another name.
pub(super) fn close_if(has_route_id: bool, refusal: LocalReply) -> LocalReply {
    if has_route_id {
        refusal.closing_connection()
    } else {
        refusal
    }
}

fn pins_routes(config: &Config) -> bool {
    config
        .execute_if
        .iter()
        .flat_map(|condition| &condition.property)
        .any(|name| name == PINNING_NAMESPACE)
}
