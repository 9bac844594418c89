//! The output of `explain`, as text.

use std::fmt::Write as _;

use idempotency_explain::{Covered, Explanation, Key, Outcome, Part, Terms, Verdict};

use crate::output::{DIM, ERROR, GOOD, STRONG, WARNING};

/// Formats the report for people. `key_label` is the label for `redis_key`, which also holds
/// the key in a database.
pub fn to_text(explanation: &Explanation, key_label: &str) -> String {
    let mut text = String::new();
    write_rules(explanation, &mut text);
    if let Some(covered) = &explanation.covered {
        write_key(&mut text, &covered.key);
        write_scope(&mut text, covered);
        write_terms(&mut text, &covered.terms);
    }
    write_claim(explanation, &mut text, key_label);
    write_verdict(&mut text, &explanation.verdict);

    if !explanation.answers.is_empty() {
        let _ = writeln!(
            text,
            "\nThe record of this key is    and then this request is"
        );
        for answer in &explanation.answers {
            let _ = writeln!(text, "  {:<33} {}", answer.record, answer.answer);
        }
    }

    if !explanation.upstream_answers.is_empty() {
        let _ = writeln!(text, "\nThe upstream answers");
        for Outcome { what, statuses } in &explanation.upstream_answers {
            let _ = writeln!(text, "  {statuses}\n      {what}");
        }
    }
    text
}

fn write_rules(explanation: &Explanation, out: &mut String) {
    match &explanation.covered {
        Some(covered) => write_field(out, "rule", &format!("{} ({})", covered.rule, covered.mode)),
        None => write_field(out, "rule", "none"),
    }

    for rule in &explanation.rules {
        if let Some(why) = &rule.why_not {
            write_field(out, "", &format!("{DIM}not {}: {why}{DIM:#}", rule.name));
        }
    }
}

fn write_claim(explanation: &Explanation, out: &mut String, key_label: &str) {
    let Some(claim) = &explanation.claim else {
        return;
    };

    write_field(out, "fingerprint", &claim.fingerprint);
    if let Some(covered) = &explanation.covered {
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
