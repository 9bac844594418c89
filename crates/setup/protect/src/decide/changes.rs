//! Finds what the next configuration does to the retries of each earlier one.

use std::collections::HashSet;

use envoy_yaml::Span;
use idempotency::config::Config;
use idempotency_check::{Code, Comments, Finding, Severity, compare};

use super::{Next, Way};
use crate::accepted::Accepted;
use crate::history::{Earlier, History, Origin};
use crate::noted::settings::comparable;
use crate::noted::{self, Noted, NotedChange, Relation};
use crate::protected::Protected;

/// A change that nobody has accepted. Its finding is an error if the harm is certain.
pub struct Change {
    pub finding: Finding,
    /// Whether it only writes `mode: off` or `mode: shadow`.
    pub is_switch: bool,
    /// `false` if the earlier configuration is known to have served no request.
    pub may_have_records: bool,
}

pub struct Changes {
    pub all: Vec<Change>,
    pub allow_errors: Vec<String>,
}

struct Search<'a> {
    way: Way,
    next: Next<'a>,
    history: &'a History<'a>,
    accepted: &'a Accepted,
    found: Vec<Change>,
    printed: HashSet<(Code, String, String)>,
    /// `None` until files have been compared.
    allow_errors: Option<Vec<String>>,
}

pub fn find<'a>(
    way: Way,
    running: Option<&'a Protected>,
    next: Next<'a>,
    history: &'a History<'a>,
    accepted: &'a Accepted,
) -> Changes {
    let mut search = Search {
        way,
        next,
        history,
        accepted,
        found: Vec::new(),
        printed: HashSet::new(),
        allow_errors: None,
    };

    for earlier in &history.files {
        match (earlier.origin, next) {
            (Origin::Served(served), Next::Planned(next)) if next.follows(served) => {}
            _ => search.compare_files(*earlier),
        }
    }
    if let Next::Planned(next) = next {
        if let Some(running) = running {
            search.compare_running(running, next);
        }
        search.compare_noted(running, next);
    }
    for doubt in &history.doubts {
        search.add(Change::from(doubt.clone()));
    }

    Changes {
        all: search.found,
        allow_errors: search.allow_errors.unwrap_or_default(),
    }
}

impl Search<'_> {
    fn compare_files(&mut self, earlier: Earlier<'_>) {
        let comments = match self.way {
            Way::Against | Way::Snippet => Comments::All,
            Way::Protect
            | Way::Start
            | Way::Deployed
            | Way::Hangup
            | Way::Watcher
            | Way::Fallback => Comments::OfFileButForChanges,
        };
        let stores = &self.history.run_stores;
        let found = compare(
            self.next.tree(),
            earlier.tree,
            stores,
            &self.accepted.flags,
            comments,
        );

        // An `--allow` that matches a finding of any comparison is no mistake.
        let errors = self.allow_errors.get_or_insert(found.allow_errors.clone());
        errors.retain(|error| found.allow_errors.contains(error));

        let known = self.printed.clone();
        for mut finding in found.findings {
            if known.contains(&finding.as_printed()) {
                continue;
            }
            self.printed.insert(finding.as_printed());

            if let Origin::Envoy(address) = earlier.origin {
                name_envoy(&mut finding, address);
                // A doubt that only this comparison has is one that the last output has too.
                finding.needs_acceptance &= self.history.last_output().is_none();
            }
            if !self.is_accepted_for_good(&finding) {
                self.found.push(Change {
                    may_have_records: !matches!(earlier.origin, Origin::Failed { was_live: false }),
                    ..Change::from(finding)
                });
            }
        }
    }

    fn compare_running(&mut self, running: &Protected, next: &Protected) {
        let Some((old, new)) = running.built_in.as_ref().zip(next.built_in.as_ref()) else {
            let origin = Origin::Named;
            let tree = &running.tree;
            self.compare_files(Earlier { tree, origin });

            // `protect` has judged the doubts, with the last output at hand.
            for change in &mut self.found {
                change.finding.needs_acceptance = false;
            }
            return;
        };

        let [before, after] = [running, next].map(|protected| &protected.settings.config);
        for change in noted::without_repeats(noted::changes(before, after, Relation::SameProcess)) {
            self.add(Change::from(change));
        }
        if let Some(finding) = new.rules.other_store(&old.rules) {
            self.add(Change::from(finding));
        }
    }

    /// The last output and the `running` settings have been compared already.
    fn compare_noted(&mut self, running: Option<&Protected>, next: &Protected) {
        let history = self.history;
        if history.noted.is_empty() {
            return;
        }
        let comparable = |protected: &Protected| comparable(&protected.settings.json);
        let Some(new) = comparable(next) else { return };
        let last = history.last_output();
        let of_running = running.and_then(comparable);
        let of_last = last.and_then(comparable);

        let mut known: HashSet<String> = (of_running.iter().chain(&of_last))
            .flat_map(|old| noted::changes(old, &new, Relation::SameProcess))
            .map(|change| change.id)
            .collect();
        for earlier in &history.noted {
            if self.way == Way::Deployed && history.has_judged(next, earlier) {
                continue;
            }

            // The changes that these settings make were accepted. Git may have put the last output back.
            let is_judged = last.is_some_and(|last| history.has_judged(last, earlier));
            let judged = of_running
                .iter()
                .chain(of_last.iter().filter(|_| is_judged));
            let accepted: Vec<Config> = judged.cloned().collect();

            for change in noted::without_repeats(earlier.unaccepted_changes(&new, &accepted)) {
                if known.insert(change.id.clone()) {
                    self.add(of_noted(change, earlier));
                }
            }
        }
    }

    fn add(&mut self, change: Change) {
        let name = self.next.tree().file_name(0);
        if !self.accepted.covers_change(&change.finding, name) {
            self.found.push(change);
        }
    }

    fn is_accepted_for_good(&self, finding: &Finding) -> bool {
        finding.needs_acceptance && self.accepted.covers_risk(finding)
    }
}

impl From<Finding> for Change {
    fn from(finding: Finding) -> Self {
        Self {
            finding,
            is_switch: false,
            may_have_records: true,
        }
    }
}

impl From<NotedChange> for Change {
    fn from(noted: NotedChange) -> Self {
        let NotedChange {
            change, is_switch, ..
        } = noted;
        let severity = if change.is_certain {
            Severity::Error
        } else {
            Severity::Warning
        };
        // Whoever switches a rule off in an emergency can't take planned downtime.
        let advice = if is_switch {
            String::new()
        } else {
            change.advice
        };

        let at = ("", Span::NONE);
        let mut finding = Finding::new(severity, change.kind.code(), at, change.message, advice);
        finding.change = Some(change.kind);
        Self {
            is_switch,
            ..Self::from(finding)
        }
    }
}

fn of_noted(change: NotedChange, earlier: &Noted) -> Change {
    let mut change = Change::from(change);
    let Finding {
        message, advice, ..
    } = &mut change.finding;

    message.insert_str(
        0,
        "the store may have live records of earlier settings. Compared with those, ",
    );
    if let Some(separation) = earlier.separation.filter(|_| !change.is_switch) {
        *advice += &format!(
            ". If the earlier settings belong to another application, give this one its own {separation} before its \
             first request"
        );
    }
    change
}

/// Says that a finding is about the running Envoy, since the last output doesn't explain it.
fn name_envoy(finding: &mut Finding, address: &str) {
    finding.message = format!(
        "compared with the Envoy that runs at {address}: {}",
        finding.message
    );

    if finding.code == Code::ChangedStore {
        finding.message += ". If that is another environment's Envoy, pass --offline";
    }
}
