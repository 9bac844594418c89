//! A fake Redis for a simulated worker (`Proxy`). It speaks the protocol of the filter's Lua
//! scripts, but applies the record rules in Rust. Its public fields switch faults on.
//!
//! Nothing happens by itself: [`Redis::take`] removes commands from the worker's stream,
//! [`Redis::answer`] carries them out, and [`Redis::serve`] does both and delivers the replies. A
//! large response is uploaded in steps: first its outcome, then its parts. A note adds keys to the
//! ring of open records. A probe asks whether a record has a given owner.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::OnAbandoned;
use idempotency::record::{ClaimTerms, Owner, Reason, RecordState};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::{StoreKey, hex};
use idempotency::store::redis::resp::{Value, decode, push_bulk, push_length};
use idempotency::store::redis::script::COMPACT_SCRIPTS;
use idempotency::store::redis::script::{Script, Scripts};
use idempotency::store::redis::{Operation, SCRIPTS, ring};
use idempotency::store::{Claim, ClaimRef, ClaimReply, Store as _, Write, WriteReply};
use idempotency::worker::host::PipeId;
use serde_json::{Value as Json, json};
use simulation::proxy::{Memory, Proxy, carry_out};
use simulation::reference::ReferenceStore;

use crate::configuration;

/// The argument of a claim that says how many bytes of a response its reply may hold.
const ROOM_AT: usize = 9;
const PREFIX: &str = "idem:";
const READ_ONLY: &str = "-NOREPLICAS Not enough good replicas to write.\r\n";
const FULL: &str = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
const TIMED_OUT: &str = "-upstream failure\r\n";

pub struct Redis {
    /// The records.
    pub store: ReferenceStore,
    /// Redis is out of memory and stores no response.
    pub is_full: bool,
    /// It refuses every write, and still reads.
    pub is_read_only: bool,
    /// It is so full that it only renews leases and stores outcomes.
    pub is_nearly_full: bool,
    /// How often the filter has made `redis_proxy` end its connection.
    pub reconnects: usize,
    /// `redis_proxy` answers every command with an error.
    pub is_down: bool,
    /// Writes of longer responses time out.
    pub longest: usize,
    /// How far its clock is ahead of Envoy's.
    pub ahead: Duration,
    /// Redis applies operations past their deadline.
    pub ignores_time: bool,
    /// The `maxmemory-policy` that `INFO` reports, with `maxmemory` set.
    pub policy: &'static str,
    /// Set if it plays PostgreSQL: whether its commits are synchronous.
    pub commits: Option<&'static str>,
    /// The script cache.
    known: BTreeSet<&'static str>,
    uploads: BTreeMap<StoreKey, Upload>,
    /// The entries of each note that it has received. Notes don't count as commands.
    pub notes: Vec<Vec<String>>,
    /// The word or the error with which it answers a note.
    pub note_reply: Result<&'static str, &'static str>,
    /// How many commands it has received.
    pub commands: usize,
}

/// A response that is on its way to a completed record.
struct Upload {
    until: Timestamp,
    received: Vec<u8>,
}

impl Default for Redis {
    fn default() -> Self {
        let store = ReferenceStore::default();
        Self {
            store,
            is_full: false,
            is_read_only: false,
            is_nearly_full: false,
            reconnects: 0,
            is_down: false,
            longest: usize::MAX,
            ahead: Duration::ZERO,
            ignores_time: false,
            policy: "noeviction",
            commits: None,
            known: BTreeSet::new(),
            uploads: BTreeMap::new(),
            notes: Vec::new(),
            note_reply: Ok("noted"),
            commands: 0,
        }
    }
}

/// A worker whose records are in Redis. `redis` and `rule` replace fields of `store.redis` and of
/// the rule.
pub fn on_redis(redis: Json, rule: Json) -> (Proxy, Redis) {
    let mut store = json!({"redis": {"cluster": "redis-link", "timeout": "250ms"}});
    for (name, value) in redis.as_object().unwrap() {
        store["redis"][name] = value.clone();
    }
    let configuration = configuration(&json!({"store": store}), &rule);
    (
        Proxy::new(&Memory::default(), &configuration),
        Redis::default(),
    )
}

