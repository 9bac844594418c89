//! What a long path costs under 50 regex rules that begin alike, against a payment of 1 MiB: in
//! processor time, and to the payments of other clients.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::RedisServer;

use crate::envoy::{Around, Proxy, Variant, embedded, plugin};
use crate::load::{Load, Sample, Setting, Shot, Subject, connect, percentile, shoot};
use crate::turns::{medians, round};
use crate::{Bench, Fallible, upstream, wait};

const ONE_ESCAPE: &str = "/%41";
const ALL_READINGS_DIFFER: &str = "/%C3%89/b/c//../d%2Fe//..";

/// The connections of the other clients.
const OTHERS: u32 = 4;
/// The speed of a shared machine changes within a second, so the cases take short turns.
const TURN: Duration = Duration::from_millis(200);

/// One client with large requests, which the last rule covers.
struct Case {
    name: &'static str,
    subject: Subject,
    body: usize,
}

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let rule = |number| {
        let path = json!({"regex": format!("/api/.+/pay{number}")});
        let rule = json!({"name": format!("r{number}"), "match": {"path": path}});
        plugin(embedded(), rule)["rules"][0].take()
    };
    let rules: Vec<Value> = (1..=50).map(rule).collect();
    let variant = Variant::first("regexes", json!({"store": embedded(), "rules": rules}));

    let redis = RedisServer::without_aof();
    let around = Around {
        upstream: bench.upstream,
        redis: &redis,
    };
    let envoy = Proxy::start(1, around, std::slice::from_ref(&variant));

    let subject = |length: usize, segments: &str| Subject {
        path: format!("/api/{}{segments}/pay50", "a".repeat(length)),
        ..envoy.subject(&variant)
    };
    let usual = Setting::USUAL.body;
    let cases = [
        ("body_of_1_mib", 1, "", 1 << 20),
        ("short_path", 1, "", usual),
        ("8_kb_one_escape", 8_000, ONE_ESCAPE, usual),
        ("50_kb_one_escape", 50_000, ONE_ESCAPE, usual),
        (
            "50_kb_all_readings_differ",
            50_000,
            ALL_READINGS_DIFFER,
            usual,
        ),
    ]
    .map(|(name, length, segments, body)| Case {
        name,
        subject: subject(length, segments),
        body,
    });
    let payments = subject(1, "");

    let mut alone = vec![Vec::new(); cases.len()];
    let mut others = cases.each_ref().map(|_| Others::default());
    for _ in 0..bench.effort.rounds * 3 {
        for (at, case) in cases.iter().enumerate() {
            alone[at].push(run_alone(case)?);
            others[at].run_beside(case, &payments)?;
        }
    }

    let mut result = json!({});
    let (base_cpu, base) = (medians(&alone[0]).cpu, &others[0]);
    println!("\n  as multiples of the first row: own processor time; others' p50, p99 and rate");
    for ((case, alone), others) in cases.iter().zip(&alone).zip(&others) {
        let cpu_us = medians(alone).cpu;
        let cpu = cpu_us / base_cpu;
        let p50 = percentile(&others.0, 50) / percentile(&base.0, 50);
        let p99 = percentile(&others.0, 99) / percentile(&base.0, 99);
        let rate = others.rate() / base.rate();
        println!(
            "  {:26} {cpu:7.2} {p50:7.2} {p99:7.2} {rate:7.2}",
            case.name
        );
        result[case.name] = json!({
            "cpu_us": round(cpu_us, 1), "cpu_ratio": round(cpu, 2), "others_p50_ratio": round(p50, 2),
            "others_p99_ratio": round(p99, 2), "others_rate_ratio": round(rate, 2),
        });
    }
    Ok(result)
}

fn run_alone(case: &Case) -> Fallible<Sample> {
    let setting = Setting {
        connections: 1,
        body: case.body,
        ..Setting::USUAL
    };
    let mut load = Load::connect(&case.subject, setting);
    load.run(TURN)?;
    Ok(load.take_sample())
}

/// The ordinary payments beside one case, the fastest first.
#[derive(Default)]
struct Others(Vec<Shot>);

impl Others {
    /// Runs one turn, and checks how often the service ran.
    fn run_beside(&mut self, case: &Case, payments: &Subject) -> Fallible<()> {
        let send = async |subject: &Subject, body: usize, connections: u32| {
            let mut clients = connect(subject.port, Setting::USUAL.protocol, connections).await;
            let request = subject.request("", body).without("idempotency-key");
            let next = move || request.clone().key(format!("{:032x}", fastrand::u128(..)));
            shoot(&mut clients, TURN, next).await
        };

        let before = upstream::executed();
        let (large, usual) = wait(async {
            tokio::join!(
                send(&case.subject, case.body, 1),
                send(payments, Setting::USUAL.body, OTHERS)
            )
        });
        let (large, usual) = (large?, usual?);

        let (sent, ran) = (large.len() + usual.len(), upstream::executed() - before);
        if ran != u64::try_from(sent)? {
            return Err(format!("{}: of {sent} requests, {ran} ran", case.name).into());
        }
        self.0.extend(usual);
        self.0.sort_by_key(|shot| shot.took);
        Ok(())
    }

    /// Payments per second. Each connection sends as soon as it has its response.
    #[allow(clippy::cast_precision_loss, reason = "counts are below 2^53")]
    fn rate(&self) -> f64 {
        let waited: Duration = self.0.iter().map(|shot| shot.took).sum();
        self.0.len() as f64 * f64::from(OTHERS) / waited.as_secs_f64()
    }
}
