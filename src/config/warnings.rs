//! Warnings about a valid configuration.

use std::time::Duration;

use super::fingerprint::BodyPart;
use super::key_source::KeyPart;
use super::reader::field::Field;
use super::reader::problem::{ConfigWarning, Problems};
use super::reader::value::{SizeLimit, shown};
use super::scope::{CertificateField, Scope, ScopePart};
use super::settings::{
    Dialect, InFlight, LimitSettings, MarkKeys, MissingKey, OnFailure, OnStoreError,
    ProtectSettings, RuleSettings, SQL_STORE_TIMEOUT, SharedSettings, StoreSettings, in_rule,
};
use super::statuses::ListedStatus;
use crate::encoding::json_pointer::Selection;
use crate::http::header_names::NEW_EACH_ATTEMPT;

/// Envoy's default request buffer size, in bytes.
const ENVOY_BUFFER_BYTES: u64 = 1024 * 1024;

/// Common field names for amounts and recipients.
const SIGNIFICANT_FIELDS: [&[u8]; 6] = [
    b"amount",
    b"currency",
    b"total",
    b"quantity",
    b"to",
    b"account",
];

/// Many clients time out if a request waits longer than this for the store.
const LONG_TIMEOUT: Duration = Duration::from_secs(2);

/// The warning about a `max_request_body_bytes` at `path` that exceeds Envoy's default buffer.
fn buffer_warning(path: &str) -> ConfigWarning {
    let message = "Envoy holds 1 MiB of a request by default: raise per_connection_buffer_limit_bytes, \
                   or request_body_buffer_limit of the route, above this value";
    ConfigWarning {
        path: path.to_owned(),
        message: message.to_owned(),
    }
}

impl ConfigWarning {
    /// Whether it only asks for a larger buffer in Envoy.
    #[must_use]
    pub fn is_about_envoy_buffer(&self) -> bool {
        *self == buffer_warning(&self.path)
    }
}

/// What messages call the store. The store service may lead to a database.
pub(crate) const fn store_name(has_service: bool) -> &'static str {
    if has_service { "the store" } else { "Redis" }
}

