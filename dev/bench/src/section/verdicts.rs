//! What `idempotency verify` says of the filter and of the peers, each with its defaults and the
//! same request.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;

use serde_json::{Value, json};

use testkit::RedisServer;
use testkit::envoy::config::repository;

use crate::envoy::{Around, Proxy, Variant};
use crate::load::{Counter, Subject};
use crate::peer::{self, PEERS, Setup};
use crate::{Bench, Fallible, upstream};

/// The handler's time, in which all requests of the race arrive and the client hangs up.
const WORK_MS: u32 = 500;
const BODY: &str = r#"{"amount":1200}"#;
const OTHER_CALLER: &str = "x-account-id: bob";
/// The checks that all others need.
const BASIS: [&str; 2] = ["retry", "new-key"];

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let redis = RedisServer::without_aof();
    let webdis = peer::webdis(redis.addr())?;
    let on_redis = json!({"redis": {"cluster": "redis-link"}});
    let mut detached = plugin(on_redis.clone());
    detached["rules"][0]["execution"] = json!("detached");
    detached["rules"][0]["execute_timeout"] = json!("30s");
    detached["execute_cluster"] = json!("idempotency-execute");
    let variants = [
        Variant::first("embedded", plugin(json!({"shared_data": {}}))),
        Variant::first("redis", plugin(on_redis)),
        Variant::first("redis_detached", detached),
        peer::lua(),
    ];

    let around = Around {
        upstream: bench.upstream,
        redis: &redis,
    };
    let envoy = Proxy::start_with(1, around, &variants, &[("webdis", webdis.addr())]);

    let mut subjects = Vec::new();
    for subject in envoy.subjects(&variants) {
        let checks = checks(bench, &subject, OTHER_CALLER)?;
        subjects.push(
            json!({"name": subject.name, "version": env!("CARGO_PKG_VERSION"), "checks": checks}),
        );
    }

    let setup = Setup {
        upstream: bench.upstream,
        redis: redis.addr(),
        is_for_load: false,
    };
    for peer in &PEERS {
        let mut subject = json!({"name": peer.name, "version": peer.version()?});
        match (peer.start)(setup) {
            Ok(running) => {
                let other_caller = running.other_caller.as_deref().unwrap_or(OTHER_CALLER);
                subject["checks"] = checks(bench, &running.first, other_caller)?;
            }
            Err(error) => {
                println!("{}: {error}", peer.name);
                subject["error"] = json!(error.to_string());
            }
        }
        subjects.push(subject);
    }

    let redis_version = redis.info_field("server", "redis_version");
    let server: Value = serde_json::from_str(&crate::wait(envoy.envoy.admin_get("/server_info")))?;
    let envoy_version = server["version"]
        .as_str()
        .and_then(|version| version.split('/').nth(1));
    Ok(json!({
        "body": BODY, "handler_ms": WORK_MS, "envoy": envoy_version, "redis": redis_version, "subjects": subjects,
    }))
}

/// Only the settings that have no default.
fn plugin(store: Value) -> Value {
    let rule = json!({"name": "pay", "match": {"path": {"prefix": "/"}}, "scope": [{"header": "x-account-id"}]});
    json!({"store": store, "rules": [rule]})
}

/// `verify` stops at a double execution, so it runs again without the checks that have a verdict.
fn checks(bench: &Bench, subject: &Subject, other_caller: &str) -> Fallible<Value> {
    println!("{}", subject.name);
    let mut decided: BTreeMap<String, Value> = BTreeMap::new();
    loop {
        let skipped: Vec<&str> = decided
            .keys()
            .map(String::as_str)
            .filter(|name| !BASIS.contains(name))
            .collect();
        let report = verify(bench, subject, other_caller, &skipped)?;

        let mut has_stopped = false;
        for check in report["checks"]
            .as_array()
            .ok_or_else(|| format!("no checks: {report}"))?
        {
            let text = |member: &str| check[member].as_str().unwrap_or_default();
            if text("verdict") == "skipped" {
                continue;
            }
            if BASIS.contains(&text("name")) && text("verdict") != "pass" {
                return Err(format!("{}: no other check can run: {check:#}", subject.name).into());
            }

            println!(
                "  {:14}{:14}{}",
                text("name"),
                text("verdict"),
                text("detail")
            );
            has_stopped |= check["double_execution"] == true;
            let kept = ["verdict", "detail", "note", "double_execution"]
                .map(|member| (member, check[member].clone()));
            decided.insert(text("name").to_owned(), Value::from_iter(kept));
        }

        if !has_stopped {
            return Ok(json!(decided));
        }
    }
}

fn verify(
    bench: &Bench,
    subject: &Subject,
    other_caller: &str,
    skipped: &[&str],
) -> Fallible<Value> {
    let own: String = subject
        .headers
        .lines()
        .map(|line| format!(" -H '{line}'"))
        .collect();
    let curl = format!(
        "curl http://127.0.0.1:{}{} -H 'x-account-id: alice' -H '{}: {WORK_MS}'{own} --json '{BODY}'",
        subject.port,
        subject.path,
        upstream::WORK,
    );

    let service = match subject.counter {
        Counter::Upstream => bench.upstream,
        Counter::Own(port) => SocketAddr::from(([127, 0, 0, 1], port)),
    };
    let program = repository().join("dist/idempotency");
    let mut command = Command::new(&program);
    command.args([
        "verify",
        "--yes",
        "--json",
        "--curl",
        &curl,
        "--other-caller",
        other_caller,
    ]);
    command.args(["--count", &format!("http://{service}/count")]);
    command.args(skipped.iter().flat_map(|name| ["--skip", name]));

    let output = command
        .output()
        .map_err(|error| format!("{}: {error}", program.display()))?;
    serde_json::from_slice(&output.stdout).map_err(|_| {
        format!(
            "{}: {}",
            subject.name,
            String::from_utf8_lossy(&output.stderr)
        )
        .into()
    })
}
