//! `retry` and `new-key`: a retry is replayed, and a new key runs. They also find out which
//! evidence works.

use std::time::Duration;

use super::causes;
use super::session::{Baseline, Session};
use crate::evidence::{Distinct, Marker, ResultSource};
use crate::exchange::{Exchange, Response, Step};
use crate::outcome::Outcome;
use crate::plan::Plan;

/// Headers that are part of a result. Any other may be set anew for each response by a proxy in
/// front.
const RESULT_HEADERS: [&str; 7] = [
    "content-type",
    "content-language",
    "content-disposition",
    "content-location",
    "location",
    "etag",
    "last-modified",
];
/// Beginnings of the names of headers that belong to one transfer, or to its receiver alone.
const TRANSFER_HEADERS: [&str; 13] = [
    "date",
    "connection",
    "keep-alive",
    "transfer-encoding",
    "content-length",
    "set-cookie",
    "authorization",
    "access-token",
    "refresh-token",
    "x-auth-token",
    "x-envoy-",
    "x-request-id",
    "trace",
];

/// What the first two checks, `retry` and `new-key`, found.
pub struct FirstChecks {
    pub retry: Outcome,
    /// `None` if `new-key` was not sent.
    pub new_key: Option<Outcome>,
    /// `None` if it is unsafe or useless to go on.
    pub baseline: Option<Baseline>,
}

/// The checks have stopped early, with this outcome for `retry`.
impl From<Outcome> for FirstChecks {
    fn from(retry: Outcome) -> Self {
        Self {
            retry,
            new_key: None,
            baseline: None,
        }
    }
}

/// Runs the `retry` and `new-key` checks: sends the first request, its retry, and a request with a
/// new key. On the way, it finds the replay marker and drops evidence that proves unreliable.
pub async fn run_first_checks(
    session: &mut Session,
    plan: &Plan,
    markers: &[String],
) -> FirstChecks {
    let (first, _) = session.send_with_new_key(&plan.first).await;
    if let Some(double_execution) = session.repeated_run.take() {
        return double_execution.into();
    }
    let Some(result) = first.result().cloned() else {
        return Outcome::inconclusive(&first)
            .noting(advice_without_result(&first))
            .into();
    };

    drop_distinct_if_absent(session, &result);

    let (retry, counted_runs) = session
        .send_retries(&plan.retry, plan.retry.times, 0, Response::is_in_flight)
        .await;
    let proof = [&first, &retry];
    let Some(replay) = retry.result() else {
        return without_result(&first, &retry, counted_runs).into();
    };

    session.evidence.marker = Marker::find(markers, &result, replay);
    drop_distinct_if_unstable(session, &result, replay, counted_runs);
    if let Some(outcome) = reason_to_stop(session, &result, replay, counted_runs, proof) {
        return outcome.into();
    }

    let (with_new_key, new_key_counted) = session.send_with_new_key(&plan.new_key).await;
    let new_key = check_new_key(session, &first, &result, &with_new_key, new_key_counted);
    // Judge the retry again, since `check_new_key` may have dropped evidence.
    if session.evidence.origin(&result, replay, counted_runs) != ResultSource::SameExecution {
        return FirstChecks {
            new_key: Some(new_key),
            ..Outcome::without_evidence(&retry).showing(&proof).into()
        };
    }

    let outcome = compare_replay(&result, replay, &proof, markers);
    let baseline = Baseline {
        execution_time: execution_time(&first, &with_new_key, &retry),
        first,
        result,
        accepts_new_keys: with_new_key.result().is_some(),
    };
    FirstChecks {
        retry: outcome,
        new_key: Some(new_key),
        baseline: Some(baseline),
    }
}

/// The outcome of `retry` if its `replay` ran again, or is not seen to be a replay of `result`.
/// `proof` is the first request and the retry.
fn reason_to_stop(
    session: &Session,
    result: &Response,
    replay: &Response,
    counted_runs: Option<u64>,
    proof: [&Exchange; 2],
) -> Option<Outcome> {
    let [_, retry] = proof;

    let origin = session.evidence.origin(result, replay, counted_runs);
    if let ResultSource::OtherExecution(sign) = &origin {
        return Some(Outcome::double_execution(
            format!("the retry ran again: {sign}"),
            cause_of_rerun(session, replay),
            &proof,
        ));
    }

    // Another body suggests a second execution. `--distinct` is not proven yet, and proving it
    // would cost one more execution, so stop here.
    if replay.body != result.body && counted_runs.is_none() {
        return Some(suspected_rerun(cause_of_rerun(session, replay), &proof));
    }

    if origin == ResultSource::Unknown {
        return Some(Outcome::without_evidence(retry).showing(&proof));
    }
    None
}

