//! Formats a record as text or JSON. The body is shown only on request.

use std::fmt::Write as _;
use std::time::Duration;

use idempotency::record::compression::inflated;
use idempotency::record::encryption::sealed_with;
use idempotency_records::plain;
use idempotency_records::record::{Found, Resolved, State};
use idempotency_records::show_response::{self, text};
use idempotency_records::time::{millis, moment, span};
use serde_json::{Value, json};

use crate::output::{DIM, ERROR, GOOD, Output, STRONG, WARNING};

/// Prints JSON that has records in it, indented.
pub fn print_json(output: &Output, json: &Value) {
    output.print(&plain::json(&format!("{json:#}\n")));
}

pub fn print_json_line(output: &Output, json: &Value) {
    output.print(&plain::json(&format!("{json}\n")));
}

/// Formats a record as the JSON described in docs/reference/records.md.
pub fn to_json(found: &Found, show_body: bool) -> Value {
    let (lease, reason) = match &found.state {
        State::InFlight { remaining } => (json!(millis(*remaining)), None),
        State::Abandoned { since } => (json!(0_i64.saturating_sub_unsigned(millis(*since))), None),
        State::Failed { reason } => (Value::Null, Some(reason.as_str())),
        State::Unreadable { why } => (Value::Null, Some(why.as_str())),
        State::Completed => (Value::Null, None),
    };
    let mut json = json!({
        "redis_key": found.redis_key,
        "state": found.state.word(),
        "owner": found.owner,
        "attempt": found.attempt,
        "created_ms": found.created_ms,
        "age_ms": millis(found.age),
        "lease_remaining_ms": lease,
        "response_pending_ms": found.response_pending.map(millis),
        "reason": reason,
        "status": found.state.status(),
        "expires_in_ms": found.expires_in.map(millis),
        "fingerprint": found.fingerprint,
        "fingerprint_version": found.fingerprint_version,
        "format": found.format,
        "rule": named(&found.rule),
        "trace_id": named(&found.trace),
        "request_id": named(&found.request),
        "labels": found.labels.values,
        "labels_sealed_with": found.labels.sealed_with(),
        "resolved": found.resolved.as_ref().map(|Resolved { at_ms, from, by, note }| {
            json!({ "at_ms": at_ms, "from": from, "by": by, "note": note })
        }),
    });
    if let (Some(response), Some(object)) = (&found.response, json.as_object_mut()) {
        object.insert(
            "response".to_owned(),
            show_response::to_json(response, show_body),
        );
    }
    json
}

