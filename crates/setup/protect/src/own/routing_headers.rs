//! Chooses which of the headers that select a cluster go into `fingerprint.headers`.

use std::collections::BTreeSet;

use envoy_templates::scope_parts;
use idempotency::config::{Config, ScopePart};
use idempotency::http::header_names::{HOP_BY_HOP, NEW_EACH_ATTEMPT, REMOVED};
use reqwest::header::HeaderName;

/// The limit of the settings for a header's name.
const MAX_NAME_BYTES: usize = 256;
/// These can differ in a retry, whose client may have been updated or have moved, or may encode the
/// body anew, as with another boundary for an upload.
const UNSTABLE: [&str; 7] = [
    "user-agent",
    "forwarded",
    "x-forwarded-for",
    "x-real-ip",
    "content-type",
    "content-length",
    "content-encoding",
];
/// Proxies or clients set a header with one of these words anew for each attempt.
const ATTEMPT_WORDS: [&str; 7] = [
    "x-envoy",
    "x-idempotency",
    "b3",
    "attempt",
    "retry",
    "nonce",
    "timestamp",
];
/// A header with one of these words is taken for a credential.
const CREDENTIAL_WORDS: [&str; 12] = [
    "access-key",
    "api-key",
    "apikey",
    "auth",
    "authorization",
    "jwt",
    "password",
    "secret",
    "session",
    "signature",
    "subscription-key",
    "token",
];

/// Keeps those of the `headers` that a retry repeats, and that the rules don't compare yet.
pub fn for_fingerprint(headers: BTreeSet<String>, config: &Config) -> Vec<String> {
    headers
        .into_iter()
        .filter(|name| is_allowed_in_settings(name))
        .filter(|name| !is_credential(name) && !may_differ_in_retry(name))
        .filter(|name| !counts_already(name, config))
        .collect()
}

fn is_allowed_in_settings(name: &str) -> bool {
    // A `$` begins a template's variable.
    let is_name = HeaderName::try_from(name).is_ok()
        && !name.contains(['*', '$'])
        && name.len() <= MAX_NAME_BYTES;

    is_name && !HOP_BY_HOP.contains(&name) && !REMOVED.contains(&name)
}

fn is_credential(name: &str) -> bool {
    ScopePart::Header(name.to_owned()).is_credential() || has_any_word(name, &CREDENTIAL_WORDS)
}

fn may_differ_in_retry(name: &str) -> bool {
    NEW_EACH_ATTEMPT.contains(&name)
        || UNSTABLE.contains(&name)
        || has_any_word(name, &ATTEMPT_WORDS)
}

/// Whether the header is the host, holds the key, or is in the scope of each rule.
fn counts_already(name: &str, config: &Config) -> bool {
    let part = ScopePart::Header(name.to_owned());
    let is_in_scopes = config
        .active_rules()
        .all(|rule| scope_parts(rule).contains(&part));

    name == "host" || config.key_headers.iter().any(|header| header == name) || is_in_scopes
}

fn has_any_word(name: &str, words: &[&str]) -> bool {
    let delimited = format!("-{}-", name.replace('_', "-"));
    words
        .iter()
        .any(|word| delimited.contains(&format!("-{word}-")))
}
