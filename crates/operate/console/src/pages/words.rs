//! Formats states, times and numbers for the pages.

use std::time::Duration;

use idempotency::record::Reason;
pub use idempotency_records::plain::text as visible;
use idempotency_records::record::State;
use idempotency_records::time::{moment, span};

use crate::survey::Shortlist;

pub const SHORT_ID_LEN: usize = 8;

/// The short ID by which the access log names a record.
pub fn short(record_id: &str) -> &str {
    record_id.get(..SHORT_ID_LEN).unwrap_or(record_id)
}

pub fn state(word: &str) -> &str {
    if word == "in_flight" { "running" } else { word }
}

/// The reason of a failure, with the service's status.
pub fn reason(state: &State) -> String {
    let State::Failed { reason } = state else {
        return String::new();
    };
    match state.status() {
        Some(status) => format!("status {status}"),
        None => reason.as_str().to_owned(),
    }
}

/// Such as `1 record` or `1,000 records`.
pub fn records(count: &u64) -> String {
    format!(
        "{} record{}",
        number(count),
        if *count == 1 { "" } else { "s" }
    )
}

/// The number of records on all pages of a list.
pub fn count(list: &Shortlist) -> String {
    records(&list.count())
}

pub const fn cause(reason: Reason) -> &'static str {
    match reason {
        Reason::Status(_) => "The service responded with an error.",
        Reason::Timeout => "The service did not respond in time.",
        Reason::Reset => "The connection to the service was lost.",
        Reason::Truncated => "The response of the service was incomplete.",
        Reason::ClientGone => {
            "The client disconnected or cancelled before the service had responded."
        }
        Reason::Intermediary => "Another proxy in front of the service lost the request.",
        Reason::Replaced => "Another filter replaced the response of the service.",
        Reason::Redirected => "The request was lost in an internal redirect.",
        Reason::Forgotten => {
            "The key is older than the store's memory, so the request may have run before."
        }
    }
}

/// Such as `2026-12-24 18:00:00 UTC`.
pub fn time(at_ms: &u64) -> String {
    let exact = moment(*at_ms).replace('T', " ");
    format!("{} UTC", exact.split('.').next().unwrap_or_default())
}

/// The two largest units of a duration, such as `2 days 3h`.
pub fn duration(duration: &Duration) -> String {
    let exact = span(*duration);
    let largest: Vec<&str> = exact.split(' ').take(2).collect();

    let mut text = largest.join(" ");
    for unit in ["day", "month", "year"] {
        text = text.replace(unit, &format!(" {unit}"));
    }
    text
}

/// With a comma between thousands.
pub fn number(number: &u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", self::number(&thousands), number % 1000),
    }
}
