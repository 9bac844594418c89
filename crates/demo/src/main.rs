//! `make run`, `make run-redis` and `make run-cluster`: real Envoys with the filter in front of a demo payments service, and a
//! story for each store. Every response and execution count is checked; the exit status is 1 if one differs.
//! `make run UPSTREAM=HOST:PORT` puts the filter in front of a service of the user's.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "a program that runs in real time and ends at the first failure"
)]

mod cluster;
mod embedded;
mod page;
mod redis;
mod service;
mod story;

use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::process::ExitCode;
use std::time::Duration;

use testkit::redis_cluster::SHARDS;
use testkit::{Envoy, Port, Redis, RedisCluster, replace_text, shipped};
use tokio::signal::unix::{SignalKind, signal};

use service::Service;
use story::{Story, name};

/// What keeps running after the story.
struct Running {
    envoys: Vec<Envoy>,
    /// What the user can try.
    invitation: String,
    _others: Box<dyn std::any::Any>,
}

#[tokio::main]
async fn main() -> ExitCode {
    // Print only the message, without the source location.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("\ndemo: {}", panic.payload_as_str().unwrap_or("it failed"));
    }));
    let running = tokio::select! {
        running = play() => running,
        () = stopped() => return ExitCode::from(130),
    };
    let Some(mut running) = running else { return ExitCode::FAILURE };
    if setting("ONCE").is_none_or(|once| once == "0") {
        println!("\n{}\n\nPress Ctrl-C to stop.", running.invitation);
        tokio::select! {
            () = ended(&mut running.envoys) => return ExitCode::FAILURE,
            () = stopped() => {}
        }
    }
    ExitCode::SUCCESS
}

/// Returns `None` if an expectation was not met.
async fn play() -> Option<Running> {
    if let Some(upstream) = setting("UPSTREAM") {
        return Some(in_front_of(&upstream).await);
    }
    match std::env::args().nth(1).as_deref() {
        Some("redis") => on_redis().await,
        Some("cluster") => on_redis_cluster().await,
        _ => on_the_embedded_store().await,
    }
}

