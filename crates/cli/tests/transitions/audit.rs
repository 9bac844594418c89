//! Judges a history by what the services and the clients have seen.
//!
//! Each version of Envoy's file counts as live from the start of its delivery until the end of the
//! next delivery. A warning excuses only second runs, and only if its code names the harm that the
//! change does.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::design::{Design, Harm, Mode, Service};

type Period = RangeInclusive<Duration>;

/// Each list is in the order of time.
#[derive(Default)]
pub struct History {
    pub versions: Vec<Version>,
    pub runs: Vec<Run>,
    pub answers: Vec<Answer>,
}

pub struct Version {
    pub label: String,
    pub design: Design,
    /// What the command printed that made or checked the file.
    pub messages: String,
    /// From the first step of the delivery until no Envoy has the former version.
    pub delivery: Period,
}

/// A request at a service.
pub struct Run {
    pub key: String,
    pub is_guest: bool,
    /// Whether it is from the account `guest`, which some designs refuse.
    pub service: Service,
    pub at: Duration,
}

/// The answer after which a client stopped retrying.
pub struct Answer {
    pub key: String,
    pub is_guest: bool,
    /// `None` if it gave up.
    pub status: Option<u16>,
    /// From the first attempt until that answer.
    pub period: Period,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    RanTwice,
    WrongService,
    BlockedWithoutRun,
    /// The key ran, but its client got 424 or no final answer.
    LostResponse,
    SuccessWithoutRun,
    WrongStatus(u16),
}

/// The keys with each fault, by the index and the label of the version that was the latest then.
#[derive(Default)]
pub struct Faults(BTreeMap<(usize, String, Fault), Vec<String>>);

impl Faults {
    pub fn kinds(&self) -> Vec<Fault> {
        self.0.keys().map(|(_, _, fault)| *fault).collect()
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for ((index, label, fault), keys) in &self.0 {
            let (count, first) = (keys.len(), &keys[0]);
            writeln!(
                f,
                "step {index}, {label}: {count} × {fault:?}, such as {first}"
            )?;
        }
        Ok(())
    }
}

/// What the warnings have announced.
#[derive(Default)]
struct Excuses {
    /// While no rule is enforced, every request runs.
    unprotected: Vec<Period>,
    /// The deliveries that hide the records. A key from before each of them may run once more.
    forgetting: Vec<Period>,
}

impl History {
    /// Finds the runs at a wrong service, the second runs that no warning excuses, and the answers
    /// that don't fit the runs.
    pub fn audit(&self) -> Faults {
        let mut faults = Faults::default();
        let mut report = |fault, key: &str, at| {
            let index = self.latest_version(at);
            let place = (index, self.versions[index].label.clone(), fault);
            faults.0.entry(place).or_default().push(key.to_owned());
        };

        let mut times = HashMap::<&str, Vec<Duration>>::new();
        for run in &self.runs {
            times.entry(&run.key).or_default().push(run.at);

            if !self.allows(Some(run.service), run.is_guest, &(run.at..=run.at)) {
                report(Fault::WrongService, &run.key, run.at);
            }
        }

        let excuses = self.excuses();
        for (key, times) in &times {
            for at in excuses.unexcused_runs(times) {
                report(Fault::RanTwice, key, at);
            }
        }

        for answer in &self.answers {
            let first_run = times.get(answer.key.as_str()).map(|times| times[0]);
            let has_run = first_run.is_some_and(|at| at <= *answer.period.end());

            if let Some(fault) = self.judge(answer, has_run) {
                report(fault, &answer.key, *answer.period.start());
            }
        }

        faults
    }

    /// `has_run` says whether the key had run by the time of the answer.
    fn judge(&self, answer: &Answer, has_run: bool) -> Option<Fault> {
        match answer.status {
            Some(200) if has_run => None,
            Some(200) => Some(Fault::SuccessWithoutRun),
            Some(403) if self.allows(None, answer.is_guest, &answer.period) => None,
            Some(424) | None if has_run => Some(Fault::LostResponse),
            Some(424) | None => Some(Fault::BlockedWithoutRun),
            Some(status) => Some(Fault::WrongStatus(status)),
        }
    }

    /// Whether a version that was live during `period` sends a payment to `service`, or for `None`
    /// refuses it.
    fn allows(&self, service: Option<Service>, is_guest: bool, period: &Period) -> bool {
        self.versions.iter().enumerate().any(|(index, version)| {
            let next = self.versions.get(index + 1);
            let has_begun = version.delivery.start() <= period.end();
            let has_ended = next.is_some_and(|next| next.delivery.end() < period.start());

            has_begun && !has_ended && version.design.service_for(is_guest) == service
        })
    }

    /// The index of the last version whose delivery had begun at that time.
    fn latest_version(&self, at: Duration) -> usize {
        let has_begun = |version: &Version| *version.delivery.start() <= at;
        self.versions.iter().rposition(has_begun).unwrap()
    }

    fn excuses(&self) -> Excuses {
        let mut excuses = Excuses::default();

        for (index, version) in self.versions.iter().enumerate().skip(1) {
            let harm = version.design.harm_after(self.versions[index - 1].design);

            match harm.filter(|harm| harm.is_announced_in(&version.messages)) {
                Some(Harm::Coverage | Harm::Removal) => {
                    let enforced = self.versions[index..]
                        .iter()
                        .find(|later| later.design.mode == Mode::Enforce);
                    let end = enforced.map_or(Duration::MAX, |later| *later.delivery.end());
                    excuses.unprotected.push(*version.delivery.start()..=end);
                }
                Some(Harm::Scope | Harm::Store) => {
                    excuses.forgetting.push(version.delivery.clone())
                }
                None => {}
            }
        }

        excuses
    }
}

impl Excuses {
    /// Takes the times at which a key ran, and returns those of the runs that were too many.
    fn unexcused_runs(&self, times: &[Duration]) -> Vec<Duration> {
        let is_protected =
            |at: &Duration| !self.unprotected.iter().any(|period| period.contains(at));
        let protected: Vec<Duration> = times.iter().copied().filter(is_protected).collect();

        // Each delivery that hides the records excuses one second run, if it lies between the two
        // runs.
        let mut unused = self.forgetting.clone();
        let mut unexcused = Vec::new();
        for pair in protected.windows(2) {
            let (earlier, later) = (pair[0], pair[1]);
            let is_between =
                |delivery: &Period| earlier <= *delivery.end() && *delivery.start() <= later;

            match unused.iter().position(is_between) {
                Some(index) => drop(unused.remove(index)),
                None => unexcused.push(later),
            }
        }

        unexcused
    }
}
