//! Warnings about a valid configuration.

use std::time::Duration;

use super::fingerprint::BodyPart;
use super::key_source::KeyPart;
use super::reader::field::Field;
use super::reader::problem::{ConfigWarning, Problems};
use super::reader::value::{SizeLimit, shown};
use super::scope::{CertificateField, Scope, ScopePart};
use super::settings::{
    Dialect, InFlight, LimitSettings, MissingKey, OnFailure, OnStoreError, ProtectSettings,
    RuleSettings, SharedSettings, StoreSettings, in_rule,
};
use super::statuses::ListedStatus;
use crate::encoding::json_pointer::Selection;
use crate::http::header_names::NEW_EACH_ATTEMPT;

/// Envoy's default request buffer size, in bytes.
const ENVOYS_BUFFER: u64 = 1024 * 1024;

/// Common field names for amounts and recipients.
const MATTERS: [&[u8]; 6] = [
    b"amount",
    b"currency",
    b"total",
    b"quantity",
    b"to",
    b"account",
];

/// Many clients time out if a request waits longer than this for the store.
const LONG_TIMEOUT: Duration = Duration::from_secs(2);

/// The warning about a `max_request_body_bytes` at `path` that needs a setting of Envoy.
#[must_use]
pub fn buffer_warning(path: &str) -> ConfigWarning {
    let message = "Envoy holds 1 MiB of a request by default: raise per_connection_buffer_limit_bytes, \
                   or request_body_buffer_limit of the route, above this value";
    ConfigWarning {
        path: path.to_owned(),
        message: message.to_owned(),
    }
}

/// What messages call the store. The store service may lead to a database.
pub(crate) const fn store_name(has_service: bool) -> &'static str {
    if has_service { "the store" } else { "Redis" }
}

pub(super) fn warn_about_redis(
    store: &StoreSettings,
    on_store_error: &Field<OnStoreError>,
    problems: &mut Problems,
) {
    let Some(redis) = store.redis.get() else {
        return;
    };
    let name = store_name(redis.service.given().is_some());
    if let Some((timeout, at)) = redis.timeout.given()
        && *timeout > LONG_TIMEOUT
    {
        problems.warn(
            at,
            format_args!(
                "above \"2s\": while {name} doesn't answer, each covered request waits that long, \
                 and so does the end of each response"
            ),
        );
    }
    if let Some((gateway, at)) = redis.gateway.given()
        && let Some(Dialect::Webdis) = gateway.dialect.get()
    {
        problems.warn(
            at,
            "Webdis does not report its version, and before 0.1.20 it can send one client another's reply: \
             run 0.1.20 or newer",
        );
    }
    if let Some((OnStoreError::Allow, at)) = on_store_error.given() {
        problems.warn(
            at,
            format_args!(
                "\"allow\" forwards requests unprotected while {name} is down, and a retry then runs again"
            ),
        );
    }
}

/// A key that encrypts nothing is being introduced or retired.
pub(super) fn warn_about_keys(
    protect: &Field<ProtectSettings>,
    rules: &[RuleSettings],
    problems: &mut Problems,
) {
    let Some((protect, at)) = protect.given() else {
        return;
    };
    let Some((keys, keys_at)) = protect.keys.given() else {
        return;
    };
    let Some((sealing, _)) = protect.seal_with.given() else {
        return problems.warn(at, "new records are not protected without seal_with");
    };
    let lives = rules.iter().flat_map(|RuleSettings { shared, .. }| {
        let extended = shared
            .control
            .get()
            .and_then(|control| control.max_ttl.value());
        [
            (shared.record_ttl.value(), "record_ttl"),
            (extended, "control.max_ttl"),
        ]
    });
    let (longest, setting) = lives.max().unwrap_or((None, "record_ttl"));
    for (index, _) in keys
        .iter()
        .enumerate()
        .filter(|(_, key)| key.id != *sealing)
    {
        problems.warn(
            &format!("{keys_at}[{index}]"),
            format_args!(
                "encrypts nothing. If it did before, keep it for {}, the longest {setting}, after the change",
                shown(longest.unwrap_or_default())
            ),
        );
    }
}

/// A timeout for waiting has no effect where no rule waits.
pub(super) fn warn_about_waiting(rules: &[RuleSettings], problems: &mut Problems) {
    let waits =
        |rule: &RuleSettings| matches!(rule.shared.in_flight.known(), Some((InFlight::Wait, _)));
    let any_waits = rules.iter().any(waits);
    for rule in rules.iter().filter(|rule| !waits(rule)) {
        if let Some((_, at)) = rule.shared.wait_timeout.given()
            && (in_rule(at) || !any_waits)
        {
            problems.warn(at, "has no effect without in_flight \"wait\"");
        }
    }
}

