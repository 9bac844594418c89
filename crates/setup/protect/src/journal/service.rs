//! Tells the earlier configurations of this service from those of others on the same store.
//!
//! An entry is this service's if it was read from the same file on the same machine, or has the
//! same upstream. But sidecars all have an upstream such as 127.0.0.1:8080, and differ only in
//! their `namespace`, which is also what a mistaken edit looks like. Such an entry counts as this
//! service's until there is evidence that it is not.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use envoy_templates::address::Address;
use idempotency::config::Config;
use idempotency_check::change::ChangeKind;
use idempotency_records::time::millis;
use serde_json::{Value, json};

pub use super::config_history::Service;
use super::config_history::{ConfigHistory, HistoryEntry};
use crate::noted::settings::load;
use crate::noted::{self, Relation, digest, key_prefix};

/// Configurations that have run side by side for so long are no rolling restart.
const SIDE_BY_SIDE: Duration = Duration::from_hours(1);

/// A configuration whose records may still exist.
pub struct EarlierSettings {
    /// `None` if this version can't read it.
    pub config: Option<Config>,
    /// Whether it may as well be that of another service with the same upstream.
    pub is_doubtful: bool,
}

/// An entry, with the settings by which services keep their records apart.
struct Candidate<'a> {
    entry: &'a HistoryEntry,
    config: Config,
    key_prefix: Option<String>,
    namespaces: BTreeSet<String>,
}

impl EarlierSettings {
    pub(super) fn own(settings: &Value) -> Self {
        Self {
            config: load(settings),
            is_doubtful: false,
        }
    }
}

impl Service {
    /// For the built-in bootstrap. `settings` is `None` if flags take the place of a file.
    pub fn of_upstream(upstream: &Address, port: u16, settings: Option<&Path>) -> Self {
        let gateway = (port != 0).then(|| format!(" {port} {upstream}"));

        Self {
            upstream: digest(upstream.to_string().as_bytes()),
            file: settings.and_then(file_digest),
            gateway: gateway.and_then(|gateway| on_this_machine(gateway.as_bytes())),
            has_one_upstream: true,
        }
    }

    /// For the user's own Envoy, with these `settings`. It may have many upstreams, so the place of
    /// its records stands for them.
    pub fn of_own_envoy(settings: &Path, config: &Config) -> Self {
        let rules = config.rules.iter();
        let namespaces: BTreeSet<&str> = rules.map(|rule| rule.namespace.as_str()).collect();
        let place = json!([key_prefix(config), namespaces]);

        Self {
            upstream: digest(place.to_string().as_bytes()),
            file: file_digest(settings),
            gateway: None,
            has_one_upstream: false,
        }
    }

    /// What the entry, whose settings are `old`, is to this service's `new` ones.
    pub(super) fn relation(&self, entry: &HistoryEntry, old: &Config, new: &Config) -> Relation {
        let is_same_upstream = self.has_one_upstream && entry.upstream == self.upstream;

        if entry.has_file_of(self) {
            Relation::SameFile
        } else if is_same_upstream && noted::shares_records(old, new) {
            Relation::SameService
        } else {
            Relation::Neighbour
        }
    }

    /// Whether an entry with another upstream uses a namespace of `config`.
    pub(super) fn shares_records_with_others(
        &self,
        history: &ConfigHistory,
        config: &Config,
    ) -> bool {
        let others = history
            .entries
            .iter()
            .filter(|entry| entry.upstream != self.upstream);
        let mut configs = others.filter_map(|entry| load(&entry.settings));

        self.has_one_upstream && configs.any(|other| shares_records(&other, config))
    }

    /// Returns this service's other configurations in a history in which `settings` were just
    /// entered.
    pub(super) fn earlier(
        &self,
        history: &ConfigHistory,
        settings: &Value,
    ) -> Vec<EarlierSettings> {
        let mut earlier = Vec::new();
        let mut candidates = Vec::new();
        for entry in history.entries.iter().filter(|entry| entry.may_be_of(self)) {
            match Candidate::new(entry) {
                Some(candidate) => candidates.push(candidate),
                None => earlier.push(EarlierSettings::own(&entry.settings)),
            }
        }

        let is_current = |candidate: &&Candidate<'_>| candidate.entry.settings == *settings;
        let Some(current) = candidates.iter().rfind(is_current) else {
            return earlier;
        };

        for other in candidates.iter().filter(|other| !is_current(other)) {
            let is_own = other.entry.has_file_of(self) || other.shares_records_with(current);
            if is_own || !is_of_another_service(other, current, &candidates) {
                earlier.push(EarlierSettings {
                    config: Some(other.config.clone()),
                    is_doubtful: !is_own,
                });
            }
        }
        earlier
    }
}