impl Redis {
    /// Sends a request with the key `k` and returns its outcome.
    pub fn retry(&mut self, proxy: &mut Proxy, body: &str) -> String {
        let id = proxy.post("k", body);
        self.serve(proxy);
        proxy.outcome(id)
    }

    /// Advances time while serving operations.
    pub fn pass(&mut self, proxy: &mut Proxy, time: Duration) {
        // Shorter than the reply timeout.
        const STEP: Duration = Duration::from_millis(50);
        for _ in 0..time.as_millis() / STEP.as_millis() {
            proxy.pass(STEP);
            self.serve(proxy);
        }
    }

    /// Serves all pending operations.
    pub fn serve(&mut self, proxy: &mut Proxy) {
        while let Some((pipe, commands)) = self.take(proxy) {
            let replies = self.answer(&commands, proxy.memory.now());
            proxy.receive_from(pipe, &replies);
        }
    }

    /// What the worker sent, in the order of its pipes.
    pub fn take(&self, proxy: &mut Proxy) -> Option<(PipeId, Vec<u8>)> {
        let (id, pipe) = proxy
            .host()
            .pipes
            .iter_mut()
            .find(|(_, pipe)| !pipe.sent.is_empty())?;
        Some((*id, std::mem::take(&mut pipe.sent)))
    }

    /// Returns the scripts that `commands` call, in order.
    pub fn scripts(&self, commands: &[u8]) -> Vec<Script> {
        words_of_each(commands)
            .iter()
            .filter_map(|words| script_of(words[1]))
            .collect()
    }

    /// Carries out the commands at the time `now`, and returns their replies.
    pub fn answer(&mut self, commands: &[u8], now: Timestamp) -> Vec<u8> {
        let now = now.after(self.ahead);
        let mut replies = Vec::new();
        for words in words_of_each(commands) {
            // The filter sends this command only to make `redis_proxy` end its connection.
            if words[0] == b"HGET" {
                self.reconnects += 1;
                replies.extend(TIMED_OUT.bytes());
                continue;
            }

            // Every other command calls a script with one key, a nonce for its reply, and a
            // deadline.
            let [call, script, b"1", key, nonce, not_after, arguments @ ..] = words.as_slice()
            else {
                panic!("{words:?}")
            };
            let is_ring_append = *script == ring::SCRIPT.as_bytes();
            self.commands += usize::from(!is_ring_append);
            let not_after: u64 = std::str::from_utf8(not_after).unwrap().parse().unwrap();

            let answer = if self.is_down {
                Err(TIMED_OUT)
            } else if is_ring_append {
                let digits = |entry: &[u8]| entry.escape_ascii().to_string();
                // A note's entries are store keys of 64 digits each.
                self.notes
                    .push(arguments[1].chunks(64).map(digits).collect());
                self.note_reply.map(|word| vec![text(word)])
            } else if key.ends_with(b"eviction-check") {
                let mut words = vec!["memory", "1048576", self.policy];
                if let Some(commits) = self.commits {
                    words.extend(["0", "", "1", "1024", "", commits]);
                }
                Ok(words.into_iter().map(text).collect())
            } else {
                self.call(
                    (call, script),
                    &key[PREFIX.len()..],
                    not_after,
                    arguments,
                    now,
                )
            };

            match answer {
                Err(error) => replies.extend(error.bytes()),
                Ok(words) => {
                    // A reply begins with the command's nonce and Redis's time.
                    push_length(&mut replies, b'*', 2 + words.len());
                    let lead = [
                        text(std::str::from_utf8(nonce).unwrap()),
                        number(now.as_millis()),
                    ];
                    replies.extend(lead.into_iter().chain(words).flatten());
                }
            }
        }
        replies
    }

    /// Runs a script, and returns the words of its reply or an error.
    fn call(
        &mut self,
        (call, script): (&[u8], &[u8]),
        key: &[u8],
        not_after: u64,
        arguments: &[&[u8]],
        now: Timestamp,
    ) -> Result<Vec<Vec<u8>>, &'static str> {
        let script = &script_of(script).expect("a script of this version");
        if call == b"EVALSHA" && !self.known.contains(script.sha1) {
            return Err("-NOSCRIPT No matching script.\r\n");
        }
        self.known.insert(script.sha1);

