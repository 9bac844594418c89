//! Random commands of four filters get the same bytes from a database as from the scripts in a real
//! Redis.
//!
//! A command's words are `EVALSHA`, the script's digest, 1, the key, a nonce, a deadline, and the
//! script's arguments. A reply's are the nonce, the time, and the result. Redis reads the
//! database's test clock from its key `clock`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use idempotency::config::OnAbandoned;
use idempotency::record::codec::ResponseEncoder;
use idempotency::record::mark::{Mark, MarkChange, MarkWrite};
use idempotency::record::row::MAX_PIECE_BYTES;
use idempotency::record::{ClaimTerms, Provenance, Reason};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::MarkName;
use idempotency::store::redis::Operation;
use idempotency::store::redis::resp::encode_command;
use idempotency::store::{Claim, ClaimRef, Write};
use idempotency_sql_store::{Backend, Batches};
use testkit::RedisServer;
use testkit::redis_store::VIRTUAL_TIME;
use testkit::redis_store::fixture::{LEASE, LIFE, claim_ref};

use crate::database::{Connection, Database};
use crate::filter::{FORMS, Filter, Words, arrays, batch, operation_of, scripts, shown};

crate::in_each_form![random_commands_get_the_replies_of_redis,];

/// The sequences must reach each of these replies.
const REPLIES: [(&str, &str); 9] = [
    (
        "claim",
        "late unreadable claimed in_flight abandoned completed large failed",
    ),
    ("renew", "late applied stale"),
    ("complete", "late applied stale"),
    ("fail", "late applied stale"),
    ("release", "late applied stale"),
    ("upload", "late applied stale tombstone received no_outcome"),
    ("download", "late part changed"),
    ("mark", "late applied other"),
    ("look-up", "late gone in_flight abandoned failed completed"),
];
/// The batches of one sequence.
const STEPS: usize = 60;

// The positions of some words in a command.
const DIGEST: usize = 1;
const KEY: usize = 3;
const DEADLINE: usize = 5;
const FINGERPRINT_VERSION: usize = 8;

/// A database and a real Redis that get the same commands.
struct Twins<'a> {
    database: &'a Database,
    connection: Connection,
    batches: Batches,
    redis: RedisServer,
    /// Maps each script's digest to that of its copy in Redis, which reads the test clock.
    digests: BTreeMap<&'static [u8], String>,
    /// Each operation with each result that it has had.
    seen: BTreeSet<(&'static str, Vec<u8>)>,
    /// The sequence so far.
    log: String,
}

impl<'a> Twins<'a> {
    fn new(database: &'a Database) -> Self {
        let redis = RedisServer::start();
        let load = |source| redis.command(&["SCRIPT", "LOAD", &[VIRTUAL_TIME, source].concat()]);
        let digests = scripts()
            .map(|(_, script)| (script.sha1.as_bytes(), load(script.source)))
            .collect();

        Self {
            database,
            connection: database.connect(),
            batches: Batches::default(),
            redis,
            digests,
            seen: BTreeSet::new(),
            log: String::new(),
        }
    }

    /// Gives the commands to both, asserts that their replies are equal, and returns these. The
    /// database takes them as one batch.
    fn exchange(&mut self, commands: &[Words]) -> Vec<Vec<u8>> {
        let mut message = Vec::new();
        encode_command(
            &mut message,
            &["SET", "clock", &self.database.now().as_millis().to_string()],
        );
        commands
            .iter()
            .for_each(|words| encode_command(&mut message, &self.for_redis(words)));
        let expected = arrays(self.redis.call(&message).strip_prefix(b"+OK\r\n").unwrap());

        let replies = batch(&mut self.batches, &mut self.connection, commands);
        let replies: Vec<_> = replies.into_iter().map(Result::unwrap).collect();
        assert_eq!(expected.len(), replies.len());

        self.log += "batch\n";
        for ((words, expected), found) in
            commands.iter().zip(expected).zip(arrays(&replies.concat()))
        {
            // The log has only 16 characters of the key, from behind its prefix.
            let (operation, key) = (operation_of(words), words[KEY][5..21].escape_ascii());
            self.log += &format!(
                "{operation} {key} {} -> {}\n",
                shown(&words[DEADLINE..]),
                shown(&expected[1..])
            );
            assert!(
                found == expected,
                "{}the database says: {}",
                self.log,
                shown(&found[1..])
            );
            self.seen.insert((operation, found[2].clone()));
        }
        replies
    }

