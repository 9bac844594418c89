//! `other-body`, `other-query`, `missing-key` and `malformed-key`: requests that should be refused.

use super::causes;
use super::replay::{compare_replay, suspected_rerun};
use super::session::{Baseline, Session};
use crate::evidence::ResultSource;
use crate::exchange::{Exchange, Response, Step};
use crate::outcome::{Outcome, Verdict};

/// Sends a changed request with the original request's key, and expects a refusal. `control` is the
/// same change with a new key, and shows whether the refusal is about the key. `cause` is the
/// likely cause if the request is not refused.
pub async fn mismatch(
    session: &mut Session,
    baseline: &Baseline,
    changed: &Step,
    control: &Step,
    cause: &'static str,
) -> Outcome {
    let (exchange, counted) = session.send_with_used_key(changed).await;
    let proof = [&baseline.first, &exchange];
    let label = changed.label;

    if let Some(result) = exchange.result() {
        return match session.evidence.origin(&baseline.result, result, counted) {
            ResultSource::SameExecution => Outcome::fail(
                format!("the {label} got the first one's response"),
                cause,
                &proof,
            ),
            ResultSource::OtherExecution(sign) => Outcome::double_execution(
                format!("the {label} ran under the same key: {sign}"),
                causes::CHANGE_RUNS,
                &proof,
            ),
            ResultSource::Unknown => {
                Outcome::fail(format!("the {label} was not refused"), cause, &proof)
            }
        };
    }

    if counted > Some(0) {
        return Outcome::double_execution(
            format!("the {label} ran under the same key: --count rose"),
            causes::CHANGE_RUNS,
            &proof,
        );
    }
    if !exchange.response_is(Response::rejects_request) {
        return Outcome::inconclusive(&exchange);
    }

    // A service that rejects unknown fields responds with 4xx whatever the key.
    if !exchange.response_is(|response| response.filter_refusal() == Some("mismatch")) {
        let (control, _) = session.send_with_new_key(control).await;
        if control.result().is_none() {
            let detail = "the change is not accepted with a new key either, so its refusal says nothing about keys";
            return Outcome::not_testable(detail).showing(&[&exchange, &control]);
        }
    }

    pass_if_refused(&exchange)
}

/// Passes if the request was refused, and is inconclusive otherwise.
fn pass_if_refused(exchange: &Exchange) -> Outcome {
    if exchange.response_is(Response::rejects_request) {
        Outcome::pass(format!(
            "the {} is refused with {}",
            exchange.step.label,
            exchange.answer_in_words()
        ))
    } else {
        Outcome::inconclusive(exchange)
    }
}

/// Passes if the request was refused because of its key. That is known only if the filter says so,
/// or if the same request gets a result with a good key.
fn pass_if_refused_for_key(baseline: &Baseline, exchange: &Exchange) -> Outcome {
    if baseline.accepts_new_keys
        || exchange.response_is(|response| response.filter_refusal().is_some())
    {
        pass_if_refused(exchange)
    } else {
        let detail = "a good new key gets no result either, so a refusal says nothing about keys";
        Outcome::not_testable(detail).showing(&[exchange])
    }
}

/// Runs the `missing-key` check: a request without a key must not reach the service.
pub async fn missing_key(session: &mut Session, baseline: &Baseline, step: &Step) -> Outcome {
    let (exchange, counted) = session.send_with_new_key(step).await;
    if exchange.result().is_some() || counted > Some(0) {
        return Outcome::fail(
            "a request without a key reaches the service",
            causes::KEY_OPTIONAL,
            &[&baseline.first, &exchange],
        );
    }

    pass_if_refused_for_key(baseline, &exchange)
}

/// Runs the `malformed-key` check: an overlong key must be refused, or else run only once. Both
/// pass, because servers differ in what they call malformed.
pub async fn malformed_key(session: &mut Session, baseline: &Baseline, step: &Step) -> Outcome {
    let (first, counted) = session.send_with_new_key(step).await;
    if let Some(double) = session.repeated_run.take() {
        return double;
    }
    let Some(result) = first.result() else {
        if counted > Some(0) {
            let detail = format!(
                "a request with an overlong key got {}, but it ran",
                first.answer_in_words()
            );
            return Outcome::fail(detail, causes::BAD_KEY_IGNORED, &[&baseline.first, &first]);
        }
        return pass_if_refused_for_key(baseline, &first);
    };

    let (retry, counted) = session
        .send_retries(step, 1, 0, Response::is_in_flight)
        .await;
    let proof = [&first, &retry];
    let ran = |sign: &str| {
        Outcome::double_execution(
            format!("an overlong key is accepted, and runs twice: {sign}"),
            causes::BAD_KEY_IGNORED,
            &proof,
        )
    };

    let Some(replay) = retry.result() else {
        return if counted > Some(0) {
            ran("--count rose")
        } else {
            Outcome::inconclusive(&retry)
        };
    };
    match session.evidence.origin(result, replay, counted) {
        ResultSource::SameExecution => match compare_replay(result, replay, &proof, &[]) {
            altered if altered.verdict == Verdict::Fail => altered,
            _ => Outcome::pass("an overlong key is accepted, and its retry does not run"),
        },
        ResultSource::OtherExecution(sign) => ran(&sign),
        ResultSource::Unknown if replay.body != result.body => {
            suspected_rerun(causes::BAD_KEY_IGNORED, &proof)
        }
        ResultSource::Unknown => Outcome::without_evidence(&retry),
    }
}
