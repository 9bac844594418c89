//! `other-caller` and `second-proxy`: a record is shared by all proxies, and by no other caller.

use super::causes;
use super::replay::{compare_replay, suspected_rerun};
use super::session::{Baseline, Session};
use crate::evidence::ResultSource;
use crate::exchange::{Response, Step};
use crate::outcome::{Outcome, Verdict};

fn is_mismatch(response: &Response) -> bool {
    response.filter_refusal() == Some("mismatch")
}

/// Runs the `other-caller` check: the first request's key must run anew for another caller.
pub async fn other_caller(session: &mut Session, baseline: &Baseline, step: &Step) -> Outcome {
    let (exchange, counted) = session.send_with_used_key(step).await;
    let proof = [&baseline.first, &exchange];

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

    match session.evidence.origin(&baseline.result, result, counted) {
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