/// Maps an empty field to `null`.
fn named(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

pub fn to_text(found: &Found, show_body: bool) -> String {
    let mut out = format!("{STRONG}{}{STRONG:#}\n", found.redis_key);
    let mut line = |name: &str, value: &str| {
        let _ = writeln!(out, "  {DIM}{name:<12}{DIM:#} {value}");
    };
    line("state", &state(&found.state));
    for (name, value) in [
        ("rule", &found.rule),
        ("trace", &found.trace),
        ("request", &found.request),
    ] {
        if !value.is_empty() {
            line(name, &plain::text(value));
        }
    }
    for (index, label) in labels(found).iter().enumerate() {
        line(if index == 0 { "labels" } else { "" }, label);
    }
    if !found.owner.is_empty() {
        line("attempt", &found.attempt.to_string());
        line("owner", &found.owner);
        line(
            "claimed",
            &format!("{}, {} ago", moment(found.created_ms), span(found.age)),
        );
    }
    match &found.state {
        State::InFlight { remaining } => {
            line("lease", &format!("holds for {} more", span(*remaining)))
        }
        State::Abandoned { since } => line("lease", &format!("ended {} ago", span(*since))),
        State::Completed | State::Failed { .. } | State::Unreadable { .. } => {}
    }
    line(
        "expires",
        &found
            .expires_in
            .map_or_else(|| "never".to_owned(), |left| format!("in {}", span(left))),
    );
    if !found.fingerprint.is_empty() {
        line(
            "fingerprint",
            &format!(
                "{} (version {})",
                found.fingerprint, found.fingerprint_version
            ),
        );
    }
    if !found.format.is_empty() {
        line("format", &found.format);
    }
    if let Some(Resolved {
        at_ms,
        from,
        by,
        note,
    }) = &found.resolved
    {
        let by = if by.is_empty() { "an operator" } else { by };
        line(
            "resolved",
            &format!(
                "{} by {}; it was: {from}",
                moment(*at_ms),
                text(by.as_bytes())
            ),
        );
        if !note.is_empty() {
            line("note", &text(note.as_bytes()));
        }
    }
    if let Some(response) = &found.response {
        let inflated = inflated(response);
        match show_response::decode(&inflated) {
            Ok(response) if let Some(left) = found.response_pending => {
                let (status, left, store) = (response.status, span(left), found.store.name());
                line(
                    "response",
                    &format!(
                        "{status}, still on its way to {store}: retries get 409 for up to {left}"
                    ),
                );
            }
            Ok(response) if response.seal.is_some() => {
                let key = text(sealed_with(&response).unwrap_or_default().as_bytes());
                line(
                    "response",
                    &format!(
                        "{}, encrypted with the key {key}: see --reveal",
                        response.status
                    ),
                );
            }
            Ok(response) => {
                for (name, value) in show_response::lines(&response) {
                    line(name, &value);
                }
                if show_body && let Some(body) = show_response::body(&response) {
                    let _ = writeln!(out, "\n{body}");
                }
            }
            Err(error) => line("response", &error.to_string()),
        }
    }
    out
}

/// Each label as `NAME=VALUE`, which `--find` takes, and a note if some are sealed.
fn labels(found: &Found) -> Vec<String> {
    let labels = &found.labels;
    let names = labels.shown().into_iter().map(|(name, _)| name);
    let pairs = names.flat_map(|name| {
        labels
            .texts(name)
            .into_iter()
            .map(move |value| pair(name, value))
    });
    let sealed = labels
        .sealed_with()
        .map(|id| format!("(encrypted with the key {})", plain::text(id)));
    pairs.chain(sealed).collect()
}

/// Quotes a value that could pass for several labels, or for an escape.
fn pair(name: &str, value: &str) -> String {
    if value.contains(|c: char| c.is_whitespace() || matches!(c, '"' | '\\')) {
        plain::text(&format!("{name}={}", json!(value)))
    } else {
        plain::text(&format!("{name}={value}"))
    }
}

/// A record's state in colour.
pub fn state(state: &State) -> String {
    match state {
        State::InFlight { .. } => "in flight".to_owned(),
        State::Abandoned { .. } => format!("{WARNING}abandoned{WARNING:#}"),
        State::Completed => format!("{GOOD}completed{GOOD:#}"),
        State::Failed { reason } => {
            let status = state
                .status()
                .map(|status| format!(" {status}"))
                .unwrap_or_default();
            format!("{ERROR}failed{ERROR:#} ({}{status})", reason.as_str())
        }
        State::Unreadable { why } => format!("{WARNING}unreadable{WARNING:#}: {why}"),
    }
}

/// Formats one line per record: `--redis-key -` takes the first word of a line, which no client may choose.
pub fn table(records: &[Found]) -> String {
    let width = |of: fn(&Found) -> usize| records.iter().map(of).max().unwrap_or_default();
    let (key, rule) = (
        width(|found| found.redis_key.len()),
        width(|found| found.rule.len()).max(4),
    );
    let states = width(state_width).max(5);
    let requests: Vec<String> = records.iter().map(request).collect();
    let has_requests = requests.iter().any(|request| !request.is_empty());
    let last = if has_requests {
        format!("{:<states$}  REQUEST", "STATE")
    } else {
        "STATE".to_owned()
    };
    let mut out = format!(
        "{STRONG}{:<key$}  {:>11}  {:>8}  {:>7}  {:<rule$}  {last}{STRONG:#}\n",
        format!(
            "KEY IN {}",
            records
                .first()
                .map_or("", |found| found.store.name())
                .to_uppercase()
        ),
        "CLAIMED",
        "EXPIRES",
        "ATTEMPT",
        "RULE"
    );
    for (found, request) in records.iter().zip(requests) {
        let gap = if request.is_empty() {
            0
        } else {
            states + 2 - state_width(found)
        };
        let ago = format!("{} ago", coarse(found.age));
        let expires = found.expires_in.map_or_else(|| "never".to_owned(), coarse);
        let _ = writeln!(
            out,
            "{:<key$}  {ago:>11}  {expires:>8}  {:>7}  {:<rule$}  {}{:gap$}{request}",
            found.redis_key,
            found.attempt,
            if found.rule.is_empty() {
                "-"
            } else {
                &found.rule
            },
            state(&found.state),
            ""
        );
    }
    out
}

fn state_width(found: &Found) -> usize {
    anstream::adapter::strip_str(&state(&found.state))
        .map(str::len)
        .sum()
}

/// What tells people which request it was.
fn request(found: &Found) -> String {
    let mut words = labels(found);
    words.extend(named(&found.request).map(|id| pair("request_id", id)));
    words.join(" ")
}

/// Shows only the largest unit, to keep the table narrow.
pub fn coarse(span: Duration) -> String {
    let seconds = span.as_secs();
    for (unit, length) in [("d", 86_400), ("h", 3_600), ("m", 60)] {
        if seconds >= length * 2 {
            return format!("{} {unit}", seconds / length);
        }
    }
    format!("{seconds} s")
}