impl<'a> Candidate<'a> {
    fn new(entry: &'a HistoryEntry) -> Option<Self> {
        let config = load(&entry.settings)?;
        let namespaces = config.rules.iter().map(|rule| rule.namespace.clone());

        Some(Self {
            entry,
            key_prefix: key_prefix(&config).map(str::to_owned),
            namespaces: namespaces.collect(),
            config,
        })
    }

    fn shares_records_with(&self, other: &Self) -> bool {
        self.key_prefix == other.key_prefix && !self.namespaces.is_disjoint(&other.namespaces)
    }

    fn has_run_beside(&self, other: &Self) -> bool {
        let start = self.entry.since.max(other.entry.since);
        let end = self.entry.seen.min(other.entry.seen);
        end.saturating_sub(start) >= millis(SIDE_BY_SIDE)
    }
}

/// Whether there is evidence that `other`, which shares no records with `current`, belongs to
/// another service.
fn is_of_another_service(
    other: &Candidate<'_>,
    current: &Candidate<'_>,
    all: &[Candidate<'_>],
) -> bool {
    if other.namespaces.is_disjoint(&current.namespaces) {
        let changes = noted::compare(&other.config, &current.config);
        let covers_same_requests = changes
            .iter()
            .any(|change| matches!(change.kind, ChangeKind::Namespace | ChangeKind::Unknown));
        if !covers_same_requests || other.key_prefix != current.key_prefix {
            return true;
        }
    }

    // Either side may have been edited since the two ran side by side.
    let versions = |of: &Candidate<'_>, not_of: &Candidate<'_>| -> Vec<&Candidate<'_>> {
        all.iter()
            .filter(|one| one.shares_records_with(of) && !one.shares_records_with(not_of))
            .collect()
    };
    let theirs = versions(other, current);
    versions(current, other)
        .iter()
        .any(|ours| theirs.iter().any(|one| ours.has_run_beside(one)))
}

/// Whether both write into one namespace, in any mode.
pub(super) fn shares_records(old: &Config, new: &Config) -> bool {
    let is_used = |name: &str| old.active_rules().any(|rule| rule.namespace == name);

    key_prefix(old) == key_prefix(new) && new.active_rules().any(|rule| is_used(&rule.namespace))
}

/// Containers of different services have the same paths, so a path counts only with its machine.
fn file_digest(path: &Path) -> Option<String> {
    on_this_machine(
        std::path::absolute(path)
            .ok()?
            .as_os_str()
            .as_encoded_bytes(),
    )
}

fn on_this_machine(name: &[u8]) -> Option<String> {
    let machine = std::fs::read("/proc/sys/kernel/hostname").ok()?;
    Some(digest(&[&machine, name].concat()))
}

#[cfg(test)]
mod tests {
    use super::super::config_history::{Instance, MAX_ENTRIES};
    use super::*;

    const MINUTE: u64 = 60_000;
    const DAY: u64 = 24 * 60 * MINUTE;

    /// A store with a clock that the test sets.
    #[derive(Default)]
    struct Store {
        content: Vec<u8>,
        now: u64,
    }

    impl Store {
        /// Returns the namespaces of the configurations that the instance is compared with.
        fn follow(&mut self, instance: &Instance, settings: &Value) -> Vec<String> {
            let mut history = ConfigHistory::parse(&self.content, self.now).unwrap();
            history.enter(instance, settings, DAY, false, self.now);
            self.content = history.to_bytes();

            let earlier = instance.service.earlier(&history, settings).into_iter();
            earlier
                .map(|earlier| earlier.config.unwrap().rules[0].namespace.clone())
                .collect()
        }

        fn leave(&mut self, instance: &Instance, has_written: bool) {
            let mut history = ConfigHistory::parse(&self.content, self.now).unwrap();
            history.leave(instance, has_written, self.now);
            self.content = history.to_bytes();
        }

        /// Lets these instances run, and renew their leases.
        fn run(&mut self, minutes: u64, instances: &[(&Instance, &Value)]) {
            for _ in 0..minutes / 5 {
                self.now += 5 * MINUTE;
                for (instance, settings) in instances {
                    self.follow(instance, settings);
                }
            }
        }
    }

