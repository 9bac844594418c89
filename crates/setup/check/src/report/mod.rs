//! Takes findings from the rules to the user.
//!
//! Say that `routes.yaml` retries on `5xx` behind the filter of `filter.yaml`. A rule adds a
//! [`Finding`] to the [`Report`] of the group that has both files. [`outcome`] then files it under
//! `routes.yaml`, where it must be fixed, unless an allowance such as
//! `--allow route-retries@routes.yaml` covers it ([`allow`]). [`print`](mod@print) writes what is
//! left as text or JSON, and [`explain`] says what its code means.

pub mod acceptance;
pub mod allow;
pub mod explain;
mod finding;
pub mod outcome;
pub mod print;
pub mod repeats;
mod summary;

use std::collections::{BTreeSet, HashSet};

use envoy_model::paths::overlap::Overlap;
use envoy_yaml::{Manifest, Span};

pub use self::finding::{Finding, Resource, Severity};
pub use self::summary::FilterSummary;
use crate::codes::Code;

/// The findings of one group of files, with the paths and lines of its manifest.
#[derive(Debug, Default)]
pub struct Report {
    pub findings: Vec<Finding>,
    pub filters: Vec<FilterSummary>,
    pub unchecked: BTreeSet<String>,
    known: HashSet<(Code, String, String)>,
}

impl Report {
    /// Adds a problem that matters only for covered requests: as an error if they meet it, and as a
    /// warning if they may.
    pub fn add_if_covered(
        &mut self,
        overlap: &Overlap,
        code: Code,
        at: (&str, Span),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        match overlap {
            Overlap::No => {}
            Overlap::Maybe(why) => self.warn_in_doubt(why, code, at, message, advice),
            Overlap::Yes => self.error(code, at, message, advice),
        }
    }

    fn add(
        &mut self,
        severity: Severity,
        code: Code,
        at: (&str, Span),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.push(Finding::new(
            severity,
            code,
            at,
            message.into(),
            advice.into(),
        ));
    }

    /// Adds the finding, unless the report has one with the same code, path and message.
    pub fn push(&mut self, finding: Finding) {
        // Two filters that share a link produce the same findings.
        if self.known.insert(finding.as_printed()) {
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

    /// Adds a warning that stops a set-up until the user accepts it, if `needs_acceptance` is set.
    pub fn warn_or_stop(
        &mut self,
        needs_acceptance: bool,
        (code, subject): (Code, String),
        at: (&str, Span),
        message: String,
        advice: String,
    ) {
        let mut finding = Finding::new(Severity::Warning, code, at, message, advice);
        finding.subject = subject;
        finding.needs_acceptance = needs_acceptance;
        self.push(finding);
    }

    /// Warns of a problem that the files don't prove, and says why they don't.
    pub fn warn_in_doubt(
        &mut self,
        doubt: &str,
        code: Code,
        at: (&str, Span),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        let finding = Finding::new(Severity::Warning, code, at, message.into(), advice.into());
        self.push(finding.with_doubt(doubt));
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

    /// Records something that could not be checked, in a few words for the output's last line.
    pub fn add_unchecked(&mut self, what: impl Into<String>) {
        self.unchecked.insert(what.into());
    }

    /// Reports that something is missing: as an error in a self-contained file, and otherwise as a
    /// warning, since it may be elsewhere.
    pub fn add_missing(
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
            let doubt = "this file is not a complete bootstrap, so it may be elsewhere";
            self.warn_in_doubt(doubt, code, at, message, advice);
        }
    }
}

/// An advice that ends with lines of YAML to copy.
pub fn with_lines(advice: &str, lines: &[String]) -> String {
    const NEW_LINE: &str = "\n       ";

    format!("{advice}:{NEW_LINE}{}", lines.join(NEW_LINE))
}
