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
pub struct Explanation {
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

impl Explanation {
    /// Formats the report for people. `key_label` is the label for `redis_key`, which also holds
    /// the key in a database.
    pub fn to_text(&self, key_label: &str) -> String {
        let mut text = String::new();
        self.write_rules(&mut text);
        if let Some(covered) = &self.covered {
            write_key(&mut text, &covered.key);
            write_scope(&mut text, covered);
            write_terms(&mut text, &covered.terms);
        }
        self.write_claim(&mut text, key_label);
        write_verdict(&mut text, &self.verdict);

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

    fn write_rules(&self, out: &mut String) {
        match &self.covered {
            Some(covered) => {
                write_field(out, "rule", &format!("{} ({})", covered.rule, covered.mode))
            }
            None => write_field(out, "rule", "none"),
        }

        for rule in &self.rules {
            if let Some(why) = &rule.why_not {
                write_field(out, "", &format!("{DIM}not {}: {why}{DIM:#}", rule.name));
            }
        }
    }

    fn write_claim(&self, out: &mut String, key_label: &str) {
        let Some(claim) = &self.claim else {
            return;
        };

        write_field(out, "fingerprint", &claim.fingerprint);
        if let Some(covered) = &self.covered {
            let parts = covered.fingerprint_parts.join(", ");
            write_field(out, "", &format!("{DIM}of {parts}{DIM:#}"));
            for Part { source, value } in &covered.body {
                write_field(out, "", &format!("{source}: {value}"));
            }
        }

        let store_key = format!(
            "{} (key={} in the access log)",
            claim.store_key, claim.log_key
        );
        write_field(out, "store key", &store_key);
        if let Some(key) = &claim.redis_key {
            write_field(out, key_label, key);
        }
    }
}

fn write_key(out: &mut String, key: &Key) {
    let Key { header, syntax, .. } = key;

    let text = if let Some(error) = &key.error {
        format!("{ERROR}{error}{ERROR:#} ({header})")
    } else if let Some(value) = &key.value {
        format!("{value} ({syntax}; from {header})")
    } else {
        format!("none: not in {header}")
    };
    write_field(out, "key", &text);
}

fn write_scope(out: &mut String, covered: &Covered) {
    for (index, Part { source, value }) in covered.scope.iter().flatten().enumerate() {
        let name = if index == 0 { "scope" } else { "" };
        write_field(out, name, &format!("{source} {value}"));
    }
    if let Some(error) = &covered.scope_error {
        write_field(out, "scope", &format!("{ERROR}{error}{ERROR:#}"));
    }
}

fn write_terms(out: &mut String, terms: &Terms) {
    let Terms {
        execution,
        lock_ttl,
        record_ttl,
        failed_ttl,
        service_headers,
        labels,
    } = terms;

    let ttls = format!("lock_ttl {lock_ttl}, record_ttl {record_ttl}, failed_ttl {failed_ttl}");
    write_field(out, "terms", &format!("execution {execution}, {ttls}"));
    for header in service_headers {
        write_field(out, "", header);
    }

    if !labels.is_empty() {
        let text = format!("{}, until the request has completed", labels.join(", "));
        write_field(out, "labels", &text);
    }
}

fn write_verdict(out: &mut String, verdict: &Verdict) {
    match verdict {
        Verdict::Claims => {
            let summary = format!("{GOOD}protected{GOOD:#}: the record decides");
            write_field(out, "verdict", &summary);
        }
        Verdict::Bypassed { why, text } => {
            let summary = format!("{WARNING}passes without protection{WARNING:#} ({why}): {text}");
            write_field(out, "verdict", &summary);
        }
        Verdict::Refused { reply } => {
            let detail = reply.detail.as_deref().unwrap_or_default();
            let summary = format!("{ERROR}refused{ERROR:#}: {reply}; {detail}");
            write_field(out, "verdict", &summary);
            if let Some(body) = &reply.body {
                write_field(out, "body", body);
            }
        }
    }
}

fn write_field(out: &mut String, name: &str, value: &str) {
    let _ = writeln!(out, "{STRONG}{name:<13}{STRONG:#} {value}");
}