    /// An instance on a machine of its own.
    fn pod(id: u64, upstream: &str) -> Instance {
        let service = Service {
            upstream: upstream.to_owned(),
            file: Some(format!("file-{id}")),
            gateway: None,
            has_one_upstream: true,
        };
        Instance { id, service }
    }

    fn settings(namespace: &str) -> Value {
        json!({
            "store": { "redis": { "cluster": "redis" } },
            "rules": [{ "name": "pay", "scope": "shared", "namespace": namespace, "match": { "path": { "prefix": "/pay" } } }],
        })
    }

    #[test]
    fn a_configuration_counts_until_its_last_record_has_expired() {
        let old = settings("old");
        let new = settings("new");
        for (stops, last_minute) in [(true, 0), (false, 15)] {
            let mut store = Store::default();
            store.run(3 * 24 * 60, &[(&pod(1, "a"), &old)]);
            if stops {
                store.leave(&pod(1, "a"), true);
            }

            store.now += DAY + last_minute * MINUTE - 1;
            assert_eq!(store.follow(&pod(2, "a"), &new), ["old"]);
            assert_eq!(store.follow(&pod(3, "a"), &new), ["old"]);
            store.now += 1;
            assert!(store.follow(&pod(4, "a"), &new).is_empty());
        }
    }

    #[test]
    fn every_replica_of_a_rolling_restart_is_compared_with_the_old_ones() {
        let old = settings("old");
        let new = settings("new");
        let mut store = Store::default();
        store.run(120, &[(&pod(1, "a"), &old), (&pod(2, "a"), &old)]);

        assert_eq!(store.follow(&pod(3, "a"), &new), ["old"]);
        // An idle replica takes nothing away from a busy one.
        store.leave(&pod(1, "a"), false);
        store.run(10, &[(&pod(2, "a"), &old), (&pod(3, "a"), &new)]);
        assert_eq!(store.follow(&pod(4, "a"), &new), ["old"]);
        store.leave(&pod(2, "a"), true);

        // Going back and forth is not running side by side.
        store.run(120, &[(&pod(4, "a"), &new)]);
        store.run(120, &[(&pod(5, "a"), &old)]);
        assert_eq!(store.follow(&pod(6, "a"), &new), ["old"]);
    }

    #[test]
    fn a_noted_configuration_with_a_removed_setting_is_still_compared() {
        let mut old = settings("old");
        old["store"]["redis"]["near_cache"] = json!({ "ttl": "60s" });
        old["store"]["redis"]["maxInFlightBatches"] = json!(2);
        let mut store = Store::default();
        store.follow(&pod(1, "a"), &old);

        assert_eq!(store.follow(&pod(2, "a"), &settings("new")), ["old"]);
    }

    #[test]
    fn a_service_is_known_by_its_upstream_or_by_its_file() {
        let mut store = Store::default();
        store.follow(&pod(1, "a"), &settings("shop"));
        store.leave(&pod(1, "a"), true);

        // However often another service changes, it pushes out only its own entries.
        for number in 0..70 {
            let earlier = store.follow(&pod(2, "b"), &settings(&format!("n{number}")));
            assert_eq!(earlier.len(), number.min(MAX_ENTRIES - 1));
        }
        assert_eq!(store.follow(&pod(1, "moved"), &settings("new")), ["shop"]);
    }

    #[test]
    fn sidecars_with_one_upstream_are_told_apart_only_on_evidence() {
        let shop = settings("shop");
        let billing = settings("billing");
        let mut store = Store::default();
        store.follow(&pod(1, "local"), &shop);

        let mut other_paths = settings("mail");
        other_paths["rules"][0]["match"]["path"]["prefix"] = json!("/mail");
        assert!(store.follow(&pod(2, "local"), &other_paths).is_empty());
        let mut other_prefix = settings("stock");
        other_prefix["store"]["redis"]["key_prefix"] = json!("stock:");
        assert!(store.follow(&pod(3, "local"), &other_prefix).is_empty());

        assert_eq!(store.follow(&pod(4, "local"), &billing), ["shop"]);
        store.run(
            60,
            &[(&pod(1, "local"), &shop), (&pod(4, "local"), &billing)],
        );
        assert!(store.follow(&pod(5, "local"), &billing).is_empty());

        let mut edited = shop.clone();
        edited["rules"][0]["scope"] = json!([{ "header": "x-tenant" }]);
        assert_eq!(store.follow(&pod(6, "local"), &edited), ["shop"]);
    }
}
