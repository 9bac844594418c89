//! `hang-up`, `race` and `server-error`: one execution when things go wrong.

use std::sync::Arc;
use std::time::Duration;

use reqwest::StatusCode;
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::causes;
use super::session::{Baseline, Session};
use crate::evidence::Source;
use crate::exchange::{self, Exchange, HUNG_UP, Response, Step, Timing};
use crate::outcome::Outcome;

/// Below this, the duration of an execution is lost in the jitter of the network.
const MIN_WORK: Duration = Duration::from_millis(10);

pub async fn hang_up(
    session: &mut Session,
    baseline: &Baseline,
    (abandoned, retry): (&Step, &Step),
    is_detached: Option<bool>,
) -> Outcome {
    if !baseline.takes_new_keys {
        return Outcome::not_testable("needs a new key that gets a result");
    }
    if baseline.work < MIN_WORK {
        return Outcome::not_testable("the service responds too fast to hang up on it");
    }
    let first = session
        .send(abandoned, Timing::HangUp(baseline.work / 2))
        .await;
    if !first.response.as_ref().is_err_and(|error| error == HUNG_UP) {
        if let Some(runs @ 2..) = session.count(&first, first.result().is_some().into()).await {
            return ran_repeatedly(runs, &first);
        }
        return Outcome::not_testable(format!(
            "the request got {} before the hang-up",
            first.answer()
        ));
    }
    // The server must notice the hang-up before the retry comes.
    sleep(baseline.work).await;
    let before = session.rise(0).await;
    if let Some(runs @ 2..) = before {
        return ran_repeatedly(runs, &first);
    }
    let (retry, after) = session
        .retry(
            retry,
            retry.times,
            (before == Some(0)).into(),
            invites_retry,
        )
        .await;
    let counted = before
        .zip(after)
        .map(|(before, after)| before.saturating_add(after));
    let proof = [&first, &retry];
    if let Some(runs @ 2..) = counted {
        return Outcome::double(
            format!("the request and its retry ran {runs} times"),
            causes::RELEASED,
            &proof,
        );
    }
    let is_marked = retry
        .result()
        .and_then(|result| session.evidence.is_marked(result));
    if before == Some(0)
        && is_marked != Some(true)
        && (retry.result().is_some() || counted == Some(0))
    {
        return Outcome::not_testable("the request was not seen to run before its retry")
            .showing(&proof);
    }
    if retry.result().is_some() {
        if counted == Some(1) || is_marked == Some(true) {
            return Outcome::pass("the retry got the result, and the request ran once");
        }
        let detail = "the retry got a result without a replay marker; only --count can tell whether the request had run before";
        return Outcome::not_testable(detail).showing(&proof);
    }
    if retry.is(|response| {
        response.status == StatusCode::FAILED_DEPENDENCY || response.refusal() == Some("failed")
    }) {
        let detail = format!(
            "the retry is refused with {}, so nothing runs twice",
            retry.answer()
        );
        return match is_detached {
            Some(true) => Outcome::fail(format!("{detail}, but a detached rule promises the result"), causes::OTHER_RULE, &proof),
            Some(false) => Outcome::pass(detail),
            None => Outcome::weak_pass(detail).noting(
                "That is safe, but the client gets no result: the outcome is unknown to the proxy. With detached execution, \
                 the request finishes and the retry gets its response. This counts against --strict.",
            ),
        };
    }
    if retry.is(Response::is_refusal) {
        return Outcome::fail(
            format!("the retry got {}, not the result", retry.answer()),
            causes::NO_RESULT,
            &proof,
        );
    }
    Outcome::inconclusive(&retry)
}

/// A client also tries again after a 5xx, and some servers have freed the key by then.
fn invites_retry(response: &Response) -> bool {
    let is_final = response.refusal() == Some("failed") || response.is_refusal();
    response.is_in_flight() || (response.meaning().is_server_error() && !is_final)
}

fn ran_repeatedly(runs: u64, exchange: &Exchange) -> Outcome {
    Outcome::double(
        format!("one request ran {runs} times"),
        causes::PROXY_RETRIES,
        &[exchange],
    )
}

