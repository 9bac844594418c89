//! The hook of the Helm chart, which judges a revision of a release before it is applied.

use std::collections::{BTreeMap, BTreeSet};

use envoy_yaml::{File, InputError, Lookup, Set, Span};
use idempotency::config::Config;
use idempotency_check::{Code, Finding, Severity};
use serde::Deserialize;
use serde_json::Value;

use crate::accepted::Accepted;
use crate::decide::{Next, Verdict, Way, decide};
use crate::history::{Earlier, History, Origin};
use crate::noted::settings::comparable;
use crate::noted::{self, Relation};
use crate::text::short_digest;

const DIGITS: usize = 12;

/// What a revision protects. The chart keeps it in `ConfigMap`s, so later versions must read it.
#[derive(Deserialize)]
pub struct Revision {
    pub number: u32,
    /// The last upgrade that has tried to replace it.
    #[serde(default)]
    through: u32,
    enabled: bool,
    /// The address of the records, without a login.
    database: String,
    /// Each has the conditions under which a request passes the filter.
    #[serde(default)]
    places: Vec<BTreeMap<String, String>>,
    filter: Value,
}

/// What the cluster remembers of a release.
#[derive(Default)]
pub struct Release {
    /// The revision whose resources were applied last, even if its upgrade has failed.
    pub live: Option<Revision>,
    /// The last one that has succeeded, and enforced a rule.
    pub enforced: Option<Revision>,
    /// What ran before an upgrade that has not succeeded.
    pub replaced: Option<Revision>,
}

pub struct Judgement {
    pub verdict: Verdict,
    /// Names this change from this revision, and no other.
    pub acceptance: String,
}

impl Release {
    /// Whether a rollback to `target` only undoes an upgrade that has failed.
    pub fn is_undone_by(&self, target: &Revision) -> bool {
        let both = self.replaced.as_ref().zip(self.live.as_ref());

        both.is_some_and(|(replaced, live)| {
            (replaced.number < live.number && live.number <= replaced.through)
                && (replaced.enabled, &replaced.database, &replaced.filter)
                    == (target.enabled, &target.database, &target.filter)
        })
    }

    /// `since` tells this time of the live revision from an earlier one, if the cluster says that.
    pub fn judge(&self, next: &Revision, since: Option<&str>) -> Result<Judgement, InputError> {
        // A release of an earlier chart has no `ConfigMap`s.
        let live = self.live.as_ref().or(self.replaced.as_ref());
        // What the live revision has changed was accepted then.
        let is_news = |enforced: &&Revision| {
            live.is_none_or(|live| {
                !enforced
                    .changes_to(next)
                    .is_subset(&enforced.changes_to(live))
            })
        };
        let mut earlier =
            Vec::from_iter(live.into_iter().chain(self.enforced.iter().filter(is_news)));
        earlier.retain(|old| old.may_enforce());

        let trees = earlier.iter().map(|old| old.tree());
        let trees: Vec<Set> = trees.collect::<Result<_, _>>()?;
        let origin = Origin::Named;
        let history = History {
            files: Vec::from_iter(trees.iter().map(|tree| Earlier { tree, origin })),
            doubts: Vec::from_iter(earlier.iter().flat_map(|old| old.doubts_about(next))),
            ..History::default()
        };

        let changes = BTreeSet::from_iter(earlier.iter().flat_map(|old| old.changes_to(next)));
        let identity =
            serde_json::json!([live.map(|live| live.number), since, changes]).to_string();
        Ok(Judgement {
            verdict: decide(
                Way::Protect,
                None,
                Next::Files(&next.tree()?),
                &history,
                &Accepted::default(),
            ),
            acceptance: format!("change-{}", short_digest(identity.as_bytes(), DIGITS)),
        })
    }
}

impl Revision {
    /// The filter's settings. Without the filter, each rule is off.
    fn settings(&self) -> String {
        let mut filter = self.filter.clone();
        let rules = filter.get_mut("rules").and_then(Value::as_array_mut);

        for rule in rules.into_iter().flatten().filter_map(Value::as_object_mut) {
            if !self.enabled {
                rule.insert("mode".to_owned(), "off".into());
            }
        }
        filter.to_string()
    }

    fn config(&self) -> Option<Config> {
        comparable(&self.settings())
    }

    fn tree(&self) -> Result<Set, InputError> {
        let file = File {
            name: format!("revision {}", self.number),
            bytes: self.settings().into_bytes(),
        };
        Set::from_file(file, Lookup::WorkingDirectoryFirst)
    }

    fn may_enforce(&self) -> bool {
        self.config().map_or(self.enabled, |config| {
            config.enforced_rules().next().is_some()
        })
    }

    /// The IDs of what `next` changes for the retries of this revision.
    fn changes_to(&self, next: &Self) -> BTreeSet<String> {
        let mut ids = BTreeSet::from_iter(self.lost_places(next).map(describe_place));
        ids.extend((self.database != next.database).then(|| next.database.clone()));

        match self.config().zip(next.config()) {
            Some((old, new)) => {
                let changes = noted::changes(&old, &new, Relation::SameProcess);
                ids.extend(changes.into_iter().map(|change| change.id));
            }
            None => ids.extend((self.filter != next.filter).then(|| next.settings())),
        }
        ids
    }

    /// The places from which requests may no longer reach the filter.
    fn lost_places(&self, next: &Self) -> impl Iterator<Item = &BTreeMap<String, String>> {
        self.places.iter().filter(|old| {
            let covers =
                |new: &BTreeMap<_, _>| new.iter().all(|(name, value)| old.get(name) == Some(value));
            !next.places.iter().any(covers)
        })
    }

    /// The changes that the filter's settings don't show.
    fn doubts_about(&self, next: &Self) -> Vec<Finding> {
        let error = |code, message: String, advice: &str| {
            Finding::new(
                Severity::Error,
                code,
                ("", Span::NONE),
                message,
                advice.to_owned(),
            )
        };
        let lose = |place| {
            error(
                Code::ChangedCoverage,
                format!(
                    "the filter may leave {}, so retries there would run again",
                    describe_place(place)
                ),
                "keep that in the values, unless the new values select the same requests",
            )
        };
        let mut doubts = Vec::from_iter(self.lost_places(next).map(lose));

        if self.database != next.database {
            doubts.push(error(
                Code::ChangedStore,
                format!(
                    "the records would be in {} in place of {}, so retries run again unless both have the same data",
                    next.database, self.database
                ),
                "keep the address, or move the records first (docs/reference/move-store.md)",
            ));
        }
        if self.filter != next.filter && self.config().is_none() {
            doubts.push(error(
                Code::NotCompared,
                format!(
                    "this version can't read the filter's settings of revision {}",
                    self.number
                ),
                "compare both with the newer `idempotency validate --against`",
            ));
        }
        doubts
    }
}

fn describe_place(place: &BTreeMap<String, String>) -> String {
    Vec::from_iter(place.iter().map(|(name, value)| format!("{name}={value}"))).join(",")
}
