//! Installs and starts other idempotency implementations.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use testkit::envoy::config::repository;
use testkit::{Port, Process, Request, Webdis};

use crate::envoy::{Filter, Variant};
use crate::load::{Content, Counter, Expected, Keys, Subject, send};
use crate::{Fallible, wait};

/// A minimal implementation: it sets the key if absent, stores the response under it, and replays
/// that to retries.
const WEBDIS: &str = r#"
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

/// Where protection runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    Wasm,
    Native,
    /// Another implementation in or behind Envoy.
    Proxy,
    Library,
}

/// Another idempotency implementation.
pub struct Peer {
    pub name: &'static str,
    /// A file in `peers`, and the text in front of the version.
    pin: (&'static str, &'static str),
    pub kind: Placement,
    pub has_redis: bool,
    pub lacks: &'static str,
    pub start: fn(Setup) -> Fallible<Running>,
}

#[derive(Clone, Copy)]
pub struct Setup {
    pub upstream: SocketAddr,
    pub redis: SocketAddr,
    /// Whether records must outlast a benchmark, in place of a shorter default.
    pub is_for_load: bool,
}

pub struct Running {
    /// First executions.
    pub first: Subject,
    /// The same program without idempotency, if it supports that.
    pub bare: Option<Subject>,
    /// The header of a second caller, if the peer has its own way to identify one.
    pub other_caller: Option<String>,
    _process: Process,
    _port: Port,
}

const AXUM: (&str, &str) = ("axum/Cargo.toml", "axum-idempotent = \"=");
const PROXY: (&str, &str) = ("install.sh", "idempotent-proxy-server@");

pub const PEERS: [Peer; 6] = [
    Peer {
        name: "express-idempotency",
        pin: ("node/package.json", "\"express-idempotency\": \""),
        kind: Placement::Library,
        has_redis: true,
        lacks: "reads and then writes, so that duplicates that come together may all execute; no lease, no scope; keeps the content type only; stores after it has answered",
        start: |setup| node(setup.redis, "express-idempotency", None),
    },
    Peer {
        name: "node-idempotency",
        pin: ("node/package.json", "\"@node-idempotency/core\": \""),
        kind: Placement::Library,
        has_redis: true,
        lacks: "one time to live for claim and record, so a crash wedges the key; no owner, no scope; an error of the handler leaves the claim",
        start: |setup| {
            node(
                setup.redis,
                "node-idempotency",
                Some("idempotency-replayed"),
            )
        },
    },
    Peer {
        name: "axum-idempotent-memory",
        pin: AXUM,
        kind: Placement::Library,
        has_redis: false,
        lacks: "no claim, so that duplicates that come together all execute; no fingerprint with a key; needs a session of the caller; this process only",
        start: |setup| axum(setup.redis, "memory"),
    },
    Peer {
        name: "axum-idempotent-redis",
        pin: AXUM,
        kind: Placement::Library,
        has_redis: true,
        lacks: "as in memory, but for the store",
        start: |setup| axum(setup.redis, "redis"),
    },
    Peer {
        name: "idempotent-proxy-server",
        pin: PROXY,
        kind: Placement::Proxy,
        has_redis: true,
        lacks: "no fingerprint, no owner; one time to live (REQUEST_TIMEOUT) for claim and record; duplicates poll, each on one of 10 connections to Redis: 10 of them leave the execution none to store its answer by",
        start: |setup| idempotent_proxy(setup, "idempotent-proxy-server", Some(setup.redis)),
    },
    Peer {
        name: "idempotent-proxy-server-memory",
        pin: PROXY,
        kind: Placement::Proxy,
        has_redis: false,
        lacks: "no fingerprint, no owner; one time to live for claim and record; this process only",
        start: |setup| idempotent_proxy(setup, "idempotent-proxy-server-memory", None),
    },
];

impl Peer {
    /// Reads the version that is installed from the file that pins it.
    pub fn version(&self) -> Fallible<String> {
        let (file, before) = self.pin;
        let text = std::fs::read_to_string(repository().join("dev/bench/peers").join(file))?;
        let (_, rest) = text
            .split_once(before)
            .ok_or_else(|| format!("{file} has no {before}"))?;
        Ok(rest
            .chars()
            .take_while(|letter| letter.is_ascii_digit() || *letter == '.')
            .collect())
    }
}

/// The script as a listener of Envoy. It needs the cluster `webdis`.
pub fn lua() -> Variant {
    Variant {
        name: "lua-webdis",
        filter: Filter::Lua(WEBDIS.to_owned()),
        ..Variant::plain()
    }
}

pub fn webdis(redis: SocketAddr) -> Fallible<Webdis> {
    install("webdis").map(|_| wait(Webdis::start(redis)))
}

