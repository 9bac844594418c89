//! Checks the guarantees using only client traffic, upstream executions and granted claims. It
//! shares no decision logic with the product. All times are milliseconds on the store's clock.
//!
//! The model tells the [`Oracle`] each event, and gets a [`Verdict`]. `id` numbers a request. `key`
//! and `body` are small numbers that stand for its key and its body.

use std::collections::BTreeMap;

use idempotency::store::redis::{Answer, Operation};
use idempotency::store::{ClaimReply, Write, WriteReply};

/// The settings that say what may happen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Rules {
    /// `on_abandoned` is `takeover`.
    pub takeover: bool,
    /// `on_unknown` is `release`.
    pub release_unknown: bool,
    /// `on_failure` is `release`.
    pub release_failure: bool,
    /// `on_store_error` is `allow`.
    pub allow: bool,
    pub lock_ttl: u64,
    pub record_ttl: u64,
    pub failed_ttl: u64,
}

/// Which guarantee was broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Broken {
    /// A key was executed again though its lease was kept, its record was not forgotten and no
    /// release was due.
    RanAgain,
    /// A request was forwarded that no claim protects.
    NoClaim,
    /// A write by a non-owner replaced a record.
    Overwritten,
    /// A replay is not what the upstream answered, or not what an earlier replay was.
    ReplayDiffers,
    /// Another request's response was replayed, or its execution taken over.
    MismatchReplayed,
    /// A key is blocked although nothing is executing.
    Wedged,
    /// A client saw the whole response before its record was stored.
    SeenBeforeStored,
    /// A client or a write waits indefinitely, or a resource leaked.
    LeftWaiting,
    /// The worker misused Envoy's API.
    Punished,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub broken: Broken,
    pub why: String,
}

pub type Verdict = Result<(), Violation>;

pub fn broken(broken: Broken, why: impl Into<String>) -> Verdict {
    Err(Violation {
        broken,
        why: why.into(),
    })
}

/// How an execution ended, as the upstream or the client made it end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Ending {
    /// The upstream's whole response.
    Whole(u16),
    /// The response began and was cut off, or the client left meanwhile.
    CutOff(u16),
    /// No response: a time-out, a reset, another filter's reply, the client left.
    Unknown,
    /// It provably reached no upstream.
    NotSent,
}

/// The required effect on the claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Due {
    Keep,
    Fail,
    Release,
}

impl Rules {
    /// Returns what the end of an execution must do to its claim. `ran_before` says that an earlier
    /// attempt may have run, by the route's retries or a redirect.
    fn due(&self, ending: Ending, ran_before: bool) -> Due {
        let unknown = if self.release_unknown {
            Due::Release
        } else {
            Due::Fail
        };
        let not_run = if ran_before { unknown } else { Due::Release };
        let failure = if self.release_failure {
            Due::Release
        } else {
            Due::Fail
        };
        match ending {
            Ending::NotSent | Ending::Whole(429 | 503) | Ending::CutOff(429 | 503) => not_run,
            Ending::Whole(200..=499) => Due::Keep,
            Ending::Whole(_) => failure,
            Ending::CutOff(_) | Ending::Unknown => unknown,
        }
    }
}

/// A request's claim, and its execution.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Run {
    key: u8,
    body: u8,
    is_executed: bool,
    /// The earliest time for a takeover.
    lease: u64,
    /// The earliest takeover while the worker is alive.
    guarded: u64,
    /// The earliest time for a fresh claim.
    expires: u64,
    /// What must become of the claim, once the execution has ended.
    due: Option<Due>,
    ended_at: u64,
    /// The store acknowledged the result.
    is_recorded: bool,
    is_released: bool,
    /// The run lost its claim or never had one.
    is_superseded: bool,
    /// What the upstream answered: status and body.
    answer: Option<(u16, Vec<u8>)>,
}

impl Run {
    /// Retains the result from `at`.
    fn keep(&mut self, at: u64, rules: &Rules) {
        self.expires = at
            + if self.due == Some(Due::Fail) {
                rules.failed_ttl
            } else {
                rules.record_ttl
            };
        self.lease = self.expires;
    }
}

/// A replay, and the time until which later replays must match it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Shown {
    until: u64,
    answer: (u16, Vec<u8>),
}

/// Everything that is known of the keys of one world.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Oracle {
    rules: Rules,
    runs: BTreeMap<u32, Run>,
    shown: BTreeMap<u8, Shown>,
    /// The latest possible lease expiry.
    pub last_lease: u64,
}

