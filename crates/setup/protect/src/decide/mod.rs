//! Decides whether a change may go live. Every [`Way`] in calls [`decide`], which reads and writes
//! nothing.
//!
//! The rule: a change that lets retries run again doesn't go live until the user has accepted it.

mod changes;
mod risks;
#[cfg(test)]
mod tests;

use envoy_yaml::Set;
use idempotency_check::change::ChangeKind;
use idempotency_check::{Code, Finding, Severity};

use self::changes::{Change, Changes};
use crate::accepted::Accepted;
use crate::history::History;
use crate::obstacle::Obstacle;
use crate::protected::Protected;
use crate::split::{self, Split, Swap};

/// How a change arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// `protect`, also when it hands its change to a running `run`.
    Protect,
    /// `validate --against` and `envoy-snippet --against`.
    Against,
    /// `envoy-snippet` without `--against`. Scripts rely on its exit code, so it only warns.
    Snippet,
    /// `run` reads the settings at its start.
    Start,
    /// A start finds an output of `protect`, which may be an older one than has served.
    Deployed,
    Hangup,
    /// `run` has seen its file change.
    Watcher,
    /// A start takes an earlier configuration in place of one that is refused, or that fails.
    Fallback,
}

/// What is to go live.
#[derive(Clone, Copy)]
pub enum Next<'a> {
    Planned(&'a Protected),
    /// Files of any kind, which someone else deploys.
    Files(&'a Set),
}

/// What the Envoy of a `run` serves, and the parts through which it can take a change.
#[derive(Clone, Copy)]
pub struct Running<'a> {
    pub protected: &'a Protected,
    pub split: Result<&'a Split, &'a Obstacle>,
}

#[allow(clippy::large_enum_variant, reason = "there is one for each change")]
pub enum Decision {
    /// Envoy has it already.
    Keep,
    /// It may go live, by these steps.
    Swap(Swap),
    /// It may go live, but only with a new Envoy.
    Restart(Obstacle),
    /// It must not go live until the user has mended or accepted these errors.
    Refuse(Vec<Finding>),
}

pub struct Verdict {
    pub decision: Decision,
    /// The changes that the user should know of, although they refuse nothing.
    pub warnings: Vec<Finding>,
    /// What is wrong with the arguments of `--allow`.
    pub allow_errors: Vec<String>,
}

/// Decides whether `next` may take the place of what is `running`, and of all in the `history`.
pub fn decide(
    way: Way,
    running: Option<Running<'_>>,
    next: Next<'_>,
    history: &History<'_>,
    accepted: &Accepted,
) -> Verdict {
    let served = running.map(|running| running.protected);
    let Changes { all, allow_errors } = changes::find(way, served, next, history, accepted);

    let mut refusals = Vec::new();
    let mut warnings = Vec::new();
    for change in all {
        if way.refuses(&change, next) {
            refusals.push(change.finding);
        } else {
            warnings.push(change.finding);
        }
    }

    // A risk matters only once the changes are safe.
    if let Next::Planned(next) = next
        && refusals.iter().all(|refusal| refusal.needs_acceptance)
    {
        refusals.extend(risks::find_new(way, next, history, accepted));
    }

    for refusal in &mut refusals {
        refusal.severity = Severity::Error;
    }
    for warning in &mut warnings {
        warning.severity = warning.severity.max(Severity::Warning);
    }

    let decision = match (running, next) {
        _ if !refusals.is_empty() => Decision::Refuse(refusals),
        (Some(running), Next::Planned(next)) => running.way_to(next),
        (None, _) | (_, Next::Files(_)) => Decision::Restart(Obstacle::NothingRuns),
    };
    Verdict {
        decision,
        warnings,
        allow_errors,
    }
}

