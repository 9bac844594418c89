//! Finds the changes that hide the records of a noted configuration, and notes which of them were
//! accepted.
//!
//! Every entry of a namespace counts, whichever service has made it, because a service may get a new
//! address together with its new scope. A change is refused only the first time, since a plain
//! restart must not take a gateway down.

use idempotency::config::Config;
use idempotency_check::change::{Change, ChangeKind};
use serde_json::Value;

use super::config_history::{ConfigHistory, HistoryEntry, Service};
use super::service::{digest, key_prefix, load};
use crate::change;

/// A change after which retries don't find their records.
pub struct Loss {
    pub change: Change,
    /// The same for each configuration that makes this change to the same old one.
    id: String,
}

/// Lists the losses from `old` to `new` that none of the `accepted` configurations has too.
pub fn new_losses(old: &Config, new: &Config, accepted: &[&Config], is_own: bool) -> Vec<Loss> {
    let mut found = losses(old, new, is_own);

    for config in accepted {
        if found.is_empty() {
            break;
        }
        let known = losses(old, config, is_own);
        found.retain(|loss| known.iter().all(|known| known.id != loss.id));
    }
    found
}

/// Lists the losses that `new` would cause, and that nobody has accepted. `deployed` is the
/// last output of `protect`, whose own losses the user has accepted.
pub fn unaccepted(
    history: &ConfigHistory,
    service: &Service,
    new: &Config,
    deployed: Option<&Config>,
) -> Vec<Loss> {
    let entries = history.entries.iter();
    let noted: Vec<(&HistoryEntry, Config)> = entries
        .filter_map(|entry| Some((entry, load(&entry.settings)?)))
        .collect();

    // The caller has compared `new` with `deployed`, and must not find those changes twice.
    let compared = deployed.map(|deployed| losses(deployed, new, true));
    let is_compared = |loss: &Loss| compared.iter().flatten().any(|known| known.id == loss.id);

    let mut found = Vec::new();
    for (entry, old) in &noted {
        let accepted: Vec<&Config> = noted
            .iter()
            .filter(|(other, _)| may_run_after(other, entry, service))
            .map(|(_, config)| config)
            .chain(deployed)
            .collect();

        let losses = new_losses(old, new, &accepted, entry.has_file_of(service));
        let is_open = |loss: &Loss| !entry.accepted.contains_key(&loss.id) && !is_compared(loss);
        found.extend(losses.into_iter().filter(is_open));
    }
    found
}

/// Notes in each entry the losses that the running `settings` cause, if the user has accepted them,
/// or if the entry is from this service's own file.
pub fn note_accepted(
    history: &mut ConfigHistory,
    service: &Service,
    settings: &Value,
    is_accepted: bool,
    now: u64,
) {
    let Some(new) = load(settings) else { return };

    for entry in &mut history.entries {
        let is_own = entry.has_file_of(service);
        if entry.settings == *settings || !(is_accepted || is_own) {
            continue;
        }
        let Some(old) = load(&entry.settings) else {
            continue;
        };

        for loss in losses(&old, &new, is_own) {
            let time = entry.accepted.entry(loss.id).or_insert(now);
            // In a rolling restart, the old configuration runs on after the first acceptance.
            if is_own {
                *time = now;
            }
        }
    }
}

/// Whether starting the configuration of `entry` is a plain restart, and not a return to one that
/// `other` has replaced.
fn may_run_after(entry: &HistoryEntry, other: &HistoryEntry, service: &Service) -> bool {
    let has_only_run_here = entry.has_file_of(service) && !other.has_file_of(service);

    !entry.is_replaced() || !other.may_be_of(service) || has_only_run_here
}

