//! The filter's calls and their replies. docs/dev/store-protocol.md has the arguments of each
//! operation.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::OnAbandoned;
use idempotency::quota::fill::Fill;
use idempotency::record::mark::{MARK_BYTES, Mark, MarkChange, MarkWrite, MarkedRecord, life_for};
use idempotency::record::row::{Claim, Reply, Request, Writer};
use idempotency::record::{ClaimTerms, Owner, Provenance, Reason};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::{MarkName, hex, parse_hex};
use idempotency::store::redis::MAX_RESPONSE_BYTES;
use idempotency::store::redis::command::ABSENT;
use idempotency::store::redis::eviction::{ASYNCHRONOUS, SYNCHRONOUS};
use idempotency::store::redis::resp::{push_bulk, push_length};

use crate::batch::{Job, MarkJob};
use crate::key::Key;

/// The place of the identity among a claim's arguments, and its length without a mark's name.
const IDENTITY_AT: usize = 12;
const IDENTITY_BYTES: usize = 48;

pub struct Call {
    /// The number with which the reply begins.
    pub nonce: u64,
    /// The work on one record. `None` for the filter's eviction check, which asks whether the store
    /// may drop records, and for a note.
    pub job: Option<Job>,
}

impl Call {
    /// Parses the arguments of a Redis script call, from the key on. Returns `None` if they don't
    /// fit `operation`.
    pub fn decode(operation: &str, words: &[&[u8]]) -> Option<Self> {
        let [key, nonce, not_after, arguments @ ..] = words else {
            return None;
        };

        let job = match operation {
            "eviction" => None,
            // A database has an index of its open records. It answers as to an eviction check, so
            // the filter pauses its notes.
            "note" if arguments.len() == 2 => None,
            _ => Some(parse_job(operation, key, not_after, arguments)?),
        };
        Some(Self {
            nonce: number(nonce)?,
            job,
        })
    }
}

fn parse_job(operation: &str, key: &[u8], not_after: &[u8], arguments: &[&[u8]]) -> Option<Job> {
    let not_after = Timestamp::from_millis(number(not_after)?);
    if operation == "mark" {
        let (prefix, name) = MarkName::parse_key(key)?;
        return Some(Job {
            key: Key::of_mark(prefix, &name)?,
            request: Request::Mark(parse_mark(name, arguments)?),
            not_after,
            mark: None,
        });
    }

    let key = Key::parse(key)?;
    let request = parse_request(operation, arguments)?;
    let mark = if let Request::Claim(claim) = &request {
        mark_of_claim(&key, &claim.terms, arguments)
    } else {
        None
    };
    Some(Job {
        key,
        request,
        not_after,
        mark,
    })
}

/// Returns the taking of the mark whose name ends the claim's identity, if it has one.
fn mark_of_claim(key: &Key, terms: &ClaimTerms, arguments: &[&[u8]]) -> Option<MarkJob> {
    let name = arguments.get(IDENTITY_AT)?.get(IDENTITY_BYTES..)?;
    let name = MarkName::from_bytes(name.try_into().ok()?);
    let (prefix, record) = key.split()?;

    let change = MarkChange::Take {
        life: life_for(terms.record_ttl),
        replaces: None,
    };
    let mark = Mark::new(record, &terms.owner);
    Some(MarkJob {
        key: Key::of_mark(prefix, &name)?,
        write: MarkWrite { name, mark, change },
    })
}

fn parse_mark(name: MarkName, arguments: &[&[u8]]) -> Option<MarkWrite> {
    let [change, life, bytes] = arguments else {
        return None;
    };
    let life = millis(life)?;
    let (mark, replaces) = bytes.split_at_checked(MARK_BYTES)?;

    let change = match (*change, replaces) {
        (b"take", []) => MarkChange::Take {
            life,
            replaces: None,
        },
        (b"take", owner) => MarkChange::Take {
            life,
            replaces: Some(owner.try_into().ok()?),
        },
        (b"keep", []) => MarkChange::Keep { life },
        (b"remove", []) => MarkChange::Remove,
        _ => return None,
    };
    let mark = Mark::decode(mark)?;
    Some(MarkWrite { name, mark, change })
}

