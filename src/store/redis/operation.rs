//! Converts operations to commands, and replies to the types of the store contract.

use std::borrow::Cow;
use std::time::Duration;

use super::fault::{Cause, Fault};
use super::resp::Value;
use super::script::{Call, Script, Scripts};
use crate::config::OnAbandoned;
use crate::record::mark::{MarkChange, MarkWrite};
use crate::record::{Owner, Provenance, Reason, identifier};
use crate::request::fingerprint::{FINGERPRINT_VERSION, Fingerprint};
use crate::request::key::{StoreKey, hex, parse_hex};
use crate::store::{Claim, ClaimRef, ClaimReply, Write, WriteReply};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Try to claim the key.
    Claim(Claim),
    /// Carry out a fenced operation.
    Write(ClaimRef, Write),
    /// Ask whether the record has this owner: [`WriteReply::Applied`] if so. It changes nothing,
    /// and fails if the store refuses writes.
    Probe(StoreKey, Owner),
    /// Change the mark of this owner's claim.
    Mark(MarkWrite, Owner),
    /// Describe the record that a mark names, for this owner's claim.
    LookUp(StoreKey, Owner),
}

/// The longest TTL that is sent to Redis. One that overflows its clock would leave the record
/// without an expiry.
const MAX_TTL: Duration = Duration::from_secs(100 * 366 * 24 * 3_600);

impl Operation {
    /// Builds the single-key command. Its reply starts with `nonce`. It has no effect after
    /// `not_after` (milliseconds on Redis's clock).
    #[must_use]
    pub fn argv<'a>(
        &'a self,
        key_prefix: &str,
        scripts: &Scripts,
        call: Call,
        nonce: u64,
        not_after: u64,
    ) -> Vec<Cow<'a, [u8]>> {
        let mut argv = self.begin_argv(key_prefix, self.script(scripts), call, nonce, not_after);
        self.push_arguments(&mut argv);
        argv
    }

    /// Builds the words that every script call begins with: the command, the script, the number of
    /// keys, this operation's key, the nonce and the deadline.
    pub(super) fn begin_argv<'a>(
        &self,
        key_prefix: &str,
        script: &Script,
        call: Call,
        nonce: u64,
        not_after: u64,
    ) -> Vec<Cow<'a, [u8]>> {
        let (command, script) = script.called(call);

        let mut argv = Vec::with_capacity(20);
        argv.extend([
            text(command),
            text(script),
            text("1"),
            owned(self.key(key_prefix)),
        ]);
        argv.extend([decimal(nonce), decimal(not_after)]);
        argv
    }

    pub(super) fn push_arguments<'a>(&'a self, argv: &mut Vec<Cow<'a, [u8]>>) {
        match self {
            Self::Claim(claim) => push_claim(argv, claim),
            Self::Write(claim, write) => push_write(argv, claim, write),
            Self::Probe(_, owner) => argv.extend([owned(hex(owner.bytes())), text("probe")]),
            Self::Mark(write, _) => push_mark(argv, write),
            Self::LookUp(..) => {}
        }
    }

    /// The key's name in Redis.
    #[must_use]
    pub fn key(&self, key_prefix: &str) -> String {
        if let Self::Mark(write, _) = self {
            write.name.key(key_prefix)
        } else {
            [key_prefix, &self.store_key().hex()].concat()
        }
    }

    /// Returns the record's key.
    #[must_use]
    pub const fn store_key(&self) -> &StoreKey {
        match self {
            Self::Claim(claim) => &claim.key,
            Self::Write(claim, _) => &claim.key,
            Self::Probe(key, _) | Self::LookUp(key, _) => key,
            Self::Mark(write, _) => &write.mark.record,
        }
    }

    /// The claim's token.
    #[must_use]
    pub const fn owner(&self) -> &Owner {
        match self {
            Self::Claim(claim) => &claim.terms.owner,
            Self::Write(claim, _) => &claim.owner,
            Self::Probe(_, owner) | Self::Mark(_, owner) | Self::LookUp(_, owner) => owner,
        }
    }

    /// Returns the owner and the fingerprint as raw bytes, as a compact record holds them. Only
    /// claims and completions have them, for the shortcuts in their scripts.
    ///
    /// The name of a claim's mark follows them. A database takes that mark in the claim's own
    /// commit, and any other store ignores it.
    pub(super) fn identity(&self) -> Option<Vec<u8>> {
        let (fingerprint, mark) = match self {
            Self::Claim(claim) => (&claim.terms.fingerprint, claim.mark.as_ref()),
            Self::Write(claim, Write::Complete { .. }) => (&claim.fingerprint, None),
            Self::Write(..) | Self::Probe(..) | Self::Mark(..) | Self::LookUp(..) => return None,
        };
        let mark = mark.map_or([].as_slice(), |name| name.bytes());
        Some([self.owner().bytes(), fingerprint.bytes().as_slice(), mark].concat())
    }

    /// Returns the length of the labels or the error text that the operation carries.
    pub(super) fn label_bytes(&self) -> usize {
        match self {
            Self::Claim(claim) => claim.provenance.labels.len(),
            Self::Write(
                _,
                Write::Fail {
                    error: Some(error), ..
                },
            ) => error.len(),
            Self::Write(..) | Self::Probe(..) | Self::Mark(..) | Self::LookUp(..) => 0,
        }
    }

    pub(super) const fn script<'a>(&self, scripts: &'a Scripts) -> &'a Script {
        match self {
            Self::Claim(_) => &scripts.claim,
            Self::Write(_, Write::Renew { .. }) => &scripts.renew,
            Self::Write(_, Write::Complete { .. }) => &scripts.complete,
            Self::Write(_, Write::Fail { .. }) => &scripts.fail,
            Self::Write(_, Write::Release) | Self::Probe(..) => &scripts.release,
            Self::Mark(..) => &scripts.mark,
            Self::LookUp(..) => &scripts.look_up,
        }
    }
}

