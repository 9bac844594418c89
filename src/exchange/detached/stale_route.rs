//! Recognises a request whose route the execution listener doesn't have.
//!
//! After an update of Envoy's listeners, open connections keep the old listener for clients, but
//! their detached requests reach the new execution listener. Only a new connection has the new
//! routes, so the refusal closes the old one.

use crate::exchange::target::ExecutionReport;
use crate::response::reply::LocalReply;

/// Whether the execution listener has refused a request with an ID, because it doesn't know that.
pub(super) fn is_stale(report: ExecutionReport<'_>, status: u16) -> bool {
    // A listener that chooses the route again tests the ID of the whole table, by a fault filter.
    let is_refusal = matches!(
        report.code_details,
        b"route_not_found" | b"fault_filter_abort"
    );

    is_refusal && status == 503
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