/// An environment variable that is set and not empty.
fn setting(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Waits for a termination signal.
async fn stopped() {
    let [mut interrupt, mut terminate, mut hangup] =
        [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()]
            .map(|kind| signal(kind).expect("a signal handler"));
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
}

/// Waits until an Envoy exits.
async fn ended(envoys: &mut [Envoy]) {
    while envoys.iter_mut().all(Envoy::is_running) {
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Starts Envoy on its default ports if they are free: `PORT` or 10000, and 9901 for admin.
async fn start_envoy(bootstrap: serde_json::Value) -> Envoy {
    let usual = |port| {
        if Port::is_free(port) {
            return port;
        }
        println!("Port {port} is in use, so Envoy takes another one.");
        0
    };
    let port = setting("PORT").map(|port| port.parse().unwrap_or_else(|_| panic!("PORT={port}: not a port")));
    let builder = Envoy::shipped(bootstrap).workers(embedded::WORKERS);
    builder.ports(port.unwrap_or_else(|| usual(10_000)), usual(9901)).start().await
}

async fn in_front_of(upstream: &str) -> Running {
    let address = upstream.trim_start_matches("http://").trim_end_matches('/');
    let addresses = address.to_socket_addrs();
    let addresses =
        addresses.unwrap_or_else(|error| panic!("UPSTREAM={upstream}: {error}; expected HOST:PORT"));
    let is_up = |addr: &SocketAddr| TcpStream::connect_timeout(addr, Duration::from_secs(2)).is_ok();
    let service = addresses.into_iter().find(is_up);
    let service = service.unwrap_or_else(|| panic!("UPSTREAM={upstream}: nothing listens there"));
    let envoy = start_envoy(shipped("envoy/embedded.yaml", &[("payments", &[service])])).await;
    let url = format!("http://{}", envoy.addr());
    println!("Envoy with the filter listens on {url} and forwards to {upstream}.");
    let curl = format!("  curl -i {url}/ -H 'Idempotency-Key: first-try' -H 'x-account-id: me' -d '{{}}'");
    let invitation = format!(
        "Your service executes this request:\n\n{curl}\n\n\
         The same request again gets the stored response, with the header idempotent-replayed: true:\n\n{curl}\n\n\
         Use the path and the body of a POST or PATCH of your service. Requests without an Idempotency-Key or an\n\
         x-account-id are refused; envoy/embedded.yaml has the rules."
    );
    Running { envoys: vec![envoy], invitation, _others: Box::new(()) }
}

async fn on_the_embedded_store() -> Option<Running> {
    let service = Service::start();
    let bootstrap = shipped("envoy/detached.yaml", &[("payments", &[service.origin().addr()])]);
    let envoy = start_envoy(bootstrap).await;
    let (url, admin) = (format!("http://{}", envoy.addr()), format!("http://{}", envoy.admin_addr()));
    println!("Envoy             {url}  (admin: {admin})");
    println!("payments service  http://{}", service.origin().addr());
    println!("configuration     envoy/detached.yaml");
    let log = envoy.log();
    let mut story = Story::new(service, vec![envoy]);
    embedded::tell(&mut story).await;
    let mut lines = vec!["Envoy is still running. Try it yourself, and run each line twice:\n".to_owned()];
    for (path, key) in [
        ("/payments", "my-first"),
        ("/payments/slow?ms=5000", "my-slow"),
        ("/detached/payments/slow?ms=5000", "my-detached"),
        ("/payments/flaky", "my-flaky"),
        ("/payments/charge-then-fail", "my-failing"),
        ("/atomic/payments", "my-atomic"),
    ] {
        let headers = format!("-H 'Idempotency-Key: {key}' -H 'x-account-id: me'");
        lines.push(format!("  curl -i '{url}{path}' {headers} -d '{{\"amount\":500}}'"));
    }
    lines.push(format!("\n  curl '{url}/runs'    how often the service ran for each key"));
    lines.push(format!("  curl '{admin}/stats?filter=wasmcustom'    what the filter counted"));
    lines.push(format!("  tail -f '{}'    the log of Envoy with its access log", log.display()));
    conclude(story, lines.join("\n"), ()).await
}

async fn on_redis() -> Option<Running> {
    let service = Service::start();
    // Redis syncs each write before acknowledging it.
    let mut redis = Redis::start_with(&["--appendonly", "yes", "--appendfsync", "always"]).await;
    let start = async || {
        let (service, redis) = ([service.origin().addr()], [redis.addr()]);
        let mut bootstrap = shipped("envoy/redis.yaml", &[("payments", &service), ("redis", &redis)]);
        let lease = format!("\"lock_ttl\": \"{}s\"", redis::LOCK_TTL.as_secs());
        replace_text(&mut bootstrap, "\"lock_ttl\": \"60s\"", &lease);
        Envoy::shipped(bootstrap).workers(2).start().await
    };
    let envoys = [start().await, start().await];
    let mut story = introduce(service, envoys);
    println!("Redis             {}  (with appendfsync always)", redis.addr());
    println!("configuration     envoy/redis.yaml, with a lock_ttl of {} s", redis::LOCK_TTL.as_secs());
    redis::tell(&mut story, &mut redis).await;
    let inspect = format!("redis-cli -p {} KEYS 'idem:*'", redis.addr().port());
    let invitation = invitation(&story.envoys, &inspect);
    conclude(story, invitation, redis).await
}

async fn on_redis_cluster() -> Option<Running> {
    let service = Service::start();
    let mut cluster = RedisCluster::start(&[]).await;
    let nodes = cluster.addrs();
    let start = async || {
        let service = [service.origin().addr()];
        let bootstrap =
            shipped("envoy/redis-cluster.yaml", &[("payments", &service), ("redis", &nodes[..SHARDS])]);
        Envoy::shipped(bootstrap).workers(2).start().await
    };
    let envoys = [start().await, start().await];
    let mut story = introduce(service, envoys);
    println!("Redis Cluster     primaries {:?}, replicas {:?}", &nodes[..SHARDS], &nodes[SHARDS..]);
    println!("configuration     envoy/redis-cluster.yaml");
    cluster::tell(&mut story, &mut cluster).await;
    let inspect = format!("redis-cli -p {} CLUSTER NODES", nodes[1].port());
    let invitation = invitation(&story.envoys, &inspect);
    conclude(story, invitation, cluster).await
}

fn introduce(service: Service, envoys: [Envoy; 2]) -> Story {
    for (via, envoy) in envoys.iter().enumerate() {
        println!("Envoy {}           http://{}", name(via), envoy.addr());
    }
    println!("payments service  http://{}", service.origin().addr());
    Story::new(service, envoys.into())
}

fn invitation(envoys: &[Envoy], inspect: &str) -> String {
    let headers = "-H 'Host: payments.example' -H 'Idempotency-Key: mine' -H 'x-account-id: me'";
    let curls = envoys
        .iter()
        .map(|envoy| format!("  curl -i http://{}/payments {headers} -d '{{}}'\n", envoy.addr()));
    format!(
        "Everything is still running. Try it yourself; the host is part of a request's fingerprint:\n\n{}  {inspect}",
        curls.collect::<String>()
    )
}

/// Returns `None` if an expectation was not met.
async fn conclude(story: Story, invitation: String, store: impl std::any::Any) -> Option<Running> {
    let met = story.conclude().await;
    let Story { service, envoys, .. } = story;
    met.then(|| Running { envoys, invitation, _others: Box::new((service, store)) })
}