        if now.as_millis() > not_after && !self.ignores_time {
            return Ok(vec![text("late")]);
        }

        let key = StoreKey::from_bytes(unhex(key));
        if *script == SCRIPTS.download {
            let [offset, bytes] = [2, 3].map(|at| parse(arguments[at]));
            return Ok(vec![
                text("part"),
                text(&self.response(&key)[offset..offset + bytes]),
            ]);
        }
        if *script == SCRIPTS.upload {
            return self.upload(key, arguments, now);
        }

        let operation = operation(script, key, arguments);
        if self.is_read_only {
            // Only an operation that would change something is refused, and so is a probe.
            let mut changed = self.store.clone();
            carry_out(&mut changed, &operation, now);
            if changed != self.store || matches!(operation, Operation::Probe(..)) {
                return Err(READ_ONLY);
            }
        }

        Ok(match operation {
            Operation::Write(_, Write::Complete { .. }) if self.is_full || self.is_nearly_full => {
                return Err(FULL);
            }
            Operation::Write(_, Write::Complete { response, .. })
                if response.len() > self.longest =>
            {
                return Err(TIMED_OUT);
            }
            // During an upload, a write extends, completes or ends that upload.
            Operation::Write(_, write)
                if write != Write::Release && self.uploads.contains_key(&key) =>
            {
                match write {
                    Write::Renew { lock_ttl, .. } => {
                        let upload = self.uploads.get_mut(&key).unwrap();
                        upload.until = upload.until.max(now.after(lock_ttl));
                    }
                    Write::Complete { response, .. } => self.end_upload(&key, response.to_vec()),
                    Write::Fail { .. } | Write::Release => drop(self.uploads.remove(&key)),
                }
                vec![text("applied")]
            }
            Operation::Write(claim_ref, write) => {
                match self.store.write(&claim_ref, &write, now).unwrap() {
                    WriteReply::Stale => vec![text("stale")],
                    WriteReply::Applied | WriteReply::AppliedAsTombstone => vec![text("applied")],
                }
            }
            Operation::Mark(..) | Operation::LookUp(..) => panic!("the fake has no marks"),
            Operation::Probe(key, owner) => {
                let is_there = self
                    .store
                    .0
                    .get(&key)
                    .is_some_and(|record| record.owner == owner);
                vec![text(if is_there { "applied" } else { "stale" })]
            }
            Operation::Claim(claim) => match self.store.claim(&claim, now).unwrap() {
                // A record whose response is still arriving counts as in flight.
                ClaimReply::Completed { fingerprint, .. }
                    if self
                        .uploads
                        .get(&key)
                        .is_some_and(|upload| now < upload.until) =>
                {
                    let remaining = self.uploads[&key].until.since(now);
                    words_of(&ClaimReply::InFlight {
                        fingerprint,
                        elapsed: Duration::ZERO,
                        remaining,
                    })
                }
                // A response that doesn't fit into the reply is only announced, and then downloaded
                // in parts.
                ClaimReply::Completed {
                    fingerprint,
                    response,
                } if response.len() > parse(arguments[ROOM_AT]) => {
                    let owner = hex(self.store.0[&key].owner.bytes());
                    vec![
                        text("large"),
                        text(hex(fingerprint.bytes())),
                        text(owner),
                        number(response.len()),
                    ]
                }
                reply @ (ClaimReply::Claimed { .. }
                | ClaimReply::InFlight { .. }
                | ClaimReply::Abandoned { .. }
                | ClaimReply::Completed { .. }
                | ClaimReply::OtherCredential(_)
                | ClaimReply::Failed { .. }) => words_of(&reply),
            },
        })
    }

    /// Runs one step of an upload: the `outcome`, or a `part` of the response.
    fn upload(
        &mut self,
        key: StoreKey,
        arguments: &[&[u8]],
        now: Timestamp,
    ) -> Result<Vec<Vec<u8>>, &'static str> {
        let [claim @ .., total, step, wait_or_offset, bytes] = arguments else {
            panic!("{arguments:?}")
        };

        if self.is_read_only {
            return Err(READ_ONLY);
        }
        if self.is_full || (*step == b"part" && self.is_nearly_full) {
            return Err(FULL);
        }
        if *step == b"part" && parse(total) > self.longest {
            return Err(TIMED_OUT);
        }

        // The first step completes the record as a tombstone, and opens the upload.
        let was_completed = self.is_completed(&key);
        if *step == b"outcome" {
            let Operation::Write(claim, tombstone) =
                operation(&SCRIPTS.complete, key, &[claim, &[bytes]].concat())
            else {
                panic!("a completion")
            };
            if self.store.write(&claim, &tombstone, now) == Ok(WriteReply::Stale) {
                return Ok(vec![text("stale")]);
            }
            if !was_completed {
                self.uploads.insert(
                    key,
                    Upload {
                        until: now,
                        received: Vec::new(),
                    },
                );
            }
        }

        let Some(upload) = self.uploads.get_mut(&key) else {
            return Ok(vec![text(if was_completed {
                "applied"
            } else {
                "no_outcome"
            })]);
        };
        // The outcome says how long to wait for parts. A part counts only at the expected offset.
        if *step == b"outcome" {
            upload.until = upload
                .until
                .max(now.after(Duration::from_millis(parse(wait_or_offset) as u64)));
        } else if parse(wait_or_offset) == upload.received.len() {
            upload.received.extend_from_slice(bytes);
        }

        if upload.received.len() < parse(total) {
            return Ok(vec![text("received"), number(upload.received.len())]);
        }
        let response = std::mem::take(&mut upload.received);
        self.end_upload(&key, response);
        Ok(vec![text("applied")])
    }

    /// Replaces the record's tombstone with the whole response.
    fn end_upload(&mut self, key: &StoreKey, response: Vec<u8>) {
        self.uploads.remove(key);
        self.store.0.get_mut(key).unwrap().state = RecordState::Completed { response };
    }

    fn response(&self, key: &StoreKey) -> &[u8] {
        let RecordState::Completed { response } = &self.store.0[key].state else {
            panic!("no response")
        };
        response
    }

    fn is_completed(&self, key: &StoreKey) -> bool {
        self.store
            .0
            .get(key)
            .is_some_and(|record| matches!(record.state, RecordState::Completed { .. }))
    }

    /// How many records are in flight, and how many completed ones wait for their responses.
    pub fn unfinished(&self) -> (usize, usize) {
        let records = self.store.0.values();
        (
            records
                .filter(|record| matches!(record.state, RecordState::InFlight { .. }))
                .count(),
            self.uploads.len(),
        )
    }
}

