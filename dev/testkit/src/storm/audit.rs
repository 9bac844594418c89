//! Audits a storm against the guarantees, without knowledge of the filter's internals.
//!
//! Each repeated execution of a key needs a justification, called a licence:
//!
//! | licence | what has to have happened between the two runs |
//! |---|---|
//! | released | the previous run returned a status that means "not processed" |
//! | unknown | the previous run failed in any way, under a rule that releases failures |
//! | taken over | its worker trapped (as far as is known) or its Envoy was killed; the lease is over; the upstream received the attempt number; and no client had seen the whole answer while the store was up |
//! | taken over untold | as above, but an unforwarded request took over first and released its claim and attempt number (decision 4) |
//! | taken over, by count | the key has an interruption for each repeated run |
//! | forgotten | embedded store only: its Envoy process ended |
//!
//! Under `on_abandoned: retain` there is no takeover, so on Redis nothing but a release licenses a
//! second run.

use std::collections::BTreeMap;

use super::history::{
    Answer, Body, Execution, Fault, Got, History, KeyHistory, Life, Millis, Rest, Rule, Scenario,
    Try,
};
use crate::Store;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Licence {
    Released,
    Unknown,
    TakenOver,
    Untold,
    Forgotten,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ViolationKind {
    /// The upstream ran once more without a licence.
    RanTwice,
    /// The upstream ran after a client had received the key's final result.
    RanAfterItsEnd,
    /// A response matches no execution of this key and body.
    ForeignBytes,
    /// A non-replayed response belongs to another request.
    NotItsOwnRun,
    ReplaysDiffer,
    /// A settled key later got a different response.
    Unsettled,
    /// A refusal has no cause.
    UnjustRefusal,
    /// A response has an unexpected status.
    StrangeAnswer,
    /// Only 409 or 503 for longer than a lease.
    Wedged,
    /// A gauge that is not back at zero, or a counter that only a bug moves.
    Metric,
    Memory,
    Crash,
}

#[derive(Clone, Debug)]
pub struct Finding {
    pub kind: ViolationKind,
    pub what: String,
}

#[derive(Debug, Default)]
pub struct Verdict {
    pub findings: Vec<Finding>,
    pub licences: BTreeMap<Licence, usize>,
}

/// A later 503 of the service blocks its key.
const PROMPT_503: Millis = 2500;
/// How far the filter's measurement of that time may be from the service's, on a busy machine.
const SLACK_OF_503: Millis = 1000;
/// The allowed memory growth after warm-up, excluding stored records.
const RSS_SLACK: u64 = 64 << 20;
/// How long the filter holds a response's end for Redis, plus slack for a busy machine.
const UNWRITTEN: Millis = 4500;
/// The longest end of a response that the filter holds.
const MAX_HELD: usize = 16 << 10;
const REPORTED_FINDINGS: usize = 20;
/// How many of the first findings come with their key's history.
const FINDINGS_WITH_STORY: usize = 5;

pub fn audit(history: &History) -> Verdict {
    let mut verdict = Verdict::default();
    for (name, key) in &history.keys {
        KeyAudit {
            history,
            name,
            key,
            verdict: &mut verdict,
        }
        .run();
    }

    for crash in &history.crashes {
        verdict.find(ViolationKind::Crash, crash.clone());
    }
    for rest in &history.rests {
        rest_is_quiet(rest, &mut verdict);
    }
    for life in &history.lives {
        memory_is_bounded(history, life, &mut verdict);
    }
    verdict
}

impl Verdict {
    /// Describes the first findings. It is empty if there are none.
    pub fn report(&self) -> String {
        let line = |finding: &Finding| format!("{:?}: {}\n", finding.kind, finding.what);
        self.findings
            .iter()
            .take(REPORTED_FINDINGS)
            .map(line)
            .collect()
    }

    fn find(&mut self, kind: ViolationKind, what: String) {
        self.findings.push(Finding { kind, what });
    }
}

fn rest_is_quiet(rest: &Rest, verdict: &mut Verdict) {
    // Trapped VMs leak gauge counts, but the leak must not grow after the last trap.
    if rest.traps > 0 && rest.in_flight > rest.in_flight_before {
        let what = format!(
            "Envoy {}: in_flight {} -> {}",
            rest.envoy, rest.in_flight_before, rest.in_flight
        );
        verdict.find(ViolationKind::Metric, what);
    }
    if rest.traps == 0 && (rest.in_flight, rest.outbox) != (0, 0) {
        let what = format!(
            "Envoy {}: in_flight {}, outbox {}",
            rest.envoy, rest.in_flight, rest.outbox
        );
        verdict.find(ViolationKind::Metric, what);
    }
    for (name, count) in rest.anomalies.iter().filter(|(_, count)| **count > 0) {
        verdict.find(
            ViolationKind::Metric,
            format!("Envoy {}: {name} {count}", rest.envoy),
        );
    }
}

fn memory_is_bounded(history: &History, life: &Life, verdict: &mut Verdict) {
    let during = |run: &&Execution| (life.from..=life.until).contains(&run.start);
    let runs = history
        .keys
        .values()
        .flat_map(|key| &key.executions)
        .filter(during);
    // A record's body, its entry, and the host's own copy of both.
    let records: u64 = runs
        .map(|run| 2 * (run.length.min(history.largest_kept) as u64 + 256))
        .sum();
    let records = match history.store {
        Store::SharedData => records,
        Store::Redis => 0,
    };

    let grown = life.rss_end.saturating_sub(life.rss_begin);
    if grown > RSS_SLACK + records {
        let what = format!(
            "Envoy {}: {} MiB more after {} s, with {} MiB of records and {} traps",
            life.envoy,
            grown >> 20,
            (life.until - life.from) / 1000,
            records >> 20,
            life.traps
        );
        verdict.find(ViolationKind::Memory, what);
    }
}

/// A key's final result according to a response. A first response may not have been stored.
#[derive(Clone, Debug, PartialEq, Eq)]
enum End {
    Replay(usize),
    NotKept,
    Failed(Option<String>),
}

struct KeyAudit<'a> {
    history: &'a History,
    name: &'a str,
    key: &'a KeyHistory,
    verdict: &'a mut Verdict,
}

