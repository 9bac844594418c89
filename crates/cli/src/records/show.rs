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

/// Prints JSON that has records in it, on one line.
pub fn print_json_line(output: &Output, json: &Value) {
    output.print(&plain::json(&format!("{json}\n")));
}

/// Formats a record as the JSON described in docs/reference/cli.md.
pub fn to_json(found: &Found, show_body: bool) -> Value {
    let (lease, reason) = match &found.state {
        State::InFlight { remaining } => (json!(millis(*remaining)), None),
        State::Abandoned { since } => (json!(0_i64.saturating_sub_unsigned(millis(*since))), None),
        State::Failed { reason } => (Value::Null, Some(reason.as_str())),
        State::Unreadable { why } => (Value::Null, Some(why.as_str())),
        State::Completed | State::Shadow { .. } => (Value::Null, None),
    };

    let mut json = json!({
        "redis_key": found.name,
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
        "rule": non_empty(&found.rule),
        "trace_id": non_empty(&found.trace),
        "request_id": non_empty(&found.request),
        "labels": found.labels.values,
        "labels_sealed_with": found.labels.sealed_with(),
        "resolved": found.resolved.as_ref().map(|Resolved { at_ms, from, by, note }| {
            json!({ "at_ms": at_ms, "from": from, "by": by, "note": note })
        }),
    });

    if let Some(response) = &found.response
        && let Some(object) = json.as_object_mut()
    {
        object.insert(
            "response".to_owned(),
            show_response::to_json(response, show_body),
        );
    }
    json
}

/// Maps an empty field to `null`.
pub fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

pub fn to_text(found: &Found, show_body: bool) -> String {
    let mut out = format!("{STRONG}{}{STRONG:#}\n", found.name);
    write_field(&mut out, "state", &state(&found.state));
    write_request(&mut out, found);
    write_claim(&mut out, found);

    if !found.fingerprint.is_empty() {
        let fingerprint = format!(
            "{} (version {})",
            found.fingerprint, found.fingerprint_version
        );
        write_field(&mut out, "fingerprint", &fingerprint);
    }
    if !found.format.is_empty() {
        write_field(&mut out, "format", &found.format);
    }

    if let Some(resolved) = &found.resolved {
        write_resolution(&mut out, resolved);
    }
    write_response(&mut out, found, show_body);
    out
}

fn write_field(out: &mut String, name: &str, value: &str) {
    let _ = writeln!(out, "  {DIM}{name:<12}{DIM:#} {value}");
}

/// Writes what identifies the request: its rule, its ids and its labels.
fn write_request(out: &mut String, found: &Found) {
    for (name, value) in [
        ("rule", &found.rule),
        ("trace", &found.trace),
        ("request", &found.request),
    ] {
        if !value.is_empty() {
            write_field(out, name, &plain::text(value));
        }
    }

    for (index, label) in labels(found).iter().enumerate() {
        write_field(out, if index == 0 { "labels" } else { "" }, label);
    }
}

/// Writes who claimed the key, and when the lease and the record end.
fn write_claim(out: &mut String, found: &Found) {
    if !found.owner.is_empty() {
        write_field(out, "attempt", &found.attempt.to_string());
        write_field(out, "owner", &found.owner);
        let claimed = format!("{}, {} ago", moment(found.created_ms), span(found.age));
        write_field(out, "claimed", &claimed);
    }

    match &found.state {
        State::InFlight { remaining } => {
            write_field(
                out,
                "lease",
                &format!("holds for {} more", span(*remaining)),
            );
        }
        State::Abandoned { since } => {
            write_field(out, "lease", &format!("ended {} ago", span(*since)))
        }
        State::Completed
        | State::Failed { .. }
        | State::Unreadable { .. }
        | State::Shadow { .. } => {}
    }

    match found.expires_in {
        Some(left) => write_field(out, "expires", &format!("in {}", span(left))),
        None => write_field(out, "expires", "never"),
    }
}

fn write_resolution(out: &mut String, resolved: &Resolved) {
    let Resolved {
        at_ms,
        from,
        by,
        note,
    } = resolved;
    let by = if by.is_empty() { "an operator" } else { by };
    let summary = format!(
        "{} by {}; it was: {from}",
        moment(*at_ms),
        text(by.as_bytes())
    );

    write_field(out, "resolved", &summary);
    if !note.is_empty() {
        write_field(out, "note", &text(note.as_bytes()));
    }
}

/// Writes the stored response, or why it can't be shown.
fn write_response(out: &mut String, found: &Found, show_body: bool) {
    let Some(stored) = &found.response else {
        return;
    };
    let inflated = inflated(stored);
    let response = match show_response::decode(&inflated) {
        Ok(response) => response,
        Err(error) => return write_field(out, "response", &error.to_string()),
    };

    let status = response.status;
    if let Some(left) = found.response_pending {
        let left = span(left);
        let store = found.store.name();
        let summary =
            format!("{status}, still on its way to {store}: retries get 409 for up to {left}");
        return write_field(out, "response", &summary);
    }
    if response.seal.is_some() {
        let key = text(sealed_with(&response).unwrap_or_default().as_bytes());
        let summary = format!("{status}, encrypted with the key {key}: see --reveal");
        return write_field(out, "response", &summary);
    }

    for (name, value) in show_response::lines(&response) {
        write_field(out, name, &value);
    }
    if show_body && let Some(body) = show_response::body(&response) {
        let _ = writeln!(out, "\n{body}");
    }
}

/// Each label as `NAME=VALUE`, which `--find` takes, and a note if some are sealed.
fn labels(found: &Found) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, _) in found.labels.shown() {
        for value in found.labels.texts(name) {
            lines.push(pair(name, value));
        }
    }

    if let Some(id) = found.labels.sealed_with() {
        lines.push(format!("(encrypted with the key {})", plain::text(id)));
    }
    lines
}

/// Formats a label as `NAME=VALUE`. It quotes a value that could pass for several labels, or for an
/// escape.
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
        State::Shadow { would_be } => {
            format!("{DIM}shadow{DIM:#} (enforced: {})", would_be.words())
        }
    }
}

/// Formats the labels and the request id, by which people recognise the request.
pub fn request(found: &Found) -> String {
    let mut words = labels(found);
    words.extend(non_empty(&found.request).map(|id| pair("request_id", id)));
    words.join(" ")
}

/// Formats a duration in a single unit, to keep the table narrow: the largest that fits twice. It
/// rounds down, so that nobody counts on more time than a record has.
pub fn coarse(span: Duration) -> String {
    let seconds = span.as_secs();
    for (unit, length) in [("d", 86_400), ("h", 3_600), ("m", 60)] {
        if seconds >= length * 2 {
            return format!("{} {unit}", seconds / length);
        }
    }
    format!("{seconds} s")
}
