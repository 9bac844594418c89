//! How the cost grows: with rules, with stored records, with keys in flight, with the size of the
//! body.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use testkit::envoy::config::repository;
use testkit::{H1, PATIENCE, RedisServer, all_at_once, wait_until};

use crate::envoy::{Around, Proxy, Variant, embedded, on_redis, plugin};
use crate::load::{Sample, Setting, Subject, send};
use crate::plot::{Series, chart};
use crate::turns::{Effort, round, take_turns};
use crate::{Bench, Fallible, RUNTIME, records, upstream, wait};

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let variants = [
        Variant::plain(),
        Variant::first("first", plugin(embedded(), json!({}))).against("first"),
        Variant::first(
            "head_only",
            plugin(
                embedded(),
                json!({"fingerprint": {"body": false}, "record_ttl": "20s"}),
            ),
        ),
        Variant::replay("replay", plugin(embedded(), json!({}))).against("first"),
        Variant::first("redis_first", plugin(on_redis("bench:"), json!({}))).against("redis_first"),
        Variant::replay("redis_replay", plugin(on_redis("bench:"), json!({})))
            .against("redis_first"),
    ];

    let redis = RedisServer::without_aof();
    let around = Around {
        upstream: bench.upstream,
        redis: &redis,
    };
    let rules = with_rules(bench, around)?;

    let envoy = Proxy::start(1, around, &variants);
    let subject = |name: &str| {
        let variant = variants
            .iter()
            .find(|variant| variant.name == name)
            .ok_or("no such variant")?;
        Ok::<_, crate::Error>(envoy.subject(variant))
    };

    // The order matters: only the last measurement writes many records.
    let body = with_body(
        bench,
        &[subject("plain")?, subject("head_only")?, subject("first")?],
    )?;
    let in_flight = with_keys_in_flight(bench, &subject("first")?)?;
    let on_redis = with_records_on_redis(
        bench,
        &redis,
        &[subject("redis_first")?, subject("redis_replay")?],
    )?;

    let (resident, begun) = (envoy.envoy.rss_bytes(), upstream::executed());
    let mut embedded = with_records(bench, &[subject("first")?, subject("replay")?])?;
    let grown = envoy.envoy.rss_bytes().saturating_sub(resident);
    embedded["resident_bytes_each"] = json!(grown / (upstream::executed() - begun));

    Ok(json!({
        "records_embedded": embedded, "records_redis": on_redis, "keys_in_flight": in_flight, "body": body,
        "rules": rules,
    }))
}

/// The samples of all subjects at one size.
struct Point {
    size: u64,
    samples: Vec<(String, Sample)>,
}

fn point(
    bench: &Bench,
    subjects: &[Subject],
    size: u64,
    setting: Setting,
    rounds: u32,
) -> Fallible<Point> {
    println!("\n  at {size}:");
    let effort = Effort {
        rounds,
        ..bench.effort
    };
    let measured = take_turns(subjects, setting, effort)?;
    let samples = subjects.iter().filter_map(|subject| {
        Some((
            subject.name.clone(),
            measured.sample_named(&subject.name)?.clone(),
        ))
    });
    Ok(Point {
        size,
        samples: samples.collect(),
    })
}

/// Measures first executions that the last of 1 to 100 rules covers.
fn with_rules(bench: &Bench, around: Around) -> Fallible<Value> {
    const SIZES: [(&str, u64); 3] = [("1_rule", 1), ("10_rules", 10), ("100_rules", 100)];
    let variants = SIZES.map(|(name, size)| {
        let rule = |number| {
            let path = json!({"prefix": format!("/v{number}/pay")});
            plugin(
                embedded(),
                json!({"name": format!("r{number}"), "match": {"path": path}}),
            )["rules"][0]
                .take()
        };
        let rules: Vec<Value> = (1..=size).rev().map(rule).collect();
        Variant::first(name, json!({"store": embedded(), "rules": rules})).against("1_rule")
    });

    let envoy = Proxy::start(1, around, &variants);
    let subjects = variants.map(|variant| Subject {
        path: "/v1/pay".to_owned(),
        ..envoy.subject(&variant)
    });
    let measured = take_turns(&subjects, Setting::USUAL, bench.effort)?;

    let point = |(name, size)| {
        Some(Point {
            size,
            samples: vec![("first".to_owned(), measured.sample_named(name)?.clone())],
        })
    };
    let points: Vec<Point> = SIZES.into_iter().filter_map(point).collect();
    Ok(describe(&points))
}

/// Fills the table with real executions.
fn with_records(bench: &Bench, subjects: &[Subject; 2]) -> Fallible<Value> {
    let [first, _] = subjects;
    let mut points = Vec::new();
    let begun = upstream::executed();
    let exponents = if bench.full { 3..=6 } else { 3..=5 };
    for size in exponents.map(|exponent| 10_u64.pow(exponent)) {
        while upstream::executed() - begun < size {
            if size > 10_000 {
                first.run(
                    Setting {
                        connections: 64,
                        ..Setting::USUAL
                    },
                    Duration::from_secs(5),
                )?;
            } else {
                send(
                    first.port,
                    &first.request(
                        &format!("fill-{}", upstream::executed()),
                        Setting::USUAL.body,
                    ),
                )?;
            }
        }

        points.push(point(
            bench,
            subjects,
            upstream::executed() - begun,
            Setting::USUAL,
            1,
        )?);
    }

    draw(
        "records-embedded",
        "Throughput against stored records, embedded store",
        "records",
        &points,
        false,
    )?;
    Ok(describe(&points))
}

