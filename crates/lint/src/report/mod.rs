//! Collects the findings of files that are checked together.

pub mod allow;
pub mod outcome;
pub mod print;

use std::collections::{BTreeSet, HashSet};

use idempotency::config::{Config, ConfigWarning};
use idempotency_manifest::{Manifest, Span};
use serde::{Serialize, Serializer};

use crate::codes::Code;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Error,
    Warning,
    /// It has no effect on the exit code.
    Note,
}

/// The field names are those of the `--json` output, as in [`Found`].
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// A stable identifier for filtering and suppression.
    pub code: Code,
    pub path: String,
    #[serde(rename = "line", serialize_with = "serialize_line")]
    pub span: Span,
    pub message: String,
    pub advice: String,
    /// The Kubernetes resource that has the line.
    pub resource: Option<Resource>,
    /// The rule that a warning of the loader is about.
    #[serde(skip)]
    pub rule: Option<String>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Resource {
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

impl Finding {
    pub fn new(severity: Severity, code: Code, at: (&str, Span), message: String, advice: String) -> Self {
        let (path, span) = (at.0.to_owned(), at.1);
        Self { severity, code, path, span, message, advice, resource: None, rule: None }
    }

    /// A warning of the filter's loader about this configuration.
    pub fn of_loader(warning: &ConfigWarning, config: &Config, at: (&str, Span)) -> Self {
        let index = warning.path.strip_prefix("rules[").and_then(|rest| rest.split(']').next());
        let rule = index.and_then(|index| config.rules.get(index.parse::<usize>().ok()?));
        let finding = Self::new(Severity::Warning, Code::Config, at, warning.message.clone(), String::new());
        Self { rule: rule.map(|rule| rule.name.clone()), ..finding }
    }

    /// Findings that agree in this are reported once.
    pub fn identity(&self) -> (Code, String, String) {
        (self.code, self.path.clone(), self.message.clone())
    }
}

fn serialize_line<S: Serializer>(span: &Span, serializer: S) -> Result<S::Ok, S::Error> {
    span.known_line().serialize(serializer)
}

/// The findings of one group of files, with the paths and lines of its manifest.
#[derive(Debug, Default)]
pub struct Report {
    pub findings: Vec<Finding>,
    pub filters: Vec<Found>,
    pub unchecked: BTreeSet<String>,
    known: HashSet<(Code, String, String)>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Found {
    pub name: String,
    pub path: String,
    pub valid: bool,
    /// `None` if the configuration is invalid.
    pub rules: Option<Vec<String>>,
    pub sustained_keys_per_second: Option<f64>,
    /// The average size of a response up to which that rate holds.
    pub sustained_response_bytes: Option<u64>,
    #[serde(skip)]
    pub capacity_note: Option<String>,
}

impl Report {
    fn add(
        &mut self,
        severity: Severity,
        code: Code,
        at: (&str, Span),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.push(Finding::new(severity, code, at, message.into(), advice.into()));
    }

    pub fn push(&mut self, finding: Finding) {
        // Two filters that share a link produce the same findings.
        if self.known.insert(finding.identity()) {
            self.findings.push(finding);
        }
    }

    pub fn error(
        &mut self,
        code: Code,
        at: (&str, Span),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.add(Severity::Error, code, at, message, advice);
    }

    pub fn warn(
        &mut self,
        code: Code,
        at: (&str, Span),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.add(Severity::Warning, code, at, message, advice);
    }

    pub fn note(
        &mut self,
        code: Code,
        at: (&str, Span),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.add(Severity::Note, code, at, message, advice);
    }

    /// Names something that the files don't show, in a few words for the last line.
    pub fn unchecked(&mut self, what: impl Into<String>) {
        self.unchecked.insert(what.into());
    }

    /// Reports an error for a self-contained file, and otherwise a warning.
    pub fn missing(
        &mut self,
        manifest: &Manifest,
        code: Code,
        at: (&str, Span),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        if manifest.is_closed {
            self.error(code, at, message, advice);
        } else {
            let message =
                format!("{}; this file is not a complete bootstrap, so it may be elsewhere", message.into());
            self.warn(code, at, message, advice);
        }
    }
}
