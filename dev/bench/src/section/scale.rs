//! The cost of a first execution at the usual size and at ten times that. The sizes can't take
//! turns, so each cost is a multiple of Envoy's processor time without the filter under the same
//! connections.

use serde_json::{Value, json};

use testkit::{Pace, RedisServer};

use crate::envoy::{Around, Proxy, Variant, compact, plugin};
use crate::load::Setting;
use crate::turns::{Effort, Measured, round, take_turns};
use crate::{Bench, Fallible, records, upstream};

const RECORDS: u64 = 100_000;
const CONNECTIONS: u32 = 200;

pub fn measure(bench: &Bench) -> Fallible<Value> {
    // 2,000 clients of one worker wait for about a second.
    let mut store = compact("idem:");
    store["redis"]["timeout"] = json!(Pace::PATIENT.timeout);
    let wasm =
        Variant::first("wasm", plugin(store, json!({"lock_ttl": "60s"}))).at(upstream::PAYMENT);
    let variants = [
        Variant::plain().at(upstream::PAYMENT),
        wasm.native("native"),
        wasm,
    ];
    let redis = RedisServer::without_aof();
    let envoy = Proxy::start(
        1,
        Around {
            upstream: bench.upstream,
            redis: &redis,
        },
        &variants,
    );
    let mut subjects = envoy.subjects(&variants);
    for subject in subjects
        .iter_mut()
        .filter(|subject| subject.name != "plain")
    {
        subject.servers.push(("redis", redis.pid()));
        records::check_replay(subject)?;
    }

    let at_size = |factor: u32, effort| {
        records::fill(&redis, RECORDS * u64::from(factor))?;
        take_turns(
            &subjects,
            Setting {
                connections: CONNECTIONS * factor,
                ..Setting::USUAL
            },
            effort,
        )
    };
    let usual = at_size(1, bench.effort)?;
    // A round of this size takes eight seconds.
    let tenfold = at_size(
        10,
        Effort {
            rounds: bench.effort.rounds.min(3),
            ..bench.effort
        },
    )?;
    Ok(json!({
        "settings": [usual.json(), tenfold.json()], "records": [RECORDS, 10 * RECORDS], "cost": compare(&usual, &tenfold),
    }))
}

fn compare(usual: &Measured, tenfold: &Measured) -> Value {
    println!(
        "\n  {:<16} {:>8} {:>8} {:>8}",
        "times plain", "usual", "tenfold", "ratio"
    );
    let mut rows = json!({});
    for build in ["wasm", "native"] {
        for ((part, from), (_, to)) in multiples(usual, build)
            .into_iter()
            .zip(multiples(tenfold, build))
        {
            println!(
                "  {build:<8}{part:<8} {from:>8.2} {to:>8.2} {:>8.2}",
                to / from
            );
            rows[build][part] = json!({"usual": round(from, 2), "tenfold": round(to, 2), "ratio": round(to / from, 2)});
        }
    }
    rows
}

/// The processor time of Envoy, of Redis and of both, as multiples of that of Envoy without the
/// filter.
fn multiples(measured: &Measured, build: &str) -> [(&'static str, f64); 3] {
    let cpu = |name| {
        measured
            .sample_named(name)
            .map_or(f64::NAN, |sample| sample.cpu)
    };
    let redis = measured
        .sample_named(build)
        .and_then(|sample| sample.servers.first())
        .map_or(f64::NAN, |(_, cpu)| *cpu);
    [
        ("envoy", cpu(build)),
        ("redis", redis),
        ("both", cpu(build) + redis),
    ]
    .map(|(part, time)| (part, time / cpu("plain")))
}