/// Fills Redis with server-side copies of one record.
fn with_records_on_redis(
    bench: &Bench,
    redis: &RedisServer,
    subjects: &[Subject; 2],
) -> Fallible<Value> {
    send(
        subjects[0].port,
        &subjects[0].request("to-be-copied", Setting::USUAL.body),
    )?;

    let mut points = Vec::new();
    for size in [1_000, 10_000, 100_000, 1_000_000] {
        records::fill(redis, size)?;
        points.push(point(
            bench,
            subjects,
            records::count(redis)?,
            Setting::USUAL,
            bench.effort.rounds.min(3),
        )?);
    }

    draw(
        "records-redis",
        "Throughput against stored records, Redis",
        "records",
        &points,
        false,
    )?;
    Ok(describe(&points))
}

/// Measures while other requests are held at the service.
fn with_keys_in_flight(bench: &Bench, first: &Subject) -> Fallible<Value> {
    let mut points = Vec::new();
    let mut held = Vec::new();
    for size in [1_usize, 100, 1_000, 4_000] {
        for number in held.len()..size {
            let request = first
                .request(&format!("in-flight-{number}"), 1)
                .header(upstream::HOLD, "1");
            let addr = ([127, 0, 0, 1], first.port).into();
            held.push(RUNTIME.spawn(async move { H1::connect(addr).await?.send(&request).await }));
        }

        let wanted = u64::try_from(size)?;
        wait_until(PATIENCE, "the held requests arrive", || {
            (upstream::held() >= wanted).then_some(())
        });
        points.push(point(
            bench,
            std::slice::from_ref(first),
            wanted,
            Setting::USUAL,
            bench.effort.rounds.min(3),
        )?);
    }

    upstream::release();
    for answer in wait(all_at_once(held)) {
        let answer = answer?.map_err(|error| format!("a held request: {error:?}"))?;
        if answer.status != 200 {
            return Err(format!("a held request: {answer:?}").into());
        }
    }

    draw(
        "keys-in-flight",
        "Throughput of first executions against keys in flight",
        "keys in flight",
        &points,
        false,
    )?;
    Ok(describe(&points))
}

/// Bodies of growing size, one request at a time.
fn with_body(bench: &Bench, subjects: &[Subject; 3]) -> Fallible<Value> {
    let mut points = Vec::new();
    for body in [
        200,
        4 << 10,
        16 << 10,
        64 << 10,
        256 << 10,
        512 << 10,
        1 << 20,
    ] {
        let setting = Setting {
            connections: 1,
            body,
            ..Setting::USUAL
        };
        points.push(point(
            bench,
            subjects,
            u64::try_from(body)?,
            setting,
            bench.effort.rounds.min(3),
        )?);
    }

    draw(
        "body",
        "Latency against the request's body, 1 connection",
        "bytes",
        &points,
        true,
    )?;

    let mut described = describe(&points);
    // `first` minus `head_only` is the cost of copying the body into the VM and hashing it.
    if let Some(point) = points.iter().find(|point| point.size == 512 << 10) {
        let cpu = |name| {
            point
                .samples
                .iter()
                .find(|(candidate, _)| candidate == name)
                .map_or(f64::NAN, |(_, sample)| sample.cpu)
        };
        let spent = cpu("first") - cpu("head_only");
        #[allow(clippy::cast_precision_loss, reason = "half a mebibyte")]
        let rate = point.size as f64 / spent;
        println!(
            "\n  copying into the VM and hashing there: {rate:.0} MB/s ({spent:.0} µs of processor time for 512 KiB)"
        );
        described["copied_and_hashed_mb_per_s"] = json!(round(rate, 1));
    }
    Ok(described)
}

/// The points as JSON, and how the processor time grows from the first to the last.
fn describe(points: &[Point]) -> Value {
    let lines: Vec<Value> = points
        .iter()
        .flat_map(|point| point.samples.iter().map(|(name, sample)| (point.size, name, sample)))
        .map(|(size, name, sample)| {
            json!({"size": size, "name": name, "requests_per_second": sample.rate.round(), "p50_us": sample.p50,
                "p99_us": sample.p99, "cpu_us": round(sample.cpu, 1)})
        })
        .collect();

    let mut growth = json!({});
    if let (Some(least), Some(most)) = (points.first(), points.last()) {
        for ((name, from), (_, to)) in least.samples.iter().zip(&most.samples) {
            #[allow(clippy::cast_precision_loss, reason = "sizes are below 2^53")]
            let exponent = (to.cpu / from.cpu).ln() / (most.size as f64 / least.size as f64).ln();
            println!(
                "  {name}: processor time per request grows with the size to the power of {exponent:.2}"
            );
            growth[name] = json!({"cpu_exponent": round(exponent, 3), "cpu_ratio": round(to.cpu / from.cpu, 2)});
        }
    }
    json!({"points": lines, "growth": growth})
}

fn draw(file: &str, title: &str, x_name: &str, points: &[Point], latency: bool) -> Fallible<()> {
    let names: Vec<&String> = points
        .first()
        .map(|point| point.samples.iter().map(|(name, _)| name).collect())
        .unwrap_or_default();
    #[allow(clippy::cast_precision_loss, reason = "sizes are below 2^53")]
    let series: Vec<Series> = names
        .into_iter()
        .map(|name| Series {
            name: name.clone(),
            points: points
                .iter()
                .flat_map(|point| point.samples.iter().map(|sample| (point.size, sample)))
                .filter(|(_, (candidate, _))| candidate == name)
                .map(|(size, (_, sample))| {
                    (size as f64, if latency { sample.p50 } else { sample.rate })
                })
                .collect(),
        })
        .collect();

    let y_name = if latency { "p50, µs" } else { "requests/s" };
    let folder = repository().join("docs/images");
    fs::create_dir_all(&folder)?;
    fs::write(
        folder.join(format!("{file}.svg")),
        chart(title, x_name, y_name, &series),
    )?;
    Ok(())
}
