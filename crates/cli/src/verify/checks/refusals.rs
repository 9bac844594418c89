//! `other-body`, `other-query`, `missing-key` and `malformed-key`: requests that should be refused.

use super::causes;
use super::session::{Baseline, Session};
use crate::verify::evidence::Source;
use crate::verify::exchange::{Exchange, Response, Step};
use crate::verify::outcome::Outcome;

/// `cause` explains a replay of the first response.
pub async fn mismatch(
    session: &mut Session,
    baseline: &Baseline,
    changed: &Step,
    control: &Step,
    cause: &'static str,
) -> Outcome {
    let (exchange, counted) = session.send_known(changed).await;
    let (proof, label) = ([&baseline.first, &exchange], changed.label);
    if let Some(result) = exchange.result() {
        return match session.evidence.source(&baseline.result, result, counted) {
            Source::SameExecution => {
                Outcome::fail(format!("the {label} got the first one's response"), cause, &proof)
            }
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
            let detail =
                "the change is not accepted with a new key either, so its refusal says nothing about keys";
            return Outcome::not_testable(detail).showing(&[&exchange, &control]);
        }
    }
    refused(&exchange)
}

fn refused(exchange: &Exchange) -> Outcome {
    if exchange.is(Response::is_refusal) {
        Outcome::pass(format!("the {} is refused with {}", exchange.step.label, exchange.answer()))
    } else {
        Outcome::inconclusive(exchange)
    }
}

pub async fn missing_key(session: &mut Session, baseline: &Baseline, step: &Step) -> Outcome {
    let (exchange, counted) = session.send_new(step).await;
    if exchange.result().is_some() || counted > Some(0) {
        return Outcome::fail(
            "a request without a key reaches the service",
            causes::KEY_OPTIONAL,
            &[&baseline.first, &exchange],
        );
    }
    refused(&exchange)
}

/// Servers differ in what they call malformed, so one that accepts the key must honour it.
pub async fn malformed_key(session: &mut Session, step: &Step) -> Outcome {
    let (first, _) = session.send_new(step).await;
    let Some(result) = first.result() else { return refused(&first) };
    let retry = session.retry(step, 1).await;
    let counted = session.count(&retry, 0).await;
    let source = match retry.result() {
        Some(replay) => session.evidence.source(result, replay, counted),
        None if counted > Some(0) => Source::OtherExecution("--count rose".to_owned()),
        None => return Outcome::inconclusive(&retry),
    };
    match source {
        Source::SameExecution => Outcome::pass("an overlong key is accepted, and its retry does not run"),
        Source::OtherExecution(sign) => Outcome::double(
            format!("an overlong key is accepted, and runs twice: {sign}"),
            causes::BAD_KEY_IGNORED,
            &[&first, &retry],
        ),
        Source::Unknown => Outcome::without_evidence(&retry),
    }
}