impl KeyAudit<'_> {
    fn run(mut self) {
        let mut runs: Vec<&Execution> = self.key.executions.iter().collect();
        runs.sort_by_key(|run| (run.start, run.nth));
        for pair in runs.windows(2) {
            self.needs_a_licence(pair[0], pair[1]);
        }
        for run in &runs {
            self.run_is_as_asked(run);
            self.attempt_is_earned(run);
        }

        for one in &self.key.tries {
            match &one.got {
                Got::Whole(answer) => self.answer_is_just(one, answer),
                Got::Cut(body) => self.bytes_are_its_own(one, body, None),
                Got::Lost | Got::HungUp => {}
            }
        }

        match self.history.scenario {
            Scenario::Chaos => self.settled_stays_settled(),
            Scenario::Outages => {
                self.settled_stays_settled();
                self.replay_lasts();
            }
            // A full store may give up a response that it has replayed.
            Scenario::Overload { .. } => self.refusal_lasts(),
        }

        if let Some(after) = self.key.wedged {
            self.find(
                ViolationKind::Wedged,
                format!("no answer but 409 and 503 for {after} ms after the storm"),
            );
        }
    }

    fn find(&mut self, kind: ViolationKind, what: String) {
        let mut what = format!("{} ({:?}): {what}", self.name, self.key.rule);
        if self.verdict.findings.len() < FINDINGS_WITH_STORY {
            what.push_str(&self.story());
        }
        self.verdict.find(kind, what);
    }

    /// Formats the key's history in chronological order.
    fn story(&self) -> String {
        let mut lines: Vec<(Millis, String)> = Vec::new();
        for run in &self.key.executions {
            lines.push((run.start, format!("{run:?}")));
        }
        for one in &self.key.tries {
            lines.push((one.sent, format!("{one:?}")));
        }

        let begin = lines.iter().map(|line| line.0).min().unwrap_or(0);
        let end = self
            .key
            .tries
            .iter()
            .map(|one| one.ended)
            .max()
            .unwrap_or(0);
        for happened in self
            .history
            .faults
            .iter()
            .filter(|incident| incident.until >= begin && incident.from <= end)
        {
            lines.push((happened.from, format!("{happened:?}")));
        }

        lines.sort();
        lines
            .iter()
            .map(|(at, line)| format!("\n    {at:>7} {line}"))
            .collect()
    }

    fn needs_a_licence(&mut self, before: &Execution, next: &Execution) {
        // A run that began after its client disconnected was delayed in transit, so it may be the
        // earlier one.
        let late = self.left_at(next).filter(|at| *at < next.start);
        let swapped = || {
            self.licence(
                &Execution {
                    start: late?,
                    ..next.clone()
                },
                before,
            )
        };
        match self.licence(before, next).or_else(swapped) {
            Some(licence) => *self.verdict.licences.entry(licence).or_default() += 1,
            None => {
                let what = format!("run {} after run {} has no licence", next.nth, before.nth);
                self.find(ViolationKind::RanTwice, what);
            }
        }
    }

    /// When the client of the run left, if it did.
    fn left_at(&self, run: &Execution) -> Option<Millis> {
        let own = self.key.tries.iter().find(|one| one.id == run.by)?;
        matches!(own.got, Got::HungUp | Got::Lost).then_some(own.ended)
    }

    /// When the client of the run had its whole response, if it did.
    fn heard_at(&self, run: &Execution) -> Option<Millis> {
        let own = self.key.tries.iter().find(|one| one.id == run.by)?;
        match &own.got {
            Got::Whole(Answer {
                body: Body::Made { nth, .. },
                ..
            }) if *nth == run.nth => Some(own.ended),
            Got::Whole(_) | Got::Cut(_) | Got::Lost | Got::HungUp => None,
        }
    }

    /// Whether the run's response was stored before its client had it.
    fn is_written(&self, run: &Execution) -> bool {
        run.length <= MAX_HELD
            && self
                .heard_at(run)
                .is_some_and(|at| !self.may_be_unwritten(at))
    }

    /// What allows `next` to run after `before`, if anything does.
    fn licence(&self, before: &Execution, next: &Execution) -> Option<Licence> {
        let own = self.key.tries.iter().find(|one| one.id == before.by);
        let heard = self.heard_at(before);
        let answered = !before.broken && before.answered.is_some_and(|at| at <= next.start);
        let is_blocked =
            self.key.rule != Rule::Atomic && is_503_after(before, PROMPT_503 + SLACK_OF_503);
        if answered && is_released(self.key.rule, before.status) && !is_blocked {
            return Some(Licence::Released);
        }
        if self.key.rule == Rule::Atomic && heard.is_none() {
            return Some(Licence::Unknown);
        }
        if self.forgot(before.start, next.start) {
            return Some(Licence::Forgotten);
        }
        if !self.key.rule.retains() && self.key.executions.len() <= 1 + self.key.interruptions {
            return Some(Licence::TakenOver);
        }

        let own = own?;
        let lease_over = next.start >= own.sent.saturating_add(self.history.lock_ttl);
        let told = next.attempt > before.attempt;
        if self.key.rule.retains() || !lease_over || self.is_written(before) {
            return None;
        }

        let between = |one: &&Try| {
            let forwarded = self.key.executions.iter().any(|run| run.by == one.id);
            !forwarded && one.id != next.by && one.ended >= own.sent && one.sent <= next.start
        };
        let given_back = self
            .key
            .tries
            .iter()
            .filter(between)
            .any(|one| match &one.got {
                Got::Whole(answer) => answer.is("store-unavailable"),
                Got::Cut(_) | Got::Lost | Got::HungUp => true,
            });
        if !told && !given_back {
            return None;
        }

        // An answer that came after the fault shows that it struck another worker.
        let died = self.history.faults.iter().any(|incident| {
            let in_time = incident.until >= own.sent && incident.from <= next.start;
            kills(incident.fault) == Some(own.envoy)
                && in_time
                && heard.is_none_or(|at| at <= incident.until)
        });
        died.then_some(if told {
            Licence::TakenOver
        } else {
            Licence::Untold
        })
    }

    /// Checks that the upstream received what the client sent.
    fn run_is_as_asked(&mut self, run: &Execution) {
        let asked =
            |one: &Try| one.id == run.by && one.variant == run.variant && one.sent <= run.start;
        if !self.key.tries.iter().any(asked) {
            self.find(
                ViolationKind::ForeignBytes,
                format!("nobody asked for {run:?}"),
            );
        }
    }

    /// Checks that an attempt number above 1 follows an abandoned claim.
    fn attempt_is_earned(&mut self, run: &Execution) {
        if run.attempt == 1 {
            return;
        }
        let begin = self.key.tries.iter().map(|one| one.sent).min().unwrap_or(0);
        if self.key.rule.retains() || !self.was_disturbed(begin, run.start) {
            self.find(
                ViolationKind::StrangeAnswer,
                format!("run {} was told attempt {}", run.nth, run.attempt),
            );
        }
    }

    /// Checks that a refusal has a cause, and that any other response is the key's own.
    fn answer_is_just(&mut self, one: &Try, answer: &Answer) {
        let Answer {
            status,
            replayed,
            problem,
            body,
        } = answer;
        let Some((kind, reason)) = problem else {
            // Envoy generates a 503 after an upstream reset or during a VM reload.
            if *body == Body::Own && matches!(status, 503) && !replayed {
                return;
            }
            return self.bytes_are_its_own(one, body, Some(answer));
        };

        let has_other_body = || {
            self.key
                .tries
                .iter()
                .any(|other_try| other_try.variant != one.variant && other_try.sent <= one.ended)
        };
        let begin = self.key.tries.iter().map(|one| one.sent).min().unwrap_or(0);
        let unheard = || {
            self.key
                .tries
                .iter()
                .any(|other_try| !matches!(other_try.got, Got::Whole(_)))
        };
        let broken = || self.key.executions.iter().any(|run| run.broken);
        let scenario = self.history.scenario;
        let is_chaos = scenario == Scenario::Chaos;

        let just = match (status, kind.as_str()) {
            (409, "response-not-kept")
                if scenario
                    == (Scenario::Overload {
                        drops_responses: true,
                    }) =>
            {
                true
            }
            // Where the upstream is well and clients stay, nothing else loses a response.
            (409, "response-not-kept") | (424, _) if !is_chaos => self.key.interruptions > 0,
            (503, _) if !is_chaos => true,
            (429, "over-share") => matches!(scenario, Scenario::Overload { .. }),
            (409, "in-flight") => self
                .key
                .tries
                .iter()
                .any(|other_try| other_try.id != one.id && other_try.sent <= one.ended),
            (409, "response-not-kept") => self.key.executions.iter().any(|run| {
                // If the client disconnects after the response's headers, only the status is
                // stored.
                let has_left = self.key.tries.iter().any(|other_try| {
                    other_try.id == run.by && matches!(other_try.got, Got::HungUp)
                });
                // A crash between the outcome and the last part loses the response. After a failed
                // write, small ones go in parts too.
                let is_cut_off = self.history.store == Store::Redis
                    && !self.is_written(run)
                    && self.history.faults.iter().any(|incident| {
                        let by = self
                            .key
                            .tries
                            .iter()
                            .find(|by| by.id == run.by)
                            .map(|by| by.envoy);
                        by.is_some()
                            && kills(incident.fault) == by
                            && incident.until >= run.start
                            && incident.from <= one.ended
                    });
                run.length > self.history.largest_kept
                    || is_cut_off
                    || has_left && run.answered.is_some() && self.key.rule != Rule::Detached
            }),
            (422, "mismatch") => has_other_body(),
            (424, "abandoned") => self.key.rule.retains() && self.was_disturbed(begin, one.ended),
            (424, "failed") => match reason.as_deref() {
                Some("status") => self.key.executions.iter().any(|run| run.status == 500),
                // The upstream may close a connection just as Envoy picks it, and a removed
                // listener aborts its detached executions.
                Some("reset") => true,
                Some("truncated") => broken() || unheard(),
                Some("client_gone") => unheard(),
                // A disturbed Envoy can take a prompt 503 for a slow one.
                Some("timeout") => self.key.executions.iter().any(|run| {
                    is_503_after(run, PROMPT_503 - SLACK_OF_503)
                        || run.status == 503 && self.was_disturbed(run.start, one.ended)
                }),
                _ => false,
            },
            (503, "store-unavailable") => true,
            // The answer of a detached execution was cut off, or its listener was not there.
            (502, "failed") => {
                self.key.rule == Rule::Detached && reason.as_deref() == Some("reset")
            }
            (503, "execution-unavailable") => self.key.rule == Rule::Detached,
            _ => false,
        };

        if !just {
            self.find(ViolationKind::UnjustRefusal, format!("{answer:?}"));
        }
        if *body != Body::Own || *replayed {
            self.find(ViolationKind::ForeignBytes, format!("{answer:?}"));
        }
    }

    /// `whole` is `None` for a truncated response.
    fn bytes_are_its_own(&mut self, one: &Try, body: &Body, whole: Option<&Answer>) {
        let Body::Made {
            key,
            nth,
            variant,
            length,
        } = body
        else {
            if whole.is_some() || matches!(body, Body::Strange(_)) {
                self.find(ViolationKind::StrangeAnswer, format!("{one:?}"));
            }
            return;
        };

        let run = self
            .key
            .executions
            .iter()
            .find(|run| run.nth == *nth && run.variant == *variant);
        let Some(run) = run.filter(|_| key == self.name && *variant == one.variant) else {
            return self.find(ViolationKind::ForeignBytes, format!("{one:?}"));
        };

        let Some(answer) = whole else {
            if *length > run.length {
                self.find(ViolationKind::ForeignBytes, format!("{one:?}"));
            }
            return;
        };
        if answer.status != run.status || *length != run.length || run.broken {
            self.find(
                ViolationKind::ForeignBytes,
                format!("{one:?} is not what {run:?} gave"),
            );
        } else if answer.replayed && is_released(self.key.rule, run.status) {
            self.find(
                ViolationKind::UnjustRefusal,
                format!("a status that is not kept was replayed: {one:?}"),
            );
        } else if !answer.replayed && run.by != one.id {
            self.find(
                ViolationKind::NotItsOwnRun,
                format!("{one:?} got the first answer of {run:?}"),
            );
        }
    }

    /// Checks that a key's final result never changes and that nothing runs after it.
    fn settled_stays_settled(&mut self) {
        let key = self.key;
        let ends: Vec<(&Try, End)> = key
            .tries
            .iter()
            .filter_map(|one| Some((one, end_of(one)?)))
            .collect();

        for (at, (first, end)) in ends.iter().enumerate() {
            for run in key.executions.iter().filter(|run| run.start > first.ended) {
                let on_its_way = self.left_at(run).is_some_and(|at| at <= first.ended);
                if !on_its_way && !self.forgot(first.sent, run.start) {
                    self.find(
                        ViolationKind::RanAfterItsEnd,
                        format!("run {} after {end:?}", run.nth),
                    );
                }
            }

            for (other, also) in ends.iter().skip(at + 1) {
                let both = first.sent.min(other.sent)..first.ended.max(other.ended);
                let replays = matches!((end, also), (End::Replay(_), End::Replay(_)));
                let ordered = other.sent > first.ended || first.sent > other.ended;
                if end != also && (replays || ordered) && !self.forgot(both.start, both.end) {
                    let kind = if replays {
                        ViolationKind::ReplaysDiffer
                    } else {
                        ViolationKind::Unsettled
                    };
                    self.find(kind, format!("{end:?}, and {also:?}"));
                }
            }

            for later in key.tries.iter().filter(|later| later.sent > first.ended) {
                let Got::Whole(answer) = &later.got else {
                    continue;
                };
                let undone = match later.variant == first.variant {
                    true => {
                        answer.is("in-flight") || answer.is("abandoned") || answer.is("mismatch")
                    }
                    false => answer.problem.is_none() && answer.body != Body::Own,
                };
                if undone && !self.forgot(first.sent, later.ended) {
                    self.find(
                        ViolationKind::Unsettled,
                        format!("{end:?}, later {answer:?}"),
                    );
                }
            }
        }
    }

    /// Checks that the last try of a key that was ever replayed got the replay.
    fn replay_lasts(&mut self) {
        if self.key.tries.iter().any(is_replay) && !self.key.tries.last().is_some_and(is_replay) {
            self.find(ViolationKind::Unsettled, "no longer replayed".to_owned());
        }
    }

    fn refusal_lasts(&mut self) {
        let is_refused = |one| end_of(one) == Some(End::NotKept);
        if self.key.tries.iter().any(is_refused) && self.key.tries.last().is_some_and(is_replay) {
            self.find(
                ViolationKind::Unsettled,
                "replayed after a final refusal".to_owned(),
            );
        }
    }

    /// Whether the embedded store's process exited in the interval.
    fn forgot(&self, from: Millis, until: Millis) -> bool {
        let ended = |fault: &Fault| matches!(fault, Fault::EnvoyKilled(_));
        self.history.store == Store::SharedData
            && self.history.faults.iter().any(|incident| {
                ended(&incident.fault) && incident.until >= from && incident.from <= until
            })
    }

    /// Whether a fault in the interval could lose a claim.
    fn was_disturbed(&self, from: Millis, until: Millis) -> bool {
        if self.history.scenario == Scenario::Outages {
            return true;
        }
        self.history.faults.iter().any(|incident| {
            let loses = kills(incident.fault).is_some()
                || matches!(incident.fault, Fault::RedisPaused | Fault::RedisRestarted);
            loses && incident.until >= from && incident.from <= until
        })
    }

    /// The filter forwards a response if Redis does not store it in time.
    fn may_be_unwritten(&self, at: Millis) -> bool {
        self.history.faults.iter().any(|incident| {
            let hinders =
                kills(incident.fault).is_none() && !matches!(incident.fault, Fault::Reloaded(_));
            hinders && incident.from <= at && at <= incident.until + UNWRITTEN
        })
    }
}