/// Warns about a long timeout, about Webdis, and about forwarding requests while the store is down.
pub(super) fn warn_about_redis(
    store: &StoreSettings,
    on_store_error: &Field<OnStoreError>,
    problems: &mut Problems,
) {
    let Some(redis) = store.redis.get() else {
        return;
    };

    let name = store_name(redis.service.given().is_some());
    let long_timeout = match redis.service.given() {
        Some(_) => SQL_STORE_TIMEOUT,
        None => LONG_TIMEOUT,
    };
    if let Some((timeout, at)) = redis.timeout.given()
        && *timeout > long_timeout
    {
        let seconds = long_timeout.as_secs();
        problems.warn(
            at,
            format_args!(
                "above \"{seconds}s\": while {name} doesn't answer, each covered request waits that long, \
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

/// Warns about each key of `protect` that encrypts nothing. Such a key is being introduced or
/// retired, so the warning says how long to keep it.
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
    let Some((sealing_id, _)) = protect.seal_with.given() else {
        return problems.warn(at, "new records are not encrypted without seal_with");
    };

    let (longest, setting) = longest_ttl(rules);
    for (index, key) in keys.iter().enumerate() {
        if key.id == *sealing_id {
            continue;
        }

        problems.warn(
            &format!("{keys_at}[{index}]"),
            format_args!(
                "encrypts nothing. If it did before, keep it for {}, the longest {setting}, after the change",
                shown(longest)
            ),
        );
    }
}

/// The longest time that a record of these rules can live, and the setting that allows it.
fn longest_ttl(rules: &[RuleSettings]) -> (Duration, &'static str) {
    let ttls = rules.iter().flat_map(|RuleSettings { shared, .. }| {
        let extended = shared
            .control
            .get()
            .and_then(|control| control.max_ttl.value());
        [
            (shared.record_ttl.value(), "record_ttl"),
            (extended, "control.max_ttl"),
        ]
    });

    let (ttl, setting) = ttls.max().unwrap_or((None, "record_ttl"));
    (ttl.unwrap_or_default(), setting)
}

/// Warns about a `wait_timeout` in a rule that doesn't wait. One in `defaults` may be meant for
/// another rule.
pub(super) fn warn_about_waiting(rules: &[RuleSettings], problems: &mut Problems) {
    let waits = |rule: &RuleSettings| {
        matches!(rule.shared.in_flight.effective(), Some((InFlight::Wait, _)))
    };
    let any_waits = rules.iter().any(waits);

    for rule in rules.iter().filter(|rule| !waits(rule)) {
        if let Some(at) = rule.shared.wait_timeout.given_at()
            && (in_rule(at) || !any_waits)
        {
            problems.warn(at, "has no effect without in_flight \"wait\"");
        }
    }
}

/// Warns about the risky or ineffective settings of one rule.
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

    if let Some((timeout, at)) = rule.body_timeout.given()
        && let Some(deadline) = rule.body_deadline.get()
        && timeout > deadline
    {
        problems.warn(at, "has no effect above body_deadline");
    }

    warn_about_optional_body_key(rule, problems);
    warn_about_scope(rule, problems);
    warn_about_fingerprint(rule, problems);

    if let Some((SizeLimit::Bytes(bytes), at)) = rule.max_request_body_bytes.given()
        && *bytes > ENVOY_BUFFER_BYTES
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

/// Warns about an optional key that can be in the body: the whole body must arrive before the
/// filter knows that there is none.
fn warn_about_optional_body_key(rule: &SharedSettings, problems: &mut Problems) {
    if rule.missing_key.get() != Some(&MissingKey::Pass) {
        return;
    }
    let Some((sources, at)) = rule.key.get().and_then(|key| key.from.given()) else {
        return;
    };

    let mut parts = sources.iter().flat_map(|source| &source.0);
    if parts.any(|part| matches!(part, KeyPart::Body(_) | KeyPart::Protobuf(_))) {
        problems.warn(
            at,
            "a key can be in the body, so each request is held until its body is complete, those without a key too",
        );
    }
}

/// Warns if a written `failed_ttl` is below `record_ttl`.
fn warn_about_failed_ttl(rule: &SharedSettings, problems: &mut Problems) {
    let keeps_failures = [&rule.on_failure, &rule.on_unknown]
        .iter()
        .any(|field| field.get() == Some(&OnFailure::Retain));
    let Some(record_ttl) = rule.record_ttl.get() else {
        return;
    };
    let Some((failed_ttl, at)) = rule.failed_ttl.given() else {
        return;
    };
    if !keeps_failures || record_ttl <= failed_ttl {
        return;
    }

    let record_ttl = shown(*record_ttl);
    let failed_ttl = shown(*failed_ttl);
    problems.warn(
        at,
        format_args!(
            "below record_ttl, so a request that has failed is forgotten after {failed_ttl}, and its retry then runs again: \
             set it to the record_ttl of \"{record_ttl}\""
        ),
    );
}

/// Warns about a scope that all callers share, or that can change between a request and its retry.
fn warn_about_scope(rule: &SharedSettings, problems: &mut Problems) {
    let Some((scope, at)) = rule.scope.given() else {
        return;
    };
    let parts = match scope {
        Scope::Shared => &[][..],
        Scope::Parts(parts) => parts.as_slice(),
    };

    // `"shared"` has no parts, so this is true for it too.
    let is_shared = parts
        .iter()
        .all(|part| matches!(part, ScopePart::Constant(_)));
    if is_shared {
        problems.warn(
            at,
            "all callers share their keys: one caller can receive another's response",
        );
    }

    if is_shared
        && !parts.is_empty()
        && let Some(statuses) = rule.replay_statuses.get()
        && has_class(statuses, 4)
    {
        problems.warn(
            at,
            "a 4xx is kept for all callers: a client that guesses a key and is refused leaves that refusal to the real request. \
             Keep only 2xx in replay_statuses, and add the statuses with which your service refuses a request without \
             any effect to release_statuses. Any other 4xx then blocks its key",
        );
    }

    for part in parts {
        warn_about_changing_part(part, rule.mark_keys.value(), at, problems);
    }
}

/// Warns about a part of a scope that can change between a request and its retry.
fn warn_about_changing_part(
    part: &ScopePart,
    mark_keys: Option<MarkKeys>,
    at: &str,
    problems: &mut Problems,
) {
    let runs_again = match mark_keys {
        Some(MarkKeys::Random) | None => {
            "still runs again if its key is not random, or if its body has changed too"
        }
        Some(MarkKeys::All) => "still runs again if its body has changed too",
        Some(MarkKeys::None) => "runs again, because mark_keys is \"none\"",
    };

    match part {
        ScopePart::Authorization => problems.warn(
            at,
            format_args!("a retry with a new credential {runs_again}"),
        ),
        ScopePart::Cookie(_) => problems.warn(
            at,
            format_args!("a retry with a new session cookie {runs_again}"),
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

/// Warns about a fingerprint that takes different requests for the same, or a retry for a different
/// request.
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
            .filter(|pointer| SIGNIFICANT_FIELDS.contains(&pointer.last_name()))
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

/// Warns if no 2xx is replayed, or if a status below 400 releases the claim.
fn warn_about_statuses(rule: &SharedSettings, problems: &mut Problems) {
    if let Some((statuses, at)) = rule.replay_statuses.given()
        && !has_class(statuses, 2)
    {
        problems.warn(
            at,
            "no status of 2xx is replayed: a retry after a success is refused, or runs again",
        );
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

/// Whether the list has a class of statuses, or one status of it. 2 stands for 2xx.
fn has_class(statuses: &[ListedStatus], class: u8) -> bool {
    statuses.iter().any(|listed| match listed {
        ListedStatus::Class(listed) => *listed == class,
        ListedStatus::Single(status) => status / 100 == u16::from(class),
    })
}

/// Warns about a `last_event` that no line of an event stream can match.
fn warn_about_last_event(rule: &SharedSettings, problems: &mut Problems) {
    let Some((line, at)) = rule
        .event_streams
        .get()
        .and_then(|streams| streams.last_event.given())
    else {
        return;
    };

    let fields = ["data:", "event:", "id:", ":"];
    if !fields.iter().any(|field| line.starts_with(field)) {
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
    for RuleSettings { shared, .. } in rules {
        if let Some((body, body_at)) = shared.max_response_body_bytes.effective()
            && let Some((limit, limit_at)) = limits.captured_bytes.effective()
            && body > limit
            && let Some(at) = body_at.or(limit_at)
        {
            problems.warn(
            at,
            format_args!("a response of max_response_body_bytes {body} has no room in limits.captured_bytes {limit}"),
        );
        }

        if let Some((SizeLimit::Bytes(body), body_at)) = shared.max_request_body_bytes.effective()
            && let Some((limit, limit_at)) = limits.held_bytes.effective()
            && body > limit
            && let Some(at) = body_at.or(limit_at)
        {
            problems.warn(
            at,
            format_args!("a request of max_request_body_bytes {body} has no room in limits.held_bytes {limit}"),
        );
        }
    }
}
