//! `other-caller` and `second-proxy`: a record is shared by all proxies, and by no other caller.

use super::causes;
use super::replay::{compare_replay, suspected_rerun};
use super::session::{Baseline, Session};
use crate::evidence::ResultSource;
use crate::exchange::{Exchange, Response, Step};
use crate::outcome::{Outcome, Verdict};
use crate::plan::SharedKey;

const RANDOM_KEY_REFUSED: &str = "the other caller is refused, and doesn't get the first one's response: the filter \
    takes the same random key with another credential for a retry";
const ALL_KEYS_REFUSED: &str = "the other caller is refused, and doesn't get the first one's response: the filter \
    takes the same key with another credential for a retry (mark_keys: all), so two callers must never \
    choose the same key";

fn is_mismatch(response: &Response) -> bool {
    response.filter_refusal() == Some("mismatch")
}

/// Whether the filter refuses a key because a request with another credential has used it.
fn is_other_credential(response: &Response) -> bool {
    response.filter_refusal() == Some("failed")
        && response.refusal_reason().as_deref() == Some("other_credential")
}

/// Runs the `other-caller` check: one caller's key must run anew for another caller.
pub async fn other_caller(
    session: &mut Session,
    baseline: &Baseline,
    step: &Step,
    non_random: Option<&SharedKey>,
) -> Outcome {
    if let Some(pair) = non_random {
        let (first, counted) = session.send_with_new_key(&pair.first).await;
        if let Some(repeated) = session.repeated_run.take() {
            return repeated;
        }
        if let Some(result) = first.result() {
            return send_as_other_caller(session, &first, result, &pair.other, ALL_KEYS_REFUSED)
                .await;
        }

        // A server may accept only UUIDs of version 4 or 7, which leaves the first request's key.
        if counted > Some(0) || !first.response_is(Response::rejects_request) {
            return Outcome::inconclusive(&first);
        }
    }

    send_as_other_caller(
        session,
        &baseline.first,
        &baseline.result,
        step,
        RANDOM_KEY_REFUSED,
    )
    .await
}

/// Sends the key of `first` as the other caller. `if_refused` explains the filter's refusal of
/// another credential.
async fn send_as_other_caller(
    session: &mut Session,
    first: &Exchange,
    first_result: &Response,
    step: &Step,
    if_refused: &str,
) -> Outcome {
    let (exchange, counted) = session.send_with_used_key(step).await;
    let proof = [first, &exchange];

    if exchange.response_is(is_other_credential) {
        if counted > Some(0) {
            return Outcome::fail(
                "the other caller's request ran although it was refused",
                causes::REFUSED_YET_RAN,
                &proof,
            );
        }
        return Outcome::pass(if_refused);
    }
    if exchange.response_is(is_mismatch) {
        return Outcome::fail(
            "the other caller is refused because of the first one's key",
            causes::SHARED_SCOPE,
            &proof,
        );
    }
    let Some(result) = exchange.result() else {
        return Outcome::inconclusive(&exchange);
    };

    match session.evidence.origin(first_result, result, counted) {
        ResultSource::OtherExecution(sign) => Outcome::pass(format!(
            "the same key runs apart for the other caller: {sign}"
        )),
        ResultSource::SameExecution => Outcome::fail(
            "the other caller got the first one's response",
            causes::SHARED_SCOPE,
            &proof,
        ),
        ResultSource::Unknown => Outcome::without_evidence(&exchange),
    }
}

/// Runs the `second-proxy` check: each proxy of `--also` must replay the first response.
pub async fn second_proxy(session: &mut Session, baseline: &Baseline, steps: &[Step]) -> Outcome {
    let mut outcome = Outcome::pass("each proxy of --also replays the first response");

    for step in steps {
        let found = check_proxy(session, baseline, step).await;
        match found.verdict {
            Verdict::Fail => return found,
            Verdict::NotTestable => outcome = found,
            Verdict::Pass | Verdict::Skipped => {}
        }
    }

    outcome
}

/// Retries the first request at one other proxy, and expects a replay.
async fn check_proxy(session: &mut Session, baseline: &Baseline, step: &Step) -> Outcome {
    let (exchange, counted) = session.send_with_used_key(step).await;
    let proof = [&baseline.first, &exchange];
    let ran = |sign: &str| {
        Outcome::double_execution(
            format!("the retry ran again at the other proxy: {sign}"),
            causes::OWN_STORES,
            &proof,
        )
    };

    match exchange.result() {
        Some(replay) => match session.evidence.origin(&baseline.result, replay, counted) {
            ResultSource::SameExecution => compare_replay(&baseline.result, replay, &proof, &[]),
            ResultSource::OtherExecution(sign) => ran(&sign),
            ResultSource::Unknown if replay.body != baseline.result.body => {
                suspected_rerun(causes::OWN_STORES, &proof)
            }
            ResultSource::Unknown => Outcome::without_evidence(&exchange),
        },
        None if counted > Some(0) => ran("--count rose"),
        None if exchange.response_is(is_mismatch) => Outcome::fail(
            "the other proxy takes the retry for another request",
            causes::OTHER_FINGERPRINT,
            &proof,
        ),
        None => Outcome::inconclusive(&exchange),
    }
}
