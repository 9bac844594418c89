//! Benchmarks other idempotency implementations. Each must first execute 20 duplicates once and replay the response. A
//! peer that cannot run or fails this check is reported with the reason and skipped.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Barrier;
use std::time::Duration;

use serde_json::{Value, json};

use testkit::envoy::config::repository;
use testkit::{Client, Port, Process, Protocol, RedisServer, Request, Response, Webdis};

use crate::envoy::{Action, Around, Filter, Proxy, Variant, embedded, on_redis, plugin};
use crate::load::{Content, Counter, Expected, Keys, Setting, Subject, send};
use crate::turns::take_turns;
use crate::{Bench, Fallible, upstream, wait};

/// A minimal implementation: it sets the key if absent, stores the response under it, and replays that to retries.
pub const WEBDIS: &str = r#"
local function redis(handle, command)
  local headers, answer = handle:httpCall("webdis",
    {[":method"] = "POST", [":path"] = "/", [":authority"] = "webdis"}, command, 2000)
  return headers[":status"], answer
end
function envoy_on_request(handle)
  local given = handle:headers():get("idempotency-key")
  if given == nil then return handle:respond({[":status"] = "400"}, "no key") end
  local key = "lua-" .. handle:headers():get("x-account-id") .. "-" .. given
  local status, answer = redis(handle, "SET/" .. key .. "/in-flight/NX/EX/3600")
  if status ~= "200" then return handle:respond({[":status"] = "503"}, "no store") end
  if string.find(answer, "OK", 1, true) then
    handle:streamInfo():dynamicMetadata():set("bench", "key", key)
    return
  end
  status, answer = redis(handle, "GET/" .. key)
  local kept = string.match(answer or "", '^{"GET":"(.*)"}$')
  if kept == "in-flight" then return handle:respond({[":status"] = "409"}, "in flight") end
  if kept == nil then return handle:respond({[":status"] = "503"}, "no store") end
  handle:respond({[":status"] = "200", ["content-type"] = "text/plain", ["idempotent-replayed"] = "true"}, kept)
end
function envoy_on_response(handle)
  local mark = handle:streamInfo():dynamicMetadata():get("bench")
  if mark == nil then return end
  local body = handle:body()
  redis(handle, "SET/" .. mark["key"] .. "/" .. body:getBytes(0, body:length()) .. "/XX/EX/3600")
end
"#;

/// Another idempotency implementation.
struct Peer {
    name: &'static str,
    /// Which of this project's subjects has the same store.
    like: &'static str,
    lacks: &'static str,
    start: fn(&Bench, SocketAddr) -> Fallible<Running>,
}

struct Running {
    /// First executions.
    first: Subject,
    /// The same program without idempotency, if it supports that.
    bare: Option<Subject>,
    _process: Process,
    _port: Port,
}

