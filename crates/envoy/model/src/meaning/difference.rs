//! A reason why a detached request may not be treated as an inline one.

use envoy_yaml::Span;

use super::remedy;
use super::table::Source;

/// Whether a setting is known to change its meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Lost,
    /// The user can vouch for it.
    Unknown,
}

/// A setting that changes its meaning for a detached request, or may do so.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    pub verdict: Verdict,
    /// The filter, field, command, cluster or table. The user vouches for it by this name.
    pub name: String,
    pub path: String,
    pub span: Span,
    /// A sentence that says what differs.
    pub reason: String,
    /// What the user can do about a lost one, besides running its requests inline.
    pub remedy: &'static str,
    /// The other differences of the same setting, for which a lost one stands in a finding.
    pub others: Vec<Self>,
}

impl Difference {
    pub fn lost(name: &str, at: (&str, Span), reason: String, remedy: &'static str) -> Self {
        let (path, span) = at;
        Self {
            verdict: Verdict::Lost,
            name: name.to_owned(),
            path: path.to_owned(),
            span,
            reason,
            remedy,
            others: Vec::new(),
        }
    }

    pub fn unknown(name: &str, at: (&str, Span), reason: String) -> Self {
        Self {
            verdict: Verdict::Unknown,
            ..Self::lost(name, at, reason, "")
        }
    }

    /// A route that has the ID of another one, but not its settings.
    pub fn for_shared_id(at: (&str, Span)) -> Self {
        let reason = "another route has the same match and clusters, so the execution listener can't tell them apart";
        Self::lost("match", at, reason.to_owned(), remedy::UNLIKE_ROUTES)
    }

    /// A setting that the table doesn't have.
    pub(super) fn unlisted(name: &str, at: (&str, Span)) -> Self {
        let reason = format!("{name} is not known to work the same for a detached request");
        Self::unknown(name, at, reason)
    }

    /// A setting whose listener lacks what it needs.
    pub(super) fn lacking(name: &str, at: (&str, Span), source: Source) -> Self {
        let remedy = remedy::for_lack(name, source);

        let needed = match source {
            Source::ClientAddress => "the client's address",
            Source::Connection => "the client's connection",
            Source::EarlierState => "the metadata or state of earlier filters",
            Source::Router => {
                let reason = format!(
                    "{name} tells the router how to reach the service, or asks it, but a detached request has the router of \
                     the execution listener"
                );
                return Self::lost(name, at, reason, remedy);
            }
        };

        let reason = format!(
            "{name} needs {needed}, which the execution listener lacks: a detached request gets another value or none, and so \
             may run as another caller or reach something else"
        );
        Self::lost(name, at, reason, remedy)
    }

    /// Lists this difference, and those for which it stands.
    pub fn with_others(mut self) -> Vec<Self> {
        let others = std::mem::take(&mut self.others);

        let mut all = vec![self];
        all.extend(others.into_iter().flat_map(Self::with_others));
        all
    }

    /// Sets the name by which the user vouches for it, and for those for which it stands.
    pub(super) fn rename_unknown(&mut self, name: &str) {
        if !self.is_lost() {
            name.clone_into(&mut self.name);
        }
        for other in &mut self.others {
            other.rename_unknown(name);
        }
    }

    pub fn is_lost(&self) -> bool {
        self.verdict == Verdict::Lost
    }

    /// Whether the user has vouched for it under one of these names. Nobody can for a lost one.
    pub fn is_vouched_for(&self, names: &[String]) -> bool {
        self.verdict == Verdict::Unknown && names.contains(&self.name)
    }
}
