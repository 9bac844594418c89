//! Reads records from Redis. It accepts the same records as the filter's scripts.

use std::time::Duration;

use idempotency::record::Reason;
use idempotency::request::fingerprint::FINGERPRINT_VERSION;
use redis::{RedisError, Value};

use super::session::{Node, has_moved};
use crate::exit::Failure;

/// The supported record format. It must match `record.lua`.
const FORMAT: &str = "1";

const FIELDS: [&str; 17] = [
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
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// The lease is valid.
    InFlight {
        remaining: Duration,
    },
    /// In flight, and its lease has expired.
    Abandoned {
        since: Duration,
    },
    Completed,
    Failed {
        reason: Reason,
    },
    /// The filter refuses requests with this key.
    Unreadable {
        why: String,
    },
}

impl State {
    pub const fn word(&self) -> &'static str {
        match self {
            Self::InFlight { .. } => "in_flight",
            Self::Abandoned { .. } => "abandoned",
            Self::Completed => "completed",
            Self::Failed { .. } => "failed",
            Self::Unreadable { .. } => "unreadable",
        }
    }

    /// The value of the field `state` in Redis.
    pub const fn stored(&self) -> &'static str {
        match self {
            Self::InFlight { .. } | Self::Abandoned { .. } => "in_flight",
            Self::Completed => "completed",
            Self::Failed { .. } => "failed",
            Self::Unreadable { .. } => "",
        }
    }

    /// The name of the state, with its reason if it has one.
    pub fn words(&self) -> String {
        let Self::Failed { reason } = self else { return self.word().to_owned() };
        format!("failed {}", reason.as_str())
    }
}

#[derive(Debug, Clone)]
pub struct Found {
    pub redis_key: String,
    pub state: State,
    /// The version of its format; empty if absent.
    pub format: String,
    pub fingerprint_version: String,
    pub fingerprint: String,
    pub owner: String,
    pub attempt: u64,
    /// When this attempt was claimed, and how long ago.
    pub created_ms: u64,
    pub age: Duration,
    /// `None` if the record never expires.
    pub expires_in: Option<Duration>,
    /// Set if an operator completed the record.
    pub resolved: Option<Resolved>,
    /// The rule that created the record; empty for version 0.1.
    pub rule: String,
    /// The trace ID and request ID of the execution, if the request had them.
    pub trace: String,
    pub request: String,
    /// Set while the response of a completed record is on its way to Redis: how much longer retries wait for it.
    pub response_pending: Option<Duration>,
    /// The encoded response, if it was requested.
    pub response: Option<Vec<u8>>,
}

/// An operator's decision on how an execution ended.
#[derive(Debug, Clone)]
pub struct Resolved {
    pub at_ms: u64,
    /// The previous state of the record.
    pub from: String,
    pub by: String,
    pub note: String,
}

/// Reads one record, including its response.
pub fn read_one(node: &mut Node, redis_key: &str) -> Result<Option<Found>, Failure> {
    let mut read = read(node, &[redis_key.to_owned()], true)?;
    if read.moved > 0 {
        return Err(Failure::store(format!(
            "Redis at {}: the key belongs to another server: this is a Redis Cluster, so use --cluster; or it is moving, so try again",
            node.name()
        )));
    }
    Ok(read.found.pop())
}

pub struct Read {
    pub found: Vec<Found>,
    /// Keys that had moved to another server.
    pub moved: usize,
}

/// Reads the records under `keys` in one round trip, skipping missing ones.
pub fn read(node: &mut Node, keys: &[String], with_response: bool) -> Result<Read, Failure> {
    let mut commands = redis::pipe();
    for key in keys {
        let command = commands.cmd("HMGET").arg(key).arg(&FIELDS);
        if with_response {
            command.arg("response");
        }
        commands.cmd("HEXISTS").arg(key).arg("response").cmd("PTTL").arg(key);
    }
    commands.cmd("TIME");
    let mut answers = node.query_each(&mut commands)?.into_iter();
    let mut read = Read { found: Vec::new(), moved: 0 };
    let mut unread = Vec::new();
    for key in keys {
        let (Some(fields), Some(has_response), Some(left)) = (answers.next(), answers.next(), answers.next())
        else {
            return Err(Failure::store(format!("Redis at {}: answers are missing", node.name())));
        };
        unread.push((key, fields, has_response, left));
    }
    let now = answers
        .next()
        .and_then(Result::ok)
        .and_then(|time| redis::from_redis_value::<(u64, u64)>(time).ok())
        .map(|(seconds, micros)| seconds.saturating_mul(1000).saturating_add(micros / 1000))
        .ok_or_else(|| Failure::store(format!("Redis at {} gave no valid reply to TIME", node.name())))?;
    for (key, fields, has_response, left) in unread {
        let fields = match fields {
            Ok(Value::Array(fields)) => fields,
            Err(error) if error.code() == Some("WRONGTYPE") => {
                let state = State::Unreadable { why: "it is not a hash".to_owned() };
                read.found.push(Found { state, ..interpret(key, Vec::new(), false, expiry(left.ok()), 0) });
                continue;
            }
            Err(error) if has_moved(&error) => {
                read.moved = read.moved.saturating_add(1);
                continue;
            }
            Err(error) => return Err(node.failure(&error)),
            Ok(_) => return Err(Failure::store(format!("Redis at {}: unexpected answer", node.name()))),
        };
        let left = left.map_err(|error: RedisError| node.failure(&error))?;
        if matches!(left, Value::Int(-2)) {
            continue;
        }
        let has_response = matches!(has_response, Ok(Value::Int(1)));
        read.found.push(interpret(key, fields, has_response, expiry(Some(left)), now));
    }
    Ok(read)
}