/// Another namespace is a loss only if `is_own` says that both are from the same file. Otherwise it
/// is how applications keep their records apart.
fn losses(old: &Config, new: &Config, is_own: bool) -> Vec<Loss> {
    let has_namespace = |name: &str| old.enforced_rules().any(|rule| rule.namespace == name);
    let shares_namespace = new.rules.iter().any(|rule| has_namespace(&rule.namespace));
    if key_prefix(old) != key_prefix(new) || !(shares_namespace || is_own) {
        return Vec::new();
    }

    let mut losses = Vec::new();
    for change in change::changes(old, new) {
        let rule = change.rule.and_then(|index| new.rules.get(index));
        let is_loss = if change.kind == ChangeKind::Namespace {
            is_own
        } else {
            matches!(
                change.kind,
                ChangeKind::Scope | ChangeKind::Key | ChangeKind::HashKey
            ) && rule.is_none_or(|rule| has_namespace(&rule.namespace))
        };
        if !is_loss || !change.is_certain {
            continue;
        }

        // The message hides a scope's constants, and a rule's new name makes no other change.
        let identity = match rule {
            Some(rule) => {
                let renamed = format!(" from rule {}", rule.name);
                format!("{}{:?}", change.message.replace(&renamed, ""), rule.scope)
            }
            None => change.message.clone(),
        };
        let id = digest(identity.as_bytes());
        losses.push(Loss { change, id });
    }
    losses
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::config_history::Instance;
    use super::*;

    const DAY: u64 = 86_400_000;

    /// A store whose clock advances with each step.
    #[derive(Default)]
    struct Store {
        history: ConfigHistory,
        now: u64,
    }

    impl Store {
        fn refuses(&self, instance: &Instance, settings: &Value) -> bool {
            let config = load(settings).unwrap();
            !unaccepted(&self.history, &instance.service, &config, None).is_empty()
        }

        fn start(&mut self, instance: &Instance, settings: &Value, is_accepted: bool) {
            assert_eq!(self.refuses(instance, settings), is_accepted);
            self.enter(instance, settings, is_accepted);
        }

        fn enter(&mut self, instance: &Instance, settings: &Value, is_accepted: bool) {
            self.now += 1;
            let Self { history, now } = self;
            history.enter(instance, settings, DAY, false, *now);
            note_accepted(history, &instance.service, settings, is_accepted, *now);
        }

        fn stop(&mut self, instance: &Instance, has_written: bool) {
            self.now += 1;
            self.history.leave(instance, has_written, self.now);
        }
    }

    fn process(id: u64, upstream: &str, file: Option<&str>) -> Instance {
        let service = Service {
            upstream: upstream.to_owned(),
            file: file.map(str::to_owned),
        };
        Instance { id, service }
    }

    fn settings(constant: &str) -> Value {
        json!({
            "store": { "redis": { "cluster": "redis" } },
            "rules": [{ "name": "pay", "scope": [{ "constant": constant }] }],
        })
    }

    #[test]
    fn an_acceptance_holds_for_one_change_in_one_direction() {
        let mut store = Store::default();
        let gateway = process(1, "shop", None);
        store.start(&gateway, &settings("a"), false);
        store.stop(&gateway, true);

        store.start(&gateway, &settings("b"), true);
        store.stop(&gateway, false);
        assert!(store.refuses(&gateway, &settings("c")));
        let mut renamed = settings("b");
        renamed["rules"][0]["name"] = json!("renamed");
        store.start(&gateway, &renamed, false);
        store.stop(&gateway, true);

        store.start(&gateway, &settings("a"), true);
        store.stop(&gateway, true);
        assert!(store.refuses(&gateway, &settings("b")));
    }

    #[test]
    fn a_host_that_a_rolling_restart_has_not_reached_can_restart() {
        let mut store = Store::default();
        store.start(&process(1, "shop", Some("one")), &settings("a"), false);
        store.start(&process(2, "shop", Some("two")), &settings("b"), true);

        let after_crash = process(3, "shop", Some("one"));
        store.start(&after_crash, &settings("a"), false);
        store.stop(&after_crash, true);

        let edited = process(4, "shop", Some("one"));
        store.start(&edited, &settings("b"), false);
        assert!(store.refuses(&edited, &settings("a")));
    }

    #[test]
    fn services_that_already_share_a_namespace_can_restart_in_any_order() {
        for upstream in ["shop", "billing"] {
            let mut store = Store::default();
            let services = [("shop", settings("a")), (upstream, settings("b"))];
            for (id, (upstream, settings)) in (1..).zip(&services) {
                store.enter(&process(id, upstream, None), settings, false);
                store.stop(&process(id, upstream, None), true);
            }

            for (id, (upstream, settings)) in (3..).zip(&services) {
                store.start(&process(id, upstream, None), settings, false);
            }
        }
    }

    #[test]
    fn a_time_in_shadow_mode_accepts_nothing() {
        let mut store = Store::default();
        let gateway = process(1, "shop", Some("file"));
        store.start(&gateway, &settings("a"), false);
        store.stop(&gateway, true);

        let mut shadow = settings("b");
        shadow["rules"][0]["mode"] = json!("shadow");
        store.start(&gateway, &shadow, false);
        assert!(store.refuses(&gateway, &settings("b")));
    }
}
