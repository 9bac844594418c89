//! What the user has accepted, and how a refusal asks for that.

use envoy_yaml::File;
use idempotency_check::{Code, Finding, accepting_comment, allowed_by_comments, is_allowed};

/// Each entry has the form of an argument of `--allow`.
#[derive(Clone, Default)]
pub struct Accepted {
    pub flags: Vec<String>,
    /// A comment accepts a risk for good. It accepts no change, because it would hide the next one.
    pub comments: Vec<String>,
}

impl Accepted {
    /// Takes the arguments of `--allow`, and the comments of these files.
    pub fn new(allow: &[String], files: &[&File]) -> Self {
        let comments = files
            .iter()
            .flat_map(|file| allowed_by_comments(&file.bytes));

        Self {
            flags: allow.to_vec(),
            comments: comments.collect(),
        }
    }

    pub fn all(&self) -> Vec<String> {
        [&self.comments[..], &self.flags].concat()
    }

    /// The kinds of change among the flags.
    pub fn changes(&self) -> Vec<Code> {
        let is_named = |code: &Code| self.flags.iter().any(|flag| flag == code.name());
        Code::changes().filter(is_named).collect()
    }

    pub(crate) fn covers_change(&self, finding: &Finding, file: &str) -> bool {
        is_allowed(finding, file, &self.flags)
    }

    pub fn covers_risk(&self, finding: &Finding) -> bool {
        is_allowed(finding, "", &self.all())
    }

    /// Keeps the findings that need an acceptance, and have none.
    pub fn missing_for(&self, mut findings: Vec<Finding>) -> Vec<Finding> {
        findings.retain(|finding| finding.needs_acceptance && !self.covers_risk(finding));
        findings
    }
}

/// Each code of these findings once.
pub fn codes<'f>(findings: impl IntoIterator<Item = &'f Finding>) -> Vec<Code> {
    let mut codes: Vec<Code> = findings.into_iter().map(|finding| finding.code).collect();
    codes.sort_by_key(|code| code.name());
    codes.dedup();
    codes
}

/// The flags that accept these findings.
pub fn flags(findings: &[Finding]) -> String {
    Vec::from_iter(codes(findings).iter().map(|code| format!("--allow {code}"))).join(" ")
}

/// The last error of a refusal. `step` says how the comments that follow it get into a file.
pub fn not_written(codes: &[Code], step: &str) -> String {
    let mut message = format!(
        "nothing was written. Follow the advice of each error above. If you are sure that a finding does no harm in \
         your case, you can accept it for good. To do so, {step}:"
    );

    for code in codes {
        message += &format!("\n  {}", accepting_comment(code.name()));
    }
    message
}
