//! First executions with both builds and both stores, while one thing changes at a time:
//! connections, bodies, workers, protocol.

use std::fs;

use serde_json::{Value, json};

use testkit::envoy::config::repository;
use testkit::{Protocol, RedisServer};

use crate::envoy::{Around, Proxy, Variant, embedded, on_redis, plugin, through};
use crate::load::Setting;
use crate::plot::{Series, chart};
use crate::turns::{Measured, take_turns};
use crate::{Bench, Fallible};

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let short = json!({"record_ttl": "20s"});
    let first = Variant::first("first", plugin(embedded(), short.clone()));
    let redis_first = Variant::first("redis_first", plugin(on_redis("bench:"), short.clone()));
    let old = redis_first.old("old_redis_first");
    let direct = Variant::first(
        "direct_redis_first",
        plugin(through("redis-direct", "bench:"), short),
    );
    let native = [
        first.native("native_first"),
        redis_first.native("native_redis_first"),
    ];
    let variants: Vec<Variant> = [Variant::plain(), first, redis_first, direct]
        .into_iter()
        .chain(native)
        .chain(old)
        .collect();

    let redis = RedisServer::without_aof();
    let around = Around {
        upstream: bench.upstream,
        redis: &redis,
    };

    let usual = Setting::USUAL;
    let connections = [1, 8, 32, 128, 256].map(|connections| Setting {
        connections,
        ..usual
    });
    let bodies = [16 << 10, 512 << 10].map(|body| Setting { body, ..usual });
    let others = [
        Setting {
            protocol: Protocol::Http2,
            ..usual
        },
        Setting {
            workers: 2,
            ..usual
        },
    ];

    let mut settings = Vec::new();
    for workers in [1, 2] {
        let envoy = Proxy::start(workers, around, &variants);
        let subjects = envoy.subjects(&variants);
        for setting in connections.iter().chain(&bodies).chain(&others) {
            if setting.workers == workers {
                settings.push(take_turns(&subjects, *setting, bench.effort)?);
            }
        }
    }

    let by_connections = settings
        .get(..connections.len())
        .ok_or("a setting is missing")?;
    draw(by_connections, &variants)?;
    let adds: Vec<Value> = by_connections
        .iter()
        .map(|measured| what_redis_adds(measured, &variants))
        .collect();
    Ok(json!({"settings": settings.iter().map(Measured::json).collect::<Vec<_>>(), "adds": adds}))
}

/// Computes each variant's added median latency and CPU time over plain Envoy.
fn what_redis_adds(measured: &Measured, variants: &[Variant]) -> Value {
    let mut added = json!({"connections": measured.setting.connections});
    for variant in variants
        .iter()
        .filter(|variant| variant.name != variant.against)
    {
        if let (Some(with), Some(without)) = (
            measured.sample_named(variant.name),
            measured.sample_named(variant.against),
        ) {
            let (p50, cpu) = (with.p50 - without.p50, with.cpu - without.cpu);
            println!(
                "  {:<20} adds {p50:>6.0} µs, {cpu:>5.0} µs of processor time",
                variant.name
            );
            added[variant.name] = json!({"p50_us": p50.round(), "cpu_us": cpu.round()});
        }
    }
    added
}

fn draw(settings: &[Measured], variants: &[Variant]) -> Fallible<()> {
    let line = |variant: &Variant| Series {
        name: variant.name.to_owned(),
        points: settings
            .iter()
            .filter_map(|measured| {
                Some((
                    measured.setting.connections.into(),
                    measured.sample_named(variant.name)?.cpu,
                ))
            })
            .collect(),
    };
    let lines: Vec<Series> = variants.iter().map(line).collect();
    let title = "Envoy's processor time for a first execution";
    let picture = chart(title, "connections", "µs per request", &lines);
    fs::write(repository().join("docs/images/connections.svg"), picture)?;
    Ok(())
}