fn parse(digits: &[u8]) -> usize {
    std::str::from_utf8(digits).unwrap().parse().unwrap()
}

/// Splits encoded commands into their words.
pub fn words_of_each(mut commands: &[u8]) -> Vec<Vec<&[u8]>> {
    let mut all = Vec::new();
    while !commands.is_empty() {
        let Ok((Value::Array(words), rest)) = decode(commands) else {
            panic!("{}", commands.escape_ascii())
        };
        all.push(words.iter().map(bulk).collect());
        commands = rest;
    }
    all
}

/// Looks up a script by its SHA-1 or its source. The fake has one record format, so a script of the
/// format `compact` counts as its twin of the format `hash`.
fn script_of(word: &[u8]) -> Option<Script> {
    let [all, compact] = [SCRIPTS, COMPACT_SCRIPTS].map(|scripts| {
        let Scripts {
            claim,
            renew,
            complete,
            fail,
            release,
            upload,
            download,
            ..
        } = scripts;
        [claim, renew, complete, fail, release, upload, download]
    });
    let is_named = |script: &Script| {
        [script.sha1, script.source]
            .map(str::as_bytes)
            .contains(&word)
    };
    all.into_iter()
        .zip(compact)
        .find(|(hash, compact)| is_named(hash) || is_named(compact))
        .map(|(hash, _)| hash)
}

/// Encodes a bulk string of Redis's protocol.
fn text(word: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    push_bulk(&mut encoded, word.as_ref());
    encoded
}