/// Appends the arguments of `claim.lua`, in the order in which it reads them.
fn push_claim<'a>(argv: &mut Vec<Cow<'a, [u8]>>, claim: &'a Claim) {
    let terms = &claim.terms;
    let on_abandoned = match terms.on_abandoned {
        OnAbandoned::Takeover => "takeover",
        OnAbandoned::Retain => "retain",
    };
    argv.extend([
        owned(hex(terms.owner.bytes())),
        owned(hex(terms.fingerprint.bytes())),
        decimal(FINGERPRINT_VERSION),
        millis(terms.lock_ttl),
        millis(terms.record_ttl.max(terms.lock_ttl)),
        text(on_abandoned),
    ]);

    let Provenance {
        rule,
        trace,
        request,
        ..
    } = &*claim.provenance;
    argv.extend([rule, trace, request].map(|text| Cow::Borrowed(text.as_bytes())));
}

/// Appends the arguments of a write's script, in the order in which it reads them.
fn push_write<'a>(argv: &mut Vec<Cow<'a, [u8]>>, claim: &ClaimRef, write: &'a Write) {
    match write {
        Write::Renew {
            lock_ttl,
            record_ttl,
        } => {
            push_claim_ref(argv, claim);
            argv.extend([millis(*lock_ttl), millis(*record_ttl.max(lock_ttl))]);
        }
        Write::Complete {
            response,
            record_ttl,
        } => {
            push_claim_ref(argv, claim);
            argv.extend([millis(*record_ttl), Cow::Borrowed(&**response)]);
        }
        Write::Fail {
            reason,
            failed_ttl,
            error,
        } => {
            push_claim_ref(argv, claim);
            argv.extend([
                millis(*failed_ttl),
                text(reason.as_str()),
                decimal(reason.status()),
            ]);
            if let Some(error) = error {
                argv.push(Cow::Borrowed(error.as_bytes()));
            }
        }
        Write::Release => argv.push(owned(hex(claim.owner.bytes()))),
    }
}

/// Appends the owner, and what a script needs to create a lost record again.
pub(super) fn push_claim_ref(argv: &mut Vec<Cow<'_, [u8]>>, claim: &ClaimRef) {
    argv.extend([
        owned(hex(claim.owner.bytes())),
        owned(hex(claim.fingerprint.bytes())),
    ]);
    argv.extend([decimal(FINGERPRINT_VERSION), decimal(claim.attempt)]);
}

/// Appends the arguments of `mark.lua`. The bytes come last, where every gateway can carry them.
fn push_mark(argv: &mut Vec<Cow<'_, [u8]>>, write: &MarkWrite) {
    let mut bytes = write.mark.encode();
    let (change, life) = match write.change {
        MarkChange::Take { life, replaces } => {
            bytes.extend(replaces.iter().flatten());
            ("take", life)
        }
        MarkChange::Keep { life } => ("keep", life),
        MarkChange::Remove => ("remove", Duration::ZERO),
    };
    argv.extend([text(change), millis(life), Cow::Owned(bytes)]);
}

/// Makes a command's word of a static text.
pub(super) const fn text(text: &'static str) -> Cow<'static, [u8]> {
    Cow::Borrowed(text.as_bytes())
}

fn owned(text: String) -> Cow<'static, [u8]> {
    Cow::Owned(text.into_bytes())
}

