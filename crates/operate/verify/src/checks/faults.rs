//! `hang-up`, `race` and `server-error`: one execution when things go wrong.

use std::sync::Arc;
use std::time::Duration;

use reqwest::StatusCode;
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::causes;
use super::session::{Baseline, Session};
use crate::evidence::{Evidence, ResultSource};
use crate::exchange::{self, Exchange, NoResponse, Response, Step, Timing};
use crate::outcome::Outcome;

/// Below this, the duration of an execution is lost in the jitter of the network.
const MIN_EXECUTION_TIME: Duration = Duration::from_millis(10);

/// Runs the `hang-up` check: disconnects halfway through a request, retries it, and expects one
/// execution. `is_detached` is `None` if the request's rule is unknown.
pub async fn hang_up(
    session: &mut Session,
    baseline: &Baseline,
    abandoned: &Step,
    retry: &Step,
    is_detached: Option<bool>,
) -> Outcome {
    if !baseline.accepts_new_keys {
        return Outcome::not_testable("needs a new key that gets a result");
    }
    if baseline.execution_time < MIN_EXECUTION_TIME {
        return Outcome::not_testable("the service responds too fast to hang up on it");
    }

    let first = session
        .send(abandoned, Timing::HangUp(baseline.execution_time / 2))
        .await;
    if !matches!(first.response, Err(NoResponse::HungUp)) {
        return answered_before_hang_up(session, &first).await;
    }

    // The server must notice the hang-up before the retry comes.
    sleep(baseline.execution_time).await;
    let runs_before_retry = session.count_new_runs(0).await;
    if let Some(runs @ 2..) = runs_before_retry {
        return ran_repeatedly(runs, &first);
    }

    // If the first request has not been counted yet, one execution is still to be expected.
    let uncounted_runs = u64::from(runs_before_retry == Some(0));
    let (retry, runs_after_retry) = session
        .send_retries(retry, retry.times, uncounted_runs, invites_retry)
        .await;
    let counted = runs_before_retry
        .zip(runs_after_retry)
        .map(|(before, after)| before.saturating_add(after));
    classify_retry(
        &session.evidence,
        [&first, &retry],
        runs_before_retry,
        counted,
        is_detached,
    )
}

/// Classifies a request that ended before its client could hang up.
async fn answered_before_hang_up(session: &mut Session, first: &Exchange) -> Outcome {
    let expected_runs = u64::from(first.result().is_some());
    if let Some(runs @ 2..) = session.count_runs_after(first, expected_runs).await {
        return ran_repeatedly(runs, first);
    }

    Outcome::not_testable(format!(
        "the request got {} before the hang-up",
        first.answer_in_words()
    ))
}

/// Classifies the retry after a hang-up. `proof` is the abandoned request and the retry, and
/// `counted` the executions of both.
fn classify_retry(
    evidence: &Evidence,
    proof: [&Exchange; 2],
    runs_before_retry: Option<u64>,
    counted: Option<u64>,
    is_detached: Option<bool>,
) -> Outcome {
    let [_, retry] = proof;

    if let Some(runs @ 2..) = counted {
        return Outcome::double_execution(
            format!("the request and its retry ran {runs} times"),
            causes::RELEASED,
            &proof,
        );
    }

    let has_result = retry.result().is_some();
    let is_marked = retry.result().and_then(|result| evidence.is_marked(result)) == Some(true);
    let first_may_not_have_run = runs_before_retry == Some(0) && !is_marked;
    if first_may_not_have_run && (has_result || counted == Some(0)) {
        return Outcome::not_testable("the request was not seen to run before its retry")
            .showing(&proof);
    }

    if has_result {
        if counted == Some(1) || is_marked {
            return Outcome::pass("the retry got the result, and the request ran once");
        }
        let detail = "the retry got a result without a replay marker; only --count can tell whether the request had run before";
        return Outcome::not_testable(detail).showing(&proof);
    }

    without_result(retry, is_detached, &proof)
}

