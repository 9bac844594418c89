//! Decides what a detached execution's response says about the execution, and what is kept of it.

use std::time::Duration;

use super::answer::{ExecutionResponse, NotDispatched};
use crate::config::Rule;
use crate::exchange::lease::Lease;
use crate::exchange::target::ExecutionReport;
use crate::exchange::{Effect, StepContext, Warning};
use crate::record::Reason;
use crate::response::capture::{Capture, Captured, Purpose, ResponseHead};
use crate::response::outage::Cause;
use crate::response::outcome::{
    ExecutionFacts, Outcome, ResponseSource, UNKNOWN_ATTEMPTS, VIA_UPSTREAM, execution_source,
    grpc_callout_source, has_service_time,
};
use crate::response::verdict::is_sent_elsewhere;

/// Determines the execution's outcome from its response, and encodes the response for the store.
/// Notes in `lease` what the response says about earlier attempts and about its record. `elapsed`
/// is the time of the whole callout.
pub(super) fn classify(
    lease: &mut Lease,
    response: &ExecutionResponse<'_>,
    request_origin: Option<&[u8]>,
    elapsed: Duration,
    cx: &mut StepContext<'_>,
) -> (Outcome, Option<Captured>) {
    let headers = response.headers;
    let status = response.status();
    let body = response.body.as_deref();
    // The execution listener reports in headers how the execution ended. Without a report, the
    // response was made before that listener.
    let report = ExecutionReport::from_headers(&lease.rule, headers);
    let facts = ExecutionFacts {
        code_details: report.map(|report| report.code_details),
        attempts: report.map(|report| report.attempts.unwrap_or(UNKNOWN_ATTEMPTS)),
        status,
        body: body.unwrap_or_default(),
    };

    lease.note_attempts(facts.attempts);
    if ExecutionReport::is_redirected(&lease.rule, headers) {
        lease.ran_before = Some(Reason::Redirected);
    }

    let source = if report.is_some() {
        execution_source(&facts, lease.rule.trust_route_retries)
    } else {
        unreported_source(response, &facts, &lease.rule, cx.refusal_context.is_grpc())
    };
    if let Some(warning) = setup_warning(report, source, &lease.rule) {
        cx.push(Effect::Warn(warning));
    }

    match source {
        // The route itself redirected.
        ResponseSource::NotSent if is_sent_elsewhere(&lease.rule, status) => {}
        ResponseSource::NotSent => return (Outcome::NotSent, None),
        ResponseSource::Failed(reason) => return (Outcome::Failed(reason), None),
        ResponseSource::Upstream => {}
    }

    if cx.refusal_context.is_grpc() && response.lacks_grpc_status() {
        cx.push(Effect::Warn(Warning::GrpcStatusMissing));
    }
    cx.warn_of_unstable_scope(&lease.rule, &lease.client_key, headers);

    let head = ResponseHead {
        status,
        headers: Some(headers),
        end: response.is_only_a_head(),
        is_from_upstream: facts.code_details == Some(VIA_UPSTREAM),
        is_from_execution_listener: !lease.rule.is_direct,
        service_time: ExecutionReport::service_time(&lease.rule, status, headers)
            .unwrap_or(elapsed),
    };
    let purpose = Purpose::Keep {
        request_origin,
        provenance: &lease.provenance,
        logged_time: cx.env.logged_time(),
        memory: None,
    };
    let mut request = cx.refusal_context.sent_request(&lease.client_key);
    request.target = ExecutionReport::sent_target(&lease.rule, headers);
    let mut capture = Capture::start(head, &lease.rule, request, purpose);
    capture.on_rest(body, response.trailers.as_ref(), &lease.rule);
    lease.note_response(&capture, cx);

    let outcome = if body.is_some() {
        capture.outcome()
    } else {
        capture.outcome_without_body()
    };
    (outcome, capture.finish())
}

/// Returns why a request that was never sent has found its service down or paused, if it has.
pub(super) fn outage_cause(response: &ExecutionResponse<'_>, rule: &Rule) -> Option<Cause> {
    let body = response.body.as_deref()?;

    if rule.is_direct {
        Cause::from_text(response.headers, body)
    } else {
        Cause::from_listener_reply(response.headers, body)
    }
}

/// Determines the origin of a response that has no report of how the execution ended.
fn unreported_source(
    response: &ExecutionResponse<'_>,
    facts: &ExecutionFacts<'_>,
    rule: &Rule,
    is_grpc: bool,
) -> ResponseSource {
    if has_service_time(response.headers) {
        // The response came from an upstream, not from the callout's router. What looks like an
        // error of Envoy in it may be the service's own text.
        return ResponseSource::Failed(Reason::Replaced);
    }
    if is_grpc && facts.status == 200 && response.is_only_a_head() {
        return grpc_callout_source(response.headers);
    }

    execution_source(facts, rule.trust_route_retries)
}

/// Returns the warning for a response which shows that the way to the service is misconfigured or
/// down.
fn setup_warning(
    report: Option<ExecutionReport<'_>>,
    source: ResponseSource,
    rule: &Rule,
) -> Option<Warning> {
    if let Some(report) = report {
        if source == ResponseSource::NotSent && report.is_from_own_filter() {
            return Some(Warning::ExecutionLoops);
        }
        return report
            .attempts
            .is_none()
            .then_some(Warning::ExecutionDetailsMissing);
    }

    match source {
        ResponseSource::NotSent => Some(Warning::for_failed_dispatch(
            NotDispatched::Unreachable,
            rule,
        )),
        ResponseSource::Failed(Reason::Replaced) if rule.is_direct => {
            Some(Warning::ServiceTimeMissing)
        }
        ResponseSource::Failed(Reason::Replaced) => Some(Warning::ExecutionDetailsMissing),
        ResponseSource::Failed(_) | ResponseSource::Upstream => None,
    }
}