fn expiry(left: Option<Value>) -> Option<Duration> {
    let Some(Value::Int(millis)) = left else { return None };
    u64::try_from(millis).ok().map(Duration::from_millis)
}

fn interpret(
    key: &str,
    fields: Vec<Value>,
    has_response: bool,
    expires_in: Option<Duration>,
    now: u64,
) -> Found {
    let mut fields = fields.into_iter().map(|field| {
        let Value::BulkString(bytes) = field else { return None };
        Some(bytes)
    });
    let mut next = || fields.next().flatten();
    let mut text = || next().map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let (format, state, owner, attempt) = (text(), text(), text(), text());
    let (lease_until, created, reason) = (text(), text(), text());
    let (fingerprint, fingerprint_version, resolved_at) = (text(), text(), text());
    let mut word = || text().unwrap_or_default();
    let (from, by, note) = (word(), word(), word());
    let (rule, trace, request) = (word(), word(), word());
    let response_until = text();
    let number = |text: &Option<String>| text.as_deref().and_then(|text| text.parse::<u64>().ok());
    let reason = reason.and_then(|word| Reason::ALL.into_iter().find(|reason| reason.as_str() == word));
    let is_hash =
        |text: &str| text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let unreadable = |why: &str| State::Unreadable { why: why.to_owned() };
    let state = if format.is_none() {
        unreadable("another program wrote this hash")
    } else if format.as_deref() != Some(FORMAT) {
        State::Unreadable { why: format!("its format is not {FORMAT}") }
    } else if fingerprint_version != Some(FINGERPRINT_VERSION.to_string()) {
        State::Unreadable { why: format!("its fingerprint's version is not {FINGERPRINT_VERSION}") }
    } else if !fingerprint.as_deref().is_some_and(is_hash) {
        unreadable("it has no fingerprint")
    } else if owner.is_none() || number(&attempt).is_none() || number(&created).is_none() {
        unreadable("a field is missing")
    } else {
        match (state.as_deref(), number(&lease_until), reason) {
            (Some("in_flight"), Some(until), _) if now < until => {
                State::InFlight { remaining: Duration::from_millis(until.saturating_sub(now)) }
            }
            (Some("in_flight"), Some(until), _) => {
                State::Abandoned { since: Duration::from_millis(now.saturating_sub(until)) }
            }
            (Some("completed"), _, _) if has_response => State::Completed,
            (Some("failed"), _, Some(reason)) => State::Failed { reason },
            (Some("completed"), _, _) => unreadable("its response is missing"),
            (Some(_) | None, _, _) => unreadable("its state is unknown or incomplete"),
        }
    };
    let created_ms = number(&created).unwrap_or_default();
    let response_pending = number(&response_until)
        .filter(|until| state == State::Completed && now < *until)
        .map(|until| Duration::from_millis(until.saturating_sub(now)));
    Found {
        redis_key: key.to_owned(),
        state,
        format: format.unwrap_or_default(),
        fingerprint_version: fingerprint_version.unwrap_or_default(),
        fingerprint: fingerprint.unwrap_or_default(),
        owner: owner.unwrap_or_default(),
        attempt: number(&attempt).unwrap_or_default(),
        created_ms,
        age: Duration::from_millis(now.saturating_sub(created_ms)),
        expires_in,
        resolved: number(&resolved_at).map(|at_ms| Resolved { at_ms, from, by, note }),
        rule,
        trace,
        request,
        response_pending,
        response: next(),
    }
}
