//! Fetches records from Redis: each key in the likelier form, and then the others in the other
//! form.

use std::collections::BTreeMap;
use std::time::Duration;

use idempotency::config::RecordFormat;
use idempotency::store::redis::compact;
use redis::{Pipeline, RedisResult, Value};

use crate::Error;
use crate::record::{Found, Obstacle, Stored, interpret};
use crate::scan::Read;
use crate::session::{Node, has_moved};

const FIELDS: [&str; 20] = [
    "v",
    "state",
    "owner",
    "attempt",
    "lease_until",
    "created",
    "reason",
    "fingerprint",
    "fingerprint_version",
    "resolved_at",
    "resolved_from",
    "resolved_by",
    "resolved_note",
    "rule",
    "trace",
    "request",
    "response_until",
    "status",
    "labels",
    "error",
];

const FOREIGN: &str = "it is not a hash, nor a compact record of this version";

/// Reads one record, including its response.
pub fn read_one(node: &mut Node, redis_key: &str) -> Result<Option<Found>, Error> {
    let mut read = read(node, &[redis_key], RecordFormat::Hash, true)?;
    if read.moved > 0 {
        return Err(Error::store(format!(
            "Redis at {}: the key belongs to another server: this is a Redis Cluster, so use --cluster; or it is moving, so try again",
            node.name()
        )));
    }

    Ok(read.found.pop())
}

/// Reads the records under `keys`, skipping missing ones. It takes one round trip, and a second if
/// some are not in the `likely` form.
pub fn read(
    node: &mut Node,
    keys: &[&str],
    likely: RecordFormat,
    with_response: bool,
) -> Result<Read, Error> {
    let mut read = Read::default();
    let of_other_type = match likely {
        RecordFormat::Hash => read.add_hashes(node, keys, with_response)?,
        RecordFormat::Compact => {
            let of_other_type = read.add_strings(node, keys, with_response)?;
            let of_other_type: Vec<&str> = of_other_type.into_iter().map(|(key, _)| key).collect();
            read.add_hashes(node, &of_other_type, with_response)?
        }
    };

    // The keys that are left are no hashes. One that is no string either is unreadable, which needs
    // no time, hence the 0.
    for (key, pttl) in read.add_strings(node, &of_other_type, with_response)? {
        read.add(node, key, Err(Obstacle::content(FOREIGN)), pttl, 0)?;
    }

    Ok(read)
}

impl Read {
    /// Reads `keys` as hashes in one round trip, and adds their records. Returns the keys that hold
    /// another type.
    fn add_hashes<'a>(
        &mut self,
        node: &mut Node,
        keys: &[&'a str],
        with_response: bool,
    ) -> Result<Vec<&'a str>, Error> {
        let names: Vec<&str> = FIELDS
            .into_iter()
            .chain(with_response.then_some("response"))
            .collect();
        let (answers, now) = query_per_key(node, keys, |commands, key| {
            commands.cmd("HMGET").arg(key).arg(&names);
            commands.cmd("HEXISTS").arg(key).arg("response");
            commands.cmd("PTTL").arg(key);
        })?;

        let mut of_other_type = Vec::new();
        for (key, [values, has_response, pttl]) in keys.iter().zip(answers) {
            match values {
                Ok(Value::Array(values)) => {
                    let present = |(name, value)| Some((name, bytes(value)?));
                    let fields = names
                        .iter()
                        .copied()
                        .zip(values)
                        .filter_map(present)
                        .collect();
                    let stored = Stored {
                        form: RecordFormat::Hash,
                        fields,
                        has_response: matches!(has_response, Ok(Value::Int(1))),
                    };
                    self.add(node, key, Ok(stored), pttl, now)?;
                }
                Err(error) if error.code() == Some("WRONGTYPE") => of_other_type.push(*key),
                unexpected => self.skip_if_moved(node, unexpected)?,
            }
        }