/// Encodes an integer of Redis's protocol.
fn number(number: impl std::fmt::Display) -> Vec<u8> {
    format!(":{number}\r\n").into_bytes()
}

fn bulk<'a>(word: &Value<'a>) -> &'a [u8] {
    let Value::Bulk(bytes) = word else {
        panic!("{word:?}")
    };
    bytes
}

/// The operation that a script is called for. The positions of the arguments are those of `ARGV` in
/// `src/store/redis/scripts/`, less one.
fn operation(script: &Script, key: StoreKey, arguments: &[&[u8]]) -> Operation {
    let text = |at: usize| std::str::from_utf8(arguments[at]).unwrap();
    let millis = |at: usize| Duration::from_millis(text(at).parse().unwrap());
    let owner = Owner::from_bytes(unhex(arguments[0]));

    if *script == SCRIPTS.claim {
        let suspects_outage = text(11) != "0";
        let may_take_over = text(5) == "takeover" && !suspects_outage;
        let on_abandoned = if may_take_over {
            OnAbandoned::Takeover
        } else {
            OnAbandoned::Retain
        };
        let fingerprint = Fingerprint::from_bytes(unhex(arguments[1]));
        let terms = ClaimTerms {
            owner,
            fingerprint,
            lock_ttl: millis(3),
            record_ttl: millis(4),
            on_abandoned,
        };
        return Operation::Claim(Claim {
            key,
            terms,
            provenance: Default::default(),
            mark: None,
        });
    }

    if let [_, b"probe"] = arguments {
        return Operation::Probe(key, owner);
    }

    if *script == SCRIPTS.release {
        // A release names only its owner, so the other fields are dummies.
        let fingerprint = Fingerprint::from_bytes([0; 32]);
        return Operation::Write(
            ClaimRef {
                key,
                owner,
                fingerprint,
                attempt: 0,
            },
            Write::Release,
        );
    }

    let write = if *script == SCRIPTS.renew {
        Write::Renew {
            lock_ttl: millis(4),
            record_ttl: millis(5),
        }
    } else if *script == SCRIPTS.complete {
        Write::Complete {
            response: Rc::from(arguments[5]),
            record_ttl: millis(4),
        }
    } else {
        let reason = Reason::ALL
            .into_iter()
            .find(|reason| reason.as_str() == text(5))
            .unwrap();
        let reason = Reason::from_code(reason.code(), text(6).parse().unwrap()).unwrap();
        Write::Fail {
            reason,
            failed_ttl: millis(4),
            error: None,
        }
    };

    let fingerprint = Fingerprint::from_bytes(unhex(arguments[1]));
    Operation::Write(
        ClaimRef {
            key,
            owner,
            fingerprint,
            attempt: text(3).parse().unwrap(),
        },
        write,
    )
}

/// Encodes the reply to a claim as the script does.
fn words_of(reply: &ClaimReply) -> Vec<Vec<u8>> {
    let digits = |fingerprint: &Fingerprint| text(hex(fingerprint.bytes()));
    match reply {
        ClaimReply::Claimed { attempt } => vec![text("claimed"), number(attempt)],
        ClaimReply::InFlight {
            fingerprint,
            elapsed,
            remaining,
        } => {
            let (elapsed, remaining) = (number(elapsed.as_millis()), number(remaining.as_millis()));
            vec![text("in_flight"), digits(fingerprint), elapsed, remaining]
        }
        ClaimReply::OtherCredential(_) => panic!("no script gives this reply"),
        ClaimReply::Abandoned { fingerprint, .. } => vec![text("abandoned"), digits(fingerprint)],
        ClaimReply::Completed {
            fingerprint,
            response,
        } => {
            vec![text("completed"), digits(fingerprint), text(response)]
        }
        ClaimReply::Failed {
            fingerprint,
            reason,
            ..
        } => {
            vec![
                text("failed"),
                digits(fingerprint),
                text(reason.as_str()),
                number(reason.status()),
            ]
        }
    }
}

fn unhex<const N: usize>(digits: &[u8]) -> [u8; N] {
    let mut bytes = [0; N];
    hex::decode_to_slice(digits, &mut bytes).unwrap();
    bytes
}
