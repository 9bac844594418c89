//! Benchmarks other idempotency implementations. Each must first execute 20 duplicates once and replay the response. A
//! peer that cannot run or fails this check is reported with the reason and skipped.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Barrier;
use std::time::Duration;

use serde_json::{Value, json};

use testkit::{Client, Protocol, RedisServer, Response};

use crate::envoy::{Around, Proxy, Variant, embedded, on_redis, plugin};
use crate::load::{Expected, Keys, Setting, Subject, send};
use crate::peer::{self, PEERS, Setup};
use crate::turns::take_turns;
use crate::{Bench, Fallible, upstream, wait};

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let redis = RedisServer::start();
    let webdis = peer::webdis(redis.addr());
    let clusters: Vec<(&str, SocketAddr)> =
        webdis.as_ref().map(|webdis| ("webdis", webdis.addr())).into_iter().collect();
    let ours = [
        Variant::plain(),
        Variant::first("embedded_first", plugin(embedded(), json!({}))),
        Variant::first("redis_first", plugin(on_redis("bench:"), json!({}))),
    ];
    let lua = peer::lua();
    let all: Vec<Variant> = ours.iter().chain([&lua]).cloned().collect();
    let around = Around { upstream: bench.upstream, redis: &redis };
    let envoy = Proxy::start_with(1, around, &all, &clusters);
    let mut report = Vec::new();
    let (mut firsts, mut replays) = (envoy.subjects(&ours), Vec::new());
    for subject in firsts.clone().into_iter().skip(1) {
        let together = at_once(&subject)?;
        report.push(admit(&subject, "", "", &together, &mut replays)?);
    }
    match &webdis {
        Ok(webdis) => {
            let mut subject = envoy.subject(&lua);
            subject.processes.push(webdis.pid());
            let lacks = "no fingerprint, no owner, one time to live, the body only and as text; needs Webdis beside Envoy";
            let together = at_once(&subject)?;
            report.push(try_out(
                "lua-webdis",
                "redis_first",
                lacks,
                &together,
                subject,
                &mut firsts,
                &mut replays,
            ));
        }
        Err(error) => report.push(json!({"name": "lua-webdis", "error": error.to_string()})),
    }
    let mut running = Vec::new();
    let setup = Setup { upstream: bench.upstream, redis: redis.addr(), is_for_load: true };
    for peer in &PEERS {
        // Use a separate instance, so that leftovers of the duplicates do not skew the measurement.
        let together = (peer.start)(setup).and_then(|started| at_once(&started.first));
        match together.and_then(|together| Ok((together, (peer.start)(setup)?))) {
            Ok((together, started)) => {
                let first = started.first.clone();
                let outcome =
                    try_out(peer.name, peer.like, peer.lacks, &together, first, &mut firsts, &mut replays);
                if outcome.get("error").is_none() {
                    firsts.extend(started.bare.clone());
                }
                report.push(outcome);
                running.push(started);
            }
            Err(error) => report.push(json!({"name": peer.name, "error": error.to_string()})),
        }
    }
    for peer in &report {
        println!("  {peer}");
    }
    let mut settings = Vec::new();
    let connections: &[u32] = if bench.full { &[1, 32, 128] } else { &[1, 32] };
    for &connections in connections {
        let subjects: Vec<Subject> = firsts.iter().chain(&replays).cloned().collect();
        let setting = Setting { connections, ..Setting::USUAL };
        settings.push(take_turns(&subjects, setting, bench.effort)?.json());
    }
    Ok(json!({
        "peers": report, "settings": settings,
        "not_on_npm": ["hono-idempotency", "actor-ts", "node-idempotency (its packages are @node-idempotency/*)"],
    }))
}

/// Adds the peer to the measurement if it passes the check.
fn try_out(
    name: &str,
    like: &str,
    lacks: &str,
    together: &Value,
    first: Subject,
    firsts: &mut Vec<Subject>,
    replays: &mut Vec<Subject>,
) -> Value {
    match admit(&first, like, lacks, together, replays) {
        Ok(proved) => {
            firsts.push(first);
            proved
        }
        Err(error) => json!({"name": name, "error": error.to_string()}),
    }
}

/// Checks that the peer deduplicates.
fn admit(
    first: &Subject,
    like: &str,
    lacks: &str,
    together: &Value,
    replays: &mut Vec<Subject>,
) -> Fallible<Value> {
    let before = first.counter.read()?;
    let request = first.request("one-by-one", 200);
    let answers: Vec<Response> = (0..20).map(|_| send(first.port, &request)).collect::<Fallible<_>>()?;
    let executed = first.counter.read()? - before;
    let same = answers.iter().all(|answer| answer.status == 200 && answer.body == answers[0].body);
    if executed != 1 || !same {
        let statuses: Vec<u16> = answers.iter().map(|answer| answer.status).collect();
        return Err(format!(
            "{} ran {executed} times for 20 duplicates one by one: {statuses:?}",
            first.name
        )
        .into());
    }
    let replay = Subject {
        name: format!("{}:replay", first.name),
        keys: Keys::Executed,
        expected: Expected::NoExecutions,
        ..first.clone()
    };
    replays.push(Subject { against: first.name.clone(), ..replay });
    Ok(json!({
        "name": first.name, "like": like, "lacks": lacks, "executions_of_20_one_by_one": executed,
        "20_at_once": together,
    }))
}

/// Sends 20 concurrent duplicates and one retry, and reports the results.
fn at_once(first: &Subject) -> Fallible<Value> {
    let before = first.counter.read()?;
    let together = Barrier::new(20);
    let mut statuses: BTreeMap<String, u32> = BTreeMap::new();
    std::thread::scope(|scope| {
        let ask = || {
            together.wait();
            let request = first.request("at-once", 200).header(upstream::WORK, "200");
            wait(async {
                let mut client =
                    Client::try_connect(([127, 0, 0, 1], first.port).into(), Protocol::Http1).await?;
                client.send_within(&request, Duration::from_secs(5)).await
            })
        };
        let asked: Vec<_> = (0..20).map(|_| scope.spawn(ask)).collect();
        for answer in asked {
            let status = match answer.join() {
                Ok(Ok(answer)) => answer.status.to_string(),
                Ok(Err(_)) => "none within 5 s".to_owned(),
                Err(_) => "a thread broke".to_owned(),
            };
            *statuses.entry(status).or_default() += 1;
        }
    });
    Ok(json!({"executions": first.counter.read()? - before, "answers": statuses}))
}