/// Makes a command's word of a duration, in milliseconds and at most `MAX_TTL`.
pub(super) fn millis(duration: Duration) -> Cow<'static, [u8]> {
    decimal(duration.min(MAX_TTL).as_millis() as u64)
}

pub(super) fn decimal(number: impl Into<u64>) -> Cow<'static, [u8]> {
    owned(itoa::Buffer::new().format(number.into()).to_owned())
}

/// Parses the reply of `claim.lua`, after the prefix that [`frame.lua`](super::script) adds.
///
/// # Errors
/// Returns a [`Fault`] for an unreadable record or invalid reply.
pub fn read_claim(words: &[Value<'_>]) -> Result<ClaimReply, Fault> {
    let unexpected = || Fault::Unavailable(Cause::UnexpectedReply);
    let [Value::Bulk(word), rest @ ..] = words else {
        return Err(unexpected());
    };
    let duration = |value: &Value<'_>| value.number().map(Duration::from_millis);

    Ok(match (*word, rest) {
        (b"claimed", [attempt]) => {
            let attempt = attempt
                .number()
                .and_then(|attempt| u32::try_from(attempt).ok());
            ClaimReply::Claimed {
                attempt: attempt.ok_or_else(unexpected)?,
            }
        }
        (
            b"in_flight",
            [Value::Bulk(hex), elapsed, remaining] | [Value::Bulk(hex), elapsed, remaining, _],
        ) => ClaimReply::InFlight {
            fingerprint: parse_fingerprint(hex)?,
            elapsed: duration(elapsed).ok_or_else(unexpected)?,
            remaining: duration(remaining).ok_or_else(unexpected)?,
        },
        (b"abandoned", [Value::Bulk(hex), optional @ ..]) if optional.len() <= 1 => {
            ClaimReply::Abandoned {
                fingerprint: parse_fingerprint(hex)?,
                request: request_id(optional.first()),
            }
        }
        (b"completed", [Value::Bulk(hex), Value::Bulk(response)]) => ClaimReply::Completed {
            fingerprint: parse_fingerprint(hex)?,
            response: response.to_vec(),
        },
        (b"failed", [Value::Bulk(hex), Value::Bulk(word), optional @ ..]) => {
            ClaimReply::Failed {
                fingerprint: parse_fingerprint(hex)?,
                // A newer version may have written this reason.
                reason: reason_of(word, optional.first()).ok_or(Fault::Unreadable)?,
                request: request_id(optional.get(1)),
            }
        }
        (b"unreadable", []) => return Err(Fault::Unreadable),
        _ => return Err(unexpected()),
    })
}

/// Returns the id of the request that ran, or an empty text if the record has none.
pub(super) fn request_id(value: Option<&Value<'_>>) -> String {
    match value {
        Some(Value::Bulk(id)) => identifier(Some(id)),
        Some(_) | None => String::new(),
    }
}

/// Finds the reason that a failed record's word and status stand for.
fn reason_of(word: &[u8], status: Option<&Value<'_>>) -> Option<Reason> {
    let is_named = |reason: &Reason| reason.as_str().as_bytes() == word;

    let status = status.and_then(|status| u16::try_from(status.number()?).ok());
    status
        .map(Reason::Status)
        .filter(is_named)
        .or_else(|| Reason::ALL.into_iter().find(is_named))
}

/// Reads the reply to a fenced operation, as [`read_claim`] does.
///
/// # Errors
/// Returns a [`Fault`] for an unreadable record or invalid reply.
pub fn read_write(words: &[Value<'_>]) -> Result<WriteReply, Fault> {
    match words {
        [Value::Bulk(b"applied")] => Ok(WriteReply::Applied),
        [Value::Bulk(b"tombstone")] => Ok(WriteReply::AppliedAsTombstone),
        [Value::Bulk(b"stale")] => Ok(WriteReply::Stale),
        [Value::Bulk(b"unreadable")] => Err(Fault::Unreadable),
        _ => Err(Fault::Unavailable(Cause::UnexpectedReply)),
    }
}

/// Parses a fingerprint in hexadecimal. A record without a valid one was not written by this
/// filter, and is unreadable.
pub(super) fn parse_fingerprint(hex: &[u8]) -> Result<Fingerprint, Fault> {
    parse_hex(hex)
        .map(Fingerprint::from_bytes)
        .ok_or(Fault::Unreadable)
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::super::script::SCRIPTS;
    use super::*;
    use crate::record::{ClaimTerms, Owner};
    use crate::request::key::StoreKey;

    const NONCE: u64 = 7;
    const NOT_AFTER: u64 = 5_000;

    fn claim_ref() -> ClaimRef {
        ClaimRef {
            key: StoreKey::from_bytes([0xab; 32]),
            owner: Owner::from_bytes([0xcd; 16]),
            fingerprint: Fingerprint::from_bytes([0xef; 32]),
            attempt: 2,
        }
    }

    fn claim(lock_ttl: Duration, record_ttl: Duration) -> Operation {
        let ClaimRef {
            key,
            owner,
            fingerprint,
            ..
        } = claim_ref();
        let on_abandoned = OnAbandoned::Takeover;
        Operation::Claim(Claim {
            key,
            terms: ClaimTerms {
                owner,
                fingerprint,
                lock_ttl,
                record_ttl,
                on_abandoned,
            },
            provenance: Default::default(),
            mark: None,
        })
    }

    fn argv(operation: &Operation) -> Vec<String> {
        let argv = operation.argv("idem:", &SCRIPTS, Call::Name, NONCE, NOT_AFTER);
        argv.iter()
            .map(|argument| String::from_utf8(argument.to_vec()).unwrap())
            .collect()
    }

    #[test]
    fn a_claim_names_one_key_and_nothing_raw() {
        let operation = claim(Duration::from_secs(60), Duration::from_secs(1));
        let (key, owner, fingerprint) = ("ab".repeat(32), "cd".repeat(16), "ef".repeat(32));
        let key = format!("idem:{key}");

        assert_eq!(
            argv(&operation),
            [
                "EVALSHA",
                SCRIPTS.claim.sha1,
                "1",
                &key,
                "7",
                "5000",
                &owner,
                &fingerprint,
                "1",
                "60000",
                "60000",
                "takeover",
                "",
                "",
                ""
            ]
        );

        let text = operation.argv("idem:", &SCRIPTS, Call::Text, NONCE, NOT_AFTER);
        assert_eq!(
            (&*text[0], &*text[1]),
            (&b"EVAL"[..], SCRIPTS.claim.source.as_bytes())
        );
    }

    #[test]
    #[rustfmt::skip]
    fn each_write_names_its_script() {
        let life = Duration::from_millis(1_500);
        for (write, script, last) in [
            (Write::Renew { lock_ttl: life, record_ttl: Duration::ZERO }, SCRIPTS.renew, "1500"),
            (Write::Complete { response: Rc::from(*b"kept"), record_ttl: life }, SCRIPTS.complete, "kept"),
            (Write::Fail { reason: Reason::Status(502), failed_ttl: life, error: None }, SCRIPTS.fail, "502"),
            (Write::Release, SCRIPTS.release, &*"cd".repeat(16)),
        ] {
            let argv = argv(&Operation::Write(claim_ref(), write));
            assert_eq!(
                (&*argv[1], argv.last().unwrap().as_str()),
                (script.sha1, last)
            );
        }
    }

    #[test]
    fn no_life_is_beyond_what_redis_can_add_to_its_clock() {
        let argv = argv(&claim(Duration::MAX, Duration::MAX));
        let lock_ttl = &argv[9];
        let century_millis = 100u64 * 366 * 24 * 3_600_000;
        assert_eq!(*lock_ttl, century_millis.to_string());
    }

    /// A script's reply: its first word, and the rest.
    fn value<'a>(word: &'a str, rest: &[Value<'a>]) -> Vec<Value<'a>> {
        [&[Value::Bulk(word.as_bytes())], rest].concat()
    }

    // Nothing but what a script says is an answer.
    #[test]
    fn a_reply_of_an_unexpected_shape_is_a_fault() {
        let unexpected = Err(Fault::Unavailable(Cause::UnexpectedReply));
        for value in [
            vec![],
            vec![Value::Null],
            vec![Value::Integer(1)],
            vec![Value::Simple(b"claimed"), Value::Integer(1)],
            value("claimed", &[]),
            value("claimed", &[Value::Integer(-1)]),
            value("claimed", &[Value::Integer(1), Value::Integer(1)]),
            value("completed", &[Value::Null]),
            value("stale", &[]),
        ] {
            assert_eq!(read_claim(&value), unexpected, "{value:?}");
        }

        assert_eq!(
            read_write(&value("claimed", &[Value::Integer(1)])),
            Err(Fault::Unavailable(Cause::UnexpectedReply))
        );
    }

    #[test]
    fn a_record_of_another_version_is_unreadable() {
        let hex = "ef".repeat(32);
        let fingerprint = Value::Bulk(hex.as_bytes());
        for value in [
            value("unreadable", &[]),
            value("failed", &[fingerprint, Value::Bulk(b"haunted")]),
            value("abandoned", &[Value::Bulk(b"EF")]),
        ] {
            assert_eq!(read_claim(&value), Err(Fault::Unreadable), "{value:?}");
        }
    }
}
