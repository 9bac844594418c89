//! What the next retry of a record's request will get.

use idempotency::config::{InFlight, Mode, OnAbandoned, Rule};
use idempotency::response::outcome::ClaimEnd;
use idempotency::response::refusal::Problem;
use idempotency_records::record::{Found, State};

use super::response::{Open, Stored};
use super::words::duration;

/// Describes what the next retry gets. Without the record's rule, this assumes the default
/// settings.
pub fn describe(found: &Found, response: Option<&Stored>, rule: Option<&Rule>) -> String {
    if !found.state.is_shadow() && rule.is_some_and(|rule| rule.mode != Mode::Enforce) {
        return "It runs, because its rule is not enforced.".to_owned();
    }

    match &found.state {
        State::InFlight { .. } => retry_in_flight(rule),
        State::Abandoned { .. } => retry_abandoned(found, rule),
        State::Failed { reason } => refusal(Problem::Failed { reason: *reason }, 424, rule),
        State::Completed if found.response_pending.is_some() => retry_in_flight(rule),
        State::Completed => retry_completed(response, rule),
        State::Unreadable { .. } => refusal(Problem::StoreUnavailable, 503, rule),
        State::Shadow { .. } => {
            "This record has no effect on it, because shadow mode has made the record.".to_owned()
        }
    }
}

fn retry_in_flight(rule: Option<&Rule>) -> String {
    match rule {
        Some(rule) if rule.in_flight == InFlight::Wait => {
            format!(
                "It waits for the response for up to {}.",
                duration(&rule.wait_timeout)
            )
        }
        _ => refusal(Problem::InFlight { retry_after: 0 }, 409, rule),
    }
}

fn retry_abandoned(found: &Found, rule: Option<&Rule>) -> String {
    let Some(rule) = rule else {
        return "With on_abandoned: takeover it runs again. With retain, the default, it gets 424 abandoned.".to_owned();
    };
    if rule.on_abandoned == OnAbandoned::Retain {
        return refusal(Problem::Abandoned, 424, Some(rule));
    }

    // In a cluster, or after an outage, the previous owner first gets a few seconds to renew its
    // lease.
    let attempt = found.attempt.saturating_add(1);
    format!(
        "It runs again, as attempt {attempt}. For a few seconds, it may first be treated as a duplicate."
    )
}

fn retry_completed(response: Option<&Stored>, rule: Option<&Rule>) -> String {
    match response {
        Some(Stored::Open(open)) if open.is_replayed => replay(open),
        Some(Stored::Open(open)) => {
            let problem = Problem::ResponseNotKept {
                status: open.status,
                headers: Vec::new(),
                end: ClaimEnd::Complete,
            };
            refusal(problem, 409, rule)
        }
        Some(Stored::Sealed { status, .. }) => format!(
            "It does not run. It gets the stored response with status {status}, if that was kept and Envoy has its key."
        ),
        Some(Stored::Unreadable { .. }) | None => refusal(Problem::StoreUnavailable, 503, rule),
    }
}

fn replay(open: &Open) -> String {
    match &open.grpc_status {
        Some(status) => {
            format!("It gets the stored response with gRPC status {status}, and does not run.")
        }
        None => format!(
            "It gets the stored response with status {}, and does not run.",
            open.status
        ),
    }
}

/// Describes a refusal of the retry. `default_status` is used if the rule is not known.
fn refusal(problem: Problem, default_status: u16, rule: Option<&Rule>) -> String {
    let status = rule.map_or(default_status, |rule| {
        problem.status(&rule.refusals.statuses)
    });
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
}
