//! What a subject shows before it is timed: that it replays, how it takes a race, and what a record
//! takes in Redis.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use testkit::{Protocol, RedisServer, Response, all_at_once};

use crate::load::{Load, Setting, Subject, connect, send};
use crate::section::redis::used_memory;
use crate::{Fallible, upstream, wait};

const DUPLICATES: u32 = 20;
/// A subject that reads and then writes can win one race by luck.
const RACES: u32 = 5;
const RECORDS: u64 = 5_000;

/// The outcome of concurrent duplicates.
pub struct Race {
    executions: u64,
    answers: BTreeMap<String, u32>,
}

impl Race {
    /// Whether the service ran once, and a client got its response.
    pub fn is_survived(&self) -> bool {
        self.executions == 1 && self.answers.contains_key("200")
    }

    pub fn json(&self) -> Value {
        json!({"executions": self.executions, "answers": self.answers})
    }
}

/// Fails unless duplicates that come one by one run once and get the same response.
pub fn check_replays(subject: &Subject) -> Fallible<()> {
    let before = subject.counter.read()?;
    let request = subject.request(&format!("one-by-one-{}", subject.name), Setting::USUAL.body);
    let answers: Vec<Response> = (0..DUPLICATES)
        .map(|_| send(subject.port, &request))
        .collect::<Fallible<_>>()?;
    let executed = subject.counter.read()? - before;
    if executed == 1
        && answers
            .iter()
            .all(|answer| answer.status == 200 && answer.body == answers[0].body)
    {
        return Ok(());
    }
    let statuses: Vec<u16> = answers.iter().map(|answer| answer.status).collect();
    Err(format!(
        "{} ran {executed} times for duplicates one by one: {statuses:?}",
        subject.name
    )
    .into())
}

/// Returns the first race that the subject loses, or else the last.
pub fn race(subject: &Subject) -> Fallible<Race> {
    let mut outcome = race_once(subject, 0)?;
    for number in 1..RACES {
        if outcome.is_survived() {
            outcome = race_once(subject, number)?;
        }
    }
    Ok(outcome)
}

fn race_once(subject: &Subject, number: u32) -> Fallible<Race> {
    let before = subject.counter.read()?;
    let key = format!("at-once-{}-{number}", subject.name);
    let request = subject
        .request(&key, Setting::USUAL.body)
        .header(upstream::WORK, "100");
    let mut clients = wait(connect(subject.port, Protocol::Http1, DUPLICATES));
    let sends = clients
        .iter_mut()
        .map(|client| client.send_within(&request, Duration::from_secs(3)));
    let mut answers = BTreeMap::new();
    for answer in wait(all_at_once(sends)) {
        let status = answer.map_or_else(
            |_| "none within 3 s".to_owned(),
            |answer| answer.status.to_string(),
        );
        *answers.entry(status).or_default() += 1;
    }
    Ok(Race {
        executions: subject.counter.read()? - before,
        answers,
    })
}

/// Fills a Redis that is as good as empty, and empties it. What that frees is the records, without
/// the buffers of the connections.
pub fn bytes_per_record(subject: &Subject, redis: &RedisServer) -> Fallible<u64> {
    let (before, mut load) = (
        subject.counter.read()?,
        Load::connect(subject, Setting::USUAL),
    );
    while subject.counter.read()? - before < RECORDS {
        load.run(Duration::from_millis(50))?;
    }
    let full = used_memory(redis)?;
    redis.command(&["FLUSHALL", "SYNC"]);
    Ok(full.saturating_sub(used_memory(redis)?) / (subject.counter.read()? - before))
}
