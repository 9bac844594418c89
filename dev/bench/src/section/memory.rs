//! Memory per worker and per embedded record, start-up time, size of the module.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use testkit::{RedisServer, Wasm};

use crate::envoy::{Around, Proxy, Variant, embedded, on_redis, plugin};
use crate::load::{Length, Load, Setting};
use crate::turns::{median, round};
use crate::{Bench, Fallible, upstream, wait};

const RECORDS: u64 = 20_000;
const STARTS: u32 = 5;
/// The kernel spreads connections at random. With this many, each of five workers gets some.
const WARMING_CONNECTIONS: u32 = 64;
const WARMING: Length = Length::Requests(50);

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let redis = RedisServer::without_aof();
    let around = Around {
        upstream: bench.upstream,
        redis: &redis,
    };
    let first = Variant::first("first", plugin(embedded(), json!({})));
    let redis_first = Variant::first("redis_first", plugin(on_redis("bench:"), json!({})));
    let module = fs::metadata(Wasm::Dist.path())?.len();
    println!("  the module is {module} B");

    let (mut starts, mut workers) = (json!({}), json!({}));
    for variant in [Variant::plain(), first.clone(), redis_first] {
        let mut times = Vec::new();
        for _ in 0..STARTS {
            let envoy = Proxy::start(1, around, std::slice::from_ref(&variant));
            times.push(envoy.started_in.as_secs_f64() * 1e3);
        }
        starts[variant.name] = json!(median(times).round());
        let (one, five) = (idle(around, &variant, 1)?, idle(around, &variant, 5)?);
        workers[variant.name] = json!({
            "resident_bytes_1_worker": one.resident, "resident_bytes_5_workers": five.resident,
            "resident_bytes_each_further": five.resident.saturating_sub(one.resident) / 4,
            "allocated_bytes_each_further": five.allocated.saturating_sub(one.allocated) / 4,
        });
        println!(
            "  {:<12} starts in {} ms; {}",
            variant.name, starts[variant.name], workers[variant.name]
        );
    }

    let embedded_record = {
        let envoy = Proxy::start(1, around, std::slice::from_ref(&first));
        let (from, grown) = per_record(&envoy, &first)?;
        json!({"records": grown.records, "resident_bytes": grown.resident / grown.records,
            "allocated_bytes": grown.allocated / grown.records, "resident_bytes_before": from.resident})
    };
    println!("  a record of 200 B, embedded: {embedded_record}");
    Ok(json!({
        "module_bytes": module, "module_mib": round(kib(module) / 1024.0, 2), "start_ms": starts, "worker": workers,
        "record_embedded": embedded_record,
    }))
}

struct Memory {
    resident: u64,
    /// Envoy's heap according to `/memory`, excluding the VMs.
    allocated: u64,
}

struct Grown {
    records: u64,
    resident: u64,
    allocated: u64,
}

/// Measures memory once every worker is warm. Any number of workers gets the same connections and
/// requests, so that their buffers and records cancel out.
fn idle(around: Around, variant: &Variant, workers: u32) -> Fallible<Memory> {
    let proxy = Proxy::start(workers, around, std::slice::from_ref(variant));
    let setting = Setting {
        workers,
        connections: WARMING_CONNECTIONS,
        ..Setting::USUAL
    };
    let subject = proxy.subject(variant);
    let mut load = Load::connect(&subject, setting);
    load.run(WARMING)?;
    wait(proxy.envoy.settled());

    let warm = wait(proxy.envoy.workers_that_served_at(variant.name));
    if warm != usize::try_from(workers)? {
        return Err(format!("only {warm} of {workers} workers got a connection").into());
    }
    memory(&proxy)
}

fn memory(envoy: &Proxy) -> Fallible<Memory> {
    let reported: Value = serde_json::from_str(&wait(envoy.envoy.admin_get("/memory")))?;
    let allocated = reported["allocated"]
        .as_str()
        .and_then(|text| text.parse().ok());
    Ok(Memory {
        resident: envoy.envoy.rss_bytes(),
        allocated: allocated.ok_or("/memory tells no `allocated`")?,
    })
}

/// Measures the memory that records add to a warm Envoy.
fn per_record(envoy: &Proxy, variant: &Variant) -> Fallible<(Memory, Grown)> {
    let subject = envoy.subject(variant);
    subject.run(Setting::USUAL, Duration::from_secs(1))?;
    let (before, begun) = (memory(envoy)?, upstream::executed());
    while upstream::executed() - begun < RECORDS {
        subject.run(Setting::USUAL, Duration::from_secs(2))?;
    }
    let after = memory(envoy)?;
    let grown = Grown {
        records: upstream::executed() - begun,
        resident: after.resident.saturating_sub(before.resident),
        allocated: after.allocated.saturating_sub(before.allocated),
    };
    Ok((before, grown))
}

#[allow(clippy::cast_precision_loss, reason = "a file's size")]
fn kib(bytes: u64) -> f64 {
    bytes as f64 / 1024.0
}
