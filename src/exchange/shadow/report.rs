//! What shadow mode tells the operator about a request: its line in the access log, and warnings.

use super::record::Status;
use crate::config::Rule;
use crate::exchange::identify::Unclaimed;
use crate::exchange::{Effect, LogEntry, LogOutcome, StepContext, Warning};
use crate::metrics::Counter;
use crate::request::key::StoreKey;
use crate::request::policy::Bypass;
use crate::response::temporary::TemporaryError;

/// The outcome of a request that ends before the store has answered, or before its own body has.
pub(super) const UNDECIDED: &str = "undecided";

/// Sets the line of a request that has no store key.
pub(super) fn log_without_key(outcome: LogOutcome<'_>, rule: &Rule, cx: &mut StepContext<'_>) {
    cx.log(&LogEntry::without_key(outcome, Some(&rule.name)).in_shadow());
}

/// Returns the entry of a request that has a store key.
pub(super) fn entry<'a>(
    outcome: &'a str,
    rule: &'a Rule,
    attempt: u32,
    key: &'a StoreKey,
) -> LogEntry<'a> {
    LogEntry {
        attempt,
        key: Some(key),
        ..LogEntry::without_key(LogOutcome::Word(outcome), Some(&rule.name)).in_shadow()
    }
}

/// Reports a request that `enforce` would have refused or passed without a claim.
pub(super) fn unclaimed(why: Unclaimed, rule: &Rule, cx: &mut StepContext<'_>) {
    let lacks_key = match &why {
        Unclaimed::Passed(bypass) => *bypass == Bypass::NoKey,
        Unclaimed::Refused(rejection) => rejection.counter == Counter::RejectedMissingKey,
    };
    if lacks_key {
        cx.count(Counter::ShadowNoKey);
    }

    let outcome = match why {
        Unclaimed::Passed(bypass) => {
            if let Some(counter) = Counter::bypassed(bypass) {
                cx.count(counter);
            }
            LogOutcome::Bypassed(bypass)
        }
        Unclaimed::Refused(rejection) => {
            cx.count(Counter::ShadowRejected);
            LogOutcome::Refused(rejection.problem.kind())
        }
    };
    log_without_key(outcome, rule, cx);
}

/// Reports a retry that `enforce` would have answered from a record with the status `first`, and
/// that the service has answered with `retry`.
pub(super) fn compare(
    first: Status,
    retry: Status,
    rule: &Rule,
    key: &StoreKey,
    cx: &mut StepContext<'_>,
) {
    if !first.differs_from(retry) {
        return;
    }

    cx.count(Counter::ShadowOtherStatus);
    cx.log(&LogEntry {
        first_status: Some(&first.to_string()),
        ..entry("other_status", rule, 0, key)
    });

    // The record may be older than the operator's remedy.
    let is_released =
        matches!(first, Status::Http(status) if rule.statuses.release.contains(&status));
    if let Some(error) = first.error()
        && retry.error().is_none()
        && !is_released
    {
        warn_of_temporary_error(error, rule, cx);
    }
}

pub(super) fn warn_of_temporary_error(
    error: TemporaryError,
    rule: &Rule,
    cx: &mut StepContext<'_>,
) {
    let advice = error.advice(rule);
    cx.push(Effect::WarnOfRule(Warning::TemporaryErrorInShadow, advice));
}
