//! One thing that a rule has found, and its place.

use envoy_yaml::Span;
use idempotency::config::{Config, ConfigWarning};
use serde::{Serialize, Serializer};

use crate::change_kind::ChangeKind;
use crate::codes::Code;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Error,
    Warning,
    /// A note has no effect on the exit code.
    Note,
}

/// The field names are those of the `--json` output.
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
    /// What it is about, in the names of the user's files. Only a finding that needs acceptance has
    /// one.
    #[serde(skip)]
    pub subject: String,
    /// What has changed, if it is about a change of the filter's settings.
    #[serde(skip)]
    pub change: Option<ChangeKind>,
    /// The rule that a warning of the loader is about.
    #[serde(skip)]
    pub rule: Option<String>,
    /// Whether that warning only asks for a larger buffer in Envoy.
    #[serde(skip)]
    pub is_about_envoy_buffer: bool,
    /// The cluster that the message names, if nothing else tells the findings with this code apart.
    #[serde(skip)]
    pub cluster: Option<String>,
    /// Whether a command that sets the filter up stops at this warning until the user accepts it.
    #[serde(skip)]
    pub needs_acceptance: bool,
    /// The code of the certain change that this warning suspects. Whoever has allowed that change
    /// has allowed the suspicion too.
    #[serde(skip)]
    pub suspected_code: Option<Code>,
    /// What only `validate --against` appends to `advice`. A command that generates a file says
    /// itself what its user must accept.
    #[serde(skip)]
    pub(crate) validate_advice: &'static str,
    /// Whether `message` begins with a file and a line.
    #[serde(skip)]
    pub(super) is_line_in_message: bool,
    /// The beginning of `message`, which says what is wrong.
    #[serde(skip)]
    problem: String,
    /// Why the files don't prove the problem.
    #[serde(skip)]
    doubt: Option<String>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Resource {
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

impl Finding {
    pub fn new(
        severity: Severity,
        code: Code,
        at: (&str, Span),
        message: String,
        advice: String,
    ) -> Self {
        let (path, span) = at;
        Self {
            severity,
            code,
            path: path.to_owned(),
            span,
            problem: message.clone(),
            doubt: None,
            message,
            advice,
            resource: None,
            subject: String::new(),
            change: None,
            rule: None,
            is_about_envoy_buffer: false,
            cluster: None,
            needs_acceptance: false,
            suspected_code: None,
            validate_advice: "",
            is_line_in_message: false,
        }
    }

    /// A warning of the filter's loader about this configuration.
    pub fn from_loader_warning(warning: &ConfigWarning, config: &Config, at: (&str, Span)) -> Self {
        let rule = rule_index(&warning.path).and_then(|index| config.rules.get(index));

        let message = warning.message.clone();
        let mut finding = Self::new(Severity::Warning, Code::Config, at, message, String::new());
        finding.rule = rule.map(|rule| rule.name.clone());
        finding.is_about_envoy_buffer = warning.is_about_envoy_buffer();
        finding
    }

    /// Moves the finding to a line of `file`, and begins its message with that place.
    pub fn move_to(&mut self, file: &str, line: usize) {
        self.span = Span { file: None, line };
        self.message = format!("{file}: line {line}: {}", self.single_message());
        self.is_line_in_message = true;
    }

    /// Such as `line 12`.
    pub fn line_name(&self) -> Option<String> {
        self.span.known_line().map(|line| format!("line {line}"))
    }

    pub(super) fn with_doubt(mut self, doubt: &str) -> Self {
        self.doubt = Some(doubt.to_owned());
        self.message = self.single_message();
        self
    }

    pub(super) fn problem(&self) -> &str {
        &self.problem
    }

    /// The message without the number of further findings that were merged into this one.
    pub fn single_message(&self) -> String {
        match &self.doubt {
            Some(doubt) => format!("{}; {doubt}", self.problem),
            None => self.problem.clone(),
        }
    }

    /// What stays the same if the wording changes, or an edit moves the line.
    pub fn identity(&self) -> (Code, &str) {
        (self.code, &self.subject)
    }

    /// Findings that agree in this are printed once.
    pub fn as_printed(&self) -> (Code, String, String) {
        (self.code, self.path.clone(), self.message.clone())
    }
}

/// The index in a setting's path such as `rules[2].ttl`.
fn rule_index(path: &str) -> Option<usize> {
    path.strip_prefix("rules[")?.split(']').next()?.parse().ok()
}

fn serialize_line<S: Serializer>(span: &Span, serializer: S) -> Result<S::Ok, S::Error> {
    span.known_line().serialize(serializer)
}