/// Parses the arguments of an operation on a record. Returns `None` if it is unknown or they don't fit it.
fn parse_request(operation: &str, arguments: &[&[u8]]) -> Option<Request> {
    Some(match (operation, arguments) {
        ("claim", _) => Request::Claim(parse_claim(arguments)?),
        ("look-up", []) => Request::LookUp,
        ("release", [owner_hex]) => Request::Release {
            owner: owner(owner_hex)?,
        },
        ("release", [owner_hex, b"probe"]) => Request::Probe {
            owner: owner(owner_hex)?,
        },
        ("download", [owner_hex, length, offset, bytes]) => Request::Download {
            owner: owner(owner_hex)?,
            length: size(length)?,
            offset: size(offset)?,
            bytes: size(bytes)?,
        },
        (_, [owner_hex, fingerprint_hex, version, attempt, rest @ ..]) => {
            let writer = Writer {
                owner: owner(owner_hex)?,
                fingerprint: fingerprint(fingerprint_hex)?,
                fingerprint_version: number(version)?,
                attempt: number(attempt)?,
            };
            parse_write(operation, writer, rest)?
        }
        _ => return None,
    })
}

/// Parses the arguments of `claim`. The fourth optional one, the identity, is left to
/// `mark_of_claim`.
fn parse_claim(arguments: &[&[u8]]) -> Option<Claim> {
    let [
        owner_hex,
        fingerprint_hex,
        version,
        lock_ttl,
        life,
        on_abandoned,
        rule,
        trace,
        request,
        optional @ ..,
    ] = arguments
    else {
        return None;
    };

    let on_abandoned = match *on_abandoned {
        b"takeover" => OnAbandoned::Takeover,
        b"retain" => OnAbandoned::Retain,
        _ => return None,
    };
    let (max_response_bytes, grace, suspects_outage) = match optional {
        [] => (MAX_RESPONSE_BYTES, Duration::ZERO, false),
        [max_bytes, grace, outage, rest @ ..] if rest.len() <= 2 => {
            (number(max_bytes)?, millis(grace)?, *outage == b"1")
        }
        _ => return None,
    };
    let labels = optional.get(4).copied();

    Some(Claim {
        terms: ClaimTerms {
            owner: owner(owner_hex)?,
            fingerprint: fingerprint(fingerprint_hex)?,
            lock_ttl: millis(lock_ttl)?,
            record_ttl: millis(life)?,
            on_abandoned,
        },
        fingerprint_version: number(version)?,
        provenance: Provenance {
            rule: text(rule),
            trace: text(trace),
            request: text(request),
            labels: labels
                .filter(|labels| *labels != ABSENT.as_bytes())
                .map(text)
                .unwrap_or_default(),
        },
        room_bytes: max_response_bytes,
        grace,
        suspects_outage,
    })
}

/// Parses an operation by the owner of a claim. `arguments` are those after the four that make up
/// `writer`.
fn parse_write(operation: &str, writer: Writer, arguments: &[&[u8]]) -> Option<Request> {
    Some(match (operation, arguments) {
        ("renew", [lock_ttl, life]) => Request::Renew {
            writer,
            lock_ttl: millis(lock_ttl)?,
            life: millis(life)?,
        },
        ("complete", [life, response] | [life, response, _]) => Request::Complete {
            writer,
            life: millis(life)?,
            response: response.to_vec(),
        },
        ("fail", [life, word, status, error @ ..]) if error.len() <= 1 => {
            // The reason with the given status goes first, so that it is found before its namesake
            // in `Reason::ALL`, which has no status.
            let mut reasons = [Reason::Status(number(status)?)]
                .into_iter()
                .chain(Reason::ALL);
            Request::Fail {
                writer,
                life: millis(life)?,
                reason: reasons.find(|reason| reason.as_str().as_bytes() == *word)?,
                error: error.first().copied().map(text).unwrap_or_default(),
            }
        }
        ("upload", [life, total, b"outcome", wait, tombstone]) => Request::Outcome {
            writer,
            life: millis(life)?,
            total: size(total)?,
            wait: millis(wait)?,
            tombstone: tombstone.to_vec(),
        },
        ("upload", [life, total, b"part", offset, bytes]) => Request::Part {
            writer,
            life: millis(life)?,
            total: size(total)?,
            offset: size(offset)?,
            bytes: bytes.to_vec(),
        },
        _ => return None,
    })
}

/// Encodes the reply to the filter's eviction check. It describes a Redis of the database's size
/// that evicts nothing, is no cluster, doesn't name its version, and flushes its writes.
pub fn encode_description(
    nonce: u64,
    now: Timestamp,
    fill: Fill,
    has_synchronous_commits: Option<bool>,
) -> Vec<u8> {
    let limit = fill.limit.to_string();
    let used = fill.used.to_string();
    let mut words = vec!["memory", &limit, "noeviction", "0", "", "1", &used];

    // The empty word stands for the `run_id` of Redis.
    match has_synchronous_commits {
        Some(true) => words.extend(["", SYNCHRONOUS]),
        Some(false) => words.extend(["", ASYNCHRONOUS]),
        None => {}
    }
    frame(nonce, now, &words)
}