        Ok(of_other_type)
    }

    /// Reads `keys` as compact records in one round trip, and adds them. Returns the keys that hold
    /// no string, each with the answer to PTTL.
    fn add_strings<'a>(
        &mut self,
        node: &mut Node,
        keys: &[&'a str],
        with_response: bool,
    ) -> Result<Vec<(&'a str, RedisResult<Value>)>, Error> {
        // For GETRANGE, -1 is the end of the string.
        let last_byte = if with_response {
            -1
        } else {
            compact::HEAD_BYTES as i64 - 1
        };
        let (answers, now) = query_per_key(node, keys, |commands, key| {
            commands.cmd("GETRANGE").arg(key).arg(0).arg(last_byte);
            commands.cmd("PTTL").arg(key);
        })?;

        let mut of_other_type = Vec::new();
        for (key, [value, pttl]) in keys.iter().zip(answers) {
            let stored = match value {
                Ok(Value::BulkString(value)) => {
                    unpack(&value, with_response).ok_or_else(|| Obstacle::content(FOREIGN))
                }
                Err(error) if error.code() == Some("WRONGTYPE") => {
                    of_other_type.push((*key, pttl));
                    continue;
                }
                // Not a failure: the hashes beside it can still be listed.
                Err(error) if error.code() == Some("NOPERM") => Err(Obstacle::Denied),
                unexpected => {
                    self.skip_if_moved(node, unexpected)?;
                    continue;
                }
            };
            self.add(node, key, stored, pttl, now)?;
        }

        Ok(of_other_type)
    }

    /// Adds a record, or the reason why it is unreadable. `pttl` is the answer to PTTL.
    fn add(
        &mut self,
        node: &Node,
        key: &str,
        stored: Result<Stored, Obstacle>,
        pttl: RedisResult<Value>,
        now: u64,
    ) -> Result<(), Error> {
        let expires_in = match pttl {
            // The key doesn't exist.
            Ok(Value::Int(-2)) => return Ok(()),
            Ok(Value::Int(millis)) => u64::try_from(millis).ok().map(Duration::from_millis),
            unexpected => return self.skip_if_moved(node, unexpected),
        };

        self.found.push(match stored {
            Ok(stored) => interpret(key, stored, expires_in, now),
            Err(why) => Found::unreadable(key, why, expires_in),
        });
        Ok(())
    }

    /// Counts a redirection, and fails on any other answer.
    fn skip_if_moved(&mut self, node: &Node, answer: RedisResult<Value>) -> Result<(), Error> {
        match answer {
            Err(error) if has_moved(&error) => {
                self.moved = self.moved.saturating_add(1);
                Ok(())
            }
            Err(error) => Err(node.failure(&error)),
            Ok(_) => Err(Error::store(format!(
                "Redis at {}: unexpected answer",
                node.name()
            ))),
        }
    }
}

/// Decodes a compact record, which is one Redis string. Unless it `is_whole`, `value` has only the
/// first bytes, which hold the fields but not the response.
fn unpack(value: &[u8], is_whole: bool) -> Option<Stored> {
    let fields = if is_whole {
        compact::fields(value)
    } else {
        compact::head_fields(value)
    }?;
    let fields: BTreeMap<_, _> = fields.into_iter().collect();

    // The layout gives every completed record a response.
    Some(Stored {
        form: RecordFormat::Compact,
        has_response: true,
        fields,
    })
}

fn bytes(value: Value) -> Option<Vec<u8>> {
    let Value::BulkString(bytes) = value else {
        return None;
    };
    Some(bytes)
}

/// The answers to the `N` commands for one key.
type Answers<const N: usize> = [RedisResult<Value>; N];

/// Sends the `N` commands that `add` adds for each key. Returns their answers, and the time of
/// Redis in milliseconds.
pub fn query_per_key<const N: usize>(
    node: &mut Node,
    keys: &[&str],
    add: impl Fn(&mut Pipeline, &str),
) -> Result<(Vec<Answers<N>>, u64), Error> {
    if keys.is_empty() {
        return Ok((Vec::new(), 0));
    }

    let replies = node.query_each(|commands| {
        for key in keys {
            add(commands, key);
        }
    })?;

    let mut answers = replies.each.into_iter();
    let mut by_key = Vec::with_capacity(keys.len());
    for _ in keys {
        let of_key: Vec<_> = answers.by_ref().take(N).collect();
        let Ok(of_key) = Answers::<N>::try_from(of_key) else {
            return Err(Error::store(format!(
                "Redis at {}: answers are missing",
                node.name()
            )));
        };
        by_key.push(of_key);
    }

    Ok((by_key, replies.now_ms))
}
