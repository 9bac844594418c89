//! The records behind a subject: fills Redis, and checks that a response is stored.

use testkit::{RedisServer, Response, unique_key};

use crate::Fallible;
use crate::load::{Setting, Subject, send};

/// Copies a record `ARGV[1]` times, with its TTL, to keys of the same length.
const COPY: &str = "local key, size = redis.call('RANDOMKEY'), redis.call('DBSIZE') \
    for i = 1, tonumber(ARGV[1]) do redis.call('COPY', key, string.sub(key, 1, -41) .. redis.sha1hex(size + i)) end";

pub fn count(redis: &RedisServer) -> Fallible<u64> {
    Ok(redis.command(&["DBSIZE"]).parse()?)
}

/// Copies the records that Redis has until it has `size`.
pub fn fill(redis: &RedisServer, size: u64) -> Fallible<()> {
    while count(redis)? < size {
        let missing = (size - count(redis)?).min(10_000);
        redis.command(&["EVAL", COPY, "0", &missing.to_string()]);
    }
    Ok(())
}

/// Sends a new request twice, and returns the replay. A filter that kept no response would look
/// cheap.
pub fn check_replay(subject: &Subject) -> Fallible<Response> {
    let (request, before) = (
        subject.request(&unique_key(), Setting::USUAL.body),
        subject.counter.read()?,
    );
    let (first, retry) = (send(subject.port, &request)?, send(subject.port, &request)?);
    let ran = subject.counter.read()? - before;
    if ran == 1
        && first.ran()
        && retry.replays(&first)
        && retry.header("location") == first.header("location")
    {
        Ok(retry)
    } else {
        Err(format!(
            "{}: {ran} executions, and no replay of {first:?}, but {retry:?}",
            subject.name
        )
        .into())
    }
}
