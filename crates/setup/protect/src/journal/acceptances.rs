//! Reads from a history which changes were accepted, and notes further ones.
//!
//! A change is refused only the first time, since a plain restart must not take a gateway down.

use idempotency::config::Config;
use idempotency_check::Code;
use serde_json::Value;

use super::config_history::{ConfigHistory, HistoryEntry, Service};
use crate::noted::settings::load;
use crate::noted::{self, Noted, Relation};

/// Stands among the accepted changes of an entry whose place other settings have taken.
const SUCCEEDED: &str = "succeeded";

struct Entry<'a> {
    entry: &'a HistoryEntry,
    config: Config,
    relation: Relation,
}

/// Returns each entry as this service must compare its `new` settings with it, the latest first.
pub fn noted(history: &ConfigHistory, service: &Service, new: &Config) -> Vec<Noted> {
    let entries = entries(history, service, new);
    let last = enforced_last(&entries).map(|last| last.entry);
    // Only a file can set a namespace.
    let separation = match service.file {
        Some(_) => "`namespace`",
        None => "--store",
    };

    let to_noted = |old: &Entry<'_>| {
        let is_successor = |other: &&Entry<'_>| {
            last.is_some_and(|last| std::ptr::eq(last, other.entry))
                || may_run_after(other.entry, old.entry, service)
        };
        let successors = entries.iter().filter(is_successor);

        Noted {
            accepted: old.entry.accepted.keys().cloned().collect(),
            successors: successors.map(|other| other.config.clone()).collect(),
            separation: (old.relation < Relation::SameFile).then_some(separation),
            is_last: last.is_some_and(|last| std::ptr::eq(last, old.entry)),
            ..Noted::new(old.config.clone(), &old.entry.settings, old.relation)
        }
    };
    entries.iter().rev().map(to_noted).collect()
}

/// The settings that this service has enforced last.
pub fn last_enforced<'h>(
    history: &'h ConfigHistory,
    service: &Service,
    new: &Config,
) -> Option<&'h Value> {
    let entries = entries(history, service, new);
    let last = enforced_last(&entries).or_else(|| of_other_pod(&entries, service, new))?;
    Some(&last.entry.settings)
}

/// The user's own Envoy on a new machine has no entry. One with the same namespaces is of the same
/// application, if it covers all that the `new` settings do.
fn of_other_pod<'e, 'h>(
    entries: &'e [Entry<'h>],
    service: &Service,
    new: &Config,
) -> Option<&'e Entry<'h>> {
    let covers_as_much = |other: &&Entry<'_>| {
        let changes = noted::compare(new, &other.config);
        changes
            .iter()
            .all(|change| change.kind.code() != Code::ChangedCoverage)
    };

    entries
        .iter()
        .filter(|other| !service.has_one_upstream && other.entry.upstream == service.upstream)
        .filter(|other| other.config.enforced_rules().next().is_some())
        .filter(covers_as_much)
        .max_by_key(|other| !other.entry.is_replaced())
}

/// Notes in each entry the changes that the running `settings` make to it, if the user has accepted
/// their `codes`, or if the entry is from this service's own file.
pub fn note_accepted(
    history: &mut ConfigHistory,
    service: &Service,
    settings: &Value,
    codes: &[Code],
    now: u64,
) {
    let Some(new) = load(settings) else { return };

    for entry in &mut history.entries {
        let Some(old) = load(&entry.settings).filter(|_| entry.settings != *settings) else {
            continue;
        };
        let relation = service.relation(entry, &old, &new);
        let is_own = relation == Relation::SameFile;
        let changes = noted::changes(&old, &new, relation);

        // Going back would take away what the new settings have added.
        let has_ended = is_own || (relation == Relation::SameService && !entry.is_running());
        if has_ended && changes.is_empty() {
            entry.accepted.insert(SUCCEEDED.to_owned(), now);
        }

        for change in changes {
            if is_own || codes.contains(&change.change.kind.code()) {
                let time = entry.accepted.entry(change.id).or_insert(now);
                // In a rolling restart, the old configuration runs on after the first acceptance.
                if is_own {
                    *time = now;
                }
            }
        }
    }
}

fn entries<'h>(history: &'h ConfigHistory, service: &Service, new: &Config) -> Vec<Entry<'h>> {
    let read = |entry: &'h HistoryEntry| {
        let config = load(&entry.settings)?;
        let relation = service.relation(entry, &config, new);

        Some(Entry {
            entry,
            config,
            relation,
        })
    };
    history.entries.iter().filter_map(read).collect()
}

fn enforced_last<'e, 'h>(entries: &'e [Entry<'h>]) -> Option<&'e Entry<'h>> {
    entries
        .iter()
        .filter(|own| own.relation > Relation::Neighbour)
        .filter(|own| own.config.enforced_rules().next().is_some())
        .max_by_key(|own| (own.relation, !own.entry.is_replaced()))
}

/// Whether starting the configuration of `entry` is a plain restart, and not a return to one that
/// `other` has replaced.
fn may_run_after(entry: &HistoryEntry, other: &HistoryEntry, service: &Service) -> bool {
    let has_only_run_here = entry.has_file_of(service) && !other.has_file_of(service);

    !entry.is_replaced() || !other.may_be_of(service) || has_only_run_here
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
            let noted = noted(&self.history, &instance.service, &config);
            let mut changes = noted
                .iter()
                .flat_map(|old| old.unaccepted_changes(&config, &[]));
            changes.any(|change| !change.is_switch)
        }

        fn start(&mut self, instance: &Instance, settings: &Value, is_accepted: bool) {
            assert_eq!(self.refuses(instance, settings), is_accepted);
            self.enter(instance, settings, is_accepted);
        }

        fn enter(&mut self, instance: &Instance, settings: &Value, is_accepted: bool) {
            self.now += 1;
            let Self { history, now } = self;
            history.enter(instance, settings, DAY, false, *now);
            let codes = if is_accepted { Code::ALL } else { &[] };
            note_accepted(history, &instance.service, settings, codes, *now);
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
            gateway: None,
            has_one_upstream: true,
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
    fn a_return_to_narrower_settings_is_a_change_once_those_have_stopped() {
        let mut narrow = settings("a");
        narrow["rules"][0]["match"] = json!({ "path": { "prefix": "/pay" } });
        let [old, new] = [1, 2].map(|id| process(id, "shop", None));
        let mut store = Store::default();

        store.start(&old, &narrow, false);
        store.start(&new, &settings("a"), false);
        assert!(!store.refuses(&old, &narrow));

        store.stop(&old, true);
        store.enter(&new, &settings("a"), false);
        assert!(store.refuses(&old, &narrow));
        assert_eq!(
            last_enforced(&store.history, &old.service, &load(&narrow).unwrap()),
            Some(&settings("a"))
        );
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