impl Way {
    /// Whether a change that nobody has accepted keeps `next` from going live by this way.
    fn refuses(self, change: &Change, next: Next<'_>) -> bool {
        let Change { finding, .. } = change;
        let is_certain = finding.severity == Severity::Error;
        // Two addresses may lead to the same records, but only the user knows that.
        let is_other_store = finding.code == Code::ChangedStore;

        match self {
            _ if finding.severity == Severity::Note => false,
            Self::Snippet => false,
            Self::Against => is_certain || finding.code == Code::NotCompared,
            // The watcher applies that edit anyway.
            Self::Protect if change.is_switch && next.is_built_in() => false,
            // The user reads the warnings. Switching the filter off must always work.
            Self::Protect => {
                is_certain || is_other_store || (finding.needs_acceptance && next.is_active())
            }
            // The section `run` is applied by editing it. Writing `mode: off` or `mode: shadow` there
            // is the way out in an emergency.
            Self::Start | Self::Hangup | Self::Watcher if next.is_built_in() => {
                !change.is_switch && (is_certain || may_run_again(finding))
            }
            // Nobody reads a warning, and `protect` is there to apply the change.
            Self::Start | Self::Hangup | Self::Watcher => true,
            Self::Deployed => {
                is_certain || is_other_store || (finding.change.is_some() && may_run_again(finding))
            }
            // The records may have been moved to the other store.
            Self::Fallback => is_other_store || (is_certain && change.may_have_records),
        }
    }
}

/// Whether a change may let a retry run again, or only get it refused.
const fn may_run_again(finding: &Finding) -> bool {
    use ChangeKind::{Fingerprint, Format, Limit, SealKey};

    !matches!(finding.change, Some(Fingerprint | Format | Limit | SealKey))
}

impl<'a> Next<'a> {
    const fn tree(self) -> &'a Set {
        match self {
            Self::Planned(protected) => &protected.tree,
            Self::Files(tree) => tree,
        }
    }

    const fn is_built_in(self) -> bool {
        matches!(self, Self::Planned(protected) if protected.built_in.is_some())
    }

    fn is_active(self) -> bool {
        match self {
            Self::Planned(protected) => protected.settings.config.active_rules().next().is_some(),
            Self::Files(_) => true,
        }
    }
}

impl Running<'_> {
    /// How a safe change reaches this Envoy.
    fn way_to(self, next: &Protected) -> Decision {
        if let Some((old, new)) = self.protected.built_in.as_ref().zip(next.built_in.as_ref())
            && let Some(obstacle) = new.obstacle(&old.rules)
        {
            return Decision::Restart(obstacle);
        }

        let is_same = self.protected.file.bytes == next.file.bytes;
        match self.split.map(|split| split.change_to(&next.file.bytes)) {
            Ok(split::Change::None) => Decision::Keep,
            Ok(split::Change::Swap(swap)) => Decision::Swap(swap),
            Ok(split::Change::Restart(obstacle)) => Decision::Restart(obstacle),
            Err(obstacle) if is_same && !obstacle.means_outdated() => Decision::Keep,
            Err(obstacle) => Decision::Restart(obstacle.clone()),
        }
    }
}

impl Verdict {
    pub fn refusals(&self) -> &[Finding] {
        match &self.decision {
            Decision::Refuse(refusals) => refusals,
            Decision::Keep | Decision::Swap(_) | Decision::Restart(_) => &[],
        }
    }

    pub fn is_refused(&self) -> bool {
        !self.refusals().is_empty()
    }

    /// The most harmful one is the last.
    pub fn findings(&self) -> Vec<Finding> {
        [&self.warnings, self.refusals()].concat()
    }

    /// Describes one refusal of each code, because one edit often has the same one for each rule.
    pub fn describe_refusals(&self) -> String {
        let mut refusals = Vec::from_iter(self.refusals());
        refusals.sort_by_key(|refusal| refusal.code);
        refusals.dedup_by_key(|refusal| refusal.code);

        Vec::from_iter(refusals.into_iter().map(Finding::describe)).join("\n")
    }
}