pub async fn race(session: &mut Session, baseline: &Baseline, step: &Step) -> Outcome {
    let together = Timing::Together(Arc::new(Barrier::new(step.times)));
    let requests: JoinSet<_> = (0..step.times)
        .map(|_| exchange::send(step.clone(), together.clone()))
        .collect();
    session.requests_sent += step.times;
    let mut all = requests.join_all().await;
    // The execution comes first: the earliest result that is not marked as a replay.
    all.sort_by_key(|exchange| {
        exchange.result().map_or((true, None, None), |result| {
            (
                false,
                session.evidence.is_marked(result),
                Some(result.arrived),
            )
        })
    });
    let Some((winner, others)) = all.split_first() else {
        return Outcome::not_testable("no request was sent");
    };
    let counted = session
        .count(winner, winner.result().is_some().into())
        .await;
    let extra = counted.map(|runs| runs.saturating_sub(1));
    let source = |other: &Exchange, extra| {
        Some(
            session
                .evidence
                .source(winner.result()?, other.result()?, extra),
        )
    };
    let is_rerun =
        |other: &&Exchange, extra| matches!(source(other, extra), Some(Source::OtherExecution(_)));
    let rerun = others
        .iter()
        .find(|other| is_rerun(other, extra.filter(|extra| *extra == 0)));
    if rerun.is_some() || extra > Some(0) {
        let runs = counted
            .filter(|runs| *runs > 1)
            .map_or("more than once".to_owned(), |runs| format!("{runs} times"));
        let proof: Vec<_> = [winner]
            .into_iter()
            .chain(rerun.or(others.first()))
            .collect();
        return Outcome::double(
            format!("{} requests with one key ran {runs}", step.times),
            causes::NOT_ATOMIC,
            &proof,
        );
    }
    let Some(result) = winner.result() else {
        return Outcome::inconclusive(winner);
    };
    // A request that ended in an error may have run, unless the count says otherwise.
    let is_settled = |other: &&Exchange| {
        other.is(Response::is_in_flight)
            || source(other, extra) == Some(Source::SameExecution)
            || (extra.is_some() && other.response.is_ok())
    };
    if let Some(open) = others.iter().find(|other| !is_settled(other)) {
        return Outcome::without_evidence(open).showing(&[open]);
    }
    // Without a refusal to prove it, a duplicate must have left well within the time of an execution.
    let has_waited = |other: &Exchange| {
        let apart = other.sent.max(winner.sent) - other.sent.min(winner.sent);
        other.result().is_some()
            && baseline.work >= MIN_WORK
            && apart < baseline.work / 2
            && other.sent < result.arrived
    };
    match others
        .iter()
        .filter(|other| other.is(Response::is_in_flight) || has_waited(other))
        .count()
    {
        0 => Outcome::not_testable(
            "the requests were not seen to overlap: the service responds too fast",
        ),
        overlapping => Outcome::pass(format!(
            "{} requests at once ran once; {overlapping} overlapped with the execution",
            step.times
        )),
    }
}

/// A proxy's own retries are invisible to the client, which gets one response.
pub async fn server_error(session: &mut Session, step: &Step) -> Outcome {
    if session.counter.is_none() {
        return Outcome::not_testable("--count does not work");
    }
    let exchange = session.send(step, Timing::Plain).await;
    let (counted, answer) = (session.count(&exchange, 1).await, exchange.answer());
    match counted {
        Some(runs @ 2..) => Outcome::double(
            format!("one failing request ran {runs} times"),
            causes::PROXY_RETRIES,
            &[&exchange],
        ),
        Some(_) if exchange.is(|response| response.meaning().is_server_error()) => {
            Outcome::pass(format!("a request that fails with {answer} ran once"))
        }
        Some(_) => Outcome::not_testable(format!("the failing request got {answer}, not a 5xx"))
            .showing(&[&exchange]),
        None => {
            Outcome::not_testable("--count did not count the failing request").showing(&[&exchange])
        }
    }
}
