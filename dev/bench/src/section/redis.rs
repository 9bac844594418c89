//! What a record costs Redis in each format: its memory, and the processor time of an execution
//! beside that of its bare commands.

use std::fs;
use std::path::PathBuf;

use idempotency::store::redis::script::COMPACT_SCRIPTS;
use serde_json::{Value, json};

use testkit::envoy::config::repository;
use testkit::{Client, Protocol, RedisServer, all_at_once, unique_key};

use crate::envoy::{Around, Proxy, Variant, compact, on_redis, plugin};
use crate::load::{Setting, Subject, connect};
use crate::turns::{Measured, round, take_turns};
use crate::{Bench, Fallible, records, upstream, wait};

/// The default, because a key's length counts.
const PREFIX: &str = "idem:";
const RECORDS: u32 = 10_000;
const CLIENTS: u32 = 20;
const FLOOR: &str = "bare_commands";

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let first = |name, store| {
        Variant::first(name, plugin(store, json!({"name": "payments"}))).at(upstream::PAYMENT)
    };
    let (hash, compact) = (
        first("hash", on_redis(PREFIX)),
        first("compact", compact(PREFIX)),
    );
    let redis = RedisServer::without_aof();
    let variants = [
        Variant::plain().at(upstream::PAYMENT),
        compact.native("native_compact"),
        hash.clone(),
        compact.clone(),
        Variant {
            name: FLOOR,
            build: Some(with_bare_commands(&redis)?),
            ..compact.clone()
        },
    ];
    let envoy = Proxy::start(
        1,
        Around {
            upstream: bench.upstream,
            redis: &redis,
        },
        &variants,
    );

    let mut memory = json!({});
    for variant in [hash, compact] {
        for (size, path) in [("small", upstream::PAYMENT), ("large", upstream::ORDER)] {
            let record = record_size(&redis, &envoy.subject(&variant.clone().at(path)))?;
            println!("  {:<8} {record}", variant.name);
            memory[variant.name][size] = record;
        }
    }

    let mut subjects = envoy.subjects(&variants);
    for subject in subjects
        .iter_mut()
        .filter(|subject| subject.name != "plain")
    {
        subject.servers.push(("redis", redis.pid()));
        if subject.name != FLOOR {
            records::check_replay(subject)?;
        }
    }
    let measured = take_turns(&subjects, Setting::USUAL, bench.effort)?;
    if subjects
        .iter()
        .any(|subject| subject.name == FLOOR && records::check_replay(subject).is_ok())
    {
        return Err("the floor replays, so it ran the filter's own scripts".into());
    }
    Ok(json!({"settings": [measured.json()], "memory": memory, "redis_cpu": compare(&measured)}))
}

/// Writes a copy of the module that names other scripts: they run the commands of a claim and a
/// completion, and decide nothing.
fn with_bare_commands(redis: &RedisServer) -> Fallible<PathBuf> {
    let mut module = fs::read(repository().join("dist/idempotency.wasm"))?;
    for (script, floor) in [
        (COMPACT_SCRIPTS.claim, include_str!("../../floor/claim.lua")),
        (
            COMPACT_SCRIPTS.complete,
            include_str!("../../floor/complete.lua"),
        ),
    ] {
        let digest = script.sha1.as_bytes();
        let at = module
            .windows(digest.len())
            .position(|bytes| bytes == digest);
        let at = at.ok_or("dist/idempotency.wasm has other scripts: run make build")?;
        module.splice(
            at..at + digest.len(),
            redis.command(&["SCRIPT", "LOAD", floor]).into_bytes(),
        );
    }
    let copy = repository().join("target/bench/bare_commands.wasm");
    fs::write(&copy, module)?;
    Ok(copy)
}

/// Measures the growth of an empty Redis for each record.
fn record_size(redis: &RedisServer, subject: &Subject) -> Fallible<Value> {
    // Redis gets its connections, their buffers and the scripts before the first reading.
    execute(subject, 10 * CLIENTS)?;
    redis.command(&["FLUSHALL", "SYNC"]);
    let before = used_memory(redis)?;
    execute(subject, RECORDS)?;
    let (grown, stored) = (
        used_memory(redis)?.saturating_sub(before),
        records::count(redis)?,
    );
    if stored != u64::from(RECORDS) {
        return Err(format!("{}: {stored} records of {RECORDS} executions", subject.name).into());
    }
    let kind = redis.command(&["TYPE", &redis.command(&["RANDOMKEY"])]);
    let replay = records::check_replay(subject)?;
    Ok(
        json!({"bytes": grown / stored, "records": stored, "response_bytes": replay.body.len(), "type": kind}),
    )
}

/// Sends exactly `count` requests with new keys.
fn execute(subject: &Subject, count: u32) -> Fallible<()> {
    let send_share = |mut client: Client| async move {
        for _ in 0..count / CLIENTS {
            match client
                .send(&subject.request(&unique_key(), Setting::USUAL.body))
                .await
            {
                Ok(answer) if answer.ran() => {}
                other => return Err(format!("{}: no execution, but {other:?}", subject.name)),
            }
        }
        Ok(())
    };
    let clients = wait(connect(subject.port, Protocol::Http1, CLIENTS));
    Ok(wait(all_at_once(clients.into_iter().map(send_share)))
        .into_iter()
        .collect::<Result<(), String>>()?)
}

pub fn used_memory(redis: &RedisServer) -> Fallible<u64> {
    let bytes = redis.info_field("memory", "used_memory");
    Ok(bytes.ok_or("Redis tells no used_memory")?.parse()?)
}

fn compare(measured: &Measured) -> Value {
    println!(
        "\n  {:<28} {:>8}   times that of the bare commands",
        "", "Redis µs"
    );
    let cpu = |name| {
        measured
            .sample_named(name)
            .and_then(|sample| sample.servers.first())
            .map_or(f64::NAN, |(_, cpu)| *cpu)
    };
    let mut rows = json!({});
    for name in ["hash", "compact", "native_compact", FLOOR] {
        let times = cpu(name) / cpu(FLOOR);
        println!("  {name:<28} {:>8.1}   {times:.2}", cpu(name));
        rows[name] = json!({"cpu_us": round(cpu(name), 1), "times": round(times, 2)});
    }
    rows
}