/// Classifies a retry after a hang-up that got no result, and was not seen to run again.
fn without_result(retry: &Exchange, is_detached: Option<bool>, proof: &[&Exchange]) -> Outcome {
    let is_failed = |response: &Response| {
        response.status == StatusCode::FAILED_DEPENDENCY
            || response.filter_refusal() == Some("failed")
    };
    if retry.response_is(is_failed) {
        let detail = format!(
            "the retry is refused with {}, so nothing runs twice",
            retry.answer_in_words()
        );
        return match is_detached {
            Some(true) => Outcome::fail(format!("{detail}, but a detached rule promises the result"), causes::OTHER_RULE, proof),
            Some(false) => Outcome::pass(detail),
            None => Outcome::weak_pass(detail).noting(
                "That is safe, but the client gets no result: the outcome is unknown to the proxy. With detached execution, \
                 the request finishes and the retry gets its response. This counts against --strict.",
            ),
        };
    }

    if retry.response_is(Response::rejects_request) {
        return Outcome::fail(
            format!("the retry got {}, not the result", retry.answer_in_words()),
            causes::NO_RESULT,
            proof,
        );
    }

    Outcome::inconclusive(retry)
}

/// Whether a client would try again after this response: while the request is in flight, or after a
/// 5xx that is not final. Some servers have freed the key by then.
fn invites_retry(response: &Response) -> bool {
    let is_final = response.filter_refusal() == Some("failed") || response.rejects_request();
    response.is_in_flight() || (response.effective_status().is_server_error() && !is_final)
}

fn ran_repeatedly(runs: u64, exchange: &Exchange) -> Outcome {
    Outcome::double_execution(
        format!("one request ran {runs} times"),
        causes::PROXY_RETRIES,
        &[exchange],
    )
}

/// Runs the `race` check: sends copies of one request at once, and expects one execution. It passes
/// only if some of them are seen to overlap with that execution.
pub async fn race(session: &mut Session, baseline: &Baseline, step: &Step) -> Outcome {
    let mut exchanges = send_together(session, step).await;
    sort_winner_first(&mut exchanges, &session.evidence);
    let Some((winner, duplicates)) = exchanges.split_first() else {
        return Outcome::not_testable("no request was sent");
    };

    let expected_runs = u64::from(winner.result().is_some());
    let counted = session.count_runs_after(winner, expected_runs).await;
    let race = Race {
        evidence: &session.evidence,
        winner,
        duplicates,
        counted,
    };

    if let Some(double_execution) = race.double_execution(step.times) {
        return double_execution;
    }
    if winner.result().is_none() {
        return Outcome::inconclusive(winner);
    }
    if let Some(unsettled) = duplicates
        .iter()
        .find(|duplicate| !race.is_settled(duplicate))
    {
        return Outcome::without_evidence(unsettled).showing(&[unsettled]);
    }

    let overlapping = duplicates
        .iter()
        .filter(|duplicate| race.overlaps(duplicate, baseline.execution_time))
        .count();
    if overlapping == 0 {
        return Outcome::not_testable(
            "the requests were not seen to overlap: the service responds too fast",
        );
    }

    Outcome::pass(format!(
        "{} requests at once ran once; {overlapping} overlapped with the execution",
        step.times
    ))
}

/// Sends all copies of a request at the same moment, and waits for their responses.
async fn send_together(session: &mut Session, step: &Step) -> Vec<Exchange> {
    let together = Timing::Together(Arc::new(Barrier::new(step.times)));
    let requests: JoinSet<_> = (0..step.times)
        .map(|_| exchange::send(step.clone(), together.clone()))
        .collect();
    session.requests_sent += step.times;
    requests.join_all().await
}

/// Sorts the request that ran to the front: the earliest result that is not marked as a replay.
fn sort_winner_first(exchanges: &mut [Exchange], evidence: &Evidence) {
    exchanges.sort_by_key(|exchange| match exchange.result() {
        Some(result) => (false, evidence.is_marked(result), Some(result.arrived)),
        None => (true, None, None),
    });
}