    /// The command as Redis gets it. A database sends at most `MAX_PIECE_BYTES` of a response in
    /// one reply, so Redis is asked for no more than that.
    fn for_redis(&self, words: &Words) -> Words {
        let mut changed = words.clone();
        changed[DIGEST] = self.digests[&*words[DIGEST]].clone().into();

        // The word at this position is the most bytes that the reply may carry.
        let limit_at = match operation_of(words) {
            "claim" => Some(15),
            "download" => Some(9),
            _ => None,
        };
        if let Some(at) = limit_at {
            let bytes: usize = str::from_utf8(&words[at]).unwrap().parse().unwrap();
            changed[at] = bytes.min(MAX_PIECE_BYTES).to_string().into();
        }
        changed
    }
}

/// Responses of several lengths. Their bodies are random, so a piece from a wrong offset shows.
fn responses() -> Vec<Rc<[u8]>> {
    let response = |length| {
        let (mut encoder, mut body) = (
            ResponseEncoder::begin(201, [], None).unwrap(),
            vec![0; length],
        );
        Rng::with_seed(length as u64).fill(&mut body);
        encoder.push(&body);
        encoder.finish().into()
    };
    [0, 20, 300, 5_000, 40_000, 40_000, 70_000, 70_000, 300_000]
        .map(response)
        .into()
}

fn one_in(rng: &mut Rng, times: u8) -> bool {
    rng.u8(..times) == 0
}

fn any_text(rng: &mut Rng, word: &str) -> String {
    if rng.bool() {
        format!("{word}-{}", rng.u8(..))
    } else {
        String::new()
    }
}

/// A random operation on the key or its mark, which two keys share. Most are claims and completions.
fn any_operation(rng: &mut Rng, key: u64, owners: u8, responses: &[Rc<[u8]>]) -> Operation {
    let fingerprint = Fingerprint::from_bytes([if one_in(rng, 8) { 2 } else { 1 }; 32]);
    let attempt = rng.choice([1, 1, 2, u32::MAX]).unwrap();
    let holder = ClaimRef {
        fingerprint,
        attempt,
        ..claim_ref(key, rng.u8(..owners))
    };
    let (lock_ttl, record_ttl) = (LEASE / rng.u32(1..3), LIFE / rng.u32(1..3));

    let write = match rng.u8(..26) {
        0..9 => {
            let on_abandoned = if one_in(rng, 3) {
                OnAbandoned::Retain
            } else {
                OnAbandoned::Takeover
            };
            let terms = ClaimTerms {
                owner: holder.owner,
                fingerprint,
                lock_ttl,
                record_ttl,
                on_abandoned,
            };
            let (request, labels) = (any_text(rng, "r"), any_text(rng, "labels"));
            let provenance = Provenance {
                request,
                labels,
                ..Provenance::default()
            }
            .into();
            return Operation::Claim(Claim {
                key: holder.key,
                terms,
                provenance,
                mark: None,
            });
        }
        9 => return Operation::Probe(holder.key, holder.owner),
        10..12 => Write::Renew {
            lock_ttl,
            record_ttl,
        },
        12..17 => Write::Complete {
            response: Rc::clone(rng.choice(responses).unwrap()),
            record_ttl,
        },
        17 => {
            let reason = rng
                .choice([&Reason::ALL[..], &[Reason::Status(503)]].concat())
                .unwrap();
            Write::Fail {
                reason,
                failed_ttl: record_ttl,
                error: rng.bool().then(|| "error".into()),
            }
        }
        18..20 => Write::Release,
        20..23 => return Operation::LookUp(holder.key, holder.owner),
        _ => {
            let life = record_ttl;
            let other = claim_ref(key, rng.u8(..owners));
            let replaces = rng.bool().then(|| Mark::new(other.key, &other.owner).owner);
            let take = MarkChange::Take { life, replaces };
            let write = MarkWrite {
                name: MarkName::from_bytes(u128::from(key / 2).to_be_bytes()),
                mark: Mark::new(holder.key, &holder.owner),
                change: rng
                    .choice([take, take, MarkChange::Keep { life }, MarkChange::Remove])
                    .unwrap(),
            };
            return Operation::Mark(write, holder.owner);
        }
    };
    Operation::Write(holder, write)
}