pub(super) fn warn_about_rule(rule: &SharedSettings, problems: &mut Problems) {
    if let Some((name, at)) = rule.header.given()
        && NEW_EACH_ATTEMPT.contains(&name.as_str())
    {
        problems.warn(
            at,
            format_args!(
                "{name} is usually new in each attempt, and every retry would then be a new key"
            ),
        );
    }
    if let (Some((timeout, at)), Some((deadline, _))) =
        (rule.body_timeout.given(), rule.body_deadline.known())
        && timeout > deadline
    {
        problems.warn(at, "has no effect above body_deadline");
    }
    if let (Some((key, _)), Some((MissingKey::Pass, _))) =
        (rule.key.known(), rule.missing_key.known())
        && let Some((sources, at)) = key.from.given()
        && sources
            .iter()
            .flat_map(|source| &source.0)
            .any(|part| matches!(part, KeyPart::Body(_) | KeyPart::Protobuf(_)))
    {
        problems.warn(
            at,
            "a key can be in the body, so each request is held until its body is complete, those without a key too",
        );
    }
    warn_about_scope(rule, problems);
    warn_about_fingerprint(rule, problems);
    if let Some((SizeLimit::Bytes(bytes), at)) = rule.max_request_body_bytes.given()
        && *bytes > ENVOYS_BUFFER
    {
        problems.warn(at, buffer_warning(at).message);
    }
    warn_about_failed_ttl(rule, problems);
    warn_about_statuses(rule, problems);
    warn_about_last_event(rule, problems);
    for (field, name) in [
        (&rule.on_failure, "on_failure"),
        (&rule.on_unknown, "on_unknown"),
    ] {
        if let Some((OnFailure::Release, at)) = field.given() {
            problems.warn(
                at,
                format_args!(
                    "{name} \"release\" lets a retry run again: a second execution must be harmless"
                ),
            );
        }
    }
}

/// A client that may retry for `record_ttl` does so above all when it got no result.
fn warn_about_failed_ttl(rule: &SharedSettings, problems: &mut Problems) {
    let keeps_failures = [&rule.on_failure, &rule.on_unknown]
        .iter()
        .any(|it| it.get() == Some(&OnFailure::Retain));
    if let (Some((record_ttl, at)), Some((failed_ttl, None))) =
        (rule.record_ttl.given(), rule.failed_ttl.known())
        && record_ttl > failed_ttl
        && keeps_failures
    {
        let (record_ttl, failed_ttl) = (shown(*record_ttl), shown(*failed_ttl));
        problems.warn(
            &format!("{}.failed_ttl", at.rsplit_once('.').map_or(at, |(parent, _)| parent)),
            format_args!(
                "not set, so a request that has failed is forgotten after {failed_ttl}, and its retry then runs again: set it \
                 to the record_ttl of \"{record_ttl}\""
            ),
        );
    }
}

fn warn_about_scope(rule: &SharedSettings, problems: &mut Problems) {
    let Some((scope, at)) = rule.scope.given() else {
        return;
    };
    let parts = match scope {
        Scope::Shared => &[][..],
        Scope::Parts(parts) => parts.as_slice(),
    };
    if parts
        .iter()
        .all(|part| matches!(part, ScopePart::Constant(_)))
    {
        problems.warn(
            at,
            "all callers share their keys: one caller can receive another's response",
        );
    }
    let keeps_refusals = |status: &ListedStatus| match status {
        ListedStatus::Class(class) => *class == 4,
        ListedStatus::Single(status) => (400..500).contains(status),
    };
    if !parts.is_empty()
        && parts
            .iter()
            .all(|part| matches!(part, ScopePart::Constant(_)))
        && rule
            .replay_statuses
            .known()
            .is_some_and(|(statuses, _)| statuses.iter().any(keeps_refusals))
    {
        problems.warn(
            at,
            "a 4xx is kept for all callers: a client that guesses a key and is refused leaves that refusal to the real request. \
             Keep only 2xx in replay_statuses",
        );
    }
    for part in parts {
        match part {
            ScopePart::Authorization => problems.warn(
                at,
                "the authorization header changes when the credential does, and a retry then runs again: \
                 prefer a stable claim, such as {\"jwt_claim\": \"sub\", \"metadata_key\": \"…\"}",
            ),
            ScopePart::Cookie(_) => problems.warn(
                at,
                "a new or rewritten session cookie is a new caller, whose retry runs again; and a replay outlives a logout, \
                 because the service doesn't see the retry",
            ),
            ScopePart::PeerCertificate(CertificateField::Sha256) => problems.warn(
                at,
                "the certificate's digest changes when it is renewed, and a retry then runs again: \
                 prefer \"uri_san\" or \"subject\"",
            ),
            ScopePart::Header(name) if NEW_EACH_ATTEMPT.contains(&name.as_str()) => {
                problems.warn(
                    at,
                    format_args!("{name} is usually new in each attempt, and a retry then runs again"),
                );
            }
            ScopePart::Header(_)
            | ScopePart::JwtClaim { .. }
            | ScopePart::PeerCertificate(CertificateField::UriSan | CertificateField::Subject)
            | ScopePart::Property(_)
            | ScopePart::Constant(_) => {}
        }
    }
}

