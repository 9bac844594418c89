//! The output of `explain`, as text and as JSON.

use std::fmt::Write as _;

use serde::Serialize;

use super::covered::{Covered, Key, Part, Terms};
use super::outcomes::Outcome;
use super::refusal::Refusal;
use super::rules::RuleVerdict;
use crate::output::{DIM, ERROR, GOOD, STRONG, WARNING};

/// The field names are those of the `--json` output.
#[derive(Serialize)]
pub struct Report {
    pub rules: Vec<RuleVerdict>,
    pub verdict: Verdict,
    pub covered: Option<Covered>,
    pub claim: Option<Claimed>,
    pub answers: Vec<Answer>,
    pub upstream_answers: Vec<Outcome>,
}

/// The decision before the store lookup.
#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Verdict {
    /// The request tries to claim its key.
    Claims,
    /// The request is forwarded unprotected.
    Bypassed {
        why: &'static str,
        text: &'static str,
    },
    /// The filter rejects the request.
    Refused { reply: Refusal },
}

/// The identifiers of the claim.
#[derive(Serialize)]
pub struct Claimed {
    pub store_key: String,
    pub log_key: String,
    pub redis_key: Option<String>,
    pub fingerprint: String,
}

/// What the client gets for a state of the record.
#[derive(Serialize)]
pub struct Answer {
    pub record: &'static str,
    pub answer: String,
}

impl Report {
    /// `key_label` names the line of `redis_key`, which a database has too.
    pub fn to_text(&self, key_label: &str) -> String {
        let mut text = String::new();
        let mut line = |name: &str, value: &str| {
            let _ = writeln!(text, "{STRONG}{name:<13}{STRONG:#} {value}");
        };
        match &self.covered {
            Some(covered) => line("rule", &format!("{} ({})", covered.rule, covered.mode)),
            None => line("rule", "none"),
        }
        for rule in &self.rules {
            if let Some(why) = &rule.why_not {
                line("", &format!("{DIM}not {}: {why}{DIM:#}", rule.name));
            }
        }
        if let Some(covered) = &self.covered {
            let Key {
                header,
                value,
                error,
                syntax,
            } = &covered.key;
            match (value, error) {
                (_, Some(error)) => line("key", &format!("{ERROR}{error}{ERROR:#} ({header})")),
                (Some(key), None) => line("key", &format!("{key} ({syntax}; from {header})")),
                (None, None) => line("key", &format!("none: not in {header}")),
            }
            for (index, Part { source, value }) in covered.scope.iter().flatten().enumerate() {
                line(
                    if index == 0 { "scope" } else { "" },
                    &format!("{source} {value}"),
                );
            }
            if let Some(error) = &covered.scope_error {
                line("scope", &format!("{ERROR}{error}{ERROR:#}"));
            }
            let Terms {
                execution,
                lock_ttl,
                record_ttl,
                failed_ttl,
                service_headers,
                labels,
            } = &covered.terms;
            let leases =
                format!("lock_ttl {lock_ttl}, record_ttl {record_ttl}, failed_ttl {failed_ttl}");
            line("terms", &format!("execution {execution}, {leases}"));
            service_headers.iter().for_each(|header| line("", header));
            if !labels.is_empty() {
                line(
                    "labels",
                    &format!("{}, until the request has completed", labels.join(", ")),
                );
            }
        }
        if let Some(claim) = &self.claim {
            line("fingerprint", &claim.fingerprint);
            if let Some(covered) = &self.covered {
                line(
                    "",
                    &format!("{DIM}of {}{DIM:#}", covered.fingerprint_parts.join(", ")),
                );
                for Part { source, value } in &covered.body {
                    line("", &format!("{source}: {value}"));
                }
            }
            line(
                "store key",
                &format!(
                    "{} (key={} in the access log)",
                    claim.store_key, claim.log_key
                ),
            );
            if let Some(key) = &claim.redis_key {
                line(key_label, key);
            }
        }
        match &self.verdict {
            Verdict::Claims => line(
                "verdict",
                &format!("{GOOD}protected{GOOD:#}: the record decides"),
            ),
            Verdict::Bypassed { why, text } => {
                line(
                    "verdict",
                    &format!("{WARNING}passes without protection{WARNING:#} ({why}): {text}"),
                );
            }
            Verdict::Refused { reply } => {
                let detail = reply.detail.as_deref().unwrap_or_default();
                line(
                    "verdict",
                    &format!("{ERROR}refused{ERROR:#}: {reply}; {detail}"),
                );
                reply.body.iter().for_each(|body| line("body", body));
            }
        }
        if !self.answers.is_empty() {
            let _ = writeln!(
                text,
                "\nThe record of this key is    and then this request is"
            );
            for answer in &self.answers {
                let _ = writeln!(text, "  {:<33} {}", answer.record, answer.answer);
            }
        }
        if !self.upstream_answers.is_empty() {
            let _ = writeln!(text, "\nThe upstream answers");
            for Outcome { what, statuses } in &self.upstream_answers {
                let _ = writeln!(text, "  {statuses}\n      {what}");
            }
        }
        text
    }
}