impl Oracle {
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            ..Self::default()
        }
    }

    /// How often requests with this key went to the upstream.
    pub fn executions(&self, key: u8) -> usize {
        self.runs
            .values()
            .filter(|run| run.key == key && run.is_executed)
            .count()
    }

    /// Checks that a request may run although the other keys are the same request with other
    /// credentials. Each of them must have been released, or have ended with a 4xx.
    pub fn check_other_credentials(&self, id: u32, key: u8) -> Verdict {
        let is_declined =
            |run: &Run| run.due == Some(Due::Keep) && matches!(run.answer, Some((400..500, _)));
        let was_declined = |key| {
            self.runs
                .values()
                .any(|run| run.key == key && is_declined(run))
        };
        let may_have_paid =
            |run: &&Run| run.is_executed && run.due != Some(Due::Release) && !was_declined(run.key);

        match self
            .runs
            .values()
            .filter(|run| run.key != key)
            .find(may_have_paid)
        {
            Some(run) => broken(Broken::RanAgain, format!("{id} ran after {run:?}")),
            None => Ok(()),
        }
    }

    /// The store granted a claim.
    pub fn claimed(&mut self, id: u32, (key, body): (u8, u8), attempt: u32, at: u64) -> Verdict {
        let Rules {
            takeover,
            lock_ttl,
            record_ttl,
            ..
        } = self.rules;

        // While another run holds the key, only a takeover of the same request is allowed, after
        // the lease.
        for (other, run) in self
            .runs
            .iter_mut()
            .filter(|(other, run)| **other != id && run.key == key)
        {
            let is_free = !run.is_executed || run.is_superseded || run.due == Some(Due::Release);
            if !is_free && at < run.expires {
                if attempt == 1 || !takeover || at < run.lease.max(run.guarded) {
                    return broken(
                        Broken::RanAgain,
                        format!("{id} claimed {key} at {at} after {other}: {run:?}"),
                    );
                }
                if run.body != body {
                    return broken(
                        Broken::MismatchReplayed,
                        format!("{id} took {key} over from {other}"),
                    );
                }
            }
            run.is_superseded = true;
        }

        self.shown.remove(&key);
        let run = self.runs.entry(id).or_insert_with(|| Run {
            key,
            body,
            ..Run::default()
        });
        if run.is_released {
            return broken(
                Broken::Wedged,
                format!("a late claim of {id} holds {key} for nobody"),
            );
        }

        // A repeated claim doesn't extend its lease.
        if at >= run.expires {
            (run.lease, run.expires) = (at + lock_ttl, at + record_ttl);
            self.last_lease = self.last_lease.max(run.lease);
        }
        Ok(())
    }

    /// Forgets a try that never reached the upstream. A remote store must have released its claim.
    pub fn tried_again(&mut self, id: u32, is_remote: bool) -> Verdict {
        let is_released = self.runs.remove(&id).is_some_and(|run| run.is_released);
        if is_remote && !is_released {
            return broken(
                Broken::Wedged,
                format!("{id} claims again before its release"),
            );
        }
        Ok(())
    }

    /// Records that a request was forwarded.
    pub fn forwarded(&mut self, id: u32, (key, body): (u8, u8), is_protected: bool) -> Verdict {
        if !is_protected {
            let run = self.runs.entry(id).or_insert_with(|| Run {
                key,
                body,
                ..Run::default()
            });
            (run.is_executed, run.is_superseded) = (true, true);
            return if self.rules.allow {
                Ok(())
            } else {
                broken(Broken::NoClaim, format!("{id} has none"))
            };
        }

        match self.runs.get_mut(&id) {
            None => broken(
                Broken::NoClaim,
                format!("{id} was forwarded with no claim to {key}"),
            ),
            Some(run) if run.is_superseded => broken(
                Broken::RanAgain,
                format!("{id} was forwarded after another request had claimed {key}"),
            ),
            Some(run) => {
                run.is_executed = true;
                Ok(())
            }
        }
    }

    /// Records that the store applied a request's operation.
    pub fn carried_out(
        &mut self,
        id: u32,
        key_and_body: (u8, u8),
        operation: &Operation,
        answer: &Answer,
        at: u64,
    ) -> Verdict {
        let (write, reply) = match (operation, answer) {
            (Operation::Claim(_), Answer::Claim(Ok(ClaimReply::Claimed { attempt }))) => {
                return self.claimed(id, key_and_body, *attempt, at);
            }
            (Operation::Claim(_), Answer::Claim(Ok(_))) => return self.refused(id, key_and_body.0),
            (Operation::Write(_, write), Answer::Write(Ok(reply))) => (write, *reply),
            _ => return Ok(()),
        };

        let (key, body) = key_and_body;
        if reply != WriteReply::Stale && *write != Write::Release {
            // The write replaces an expired record, even if the clock is later set back.
            let others = self
                .runs
                .iter_mut()
                .filter(|(other, run)| **other != id && run.key == key);
            others.for_each(|(_, run)| run.is_superseded |= at >= run.expires);
        }

        let run = self.runs.entry(id).or_insert_with(|| Run {
            key,
            body,
            ..Run::default()
        });
        match write {
            Write::Release => run.is_released = true,
            // The store may reject a write only if its run no longer holds the claim.
            _ if reply == WriteReply::Stale => {
                if at < run.expires && !run.is_superseded && !run.is_recorded && !run.is_released {
                    return broken(
                        Broken::Overwritten,
                        format!("a write of {id} is stale at {at}: {run:?}"),
                    );
                }
                run.is_superseded |= !run.is_recorded;
            }
            Write::Renew { .. } if run.is_released => {
                return broken(
                    Broken::Wedged,
                    format!("a late renewal of {id} holds {} for nobody", run.key),
                );
            }
            Write::Renew { .. } => {
                (run.lease, run.expires) = (at + self.rules.lock_ttl, at + self.rules.record_ttl);
                self.last_lease = self.last_lease.max(run.lease);
            }
            Write::Complete { .. } | Write::Fail { .. } => {
                // A repeated write changes nothing.
                if !run.is_recorded || at >= run.expires {
                    run.keep(at, &self.rules);
                    run.is_recorded = true;
                }
            }
        }
        Ok(())
    }

    /// Forbids a takeover, because the execution's worker is alive and hindered at most by a store
    /// outage. `is_written` means that the store has been up long enough to renew the lease or
    /// write the result.
    pub fn cared_for(&mut self, id: u32, at: u64, is_written: bool) {
        let Rules {
            lock_ttl,
            record_ttl,
            ..
        } = self.rules;
        let Some(run) = self
            .runs
            .get_mut(&id)
            .filter(|run| run.is_executed && !run.is_recorded)
        else {
            return;
        };

        if at >= run.lease.max(run.guarded) {
            // Another request may have taken over.
            return;
        }

        // Allow for a third of the lease and one late tick.
        run.guarded = at + lock_ttl * 7 / 12;
        match run.due {
            Some(Due::Keep | Due::Fail) if is_written => run.keep(run.ended_at, &self.rules),
            None if is_written => {
                run.lease = run.lease.max(run.guarded);
                run.expires = run.expires.max(at + record_ttl - lock_ttl);
                self.last_lease = self.last_lease.max(at + lock_ttl);
            }
            Some(_) | None => {}
        }
    }

    /// Records that the run's worker died.
    pub fn lost(&mut self, id: u32) {
        if let Some(run) = self.runs.get_mut(&id) {
            run.guarded = 0;
        }
    }

    /// An execution ended; `answer` is the body that the upstream sent.
    pub fn ended(&mut self, id: u32, ending: Ending, ran_before: bool, answer: &[u8], at: u64) {
        let due = self.rules.due(ending, ran_before);
        if let Some(run) = self
            .runs
            .get_mut(&id)
            .filter(|run| run.is_executed && run.due.is_none())
        {
            (run.due, run.ended_at) = (Some(due), at);
            // A failed record expires sooner than an in-flight one.
            run.expires = run.expires.min(at + self.rules.failed_ttl);
            if let Ending::Whole(status) | Ending::CutOff(status) = ending {
                run.answer = Some((status, answer.to_vec()));
            }
        }
    }

    /// Whether an execution ended with a response that has to be kept, and was not written.
    pub fn is_response_owed(&self, id: u32, at: u64) -> bool {
        self.is_owed(id, at) && self.runs[&id].due == Some(Due::Keep)
    }

    /// Whether an execution ended in a way that has to be written, and was not.
    pub fn is_owed(&self, id: u32, at: u64) -> bool {
        let run = self
            .runs
            .get(&id)
            .filter(|run| matches!(run.due, Some(Due::Keep | Due::Fail)));
        // The write is retried until the record would expire.
        let is_due = |run: &Run| at < run.expires.min(run.ended_at + self.rules.failed_ttl);
        run.is_some_and(|run| !run.is_recorded && !run.is_superseded && is_due(run))
    }

    /// A client was sent a replay.
    pub fn replayed(
        &mut self,
        (key, body): (u8, u8),
        status: u16,
        bytes: &[u8],
        at: u64,
    ) -> Verdict {
        let answer = (status, bytes.to_vec());
        let of_key = self.runs.values().filter(|run| run.key == key);
        let sources: Vec<_> = of_key
            .filter(|run| run.answer.as_ref() == Some(&answer))
            .collect();
        let before = self.shown.get(&key).filter(|shown| at < shown.until);

        // A replay must be the answer of some run, and agree with the previous replay.
        if sources.is_empty() || before.is_some_and(|shown| shown.answer != answer) {
            return broken(
                Broken::ReplayDiffers,
                format!("{answer:?} for {key}, after {before:?}"),
            );
        }

        let Some(source) = sources.iter().find(|run| run.body == body) else {
            return broken(
                Broken::MismatchReplayed,
                format!("{body} of {key} got another request's response"),
            );
        };
        let until = source.expires;
        self.shown.insert(key, Shown { until, answer });
        Ok(())
    }

    /// Checks that a request with this key explains a refused claim.
    fn refused(&self, id: u32, key: u8) -> Verdict {
        // A late claim may find its own result.
        let explains = |(other, run): (&u32, &Run)| {
            run.key == key && !run.is_released && (*other != id || run.due.is_some())
        };
        if self.runs.iter().any(explains) {
            return Ok(());
        }
        broken(
            Broken::Wedged,
            format!("{id} was refused {key}, and no other request has it"),
        )
    }
}
