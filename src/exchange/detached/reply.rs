//! Builds the response for the client of a detached execution.

use super::answer::ExecutionResponse;
use super::stale_route::{close_if, is_stale};
use crate::config::Rule;
use crate::exchange::lease::Lease;
use crate::exchange::target::ExecutionReport;
use crate::exchange::{Effect, StepContext, Warning};
use crate::http::header_names::{OUTCOME_HEADER, UNKNOWN_OUTCOME};
use crate::metrics::Counter;
use crate::record::Reason;
use crate::response::outage::Cause;
use crate::response::outcome::{ClaimEnd, Outcome};
use crate::response::refusal::Problem;
use crate::response::replay::{
    EXECUTED, HopByHop, PROTECTION_HEADER, are_annotations, copy_result_pointers, is_control,
    is_execution_report,
};
use crate::response::reply::{LocalReply, fit_a_reply};

/// How the request of a detached execution was sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Dispatch {
    /// It has a claim, which it lacks only if the store was unavailable.
    pub protected: bool,
    /// It names its route, which may be stale by now.
    pub has_route_id: bool,
}

/// The response of a detached execution, and what follows from it.
pub(super) struct Classified<'a> {
    pub response: ExecutionResponse<'a>,
    /// The outcome of the last attempt.
    pub outcome: Outcome,
    /// How the claim ends, given all attempts.
    pub end: ClaimEnd,
    /// The request waits for its service, and gets the reply only if that wait fails.
    pub will_wait: bool,
    /// Why the request was never sent, if its service is down or paused.
    pub outage: Option<Cause>,
}

/// Builds the client's reply: the execution's response, or a refusal that explains why the client
/// can't have it.
pub(super) fn reply_for(
    classified: Classified<'_>,
    dispatch: Dispatch,
    lease: &Lease,
    cx: &mut StepContext<'_>,
) -> LocalReply {
    let Classified {
        response,
        outcome,
        end,
        will_wait,
        outage,
    } = classified;
    let key = (&lease.client_key, &lease.claim.key);
    let report = ExecutionReport::from_headers(&lease.rule, response.headers);
    let has_stale_route =
        dispatch.has_route_id && report.is_some_and(|report| is_stale(report, response.status()));

    match outcome {
        Outcome::NotSent if has_stale_route => {
            cx.push(Effect::Warn(Warning::StaleRoute));
            cx.count(Counter::ExecutionUnavailable);
            cx.build_refusal(Problem::ExecutionUnavailable, Some(key))
                .closing_connection()
        }
        Outcome::NotSent if !is_routes_own_reply(report, &response) => {
            if !will_wait {
                cx.count(Counter::ExecutionUnavailable);
            }
            let refusal = cx.build_refusal(Problem::ExecutionUnavailable, Some(key));
            close_if(dispatch.has_route_id, refusal)
        }
        // Envoy aborted the callout and generated this response.
        Outcome::Failed(reason @ (Reason::Timeout | Reason::Reset)) if report.is_none() => {
            lease.refusal(Problem::NoAnswer { reason }, cx)
        }
        Outcome::Completed
        | Outcome::NotProcessed
        | Outcome::ClientRedirected
        | Outcome::NotSent
        | Outcome::Failed(_) => {
            let not_kept = not_kept(&response, end);
            let mut marks = Vec::new();
            if !dispatch.protected {
                marks.push((PROTECTION_HEADER.as_bytes(), b"none".as_slice()));
            }
            if lease.is_outcome_unknown(outcome, lease.terms) {
                marks.push((OUTCOME_HEADER.as_bytes(), UNKNOWN_OUTCOME));
            }

            let may_wait = !lease.rule.wait_for_service.is_zero();
            let unsent_headers = outage
                .filter(|cause| may_wait || cause.is_pause())
                .map(|_| cx.refusal_context.unsent_headers(&lease.client_key));
            for (name, value) in unsent_headers.iter().flatten() {
                marks.push((name.as_bytes(), value.as_bytes()));
            }

            let answer = match as_reply(response, &marks, &lease.rule) {
                Some(reply) => cx.adapt_reply(reply, end, key),
                None => Err(not_kept),
            };
            answer.unwrap_or_else(|problem| cx.build_refusal(problem, Some(key)))
        }
    }
}

/// Whether the response to a request that was never sent is one that an inline request would get
/// too, such as the route's 404, and can be passed on. Otherwise a refusal says that nothing ran.
///
/// A response without a report, or from this filter in the execution listener, is about the way to
/// the route, and would mislead the client. One whose body is lost would become
/// `response-not-kept`, which says that the request has run.
fn is_routes_own_reply(
    report: Option<ExecutionReport<'_>>,
    response: &ExecutionResponse<'_>,
) -> bool {
    let has_reached_route = report.is_some_and(|report| !report.is_from_own_filter());
    has_reached_route && response.body.is_some()
}

/// Returns the problem for a response that can't be passed on. It has the same details as a
/// tombstone of the response.
fn not_kept(response: &ExecutionResponse<'_>, end: ClaimEnd) -> Problem {
    let headers = copy_result_pointers(response.headers, response.grpc_status());
    Problem::ResponseNotKept {
        status: response.status(),
        headers,
        end,
    }
}

/// Converts the response to a local reply, in which the filter's `marks` replace the headers of
/// their names. Returns `None` if a part of it is missing or doesn't fit.
fn as_reply(
    response: ExecutionResponse<'_>,
    marks: &[(&[u8], &[u8])],
    rule: &Rule,
) -> Option<LocalReply> {
    let status = response.status();
    let headers = response.headers;
    let body = response.body?;
    let trailers = response.trailers?;

    let hop_by_hop = HopByHop::from_headers(headers);
    let is_passed = |(name, _): &(&[u8], &[u8])| is_for_the_client(name, &hop_by_hop, rule);
    let mut lines: Vec<_> = headers.iter().filter(is_passed).collect();
    // A replay lacks Envoy's annotations, too.
    let trailers: Vec<_> = if are_annotations(&trailers) {
        Vec::new()
    } else {
        trailers.iter().filter(is_passed).collect()
    };
    for &(mark, value) in marks {
        lines.retain(|(name, _)| *name != mark);
        lines.push((mark, value));
    }

    if !fit_a_reply(lines.iter().copied()) {
        return None;
    }
    Some(LocalReply::new(status, &lines, body, EXECUTED).with_trailers(&trailers))
}

fn is_for_the_client(name: &[u8], hop_by_hop: &HopByHop<'_>, rule: &Rule) -> bool {
    !name.starts_with(b":")
        && name != b"content-length"
        && !is_execution_report(name)
        && !is_control(name, rule)
        && !hop_by_hop.has(name)
}
