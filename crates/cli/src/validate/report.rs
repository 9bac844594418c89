//! Collects the findings of one file.

use serde::Serialize;

use crate::manifest::Manifest;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Error,
    Warning,
}

/// The field names are those of the `--json` output, as in [`Found`].
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// A stable identifier for filtering and suppression.
    pub code: &'static str,
    pub path: String,
    pub line: Option<usize>,
    pub message: String,
    pub advice: String,
}

impl Finding {
    /// Whether this finding can be allowed. A missing configuration can not: the filter does not load without it.
    pub fn is(&self, allowed: &str) -> bool {
        if self.code != "config" {
            return self.code == allowed;
        }
        self.severity == Severity::Warning && self.path.rsplit('.').next() == Some(allowed)
    }
}

/// The findings of one file.
#[derive(Debug, Default)]
pub struct Report {
    pub findings: Vec<Finding>,
    pub filters: Vec<Found>,
    pub link_filters: usize,
    pub body_readers: usize,
}

#[derive(Debug, Serialize)]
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
        code: &'static str,
        at: (&str, usize),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        let (path, line) = (at.0.to_owned(), (at.1 > 0).then_some(at.1));
        let finding = Finding { severity, code, path, line, message: message.into(), advice: advice.into() };
        // Two filters that share a link produce the same findings.
        let is_same = |other: &Finding| {
            (other.code, &other.path, &other.message) == (finding.code, &finding.path, &finding.message)
        };
        if !self.findings.iter().any(is_same) {
            self.findings.push(finding);
        }
    }

    pub fn error(
        &mut self,
        code: &'static str,
        at: (&str, usize),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.add(Severity::Error, code, at, message, advice);
    }

    pub fn warn(
        &mut self,
        code: &'static str,
        at: (&str, usize),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.add(Severity::Warning, code, at, message, advice);
    }

    /// Reports an error for a self-contained file, and otherwise a warning.
    pub fn missing(
        &mut self,
        manifest: &Manifest,
        code: &'static str,
        at: (&str, usize),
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

    pub fn count(&self, severity: Severity) -> usize {
        self.findings.iter().filter(|finding| finding.severity == severity).count()
    }
}