/// Returns the Envoy whose claims the fault may lose.
fn kills(fault: Fault) -> Option<usize> {
    match fault {
        Fault::EnvoyKilled(envoy) | Fault::TrapAtRequest(envoy) | Fault::TrapAtResponse(envoy) => {
            Some(envoy)
        }
        Fault::Reloaded(_)
        | Fault::RedisPaused
        | Fault::RedisRestarted
        | Fault::Delayed(_)
        | Fault::ReplyDamaged(_)
        | Fault::LinkReplaced(_) => None,
    }
}

fn is_released(rule: Rule, status: u16) -> bool {
    matches!(status, 429 | 503) || rule == Rule::Atomic && status == 500
}

/// Whether the service took longer than `millis` for a 503.
fn is_503_after(run: &Execution, millis: Millis) -> bool {
    run.status == 503 && run.answered.is_some_and(|at| at > run.start + millis)
}

fn is_replay(one: &Try) -> bool {
    matches!(end_of(one), Some(End::Replay(_)))
}

fn end_of(one: &Try) -> Option<End> {
    let Got::Whole(answer) = &one.got else {
        return None;
    };
    match (&answer.body, &answer.problem) {
        (Body::Made { nth, .. }, None) if answer.replayed => Some(End::Replay(*nth)),
        (_, Some((kind, _))) if kind == "response-not-kept" => Some(End::NotKept),
        (_, Some((kind, reason))) if kind == "failed" && answer.status == 424 => {
            Some(End::Failed(reason.clone()))
        }
        _ => None,
    }
}