/// Installs a peer and returns the path of its program.
fn install(name: &str) -> Fallible<PathBuf> {
    let output = Command::new(repository().join("dev/bench/peers/install.sh"))
        .arg(name)
        .output()?;
    if output.status.success() {
        return Ok(PathBuf::from(
            String::from_utf8_lossy(&output.stdout).trim(),
        ));
    }

    let text = String::from_utf8_lossy(&output.stderr);
    let last: Vec<&str> = text.lines().rev().take(5).collect();
    Err(format!(
        "not installed: {}",
        last.into_iter().rev().collect::<Vec<_>>().join(" / ")
    )
    .into())
}

/// Starts a program that listens on this port, with these environment variables.
fn start(
    name: &str,
    port: &Port,
    mut command: Command,
    environment: &[(&str, &str)],
) -> Fallible<Process> {
    let folder = repository().join("target/peers");
    std::fs::create_dir_all(&folder)?;
    command.envs(environment.iter().copied());
    Ok(wait(Process::serving(
        command,
        folder.join(name).with_extension("log"),
        port.addr(),
    ))?)
}

/// A peer that counts its own executions, as a subject. `against` names its baseline.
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
    let environment = [
        ("NODE_ENV", "production"),
        ("PORT", &number),
        ("REDIS_URL", &url),
    ];
    let process = start(name, &port, command, &environment)?;

    let bare_name = format!("{name}:bare");
    let bare = service(&bare_name, &bare_name, &port, "/bare", &process);
    let first = Subject {
        replay_mark,
        ..service(name, &bare_name, &port, "/pay", &process)
    };
    Ok(Running {
        first,
        bare: Some(bare),
        other_caller: None,
        _process: process,
        _port: port,
    })
}

fn axum(redis: SocketAddr, store: &str) -> Fallible<Running> {
    let program = install("axum")?;
    let port = Port::new();
    let name = format!("axum-idempotent-{store}");
    let (number, url) = (port.number().to_string(), format!("redis://{redis}"));
    let environment = [
        ("PORT", number.as_str()),
        ("STORE", store),
        ("REDIS_URL", &url),
    ];
    let process = start(&name, &port, Command::new(program), &environment)?;

    let (cookie, other_caller) = (
        begin_session(&port, store)?,
        Some(begin_session(&port, store)?),
    );

    let bare_name = format!("{name}:bare");
    let bare = service(&bare_name, &bare_name, &port, "/bare", &process);
    let first = Subject {
        headers: format!("{cookie}\r\n"),
        replay_mark: Some("idempotency-replayed"),
        ..service(&name, &bare_name, &port, "/pay", &process)
    };
    Ok(Running {
        first,
        bare: Some(bare),
        other_caller,
        _process: process,
        _port: port,
    })
}

/// Returns the header that names a new session.
fn begin_session(port: &Port, store: &str) -> Fallible<String> {
    let begun = send(port.number(), &Request::post("/session"))?;
    let cookie = begun
        .header("set-cookie")
        .and_then(|cookie| cookie.split(';').next());
    let cookie = cookie.ok_or_else(|| {
        let detail = if store == "redis" {
            " (its store needs Redis 7.4 or newer, for HEXPIRE)"
        } else {
            ""
        };
        format!("it begins no session: {}{detail}", begun.text())
    })?;
    Ok(format!("cookie: {cookie}"))
}

fn idempotent_proxy(setup: Setup, name: &str, redis: Option<SocketAddr>) -> Fallible<Running> {
    let program = install("idempotent-proxy-server")?;
    let port = Port::new();
    let folder = repository().join("target/peers/idempotent-proxy");
    std::fs::create_dir_all(&folder)?;
    // The peer requires this file.
    std::fs::write(folder.join(".env"), "")?;

    let mut command = Command::new(program);
    command.current_dir(&folder);
    command
        .env_remove("REDIS_URL")
        .envs(redis.map(|redis| ("REDIS_URL", format!("redis://{redis}"))));
    command.envs(setup.is_for_load.then_some(("REQUEST_TIMEOUT", "600000")));
    let (address, upstream) = (
        port.addr().to_string(),
        format!("http://{}/pay", setup.upstream),
    );
    let environment = [
        ("SERVER_ADDR", address.as_str()),
        ("LOG_LEVEL", "error"),
        ("TOKIO_WORKER_THREADS", "1"),
        ("URL_PAY", &upstream),
    ];
    let process = start(name, &port, command, &environment)?;

    let first = Subject {
        counter: Counter::Upstream,
        ..service(name, "plain", &port, "/URL_PAY", &process)
    };
    Ok(Running {
        first,
        bare: None,
        other_caller: None,
        _process: process,
        _port: port,
    })
}