/// Encodes a reply as RESP, as the Redis scripts would give it.
pub fn encode_reply(nonce: u64, now: Timestamp, reply: &Reply) -> Vec<u8> {
    let framed = |words: &[&[u8]]| frame(nonce, now, words);
    let texts = |words: &[&str]| frame(nonce, now, words);

    match reply {
        Reply::Late => texts(&["late"]),
        Reply::Unreadable => texts(&["unreadable"]),
        Reply::Claimed { attempt } => texts(&["claimed", &attempt.to_string()]),
        Reply::ClaimedWithMark { attempt } => texts(&["claimed", &attempt.to_string(), "marked"]),
        Reply::OtherMark(mark) => framed(&[b"other", &mark.encode()]),
        Reply::Described(MarkedRecord::Gone) => texts(&["gone"]),
        Reply::Described(MarkedRecord::InFlight { elapsed, remaining }) => texts(&[
            "in_flight",
            &elapsed.as_millis().to_string(),
            &remaining.as_millis().to_string(),
        ]),
        Reply::Described(MarkedRecord::Abandoned { request }) => texts(&["abandoned", request]),
        Reply::Described(MarkedRecord::Failed { status, request }) => {
            texts(&["failed", &status.to_string(), request])
        }
        Reply::Described(MarkedRecord::Completed { status, request }) => {
            texts(&["completed", &status.to_string(), request])
        }
        Reply::InFlight {
            fingerprint,
            elapsed,
            remaining,
            received,
        } => {
            let digits = hex(fingerprint.bytes());
            let elapsed = elapsed.as_millis().to_string();
            let remaining = remaining.as_millis().to_string();
            match received {
                Some(bytes) => texts(&[
                    "in_flight",
                    &digits,
                    &elapsed,
                    &remaining,
                    &bytes.to_string(),
                ]),
                None => texts(&["in_flight", &digits, &elapsed, &remaining]),
            }
        }
        Reply::Abandoned {
            fingerprint,
            request,
        } if request.is_empty() => texts(&["abandoned", &hex(fingerprint.bytes())]),
        Reply::Abandoned {
            fingerprint,
            request,
        } => texts(&["abandoned", &hex(fingerprint.bytes()), request]),
        Reply::Completed {
            fingerprint,
            response,
        } => framed(&[b"completed", hex(fingerprint.bytes()).as_bytes(), response]),
        Reply::Large {
            fingerprint,
            owner,
            length,
        } => texts(&[
            "large",
            &hex(fingerprint.bytes()),
            &hex(owner.bytes()),
            &length.to_string(),
        ]),
        Reply::Failed {
            fingerprint,
            reason,
            request,
        } => {
            let digits = hex(fingerprint.bytes());
            let status = reason.status().to_string();
            if !request.is_empty() {
                texts(&["failed", &digits, reason.as_str(), &status, request])
            } else if reason.status() != 0 {
                texts(&["failed", &digits, reason.as_str(), &status])
            } else {
                texts(&["failed", &digits, reason.as_str()])
            }
        }
        Reply::Applied => texts(&["applied"]),
        Reply::Tombstone => texts(&["tombstone"]),
        Reply::Stale => texts(&["stale"]),
        Reply::Received(bytes) => texts(&["received", &bytes.to_string()]),
        Reply::NoOutcome => texts(&["no_outcome"]),
        Reply::Part(bytes) => framed(&[b"part", bytes]),
        Reply::Changed => texts(&["changed"]),
        Reply::Gone => texts(&["gone"]),
        Reply::Alive => texts(&["alive"]),
    }
}

/// A RESP array of the nonce, the store's time, and `words`.
fn frame(nonce: u64, now: Timestamp, words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let word_bytes: usize = words.iter().map(|word| word.as_ref().len() + 16).sum();
    let mut out = Vec::with_capacity(word_bytes + 64);

    push_length(&mut out, b'*', words.len() + 2);
    push_bulk(&mut out, nonce.to_string().as_bytes());
    push_bulk(&mut out, now.as_millis().to_string().as_bytes());
    for word in words {
        push_bulk(&mut out, word.as_ref());
    }

    out
}

fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

/// Parses a number of bytes, which may not exceed the largest response.
fn size(word: &[u8]) -> Option<usize> {
    number(word).filter(|bytes| *bytes <= MAX_RESPONSE_BYTES)
}

fn millis(word: &[u8]) -> Option<Duration> {
    number(word).map(Duration::from_millis)
}

fn owner(word: &[u8]) -> Option<Owner> {
    hex::FromHex::from_hex(word).ok().map(Owner::from_bytes)
}

fn fingerprint(word: &[u8]) -> Option<Fingerprint> {
    parse_hex(word).map(Fingerprint::from_bytes)
}