/// A random time to pass. Some end just before, or exactly at, the end of a lease.
fn any_pause(rng: &mut Rng) -> Duration {
    let [instant, deadline, wait] = [1, 125, 5_000].map(Duration::from_millis);
    let pauses = [
        instant,
        deadline,
        wait,
        LEASE / 2,
        LEASE - instant,
        LEASE,
        LIFE / 2,
        LIFE,
    ];
    rng.choice(pauses).unwrap()
}

/// Plays one random sequence on one or two keys. Filters lose replies and crash, and their commands
/// arrive late.
fn play(twins: &mut Twins<'_>, seed: u64, responses: &[Rc<[u8]>]) {
    let mut rng = Rng::with_seed(seed);
    let (keys, owners) = (rng.u64(1..3), rng.u8(1..4));
    let mut filters = [0, 1, 0, 1].map(|form| Filter::new(FORMS[form]));
    let mut delayed: Vec<Words> = Vec::new();
    twins.log = format!("seed {seed}\n");

    for _ in 0..STEPS {
        // Each step is one batch. `senders` has each filter with the range of its commands in it.
        let (mut commands, mut senders) = (Vec::new(), Vec::new());
        for filter in &mut filters {
            if one_in(&mut rng, 4) {
                // Each seed has two keys of its own.
                let key = 2 * seed + rng.u64(..keys);

                // One operation in four suspects an outage of the store.
                filter.submit(
                    any_operation(&mut rng, key, owners, responses),
                    one_in(&mut rng, 4),
                );
            }

            // The filter may send nothing, and what it sends may be delayed.
            let sent = if one_in(&mut rng, 4) {
                Vec::new()
            } else {
                filter.send()
            };
            if one_in(&mut rng, 12) {
                delayed.extend(sent);
                filter.lose();
            } else {
                senders.push((filter, commands.len()..commands.len() + sent.len()));
                commands.extend(sent);
            }
        }

        // Each delayed command of this or an earlier step arrives now with a chance of one in
        // three.
        commands.extend(delayed.extract_if(.., |_| one_in(&mut rng, 3)));

        // One claim in fifty comes from a release with another version of fingerprints.
        for words in commands
            .iter_mut()
            .filter(|words| operation_of(words) == "claim" && one_in(&mut rng, 50))
        {
            words[FINGERPRINT_VERSION] = b"2".into();
        }

        let replies = twins.exchange(&commands);
        for (filter, own) in senders {
            // A filter may crash, or lose its replies.
            match rng.u8(..30) {
                0 => *filter = Filter::new(rng.choice(FORMS).unwrap()),
                1 => drop(filter.lose()),
                _ => drop(filter.receive(&replies[own])),
            }
        }

        if one_in(&mut rng, 4) {
            twins.database.advance(any_pause(&mut rng));
        }
        if one_in(&mut rng, 30) {
            twins.connection.sweep(twins.database.now(), 100).unwrap();
        }
    }
}

/// `Twins::exchange` compares each reply. `IDEMPOTENCY_SEQUENCES=5000` plays more sequences.
fn random_commands_get_the_replies_of_redis(database: &Database) {
    let sequences =
        std::env::var("IDEMPOTENCY_SEQUENCES").map_or(65, |number| number.parse().unwrap());
    let (mut twins, responses) = (Twins::new(database), responses());

    for seed in 0..sequences {
        play(&mut twins, seed, &responses);
        twins.redis.command(&["FLUSHALL"]);
    }

    for (operation, replies) in REPLIES {
        for reply in replies.split(' ') {
            assert!(
                twins.seen.contains(&(operation, reply.into())),
                "no {operation} has got {reply}"
            );
        }
    }
}