/// The exchanges of a finished race.
struct Race<'a> {
    evidence: &'a Evidence,
    /// The request that is taken to have run.
    winner: &'a Exchange,
    duplicates: &'a [Exchange],
    /// The executions that `--count` saw, including the winner's.
    counted: Option<u64>,
}

impl Race<'_> {
    /// The executions that `--count` saw beyond the winner's.
    fn extra_runs(&self) -> Option<u64> {
        self.counted.map(|runs| runs.saturating_sub(1))
    }

    /// Where a duplicate's result comes from. `None` if it or the winner has no result.
    fn origin(&self, duplicate: &Exchange, extra_runs: Option<u64>) -> Option<ResultSource> {
        let earlier = self.winner.result()?;
        let later = duplicate.result()?;
        Some(self.evidence.origin(earlier, later, extra_runs))
    }

    /// The outcome of the race, if a duplicate is seen to have run too.
    fn double_execution(&self, requests: usize) -> Option<Outcome> {
        // A count above zero doesn't tell which of the duplicates ran.
        let runs_of_each = self.extra_runs().filter(|runs| *runs == 0);
        let rerun = self.duplicates.iter().find(|duplicate| {
            matches!(
                self.origin(duplicate, runs_of_each),
                Some(ResultSource::OtherExecution(_))
            )
        });
        let has_count_risen = self.extra_runs() > Some(0);
        if rerun.is_none() && !has_count_risen {
            return None;
        }

        let runs = match self.counted {
            Some(runs @ 2..) => format!("{runs} times"),
            _ => "more than once".to_owned(),
        };
        let mut proof = vec![self.winner];
        proof.extend(rerun.or(self.duplicates.first()));
        Some(Outcome::double_execution(
            format!("{requests} requests with one key ran {runs}"),
            causes::NOT_ATOMIC,
            &proof,
        ))
    }

    /// Whether a duplicate is known not to have run. One that ended in an error may have, unless
    /// the count says otherwise.
    fn is_settled(&self, duplicate: &Exchange) -> bool {
        duplicate.response_is(Response::is_in_flight)
            || self.origin(duplicate, self.extra_runs()) == Some(ResultSource::SameExecution)
            || (self.counted.is_some() && duplicate.response.is_ok())
    }

    /// Whether a duplicate is seen to have arrived while the winner ran.
    fn overlaps(&self, duplicate: &Exchange, execution_time: Duration) -> bool {
        if duplicate.response_is(Response::is_in_flight) {
            return true;
        }
        let Some(result) = self.winner.result() else {
            return false;
        };

        // A duplicate that got a result overlapped only if it was sent well within the execution.
        let apart = duplicate.sent.max(self.winner.sent) - duplicate.sent.min(self.winner.sent);
        duplicate.result().is_some()
            && execution_time >= MIN_EXECUTION_TIME
            && apart < execution_time / 2
            && duplicate.sent < result.arrived
    }
}

/// Runs the `server-error` check: sends a request that fails, and expects one execution. It needs
/// `--count`, since a proxy's own retries are invisible to the client.
pub async fn server_error(session: &mut Session, step: &Step) -> Outcome {
    if session.counter.is_none() {
        return Outcome::not_testable("--count does not work");
    }

    let exchange = session.send(step, Timing::Plain).await;
    let counted = session.count_runs_after(&exchange, 1).await;
    let answer = exchange.answer_in_words();

    match counted {
        Some(runs @ 2..) => Outcome::double_execution(
            format!("one failing request ran {runs} times"),
            causes::PROXY_RETRIES,
            &[&exchange],
        ),
        Some(_)
            if exchange.response_is(|response| response.effective_status().is_server_error()) =>
        {
            Outcome::pass(format!("a request that fails with {answer} ran once"))
        }
        Some(_) => Outcome::not_testable(format!("the failing request got {answer}, not a 5xx"))
            .showing(&[&exchange]),
        None => {
            Outcome::not_testable("--count did not count the failing request").showing(&[&exchange])
        }
    }
}
