//! Finds what a change of the configuration does to the retries of earlier requests, for `run` and
//! `validate --against`.

pub mod against;
mod choice;
mod deployment;
mod encryption;
mod key;
mod key_age;
mod listener;
mod release;
mod route_choices;
mod route_moves;
mod rule;
mod store;
mod succession;

use std::time::Duration;

use idempotency::config::{Config, Rule, shown};

pub use self::deployment::{Deployment, plugin_name};
pub use self::rule::key_headers;
pub use crate::change_kind::ChangeKind;

/// A configuration, before or after the change.
#[derive(Clone, Copy)]
pub struct Version<'a> {
    pub config: &'a Config,
    pub deployment: &'a Deployment,
}

/// A change by which retries of earlier requests fare worse.
#[derive(Debug)]
pub struct Change {
    pub kind: ChangeKind,
    /// `false` if it depends on something that the configurations don't show.
    pub is_certain: bool,
    /// The index of the new rule that has `setting`.
    pub rule: Option<usize>,
    /// The names of the old rule and, if it has one, of its successor. Empty if it is about no rule.
    pub rule_names: Vec<String>,
    pub setting: &'static str,
    pub message: String,
    /// The safe way to make the change.
    pub advice: String,
    /// A request that it affects, such as `POST /payments`.
    pub example: Option<String>,
}

impl Change {
    fn certain(
        kind: ChangeKind,
        setting: &'static str,
        message: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            kind,
            is_certain: true,
            rule: None,
            rule_names: Vec::new(),
            setting,
            message: message.into(),
            advice: advice.into(),
            example: None,
        }
    }

    fn possible(
        kind: ChangeKind,
        setting: &'static str,
        message: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            is_certain: false,
            ..Self::certain(kind, setting, message, advice)
        }
    }
}

/// Finds every change from `old` to `new` that harms retries.
pub fn compare(old: Version<'_>, new: Version<'_>) -> Vec<Change> {
    let enforced = old.config.enforced_rules();
    // Without an enforced rule there are no records to lose.
    let Some(longest) = enforced.max_by_key(|rule| record_life(rule).0) else {
        return Vec::new();
    };

    let life = describe_life(longest);
    let mut changes = store::compare(old, new, &life);
    changes.extend(encryption::compare(old, new, &life));
    changes.extend(succession::compare(old, new));

    changes
}

/// Whether two versions may keep their records in different places, in any mode of their rules.
pub fn has_other_store(old: Version<'_>, new: Version<'_>) -> bool {
    let changes = store::compare(old, new, "");
    changes
        .iter()
        .any(|change| change.kind == ChangeKind::Store)
}

/// How long the records of a configuration live.
pub fn longest_life(config: &Config) -> Duration {
    let enforced = config.enforced_rules();
    enforced
        .map(|rule| record_life(rule).0)
        .max()
        .unwrap_or_default()
}

/// The advice for a step that loses the records of a configuration. `None` if it has none.
pub fn advice_to_take_downtime(config: &Config) -> Option<String> {
    let longest = config
        .enforced_rules()
        .max_by_key(|rule| record_life(rule).0)?;

    Some(downtime_advice(&describe_life(longest)))
}

/// How long the records of a rule live, and the setting that says so.
fn record_life(rule: &Rule) -> (Duration, &'static str) {
    let extended = rule
        .control
        .as_ref()
        .and_then(|control| control.max_ttl)
        .unwrap_or_default();

    (rule.record_ttl, "record_ttl")
        .max((rule.failed_ttl, "failed_ttl"))
        .max((extended, "control.max_ttl"))
}

/// [`record_life`] for messages: `24h (record_ttl)`.
fn describe_life(rule: &Rule) -> String {
    let (time, setting) = record_life(rule);
    format!("{} ({setting})", shown(time))
}

/// The advice for a change that can't keep the records. `life` comes from `describe_life`.
fn downtime_advice(life: &str) -> String {
    format!(
        "take planned downtime (docs/operate/upgrade.md#planned-downtime): stop your clients from \
         starting new operations, wait until they have stopped retrying, at most {life}, and only \
         then make the change"
    )
}

fn store_key_message(old: &Rule, new: &Rule, what: &str, result: &str) -> String {
    let from = if new.name == old.name {
        String::new()
    } else {
        format!(" from rule {}", new.name)
    };

    format!(
        "requests of rule {} would get another {what}{from}, so retries of earlier requests would \
         {result}",
        old.name
    )
}

fn advice_to_keep(old: &Rule, setting: &str) -> String {
    format!(
        "keep the old {setting} for these requests, because the filter needs it to find their \
         records. Use the new {setting} on new paths or hosts only. If these requests need the new \
         {setting} too, {}",
        downtime_advice(&describe_life(old))
    )
}
