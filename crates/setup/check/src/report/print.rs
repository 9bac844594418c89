//! Writes reports as text or JSON.

use std::collections::HashSet;
use std::fmt::Write as _;

use anstyle::Style;
use envoy_yaml::{Manifest, NodeAtPath, Set, Span};
use serde_json::json;

use super::outcome::{FileOutcome, Outcome};
use super::repeats::{Group, group, group_findings};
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
    let files: Vec<_> = outcome.files.iter().map(file_to_json).collect();

    json!({
        "files": files,
        "skipped": set.skipped,
        "checked": list_checked(set, outcome),
        "not_checked": list_unchecked(set, outcome),
        "allow_mistakes": outcome.allow_errors,
    })
}

fn file_to_json(file: &FileOutcome) -> serde_json::Value {
    // Programs that read `findings` know only errors and warnings.
    let (notes, findings): (Vec<_>, Vec<_>) = file
        .findings
        .iter()
        .partition(|finding| finding.severity == Severity::Note);

    json!({
        "file": file.name,
        "filters": file.filters,
        // The field is stable, and the link to Redis has no instance of the module.
        "link_filters": 0,
        "body_readers": file.body_readers,
        "errors": file.count(Severity::Error),
        "warnings": file.count(Severity::Warning),
        "findings": findings,
        "notes": notes,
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
    for error in &outcome.allow_errors {
        let _ = writeln!(text, "{warning}note{warning:#}: {error}");
    }

    let _ = writeln!(
        text,
        "Checked {}: {}, {}. Not checked: {}, which `idempotency verify` tests.",
        list_checked(set, outcome).join(", "),
        number_with_noun(outcome.count(Severity::Error), "error"),
        number_with_noun(outcome.count(Severity::Warning), "warning"),
        list_unchecked(set, outcome).join("; "),
    );
    text
}

/// A number with its noun, such as `1 file` or `2 files`.
fn number_with_noun(number: usize, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// Lists what was checked, such as `2 files` and `1 filter`, for the last line.
fn list_checked(set: &Set, outcome: &Outcome) -> Vec<String> {
    let filters = set.filters().filter(|found| !found.filter.is_copy);
    let mut counts = vec![
        number_with_noun(set.files.len() - set.unreadable.len(), "file"),
        number_with_noun(filters.count(), "filter"),
    ];

    let body_readers = outcome.files.iter().map(|file| file.body_readers).sum();
    for (number, noun) in [
        (body_readers, "body reader"),
        (
            count_parts(set, |manifest| &manifest.resources),
            "Kubernetes resource",
        ),
        (count_parts(set, |manifest| &manifest.listeners), "listener"),
        (count_parts(set, |manifest| &manifest.routes), "route table"),
        (count_parts(set, |manifest| &manifest.clusters), "cluster"),
    ] {
        if number > 0 {
            counts.push(number_with_noun(number, noun));
        }
    }

    counts
}

/// Counts the parts of one kind. A file that is in several groups counts only in the first.
fn count_parts(set: &Set, parts_of: fn(&Manifest) -> &[NodeAtPath]) -> usize {
    let mut total = 0;

    for (index, group) in set.groups.iter().enumerate() {
        total += parts_of(&group.manifest)
            .iter()
            .filter(|part| set.is_home(index, group.holder(&part.path, Span::NONE)))
            .count();
    }

    total
}

/// Lists what was not checked, for the last line.
fn list_unchecked(set: &Set, outcome: &Outcome) -> Vec<String> {
    let mut unchecked: Vec<String> = outcome.unchecked.iter().cloned().collect();

    if !set.skipped.is_empty() {
        unchecked.push(number_with_noun(set.skipped.len(), "skipped path"));
    }
    unchecked.push("the running system".to_owned());

    unchecked
}

fn file_to_text(file: &FileOutcome, strict: bool, styles: &Styles) -> String {
    let mut text = String::new();
    write_heading(&mut text, file, styles);

    for group in group_findings(&file.findings) {
        write_findings(&mut text, &group, styles);
    }

    let mut capacities = Vec::new();
    for filter in &file.filters {
        if let Some(rate) = filter.sustained_keys_per_second
            && let Some(note) = &filter.capacity_note
        {
            capacities.push(format!(
                "{}: the embedded store sustains {rate:.1} new keys per second {note}",
                file.name
            ));
        }
    }
    for group in group(&Vec::from_iter(&capacities), |line| line) {
        let _ = writeln!(text, "{}{}", group.first, group.describe_others(|_| None));
    }

    let _ = writeln!(text, "{}: {}", file.name, summary(file, strict, styles));
    text
}

/// Writes the line that says which filters the file has.
fn write_heading(text: &mut String, file: &FileOutcome, styles: &Styles) {
    let strong = styles.strong;
    let filters = number_with_noun(file.filters.len(), "filter");
    let _ = write!(text, "{strong}{}{strong:#}: found {filters}", file.name);

    let names = file.filters.iter().map(|filter| filter.name.as_str());
    let names = distinct(names.filter(|name| !name.is_empty()));
    if !names.is_empty() {
        let _ = write!(text, ": {}", names.join(", "));
    }
    if file.body_readers > 0 {
        let _ = write!(
            text,
            ", and {}",
            number_with_noun(file.body_readers, "body reader")
        );
    }

    text.push('\n');
}

/// Each name once, in the order of the first occurrences. Listeners often have equal filters.
fn distinct<'n>(names: impl Iterator<Item = &'n str>) -> Vec<&'n str> {
    let mut seen = HashSet::new();
    names.filter(|name| seen.insert(*name)).collect()
}

fn write_findings(text: &mut String, group: &Group<&Finding>, styles: &Styles) {
    let finding = group.first;
    let Finding {
        code,
        path,
        message,
        advice,
        ..
    } = finding;
    let dim = styles.dim;
    let (style, severity) = match finding.severity {
        Severity::Error => (styles.error, "error"),
        Severity::Warning => (styles.warning, "warning"),
        Severity::Note => (styles.strong, "note"),
    };

    let line = match finding.span.known_line() {
        Some(line) => format!("line {line}, "),
        None => String::new(),
    };
    let path = if path.is_empty() {
        "the file"
    } else {
        path.trim_end_matches(": ")
    };

    let others = group.describe_others(|other| other.cluster.clone().or_else(|| other.line_name()));
    let _ = writeln!(
        text,
        "{style}{severity}[{code}]{style:#} {dim}{line}{dim:#}{path}: {message}{others}"
    );
    if !advice.is_empty() {
        let _ = writeln!(text, "  {dim}->{dim:#} {advice}");
    }
}

/// Words the last line about a file: `ok` with its rules, or its numbers of errors and warnings.
fn summary(file: &FileOutcome, strict: bool, styles: &Styles) -> String {
    let errors = file.count(Severity::Error);
    let warnings = file.count(Severity::Warning);
    if errors + warnings == 0 && file.is_group_uncertain {
        return "no findings here, but in files that it is used with".to_owned();
    }

    let rules = rule_list(file);
    let has_problems = file.is_group_uncertain || file.is_uncertain() || (strict && warnings > 0);
    if has_problems {
        let style = if errors > 0 || strict {
            styles.error
        } else {
            styles.warning
        };
        return format!(
            "{style}{}{style:#}, {}{rules}",
            number_with_noun(errors, "error"),
            number_with_noun(warnings, "warning")
        );
    }

    let good = styles.good;
    if warnings > 0 {
        format!(
            "{good}ok{good:#}{rules}, {}",
            number_with_noun(warnings, "warning")
        )
    } else {
        format!("{good}ok{good:#}{rules}")
    }
}

/// The rules of the file's filters, such as `, rules a, b`.
fn rule_list(file: &FileOutcome) -> String {
    let rules = file
        .filters
        .iter()
        .filter_map(|filter| filter.rules.as_ref());
    let names = distinct(rules.flatten().map(String::as_str));

    match names.as_slice() {
        [] => String::new(),
        [name] => format!(", rule {name}"),
        names => format!(", rules {}", names.join(", ")),
    }
}
