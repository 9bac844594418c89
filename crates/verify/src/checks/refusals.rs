//! `other-body`, `other-query`, `missing-key` and `malformed-key`: requests that should be refused.

use super::causes;
use super::replay::{compare, seeming_rerun};
use super::session::{Baseline, Session};
use crate::evidence::Source;
use crate::exchange::{Exchange, Response, Step};
use crate::outcome::{Outcome, Verdict};

/// Sends a changed request with the first one's key, and expects a refusal. `control` is the same
/// change with a new key, and shows whether the refusal is about the key. `cause` is the likely
/// cause if the request is not refused.
pub async fn mismatch(
    session: &mut Session,
    baseline: &Baseline,
    changed: &Step,
    control: &Step,
    cause: &'static str,
) -> Outcome {
    let (exchange, counted) = session.send_known(changed).await;
    let proof = [&baseline.first, &exchange];
    let label = changed.label;

    if let Some(result) = exchange.result() {
        return match session.evidence.source(&baseline.result, result, counted) {
            Source::SameExecution => Outcome::fail(
                format!("the {label} got the first one's response"),
                cause,
                &proof,
            ),
            Source::OtherExecution(sign) => Outcome::double(
                format!("the {label} ran under the same key: {sign}"),
                causes::CHANGE_RUNS,
                &proof,
            ),
            Source::Unknown => Outcome::fail(format!("the {label} was not refused"), cause, &proof),
        };
    }

    if counted > Some(0) {
        return Outcome::double(
            format!("the {label} ran under the same key: --count rose"),
            causes::CHANGE_RUNS,
            &proof,
        );
    }
    if !exchange.is(Response::is_refusal) {
        return Outcome::inconclusive(&exchange);
    }

    // A service that rejects unknown fields responds with 4xx whatever the key.
    if !exchange.is(|response| response.refusal() == Some("mismatch")) {
        let (control, _) = session.send_new(control).await;
        if control.result().is_none() {
            let detail = "the change is not accepted with a new key either, so its refusal says nothing about keys";
            return Outcome::not_testable(detail).showing(&[&exchange, &control]);
        }
    }

    refused(&exchange)
}

/// Passes if the request was refused, and is inconclusive otherwise.
fn refused(exchange: &Exchange) -> Outcome {
    if exchange.is(Response::is_refusal) {
        Outcome::pass(format!(
            "the {} is refused with {}",
            exchange.step.label,
            exchange.answer()
        ))
    } else {
        Outcome::inconclusive(exchange)
    }
}

/// Passes if the request was refused because of its key. That is known only if the filter says so,
/// or if the same request gets a result with a good key.
fn refused_for_key(baseline: &Baseline, exchange: &Exchange) -> Outcome {
    if baseline.takes_new_keys || exchange.is(|response| response.refusal().is_some()) {
        refused(exchange)
    } else {
        let detail = "a good new key gets no result either, so a refusal says nothing about keys";
        Outcome::not_testable(detail).showing(&[exchange])
    }
}

/// Runs the `missing-key` check: a request without a key must not reach the service.
pub async fn missing_key(session: &mut Session, baseline: &Baseline, step: &Step) -> Outcome {
    let (exchange, counted) = session.send_new(step).await;
    if exchange.result().is_some() || counted > Some(0) {
        return Outcome::fail(
            "a request without a key reaches the service",
            causes::KEY_OPTIONAL,
            &[&baseline.first, &exchange],
        );
    }

    refused_for_key(baseline, &exchange)
}

/// Runs the `malformed-key` check: an overlong key must be refused, or else run only once. Both
/// pass, because servers differ in what they call malformed.
pub async fn malformed_key(session: &mut Session, baseline: &Baseline, step: &Step) -> Outcome {
    let (first, counted) = session.send_new(step).await;
    if let Some(double) = session.repeated.take() {
        return double;
    }
    let Some(result) = first.result() else {
        if counted > Some(0) {
            let detail = format!(
                "a request with an overlong key got {}, but it ran",
                first.answer()
            );
            return Outcome::fail(detail, causes::BAD_KEY_IGNORED, &[&baseline.first, &first]);
        }
        return refused_for_key(baseline, &first);
    };

    let (retry, counted) = session.retry(step, 1, 0, Response::is_in_flight).await;
    let proof = [&first, &retry];
    let ran = |sign: &str| {
        Outcome::double(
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
    match session.evidence.source(result, replay, counted) {
        Source::SameExecution => match compare(result, replay, &proof, &[]) {
            altered if altered.verdict == Verdict::Fail => altered,
            _ => Outcome::pass("an overlong key is accepted, and its retry does not run"),
        },
        Source::OtherExecution(sign) => ran(&sign),
        Source::Unknown if replay.body != result.body => {
            seeming_rerun(causes::BAD_KEY_IGNORED, &proof)
        }
        Source::Unknown => Outcome::without_evidence(&retry),
    }
}