const PEERS: [Peer; 5] = [
    Peer {
        name: "express-idempotency",
        like: "redis_first",
        lacks: "reads and then writes, so that duplicates that come together may all execute; no lease, no scope; keeps the content type only; stores after it has answered",
        start: |_, redis| node(redis, "express-idempotency", None),
    },
    Peer {
        name: "node-idempotency",
        like: "redis_first",
        lacks: "one time to live for claim and record, so a crash wedges the key; no owner, no scope; an error of the handler leaves the claim",
        start: |_, redis| node(redis, "node-idempotency", Some("idempotency-replayed")),
    },
    Peer {
        name: "axum-idempotent-memory",
        like: "embedded_first",
        lacks: "no claim, so that duplicates that come together all execute; no fingerprint with a key; needs a session of the caller; this process only",
        start: |_, redis| axum(redis, "memory"),
    },
    Peer {
        name: "axum-idempotent-redis",
        like: "redis_first",
        lacks: "as in memory, but for the store",
        start: |_, redis| axum(redis, "redis"),
    },
    Peer {
        name: "idempotent-proxy-server",
        like: "redis_first",
        lacks: "no fingerprint, no owner; one time to live (REQUEST_TIMEOUT) for claim and record; duplicates poll, each on one of 10 connections to Redis: 10 of them leave the execution none to store its answer by",
        start: idempotent_proxy,
    },
];

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let redis = RedisServer::start();
    let webdis = install("webdis").map(|_| wait(Webdis::start(redis.addr())));
    let clusters: Vec<(&str, SocketAddr)> =
        webdis.as_ref().map(|webdis| ("webdis", webdis.addr())).into_iter().collect();
    let ours = [
        Variant::plain(),
        Variant::first("embedded_first", plugin(embedded(), json!({}))),
        Variant::first("redis_first", plugin(on_redis("bench:"), json!({}))),
    ];
    let lua = Variant {
        name: "lua-webdis",
        filter: Filter::Lua(WEBDIS.to_owned()),
        action: Action::Forward,
        ..Variant::plain()
    };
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
    for peer in &PEERS {
        // Use a separate instance, so that leftovers of the duplicates do not skew the measurement.
        let together = (peer.start)(bench, redis.addr()).and_then(|started| at_once(&started.first));
        match together.and_then(|together| Ok((together, (peer.start)(bench, redis.addr())?))) {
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

/// Installs a peer and returns the path of its program.
fn install(name: &str) -> Fallible<PathBuf> {
    let output = Command::new(repository().join("crates/bench/peers/install.sh")).arg(name).output()?;
    if output.status.success() {
        return Ok(PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()));
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let last: Vec<&str> = text.lines().rev().take(5).collect();
    Err(format!("not installed: {}", last.into_iter().rev().collect::<Vec<_>>().join(" / ")).into())
}

/// Starts a program that listens on this port, with these environment variables.
fn start(name: &str, port: &Port, mut command: Command, environment: &[(&str, &str)]) -> Fallible<Process> {
    let folder = repository().join("target/peers");
    std::fs::create_dir_all(&folder)?;
    command.envs(environment.iter().copied());
    Ok(wait(Process::serving(command, folder.join(name).with_extension("log"), port.addr()))?)
}

fn service(name: &str, against: &str, port: &Port, path: &str, process: &Process) -> Subject {
    Subject {
        name: name.to_owned(),
        against: against.to_owned(),
        port: port.number(),
        path: path.to_owned(),
        method: "POST",
        keys: Keys::New,
        expected: Expected::Executions,
        counter: Counter::Own(port.number()),
        headers: String::new(),
        content: Content::Text,
        replay_mark: None,
        processes: vec![process.pid()],
        servers: Vec::new(),
    }
}

fn node(redis: SocketAddr, name: &str, replay_mark: Option<&'static str>) -> Fallible<Running> {
    let folder = install("node")?;
    let port = Port::new();
    let mut command = Command::new("node");
    command.arg(folder.join(format!("{name}.js")));
    let (number, url) = (port.number().to_string(), format!("redis://{redis}"));
    let environment = [("NODE_ENV", "production"), ("PORT", &number), ("REDIS_URL", &url)];
    let process = start(name, &port, command, &environment)?;
    let bare_name = format!("{name}:bare");
    let bare = service(&bare_name, &bare_name, &port, "/bare", &process);
    let first = Subject { replay_mark, ..service(name, &bare_name, &port, "/pay", &process) };
    Ok(Running { first, bare: Some(bare), _process: process, _port: port })
}

fn axum(redis: SocketAddr, store: &str) -> Fallible<Running> {
    let program = install("axum")?;
    let port = Port::new();
    let name = format!("axum-idempotent-{store}");
    let (number, url) = (port.number().to_string(), format!("redis://{redis}"));
    let environment = [("PORT", number.as_str()), ("STORE", store), ("REDIS_URL", &url)];
    let process = start(&name, &port, Command::new(program), &environment)?;
    let begun = send(port.number(), &Request::post("/session"))?;
    let cookie = begun.header("set-cookie").and_then(|cookie| cookie.split(';').next());
    let cookie = cookie.ok_or_else(|| {
        let detail = if store == "redis" { " (its store needs Redis 7.4 or newer, for HEXPIRE)" } else { "" };
        format!("it begins no session: {}{detail}", begun.text())
    })?;
    let bare_name = format!("{name}:bare");
    let bare = service(&bare_name, &bare_name, &port, "/bare", &process);
    let first = Subject {
        headers: format!("cookie: {cookie}\r\n"),
        replay_mark: Some("idempotency-replayed"),
        ..service(&name, &bare_name, &port, "/pay", &process)
    };
    Ok(Running { first, bare: Some(bare), _process: process, _port: port })
}

fn idempotent_proxy(bench: &Bench, redis: SocketAddr) -> Fallible<Running> {
    let program = install("idempotent-proxy-server")?;
    let port = Port::new();
    let folder = repository().join("target/peers/idempotent-proxy");
    std::fs::create_dir_all(&folder)?;
    // The peer requires this file.
    std::fs::write(folder.join(".env"), "")?;
    let mut command = Command::new(program);
    command.current_dir(&folder);
    let (address, url) = (port.addr().to_string(), format!("redis://{redis}"));
    let upstream = format!("http://{}/pay", bench.upstream);
    let environment = [
        ("SERVER_ADDR", address.as_str()),
        ("REDIS_URL", &url),
        ("REQUEST_TIMEOUT", "600000"),
        ("LOG_LEVEL", "error"),
        ("TOKIO_WORKER_THREADS", "1"),
        ("URL_PAY", &upstream),
    ];
    let process = start("idempotent-proxy-server", &port, command, &environment)?;
    let first = Subject {
        counter: Counter::Upstream,
        ..service("idempotent-proxy-server", "plain", &port, "/URL_PAY", &process)
    };
    Ok(Running { first, bare: None, _process: process, _port: port })
}
