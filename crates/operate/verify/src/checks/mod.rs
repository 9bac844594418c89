//! Runs the checks of a plan in order, and stops when it is unsafe or useless to go on.

mod causes;
mod faults;
mod refusals;
mod replay;
mod session;
mod sharing;

use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::replay::FirstChecks;
use self::session::{Baseline, Session};
use crate::check::Check;
use crate::counter::Counter;
use crate::evidence::{Distinct, Evidence};
use crate::outcome::{Checked, Findings, Outcome, Verdict};
use crate::plan::{Plan, Task};
use crate::progress::Progress;

const ONLY_MARKER: &str = "Only the replay marker was used. It is the server's own word: it can't show that the service ran \
    behind a marked response, after a hang-up, or by a proxy's own retry. --distinct or --count shows more.";

/// The ways to tell an execution from a replay that the user has named.
pub struct ExecutionDetectors {
    pub distinct: Option<Distinct>,
    pub counter: Option<Counter>,
    pub markers: Vec<String>,
}

/// Runs the checks of the plan in order. Nothing more is sent after a double execution, or if the
/// first retry is not seen to be replayed. Fails only if `--count` can't be read at the start.
pub async fn run(
    plan: &Plan,
    detectors: ExecutionDetectors,
    timeout: Duration,
    progress: &mut dyn FnMut(Progress),
) -> Result<Findings, String> {
    let evidence = Evidence {
        distinct: detectors.distinct,
        marker: None,
    };
    let mut session = Session {
        evidence,
        counter: detectors.counter,
        timeout,
        notes: Vec::new(),
        requests_sent: 0,
        repeated_run: None,
    };

    start_counter(&mut session).await?;

    let first_checks = replay::run_first_checks(&mut session, plan, &detectors.markers);
    let (first_checks, took) = timed(Check::Retry, progress, first_checks).await;
    let FirstChecks {
        retry,
        new_key,
        baseline,
    } = first_checks;
    let is_unreachable = retry
        .exchanges
        .first()
        .is_some_and(|first| first.response.is_err());

    let mut checks = vec![Checked {
        check: Check::Retry,
        outcome: retry,
        took,
    }];
    let outcome = new_key.unwrap_or_else(|| not_sent(&checks));
    checks.push(Checked {
        check: Check::NewKey,
        outcome,
        took: Duration::ZERO,
    });

    for (check, task) in &plan.later {
        let (outcome, took) = if let Some(baseline) = &baseline
            && !has_double_execution(&checks)
        {
            let work = perform(&mut session, baseline, *check, task);
            timed(*check, progress, work).await
        } else if let Task::Nothing(outcome) = task {
            (outcome.clone(), Duration::ZERO)
        } else {
            (not_sent(&checks), Duration::ZERO)
        };
        checks.push(Checked {
            check: *check,
            outcome,
            took,
        });
    }

    Ok(into_findings(session, checks, is_unreachable))
}

/// Takes the first reading of `--count`, and gives the counter up if it is not steady.
async fn start_counter(session: &mut Session) -> Result<(), String> {
    if let Some(counter) = &mut session.counter {
        counter
            .take_first_reading()
            .await
            .map_err(|why| format!("--count: {why}. Nothing was sent to the service"))?;
        if let Err(why) = counter.check_is_steady().await {
            session.give_up_counter(&why);
        }
    }

    Ok(())
}

fn into_findings(session: Session, checks: Vec<Checked>, is_unreachable: bool) -> Findings {
    let Session {
        evidence,
        counter,
        mut notes,
        requests_sent,
        ..
    } = session;

    let kinds = [
        ("distinct", evidence.distinct.is_some()),
        ("count", counter.is_some()),
        ("marker", evidence.marker.is_some()),
    ];
    let evidence: Vec<_> = kinds
        .into_iter()
        .filter_map(|(name, is_used)| is_used.then_some(name))
        .collect();
    if evidence == ["marker"] {
        notes.push(ONLY_MARKER.to_owned());
    }

    Findings {
        checks,
        evidence,
        notes,
        requests_sent,
        is_unreachable,
    }
}

fn has_double_execution(checks: &[Checked]) -> bool {
    checks
        .iter()
        .any(|checked| checked.outcome.is_double_execution)
}

/// The outcome of a check that is left out because of the `earlier` ones.
fn not_sent(earlier: &[Checked]) -> Outcome {
    if has_double_execution(earlier) {
        Outcome::skipped("stopped at the first double execution")
    } else if earlier
        .iter()
        .any(|checked| checked.outcome.verdict == Verdict::Fail)
    {
        Outcome::skipped("stopped, since a retry is not replayed")
    } else {
        Outcome::not_testable("needs a retry that is seen to be replayed")
    }
}

/// Runs one of the checks after `retry` and `new-key`. If one of its requests was counted more than
/// once, that overrules the check's own outcome.
async fn perform(session: &mut Session, baseline: &Baseline, check: Check, task: &Task) -> Outcome {
    let outcome = match task {
        Task::Mismatch { changed, control } => {
            let cause = if check == Check::OtherBody {
                causes::BODY_IGNORED
            } else {
                causes::QUERY_IGNORED
            };
            refusals::mismatch(session, baseline, changed, control, cause).await
        }
        Task::Replayed(step) => replay::ignored_change(session, baseline, step).await,
        Task::MissingKey(step) => refusals::missing_key(session, baseline, step).await,
        Task::MalformedKey(step) => refusals::malformed_key(session, baseline, step).await,
        Task::OtherCaller { step, non_random } => {
            sharing::other_caller(session, baseline, step, non_random.as_deref()).await
        }
        Task::SecondProxy(steps) => sharing::second_proxy(session, baseline, steps).await,
        Task::HangUp {
            abandoned,
            retry,
            is_detached,
        } => faults::hang_up(session, baseline, abandoned, retry, *is_detached).await,
        Task::Race(step) => faults::race(session, baseline, step).await,
        Task::ServerError(step) => faults::server_error(session, step).await,
        Task::Nothing(outcome) => outcome.clone(),
    };

    match session.repeated_run.take() {
        Some(repeated) if !outcome.is_double_execution => repeated,
        _ => outcome,
    }
}

/// Awaits a check, and reports progress meanwhile.
async fn timed<T>(
    check: Check,
    progress: &mut dyn FnMut(Progress),
    work: impl Future<Output = T>,
) -> (T, Duration) {
    let began = Instant::now();
    let mut work = std::pin::pin!(work);

    loop {
        tokio::select! {
            result = &mut work => {
                progress(Progress::Ended);
                return (result, began.elapsed());
            }
            () = sleep(Duration::from_millis(100)) => {
                progress(Progress::Running { check, elapsed: began.elapsed() });
            }
        }
    }
}
