//! Counts what happened in a storm, and prints it as a table. `mod.rs` asserts on the counts by
//! their names.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

use testkit::Damage;
use testkit::storm::audit::{Licence, Verdict, ViolationKind};
use testkit::storm::history::{Answer, Body, Execution, Fault, Got, History};

pub type Counts = BTreeMap<String, usize>;

#[derive(Debug, Default)]
pub struct Summary {
    pub faults: Counts,
    /// The clients' requests, by how each ended.
    pub tries: Counts,
    /// The whole responses among those, by their kind.
    pub answers: Counts,
    pub executions: usize,
    pub attempts_beyond_first: usize,
    /// Runs that began while the run before was still going on.
    pub overlapping: usize,
}

impl Summary {
    pub fn from_history(history: &History) -> Summary {
        let mut summary = Summary::default();
        for happened in &history.faults {
            let name = match happened.fault {
                Fault::EnvoyKilled(_) => "envoy killed and restarted",
                Fault::TrapAtRequest(_) => "vm trapped at a request",
                Fault::TrapAtResponse(_) => "vm trapped at a response",
                Fault::Reloaded(_) => "listener reloaded",
                Fault::RedisPaused => "redis paused",
                Fault::RedisRestarted => "redis killed and restarted",
                Fault::Delayed(_) => "connections to redis delayed",
                Fault::ReplyDamaged(Damage::Torn) => "reply of redis torn",
                Fault::ReplyDamaged(Damage::Dropped) => "reply of redis dropped",
                Fault::ReplyDamaged(Damage::Repeated) => "reply of redis repeated",
                Fault::ReplyDamaged(Damage::Swapped) => "reply of redis swapped",
                Fault::LinkReplaced(_) => "listeners of the link replaced",
            };
            *summary.faults.entry(name.to_owned()).or_default() += 1;
        }

        for key in history.keys.values() {
            summary.executions += key.executions.len();
            summary.attempts_beyond_first +=
                key.executions.iter().filter(|run| run.attempt > 1).count();
            let overlaps =
                |pair: &&[Execution]| pair[0].answered.is_some_and(|at| at > pair[1].start);
            summary.overlapping += key.executions.windows(2).filter(overlaps).count();

            for one in &key.tries {
                let name = match &one.got {
                    Got::Whole(answer) => {
                        *summary.answers.entry(answer_name(answer)).or_default() += 1;
                        "answered"
                    }
                    Got::Cut(_) => "cut off",
                    Got::Lost => "connection lost",
                    Got::HungUp => "client hung up",
                };
                *summary.tries.entry(name.to_owned()).or_default() += 1;
            }
        }

        summary
    }

    pub fn fault(&self, name: &str) -> usize {
        self.faults.get(name).copied().unwrap_or(0)
    }

    pub fn answer(&self, name: &str) -> usize {
        self.answers.get(name).copied().unwrap_or(0)
    }
}

fn answer_name(answer: &Answer) -> String {
    match &answer.problem {
        Some((kind, _)) => format!("{} {kind}", answer.status),
        None if answer.replayed => "replayed".to_owned(),
        None if matches!(answer.body, Body::Made { .. }) => "first answers".to_owned(),
        None => "Envoy's own 503".to_owned(),
    }
}

/// Prints one row for each count: its section, its name and its number.
pub fn table(title: &str, history: &History, summary: &Summary, verdict: &Verdict) -> String {
    let mut text = format!("\n{title}\n");
    let mut last = "";
    // Only a section's first row shows its name.
    let mut row = |section: &'static str, what: &str, count: &dyn Display| {
        let section = if std::mem::replace(&mut last, section) == section {
            ""
        } else {
            section
        };
        let _ = writeln!(text, "  {section:<10} {what:<42} {count:>9}");
    };

    summary
        .faults
        .iter()
        .for_each(|(what, count)| row("broken", what, count));
    row("broken", "requests that reached redis late", &history.late);

    row("asked", "keys", &history.keys.len());
    summary
        .tries
        .iter()
        .for_each(|(what, count)| row("asked", what, count));
    summary
        .answers
        .iter()
        .for_each(|(what, count)| row("answers", what, count));

    row("upstream", "runs", &summary.executions);
    row(
        "upstream",
        "runs told an attempt beyond the first",
        &summary.attempts_beyond_first,
    );
    row(
        "upstream",
        "runs beside one that was still alive",
        &summary.overlapping,
    );

    // A licence is a reason for which the audit allows a key to run again.
    for (licence, what) in [
        (
            Licence::Released,
            "released: a status said \"not processed\"",
        ),
        (Licence::Unknown, "unknown: the rule releases failures"),
        (Licence::TakenOver, "taken over after the lease"),
        (Licence::Untold, "the same, attempt given back (decision 4)"),
        (Licence::Forgotten, "forgotten with the Envoy process"),
    ] {
        row(
            "licences",
            what,
            verdict.licences.get(&licence).unwrap_or(&0),
        );
    }

    // A life is the time from an Envoy's warm-up to its end.
    for life in &history.lives {
        let what = format!(
            "Envoy {}, {} s, {} traps",
            life.envoy,
            (life.until - life.from) / 1000,
            life.traps
        );
        row(
            "memory",
            &what,
            &format!("{} -> {} MiB", life.rss_begin >> 20, life.rss_end >> 20),
        );
    }

    // These gauges were read after the storm, once the filter was idle.
    for rest in &history.rests {
        let what = format!(
            "Envoy {}, {} traps in its life: in_flight, outbox",
            rest.envoy, rest.traps
        );
        row(
            "at rest",
            &what,
            &format!("{}, {}", rest.in_flight, rest.outbox),
        );
    }

    let mut kinds: BTreeMap<ViolationKind, usize> = BTreeMap::new();
    for finding in &verdict.findings {
        *kinds.entry(finding.kind).or_default() += 1;
    }
    row("found", "findings", &verdict.findings.len());
    kinds
        .iter()
        .for_each(|(kind, count)| row("found", &format!("{kind:?}"), count));
    text
}
