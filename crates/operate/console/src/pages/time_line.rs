//! What has happened to a record, and what is still ahead of it.

use idempotency::record::Reason;
use idempotency_records::record::{Found, Resolved, State};
use idempotency_records::time::millis;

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

impl Event {
    fn at(at_ms: u64, now_ms: u64, title: &str, text: &str) -> Self {
        Self {
            time: Some(time(&at_ms)),
            is_ahead: at_ms > now_ms,
            ..Self::untimed(title, text)
        }
    }

    fn untimed(title: &str, text: &str) -> Self {
        Self {
            time: None,
            title: title.to_owned(),
            text: text.to_owned(),
            is_ahead: false,
        }
    }
}

/// Builds the record's time line, from its claim to its expiry.
pub fn events(found: &Found) -> Vec<Event> {
    let now_ms = found.created_ms.saturating_add(millis(found.age));
    let mut events = vec![claim_event(found, now_ms)];

    match (&found.state, &found.resolved) {
        (State::Unreadable { why }, _) => return vec![Event::untimed("Unreadable", why.as_str())],
        (State::Shadow { would_be }, _) => {
            let text = format!(
                "Under an enforced rule, its state would be: {}.",
                would_be.words()
            );
            events.push(Event::untimed("Shadow mode", &text));
            return events;
        }
        (State::InFlight { remaining }, _) => {
            let lease_end = now_ms.saturating_add(millis(*remaining));
            let text = "Its Envoy renews it while the request runs.";
            events.push(Event::at(lease_end, now_ms, "The lease ends", text));
        }
        (State::Abandoned { since }, _) => {
            let lease_end = now_ms.saturating_sub(millis(*since));
            let text = format!("{ABANDONED} The request may have taken effect.");
            events.push(Event::at(lease_end, now_ms, "Abandoned", &text));
        }
        (State::Failed { reason }, _) => {
            let text = format!("{} The request may have taken effect.", cause(*reason));
            events.push(Event::untimed("Failed", &text));
        }
        (State::Completed, None) => {
            events.push(Event::untimed("Completed", "The service has responded."));
        }
        (State::Completed, Some(resolved)) => {
            let text = before_resolution(&resolved.from);
            events.push(Event::untimed("Outcome unknown", &text));
            events.push(resolution_event(resolved));
        }
    }

    if let Some(left) = found.expires_in {
        let expiry = now_ms.saturating_add(millis(left));
        let then = if found.state.is_forgotten() {
            "is refused again, because the key is too old"
        } else {
            "runs"
        };
        let text = format!(
            "In {}. After that, a request with this key {then}.",
            duration(&left)
        );
        events.push(Event::at(expiry, now_ms, "Expires", &text));
    }
    events
}

fn claim_event(found: &Found, now_ms: u64) -> Event {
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
    Event::at(found.created_ms, now_ms, "Claimed", &text)
}

fn resolution_event(resolved: &Resolved) -> Event {
    let by = if resolved.by.is_empty() {
        "an operator"
    } else {
        &resolved.by
    };
    Event {
        time: Some(time(&resolved.at_ms)),
        title: format!("Resolved by {by}"),
        text: resolved.note.clone(),
        is_ahead: false,
    }
}

/// Explains why the outcome was unknown before a resolution. `from` is the earlier state, as
/// `State::words` puts it.
fn before_resolution(from: &str) -> String {
    let is_meant = |reason: &Reason| State::Failed { reason: *reason }.words() == from;
    match Reason::ALL.into_iter().find(is_meant) {
        Some(reason) => cause(reason).to_owned(),
        None if from == "abandoned" => ABANDONED.to_owned(),
        None => format!("Its state was: {from}."),
    }
}
