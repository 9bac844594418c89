//! Requests that the upstream always answers with 200, and with random bytes that identify the run.

use std::sync::LazyLock;

use bytes::Bytes;

use super::history::{Answer, Body, Execution, Got, mark, parse_mark};
use super::ledger::{Ledger, TRY_HEADER};
use crate::{Reply, Response, Rng, Seen};

pub const MAX_LENGTH: usize = 8 << 20;

/// Bodies are slices of this, so that they cost no time to make. Its period is a prime: parts in a
/// wrong order differ.
static FILLING: LazyLock<Bytes> = LazyLock::new(|| {
    let period = Rng::new(0).bytes(65_537);
    period.repeat(MAX_LENGTH / 65_537 + 2).into()
});

/// Records a run, and returns its response. The path ends with the length of the body.
pub fn execute(ledger: &Ledger, seen: &Seen, nth: usize) -> Reply {
    let key = seen.header("idempotency-key").expect("a key");
    let length = seen.path.rsplit('/').next().unwrap().parse().unwrap();
    let attempt = seen.header("x-idempotency-attempt").unwrap_or("1");
    let run = Execution {
        nth,
        attempt: attempt.parse().unwrap(),
        by: seen.header(TRY_HEADER).unwrap().parse().unwrap(),
        start: ledger.clock.now(),
        status: 200,
        length,
        ..Execution::default()
    };
    ledger.key(key, |of_key| of_key.executions.push(run));

    let line = mark(key, nth, 0) + "\n";
    let rest = filling(key, length - line.len()).expect("a UUID");
    Reply::ok(line).chunk(rest)
}

pub fn received(response: &Response) -> Got {
    let body = match read_body(&response.body) {
        Some(body) => body,
        None if response.status != 200 => Body::Own,
        None => Body::Strange(format!("{:.80}", String::from_utf8_lossy(&response.body))),
    };
    Got::Whole(Answer::new(response, body))
}

fn read_body(bytes: &[u8]) -> Option<Body> {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let (key, nth, variant) = parse_mark(std::str::from_utf8(parts.next()?).ok()?)?;
    let rest = parts.next()?;
    (filling(&key, rest.len())? == rest).then_some(Body::Made {
        key,
        nth,
        variant,
        length: bytes.len(),
    })
}

/// Each key has its own place in the filling, so a part of another response is noticed.
fn filling(key: &str, length: usize) -> Option<Bytes> {
    let start = usize::from_str_radix(key.get(..4)?, 16).ok()?;
    Some(FILLING.slice(start..start + length))
}
