//! What has happened to a record, and what its next retry will get.

use idempotency::config::{InFlight, Mode, OnAbandoned, Rule};
use idempotency::record::Reason;
use idempotency::response::outcome::ClaimEnd;
use idempotency::response::refusal::Problem;
use idempotency_records::record::{Found, State};
use idempotency_records::time::millis;

use super::response::{Open, Stored};
use super::words::{cause, duration, time};

const ABANDONED: &str = "The lease ended without an outcome.";

/// An entry of a record's time line.
pub struct Event {
    /// `None` if the record doesn't keep the time.
    pub time: Option<String>,
    pub title: String,
    pub text: String,
    pub is_ahead: bool,
}

pub fn time_line(found: &Found) -> Vec<Event> {
    let now = found.created_ms.saturating_add(millis(found.age));
    let event = |at_ms: Option<u64>, title: &str, text: &str| Event {
        time: at_ms.as_ref().map(time),
        title: title.to_owned(),
        text: text.to_owned(),
        is_ahead: at_ms.is_some_and(|at_ms| at_ms > now),
    };
    let claimed = || {
        let earlier = if found.attempt > 1 {
            " An earlier attempt may have run, too."
        } else {
            ""
        };
        let text = format!(
            "Attempt {} began {} ago.{earlier}",
            found.attempt,
            duration(&found.age)
        );
        event(Some(found.created_ms), "Claimed", &text)
    };
    let ahead = |left| Some(now.saturating_add(millis(left)));
    let mut events = match (&found.state, &found.resolved) {
        (State::Unreadable { why }, _) => return vec![event(None, "Unreadable", why)],
        (State::InFlight { remaining }, _) => {
            vec![
                claimed(),
                event(
                    ahead(*remaining),
                    "The lease ends",
                    "Its Envoy renews it while the request runs.",
                ),
            ]
        }
        (State::Abandoned { since }, _) => {
            let text = format!("{ABANDONED} The request may have taken effect.");
            vec![
                claimed(),
                event(Some(now.saturating_sub(millis(*since))), "Abandoned", &text),
            ]
        }
        (State::Failed { reason }, _) => {
            vec![
                claimed(),
                event(
                    None,
                    "Failed",
                    &format!("{} The request may have taken effect.", cause(*reason)),
                ),
            ]
        }
        (State::Completed, None) => vec![
            claimed(),
            event(None, "Completed", "The service has responded."),
        ],
        (State::Completed, Some(resolved)) => {
            let by = if resolved.by.is_empty() {
                "an operator"
            } else {
                &resolved.by
            };
            let resolution = event(
                Some(resolved.at_ms),
                &format!("Resolved by {by}"),
                &resolved.note,
            );
            vec![
                claimed(),
                event(None, "Outcome unknown", &before_resolution(&resolved.from)),
                Event {
                    is_ahead: false,
                    ..resolution
                },
            ]
        }
    };
    let expiry = |left| {
        event(
            ahead(left),
            "Expires",
            &format!(
                "In {}. After that, a request with this key runs.",
                duration(&left)
            ),
        )
    };
    events.extend(found.expires_in.map(expiry));
    events
}

/// `from` has the words of a state.
fn before_resolution(from: &str) -> String {
    let is_meant = |reason: &Reason| State::Failed { reason: *reason }.words() == from;
    match Reason::ALL.into_iter().find(is_meant) {
        Some(reason) => cause(reason).to_owned(),
        None if from == "abandoned" => ABANDONED.to_owned(),
        None => format!("Its state was: {from}."),
    }
}

/// Without its rule, this assumes the default settings.
pub fn next_retry(found: &Found, response: Option<&Stored>, rule: Option<&Rule>) -> String {
    let refusal = |problem: Problem, default: u16| {
        let status = rule.map_or(default, |rule| problem.status(&rule.refusals.statuses));
        let may_be_call = rule.is_some_and(|rule| rule.grpc_calls.is_some());
        let call = if may_be_call {
            format!(" (a gRPC call: {})", problem.grpc_code())
        } else {
            String::new()
        };
        format!(
            "It gets {status} {}{call}, and does not run.",
            problem.kind()
        )
    };
    let in_flight = || match rule.filter(|rule| rule.in_flight == InFlight::Wait) {
        Some(rule) => format!(
            "It waits for the response for up to {}.",
            duration(&rule.wait_timeout)
        ),
        None => refusal(Problem::InFlight { retry_after: 0 }, 409),
    };
    let replay = |open: &Open| match &open.grpc_status {
        Some(status) => {
            format!("It gets the stored response with gRPC status {status}, and does not run.")
        }
        None => format!(
            "It gets the stored response with status {}, and does not run.",
            open.status
        ),
    };
    match (&found.state, response) {
        _ if rule.is_some_and(|rule| rule.mode != Mode::Enforce) => {
            "It runs, because its rule is not enforced.".to_owned()
        }
        (State::InFlight { .. }, _) => in_flight(),
        (State::Abandoned { .. }, _) if rule.is_some_and(|rule| rule.on_abandoned == OnAbandoned::Retain) => {
            refusal(Problem::Abandoned, 424)
        }
        (State::Abandoned { .. }, _) if rule.is_none() => {
            "With on_abandoned: takeover it runs again. With retain, the default of detached rules, it gets 424 abandoned.".to_owned()
        }
        (State::Abandoned { .. }, _) => {
            // In a cluster, or after an outage, the owner first gets a grace.
            let attempt = found.attempt.saturating_add(1);
            format!(
                "It runs again, as attempt {attempt}. For a few seconds, it may first be treated as a duplicate."
            )
        }
        (State::Failed { reason }, _) => refusal(Problem::Failed { reason: *reason }, 424),
        (State::Completed, _) if found.response_pending.is_some() => in_flight(),
        (State::Completed, Some(Stored::Open(open))) if open.is_replayed => replay(open),
        (State::Completed, Some(Stored::Open(open))) => refusal(
            Problem::ResponseNotKept { status: open.status, headers: Vec::new(), end: ClaimEnd::Complete },
            409,
        ),
        (State::Completed, Some(Stored::Sealed { status, .. })) => {
            format!(
                "It does not run. It gets the stored response with status {status}, if that was kept and Envoy has its key."
            )
        }
        (State::Completed, Some(Stored::Unreadable { .. }) | None) | (State::Unreadable { .. }, _) => {
            refusal(Problem::StoreUnavailable, 503)
        }
    }
}
