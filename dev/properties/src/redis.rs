//! Properties of parsing untrusted Redis replies.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::OnAbandoned;
use idempotency::record::{ClaimTerms, Owner};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::StoreKey;
use idempotency::store::redis::operation::{read_claim, read_write};
use idempotency::store::redis::resp::{DecodeError, Value, decode, encode_command};
use idempotency::store::redis::{
    Answer, Cause, Command, Context, Operation, PendingCommand, Pipeline, SCRIPTS, Settled,
};
use idempotency::store::{Claim, ClaimRef, ClaimReply, Write, WriteReply};

/// Decodes arbitrary bytes as RESP.
pub fn resp(data: &[u8]) {
    let argv: Vec<&[u8]> = data.split(|byte| *byte == b' ').take(60).collect();
    let mut command = Vec::new();
    encode_command(&mut command, &argv);
    let bulks = Value::Array(argv.iter().map(|argument| Value::Bulk(argument)).collect());
    assert_eq!(decode(&command), Ok((bulks, &b""[..])));

    let decoded = decode(data);
    let (value, rest) = match &decoded {
        Ok(decoded) => decoded,
        Err(error) => {
            // More input can resolve an incomplete value, but never a malformed one.
            if *error == DecodeError::Malformed {
                assert_eq!(
                    decode(&[data, b"\r\n:1\r\n"].concat()),
                    Err(DecodeError::Malformed)
                );
            }
            return;
        }
    };

    let used = data.len() - rest.len();
    assert!(data.ends_with(rest) && used > 0);
    for cut in (0..used).rev().take(64).chain(0..used.min(64)) {
        assert_eq!(
            decode(&data[..cut]),
            Err(DecodeError::Incomplete),
            "cut at {cut}"
        );
    }

    let mut again = Vec::new();
    encode(value, &mut again);
    assert_eq!(decode(&again), Ok((value.clone(), &b""[..])));
    assert_eq!(
        read(data, 4).map(|(_, end)| end),
        Some(used),
        "a reader of its own"
    );
    if let Value::Array(words) = value {
        let _ = (read_claim(words), read_write(words));
    }
}

fn encode(value: &Value<'_>, out: &mut Vec<u8>) {
    match value {
        Value::Simple(text) => out.extend([b"+", *text, b"\r\n"].concat()),
        Value::Error(text) => out.extend([b"-", *text, b"\r\n"].concat()),
        Value::Integer(number) => out.extend(format!(":{number}\r\n").bytes()),
        Value::Bulk(bytes) => {
            out.extend([format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat());
        }
        Value::Null => out.extend(b"$-1\r\n"),
        Value::Array(values) => {
            out.extend(format!("*{}\r\n", values.len()).bytes());
            values.iter().for_each(|value| encode(value, out));
        }
    }
}

/// How many values, and where the first one ends.
fn read(data: &[u8], depth: usize) -> Option<(usize, usize)> {
    let line = data.windows(2).position(|window| window == b"\r\n")?;
    let number = || {
        std::str::from_utf8(&data[1..line])
            .ok()?
            .parse::<i64>()
            .ok()
    };
    match data[0] {
        b'+' | b'-' | b':' => Some((1, line + 2)),
        b'$' => match usize::try_from(number()?) {
            Ok(length) => Some((1, line + 2 + length + 2)),
            Err(_) => Some((1, line + 2)),
        },
        b'*' => {
            let (mut values, mut end) = (1, line + 2);
            for _ in 0..number()? {
                let (more, length) = read(&data[end..], depth.checked_sub(1)?)?;
                (values, end) = (values + more, end + length);
            }
            (values <= 64).then_some((values, end))
        }
        _ => None,
    }
}

/// Feeds the input in two chunks to a Redis stream with three pending operations.
///
/// Each ticket gets one answer of the right kind. A reply is accepted only if it identifies its
/// operation.
pub fn redis_reply(data: &[u8]) {
    const TIMEOUT: Duration = Duration::from_millis(100);
    for cut in [0, data.len() / 2] {
        let mut context = Context::new("p:".to_owned(), SCRIPTS, TIMEOUT);
        let (mut pipeline, mut now) = (Pipeline::default(), Timestamp::from_millis(1_000));
        let mut answers: BTreeMap<u64, Answer> = BTreeMap::new();
        for ticket in 1..=3 {
            let command = Command::Operation {
                ticket,
                operation: operation(ticket),
            };
            pipeline.submit(PendingCommand::new(command, now, &context));
        }

        for _ in 0..20 {
            let mut settled = Vec::new();
            if !pipeline.next_message(&mut context, now).is_empty() {
                let (first, second) = data.split_at(cut);
                let is_well_formed =
                    pipeline.on_data(first.to_vec(), &mut context, now, &mut settled)
                        && pipeline.on_data(second.to_vec(), &mut context, now, &mut settled);
                let cause = if is_well_formed {
                    Cause::NoAnswer
                } else {
                    Cause::StrayReply
                };
                pipeline.on_end(cause, &mut context, now, &mut settled);
            }

            now = now.after(TIMEOUT / 10);
            let _ = pipeline.on_tick(&context, now, &mut settled);
            for settled in settled {
                match settled {
                    Settled::Answered(ticket, answer, _) => {
                        assert!(
                            answers.insert(ticket, answer).is_none(),
                            "{ticket} was answered twice"
                        );
                    }
                    Settled::Eviction(_)
                    | Settled::RingAppended(_)
                    | Settled::Again(_)
                    | Settled::Misdelivered(_) => {
                        panic!("{settled:?}")
                    }
                }
            }
        }

        assert!(pipeline.is_idle() && answers.keys().copied().eq(1..=3));
        let says = |word: &[u8]| data.windows(word.len()).any(|window| window == word);
        for (ticket, answer) in &answers {
            match answer {
                Answer::Claim(reply) => {
                    assert!(is_claim(*ticket));
                    assert!(!matches!(reply, Ok(ClaimReply::Claimed { .. })) || says(b"claimed"));
                }
                Answer::ClaimedWithMark { .. } => assert!(is_claim(*ticket) && says(b"marked")),
                Answer::Mark(_) | Answer::LookUp(_) => panic!("nobody asked for {answer:?}"),
                Answer::Write(reply) => {
                    assert!(!is_claim(*ticket));
                    assert!(*reply != Ok(WriteReply::Applied) || says(b"applied"));
                }
                // With this error, `redis_proxy` says that it has passed nothing on.
                Answer::UploadInterrupted => assert!(says(b"-")),
                Answer::NotSent => assert!(says(b"no upstream host")),
            }
        }
    }
}

fn is_claim(ticket: u64) -> bool {
    ticket != 2
}

fn operation(ticket: u64) -> Operation {
    let (key, owner) = (
        StoreKey::from_bytes([ticket as u8; 32]),
        Owner::from_bytes([7; 16]),
    );
    let fingerprint = Fingerprint::from_bytes([9; 32]);
    let second = Duration::from_secs(1);

    if is_claim(ticket) {
        let on_abandoned = OnAbandoned::Takeover;
        let terms = ClaimTerms {
            owner,
            fingerprint,
            lock_ttl: second,
            record_ttl: second,
            on_abandoned,
        };
        return Operation::Claim(Claim {
            key,
            terms,
            provenance: Default::default(),
            mark: None,
        });
    }

    let write = Write::Complete {
        response: Rc::from(&b"kept"[..]),
        record_ttl: second,
    };
    Operation::Write(
        ClaimRef {
            key,
            owner,
            fingerprint,
            attempt: 1,
        },
        write,
    )
}