/// How much longer the fastest execution took than the replay.
fn execution_time(first: &Exchange, with_new_key: &Exchange, retry: &Exchange) -> Duration {
    let fastest_run = if with_new_key.result().is_some() {
        first.latency().min(with_new_key.latency())
    } else {
        first.latency()
    };
    fastest_run.saturating_sub(retry.latency())
}

/// Gives up `--distinct` if its value differs in a replay that is known not to have run.
fn drop_distinct_if_unstable(
    session: &mut Session,
    result: &Response,
    replay: &Response,
    counted_runs: Option<u64>,
) {
    // The count alone may be late, so it takes a second sign to overrule `--distinct`.
    let has_second_sign = session.evidence.marker.is_some() || replay.body == result.body;
    if counted_runs != Some(0) || !has_second_sign {
        return;
    }

    if let Some(distinct) = session
        .evidence
        .distinct
        .take_if(|distinct| distinct.differs(result, replay) == Some(true))
    {
        session.notes.push(format!(
            "--distinct was given up: {} also differs without an execution.",
            distinct.name()
        ));
    }
}

/// Gives up `--distinct` if the first response lacks its value.
fn drop_distinct_if_absent(session: &mut Session, first_response: &Response) {
    if let Some(distinct) = session
        .evidence
        .distinct
        .take_if(|distinct| distinct.value_in(first_response).is_none())
    {
        session.notes.push(format!(
            "--distinct was given up: the response has no {}.",
            distinct.name()
        ));
    }
}

fn advice_without_result(first: &Exchange) -> &'static str {
    if first.response_is(|response| response.status.is_redirection()) {
        "No redirect is followed: give the final URL."
    } else if first.response_is(|response| response.filter_refusal() == Some("grpc-not-protected"))
    {
        "The rule needs \"grpc\": \"protect\"."
    } else {
        "The checks need a request that succeeds."
    }
}

/// Sends a change that the rule leaves out of its fingerprint, and expects a replay.
pub async fn ignored_change(session: &mut Session, baseline: &Baseline, step: &Step) -> Outcome {
    let (exchange, counted) = session.send_with_used_key(step).await;
    let proof = [&baseline.first, &exchange];
    let label = step.label;
    let ran = |sign: &str| {
        Outcome::double_execution(
            format!("the {label} ran under the same key: {sign}"),
            causes::CHANGE_RUNS,
            &proof,
        )
    };

    let origin = exchange
        .result()
        .map(|result| session.evidence.origin(&baseline.result, result, counted));
    match origin {
        Some(ResultSource::SameExecution) => Outcome::pass(format!(
            "the {label} got the first one's response, as the rule's fingerprint says"
        )),
        Some(ResultSource::OtherExecution(sign)) => ran(&sign),
        Some(ResultSource::Unknown) => Outcome::without_evidence(&exchange),
        None if counted > Some(0) => ran("--count rose"),
        None if exchange.response_is(|response| response.filter_refusal() == Some("mismatch")) => {
            Outcome::fail(
                format!("the {label} is refused, and not replayed"),
                causes::OTHER_RULE,
                &proof,
            )
        }
        None => Outcome::inconclusive(&exchange),
    }
}

/// The outcome of a retry that got another body, while nothing reliable shows that it did not run.
pub fn suspected_rerun(cause: &'static str, proof: &[&Exchange]) -> Outcome {
    Outcome::double_execution(
        "the retry ran again, as it seems: it got another body",
        cause,
        proof,
    )
    .noting("If the body changes without an execution, --count can show that.")
}

/// Classifies a retry that got no result although the first request did.
fn without_result(first: &Exchange, retry: &Exchange, counted: Option<u64>) -> Outcome {
    let answer = retry.answer_in_words();
    let proof = [first, retry];

    if counted > Some(0) {
        Outcome::double_execution(
            format!("the retry ran again and got {answer}: --count rose"),
            causes::NOT_COVERED,
            &proof,
        )
    } else if retry.response_is(Response::lacks_grpc_status) {
        Outcome::fail(format!("the retry got {answer}"), causes::ALTERED, &proof)
    } else if retry.response_is(Response::rejects_request) {
        let is_ours = retry.response_is(|response| response.filter_refusal().is_some());
        let cause = if !is_ours {
            causes::NOT_COVERED
        } else if retry.step.request.is_call() {
            causes::CALL_NOT_KEPT
        } else {
            causes::NOT_KEPT
        };
        Outcome::fail(
            format!("the retry got {answer}, not the first response"),
            cause,
            &proof,
        )
    } else {
        Outcome::inconclusive(retry).showing(&proof)
    }
}

