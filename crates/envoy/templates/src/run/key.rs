//! Passes a request's key on to the service under another name.
//!
//! Go's HTTP client sends a request without a body again if its connection breaks, provided that it
//! has one of [`RESENT_HEADERS`]. The routes rename the header, so the filter sees the request as
//! the client has sent it.

use std::collections::BTreeSet;

use idempotency::config::{Config, KeyPart, Rule};
use idempotency::http::header_names::{HOP_BY_HOP, NEW_EACH_ATTEMPT, REMOVED};

use super::headers::{header_names, is_plain_name};

/// The headers with which Go takes any request for safe to repeat.
const RESENT_HEADERS: [&str; 2] = ["idempotency-key", "x-idempotency-key"];
/// Besides those that the filter knows, the headers that mean something to Envoy or to any server.
const TAKEN_NAMES: [&str; 8] = [
    "host",
    "authorization",
    "cookie",
    "expect",
    "forwarded",
    "x-real-ip",
    "x-request-id",
    "idempotency-protection",
];
const TAKEN_PREFIXES: [&str; 5] = [
    "content-",
    "grpc-",
    "x-envoy-",
    "x-forwarded-",
    "x-idempotency-",
];

/// How the headers change on the way to the service. All names are in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedKey {
    pub(super) name: String,
    /// The last of these that a request has gives the value.
    pub(super) sources: Vec<String>,
    pub(super) removed: BTreeSet<String>,
    /// The headers that must agree in a request. Only the filter knows a request's rule, so if
    /// rules read different headers, a client could else choose what the service takes for the key.
    pub(super) compared: BTreeSet<String>,
}

/// Says why the key of a rule can't be passed on under another name.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnfitRule(String);

impl ForwardedKey {
    /// Checks the new name of the header, and returns it in lower case.
    pub fn parse_name(text: &str) -> Result<String, &'static str> {
        let name = text.to_ascii_lowercase();
        let is_word = name.starts_with(|first: char| first.is_ascii_alphabetic())
            && is_plain_name(&name)
            && !name.contains('_');
        if !is_word || name.len() > 64 {
            return Err(
                "expected a header's name of up to 64 letters, digits and hyphens, such as X-Operation-Key",
            );
        }

        if RESENT_HEADERS.contains(&&*name) {
            return Err(
                "a proxy in Go resends requests that have Idempotency-Key or X-Idempotency-Key: choose another name, such \
                 as X-Operation-Key",
            );
        }

        let taken = [&TAKEN_NAMES[..], &HOP_BY_HOP, &NEW_EACH_ATTEMPT, &REMOVED].concat();
        let has_taken_prefix = TAKEN_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if taken.contains(&&*name) || has_taken_prefix || name.ends_with("-bin") {
            return Err(
                "that header has a meaning of its own: choose another name, such as X-Operation-Key",
            );
        }
        Ok(name)
    }

    /// Works out the changes for these rules, or says why they can't be made. `name` comes from
    /// [`Self::parse_name`].
    pub fn new(name: &str, config: &Config) -> Result<Self, UnfitRule> {
        let mut removed = BTreeSet::from(RESENT_HEADERS.map(str::to_owned));
        let mut of_each_rule = BTreeSet::new();
        for rule in &config.rules {
            check_rule(name, rule).map_err(UnfitRule)?;

            // A header of `key.from` stays, because a webhook's signature may cover it.
            if rule.key_from.is_empty() {
                removed.insert(rule.header.clone());
            }
            of_each_rule.insert(key_headers(rule));
        }
        of_each_rule.retain(|headers| !headers.is_empty());

        let mut of_rules: BTreeSet<String> = of_each_rule.iter().flatten().cloned().collect();
        let others = RESENT_HEADERS.map(str::to_owned).into_iter();
        let others = others.filter(|header| !of_rules.contains(header));
        let sources = others.rev().chain(of_rules.iter().cloned()).collect();

        // The filter itself compares the sources of one rule.
        if of_each_rule.len() < 2 {
            of_rules.clear();
        }

        Ok(Self {
            name: name.to_owned(),
            sources,
            removed,
            compared: of_rules,
        })
    }

    /// Matches the name also with underscores, which WSGI and CGI read as hyphens.
    pub(super) fn name_pattern(&self) -> String {
        self.name.replace('-', "[-_]")
    }
}

fn check_rule(name: &str, rule: &Rule) -> Result<(), String> {
    let rule_name = &rule.name;
    if rule.is_direct {
        return Err(format!(
            "rule {rule_name} is \"detached_direct\", which can't rename a header: use \"detached\""
        ));
    }

    let is_read = |header: &&str| header.replace('_', "-") == name;
    if header_names(rule).iter().any(is_read) {
        return Err(format!(
            "rule {rule_name} reads the header {name}: choose another name"
        ));
    }

    if !key_headers(rule).iter().all(|header| is_plain_name(header)) {
        return Err(format!(
            "the header with the key of rule {rule_name} can be renamed only if it has letters, digits, - and _ alone"
        ));
    }
    Ok(())
}

/// The headers that hold a whole key of this rule.
fn key_headers(rule: &Rule) -> BTreeSet<String> {
    if rule.key_from.is_empty() {
        return BTreeSet::from([rule.header.clone()]);
    }

    let mut headers = BTreeSet::new();
    for source in &rule.key_from {
        if let [KeyPart::Header(name)] = source.0.as_slice() {
            headers.insert(name.clone());
        }
    }
    headers
}
