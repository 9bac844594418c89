//! Writes reports as text or JSON.

use std::fmt::Write as _;

use anstyle::Style;
use idempotency_manifest::{Set, Span};
use serde_json::json;

use super::outcome::{FileOutcome, Outcome};
use super::{Finding, Severity};

/// The styles of the text. The default has none.
#[derive(Debug, Clone, Copy, Default)]
pub struct Styles {
    pub error: Style,
    pub warning: Style,
    pub good: Style,
    pub strong: Style,
    pub dim: Style,
}

pub fn to_json(set: &Set, outcome: &Outcome) -> serde_json::Value {
    let files = outcome.files.iter().map(|file| {
        // Programs that read `findings` know only errors and warnings.
        let (notes, findings): (Vec<_>, Vec<_>) = file
            .findings
            .iter()
            .partition(|finding| finding.severity == Severity::Note);
        json!({
            "file": file.name,
            "filters": file.filters,
            "link_filters": file.link_filters,
            "body_readers": file.body_readers,
            "errors": file.count(Severity::Error),
            "warnings": file.count(Severity::Warning),
            "findings": findings,
            "notes": notes,
        })
    });
    json!({
        "files": files.collect::<Vec<_>>(),
        "skipped": set.skipped,
        "checked": checked(set, outcome),
        "not_checked": unchecked(set, outcome),
        "allow_mistakes": outcome.allow_mistakes,
    })
}

pub fn to_text(set: &Set, outcome: &Outcome, strict: bool, styles: &Styles) -> String {
    let Styles { warning, dim, .. } = styles;
    let mut text: String = outcome
        .files
        .iter()
        .map(|file| file_to_text(file, strict, styles))
        .collect();
    for skipped in &set.skipped {
        let _ = writeln!(
            text,
            "{dim}{}: skipped: {}{dim:#}",
            skipped.file, skipped.reason
        );
    }
    for mistake in &outcome.allow_mistakes {
        let _ = writeln!(text, "{warning}note{warning:#}: {mistake}");
    }
    let _ = writeln!(
        text,
        "Checked {}: {}, {}. Not checked: {}, which `idempotency verify` tests.",
        checked(set, outcome).join(", "),
        count(outcome.count(Severity::Error), "error"),
        count(outcome.count(Severity::Warning), "warning"),
        unchecked(set, outcome).join("; "),
    );
    text
}

fn count(count: usize, one: &str) -> String {
    format!("{count} {one}{}", if count == 1 { "" } else { "s" })
}

fn checked(set: &Set, outcome: &Outcome) -> Vec<String> {
    let mut parts = [0; 4];
    for (index, group) in set.groups.iter().enumerate() {
        let it = &group.manifest;
        for (sum, all) in
            parts
                .iter_mut()
                .zip([&it.resources, &it.listeners, &it.routes, &it.clusters])
        {
            *sum += all
                .iter()
                .filter(|part| set.is_home(index, group.holder(&part.path, Span::NONE)))
                .count();
        }
    }
    let readers = outcome.files.iter().map(|file| file.body_readers).sum();
    let parts =
        parts
            .into_iter()
            .zip(["Kubernetes resource", "listener", "route table", "cluster"]);
    let parts = [(readers, "body reader")]
        .into_iter()
        .chain(parts)
        .filter(|(number, _)| *number > 0);
    let always = [
        (set.files.len() - set.unreadable.len(), "file"),
        (set.filters().count(), "filter"),
    ];
    always
        .into_iter()
        .chain(parts)
        .map(|(number, one)| count(number, one))
        .collect()
}

fn unchecked(set: &Set, outcome: &Outcome) -> Vec<String> {
    let skipped = (!set.skipped.is_empty()).then(|| count(set.skipped.len(), "skipped path"));
    outcome
        .unchecked
        .iter()
        .cloned()
        .chain(skipped)
        .chain(["the running system".to_owned()])
        .collect()
}

fn file_to_text(report: &FileOutcome, strict: bool, styles: &Styles) -> String {
    let Styles {
        error,
        warning,
        good,
        strong,
        dim,
    } = styles;
    let (file, mut text) = (&report.name, String::new());
    let names: Vec<&str> = report
        .filters
        .iter()
        .map(|found| found.name.as_str())
        .filter(|name| !name.is_empty())
        .collect();
    let named = if names.is_empty() {
        String::new()
    } else {
        format!(": {}", names.join(", "))
    };
    let readers = match report.body_readers {
        0 => String::new(),
        readers => format!(", and {}", count(readers, "body reader")),
    };
    let _ = writeln!(
        text,
        "{strong}{file}{strong:#}: found {}{named}{readers}",
        count(report.filters.len(), "filter")
    );
    for Finding {
        severity,
        code,
        path,
        span,
        message,
        advice,
        ..
    } in &report.findings
    {
        let (style, word) = match severity {
            Severity::Error => (error, "error"),
            Severity::Warning => (warning, "warning"),
            Severity::Note => (strong, "note"),
        };
        let line = span
            .known_line()
            .map(|line| format!("line {line}, "))
            .unwrap_or_default();
        let path = if path.is_empty() {
            "the file"
        } else {
            path.trim_end_matches(": ")
        };
        let _ = writeln!(
            text,
            "{style}{word}[{code}]{style:#} {dim}{line}{dim:#}{path}: {message}"
        );
        if !advice.is_empty() {
            let _ = writeln!(text, "  {dim}->{dim:#} {advice}");
        }
    }
    for found in &report.filters {
        if let (Some(rate), Some(note)) = (found.sustained_keys_per_second, &found.capacity_note) {
            let _ = writeln!(
                text,
                "{file}: the embedded store sustains {rate:.1} new keys per second {note}"
            );
        }
    }
    let (errors, warnings) = (
        report.count(Severity::Error),
        report.count(Severity::Warning),
    );
    let rules: Vec<_> = report
        .filters
        .iter()
        .filter_map(|found| found.rules.clone())
        .flatten()
        .collect();
    let rules = match rules.as_slice() {
        [] => String::new(),
        [one] => format!(", rule {one}"),
        all => format!(", rules {}", all.join(", ")),
    };
    if errors + warnings == 0 && report.is_in_doubt {
        let _ = writeln!(
            text,
            "{file}: no findings here, but in files that it is used with"
        );
    } else if !(report.is_in_doubt || report.has_doubt() || strict && warnings > 0) {
        let warned = if warnings > 0 {
            format!(", {}", count(warnings, "warning"))
        } else {
            String::new()
        };
        let _ = writeln!(text, "{file}: {good}ok{good:#}{rules}{warned}");
    } else {
        let style = if errors > 0 || strict { error } else { warning };
        let _ = writeln!(
            text,
            "{file}: {style}{}{style:#}, {}{rules}",
            count(errors, "error"),
            count(warnings, "warning")
        );
    }
    text
}