fn cause_of_rerun(session: &Session, retry: &Response) -> &'static str {
    if retry.header("idempotency-protection") == Some("none") {
        causes::UNPROTECTED
    } else if session.evidence.marker.is_some() {
        causes::MARKED_YET_RAN
    } else {
        causes::NOT_COVERED
    }
}

/// Checks that the new key ran. Removes from `session` the evidence (`--distinct`, the replay
/// marker) that fails to tell this execution from the first one.
fn check_new_key(
    session: &mut Session,
    first: &Exchange,
    result: &Response,
    with_new_key: &Exchange,
    counted: Option<u64>,
) -> Outcome {
    let differs = |distinct: &Distinct| {
        with_new_key
            .result()
            .and_then(|new| distinct.differs(result, new))
    };
    if let Some(distinct) = session
        .evidence
        .distinct
        .take_if(|distinct| differs(distinct) != Some(true))
    {
        session.notes.push(format!(
            "--distinct was given up: {} was not seen to differ between two executions.",
            distinct.name()
        ));
    }

    if let Some(double) = session.repeated_run.take() {
        return double;
    }
    let Some(new) = with_new_key.result() else {
        return Outcome::inconclusive(with_new_key);
    };

    match session.evidence.origin(result, new, counted) {
        ResultSource::OtherExecution(sign) => {
            if session
                .evidence
                .marker
                .as_ref()
                .is_some_and(|marker| marker.is_on(new))
            {
                session.evidence.marker = None;
            }
            Outcome::pass(format!("a new key runs: {sign}"))
        }
        ResultSource::SameExecution => {
            session.evidence.marker = None;
            Outcome::fail(
                "a new key got a replay",
                causes::KEY_IGNORED,
                &[first, with_new_key],
            )
        }
        ResultSource::Unknown => Outcome::without_evidence(with_new_key),
    }
}

/// Compares a result with its replay. Fails if the status, body, trailers or `RESULT_HEADERS`
/// differ, and only notes other headers that do.
pub fn compare_replay(
    result: &Response,
    replay: &Response,
    proof: &[&Exchange],
    markers: &[String],
) -> Outcome {
    let parts = altered_parts(result, replay);
    if !parts.is_empty() {
        let detail = format!(
            "the retry did not run, but its response differs in: {}",
            parts.join(", ")
        );
        return Outcome::fail(detail, causes::ALTERED, proof);
    }

    let differing = other_differing_headers(result, replay, markers);
    let same = if result.is_call {
        "messages and trailers"
    } else {
        "content headers and bytes"
    };
    let outcome = Outcome::pass(format!(
        "the retry got the same status, {same}, and did not run"
    ));
    if differing.is_empty() {
        outcome
    } else {
        outcome.noting(format!(
            "These headers differ in the replay: {}.",
            differing.join(", ")
        ))
    }
}

/// Names the parts of a result that must be the same in its replay, and are not.
fn altered_parts(result: &Response, replay: &Response) -> Vec<&'static str> {
    let mut parts: Vec<_> = RESULT_HEADERS
        .into_iter()
        .filter(|name| header_differs(result, replay, name))
        .collect();
    if result.status != replay.status {
        parts.push("status");
    }
    if result.body != replay.body {
        parts.push("body");
    }
    if has_other_trailers(result, replay) {
        parts.push("trailers");
    }
    parts
}

/// Names the result's headers that differ in the replay, except for markers and `TRANSFER_HEADERS`.
fn other_differing_headers<'a>(
    result: &'a Response,
    replay: &Response,
    markers: &[String],
) -> Vec<&'a str> {
    let is_marker = |name: &str| markers.iter().any(|marker| marker == name);
    result
        .headers
        .keys()
        .map(|name| name.as_str())
        .filter(|name| header_differs(result, replay, name))
        .filter(|name| !is_transfer_header(name) && !is_marker(name))
        .collect()
}

fn header_differs(result: &Response, replay: &Response, name: &str) -> bool {
    result.headers.get_all(name) != replay.headers.get_all(name)
}

fn is_transfer_header(name: &str) -> bool {
    TRANSFER_HEADERS.iter().any(|start| name.starts_with(start))
}

/// Whether the replay of a call lacks a trailer of the result, or has another value in it.
fn has_other_trailers(result: &Response, replay: &Response) -> bool {
    let mut names = result
        .trailers
        .keys()
        .filter(|name| !is_transfer_header(name.as_str()));
    result.is_call
        && names.any(|name| result.trailers.get_all(name) != replay.final_fields().get_all(name))
}