fn warn_about_fingerprint(rule: &SharedSettings, problems: &mut Problems) {
    let Some(fingerprint) = rule.fingerprint.get() else {
        return;
    };
    let headers = fingerprint.headers.given();
    if let Some((BodyPart::Ignored, at)) = fingerprint.body.given()
        && !rule.protects_calls()
        && headers.is_none_or(|(names, _)| names.is_empty())
    {
        problems.warn(
            at,
            "requests with different bodies count as the same: \
             name content-digest and content-length in fingerprint.headers where clients send them",
        );
    }
    if let Some((BodyPart::Value(Selection::AllBut(pointers)), at)) = fingerprint.body.given() {
        for pointer in pointers
            .iter()
            .filter(|pointer| MATTERS.contains(&pointer.last_name()))
        {
            problems.warn(
                at,
                format_args!(
                    "two requests that differ in {} only would count as the same, and the second would get the first one's response",
                    pointer.as_str()
                ),
            );
        }
    }
    let Some((names, at)) = headers else { return };
    for name in names
        .iter()
        .filter(|name| NEW_EACH_ATTEMPT.contains(&name.as_str()))
    {
        problems.warn(
            at,
            format_args!(
                "{name} is usually new in each attempt, and every retry would then be a mismatch"
            ),
        );
    }
}

fn warn_about_statuses(rule: &SharedSettings, problems: &mut Problems) {
    if let Some((statuses, at)) = rule.replay_statuses.given() {
        let success = |status: &ListedStatus| match status {
            ListedStatus::Class(class) => *class == 2,
            ListedStatus::Single(status) => (200..300).contains(status),
        };
        if !statuses.iter().any(success) {
            problems.warn(
                at,
                "no status of 2xx is replayed: a retry after a success is refused, or runs again",
            );
        }
    }
    if let Some((statuses, at)) = rule.release_statuses.given() {
        for listed in statuses {
            if let ListedStatus::Single(status @ ..400) = listed {
                problems.warn(
                    at,
                    format_args!(
                        "{status} would count as not processed, and a retry then runs again"
                    ),
                );
            }
        }
    }
}

fn warn_about_last_event(rule: &SharedSettings, problems: &mut Problems) {
    if let Some((line, at)) = rule
        .event_streams
        .get()
        .and_then(|streams| streams.last_event.given())
        && !["data:", "event:", "id:", ":"]
            .iter()
            .any(|field| line.starts_with(field))
    {
        problems.warn(
            at,
            "no line of an event begins like this, so no stream would be kept: write the whole line, such as \"data: [DONE]\"",
        );
    }
}

/// Warns if a body limit exceeds the worker's whole budget.
pub(super) fn warn_about_limits(
    limits: &LimitSettings,
    rules: &[RuleSettings],
    problems: &mut Problems,
) {
    for rule in rules {
        let shared = &rule.shared;
        let request = match shared.max_request_body_bytes.known() {
            Some((SizeLimit::Bytes(bytes), at)) => Some((bytes, at)),
            Some((SizeLimit::Unlimited, _)) | None => None,
        };
        for (body, limit, [message, place]) in [
            (
                shared.max_response_body_bytes.known(),
                &limits.captured_bytes,
                ["response", "captured"],
            ),
            (request, &limits.held_bytes, ["request", "held"]),
        ] {
            let (Some((body, body_at)), Some((limit, limit_at))) = (body, limit.known()) else {
                continue;
            };
            if let (true, Some(at)) = (body > limit, body_at.or(limit_at)) {
                problems.warn(
                    at,
                    format_args!(
                        "a {message} of max_{message}_body_bytes {body} has no room in limits.{place}_bytes {limit}"
                    ),
                );
            }
        }
    }
}
