//! Writes reports as text or JSON.

use std::fmt::Write as _;

use serde_json::json;

use super::report::{Finding, Report, Severity};
use crate::output::{DIM, ERROR, GOOD, STRONG, WARNING};

pub fn to_json(reports: &[(String, Report)]) -> serde_json::Value {
    let files = reports.iter().map(|(name, report)| {
        json!({
            "file": name,
            "filters": report.filters,
            "link_filters": report.link_filters,
            "body_readers": report.body_readers,
            "errors": report.count(Severity::Error),
            "warnings": report.count(Severity::Warning),
            "findings": report.findings,
        })
    });
    json!({ "files": files.collect::<Vec<_>>() })
}

pub fn to_text(file: &str, report: &Report, strict: bool) -> String {
    let mut text = String::new();
    let count = |count: usize, one: &str| format!("{count} {one}{}", if count == 1 { "" } else { "s" });
    let names: Vec<&str> =
        report.filters.iter().map(|found| found.name.as_str()).filter(|name| !name.is_empty()).collect();
    let named = if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
    let readers = match report.body_readers {
        0 => String::new(),
        readers => format!(", and {}", count(readers, "body reader")),
    };
    let _ = writeln!(
        text,
        "{STRONG}{file}{STRONG:#}: found {}{named}{readers}",
        count(report.filters.len(), "filter")
    );
    for Finding { severity, code, path, line, message, advice } in &report.findings {
        let (style, word) = match severity {
            Severity::Error => (ERROR, "error"),
            Severity::Warning => (WARNING, "warning"),
        };
        let line = line.map(|line| format!("line {line}, ")).unwrap_or_default();
        let path = if path.is_empty() { "the file" } else { path };
        let _ = writeln!(text, "{style}{word}[{code}]{style:#} {DIM}{line}{DIM:#}{path}: {message}");
        if !advice.is_empty() {
            let _ = writeln!(text, "  {DIM}->{DIM:#} {advice}");
        }
    }
    for found in &report.filters {
        if let (Some(rate), Some(note)) = (found.sustained_keys_per_second, &found.capacity_note) {
            let _ =
                writeln!(text, "{file}: the embedded store sustains {rate:.1} new keys per second {note}");
        }
    }
    let (errors, warnings) = (report.count(Severity::Error), report.count(Severity::Warning));
    let rules: Vec<_> = report.filters.iter().filter_map(|found| found.rules.clone()).flatten().collect();
    let rules = match rules.as_slice() {
        [] => String::new(),
        [one] => format!(", rule {one}"),
        all => format!(", rules {}", all.join(", ")),
    };
    if errors == 0 && !(strict && warnings > 0) {
        let warned = if warnings > 0 { format!(", {}", count(warnings, "warning")) } else { String::new() };
        let _ = writeln!(text, "{file}: {GOOD}ok{GOOD:#}{rules}{warned}");
    } else {
        let _ = writeln!(
            text,
            "{file}: {ERROR}{}{ERROR:#}, {}",
            count(errors, "error"),
            count(warnings, "warning")
        );
    }
    text
}
