//! `make demo`: a real Envoy with the filter in front of a demo payments service. Every response
//! and execution count is checked; the exit status is 1 if one differs. `make run
//! UPSTREAM=HOST:PORT` puts the filter in front of a service of the user's. `make console` shows
//! the console.
#![allow(
    clippy::disallowed_names,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "a program that runs in real time and ends at the first failure"
)]

mod command;
mod console;
mod page;
mod proxy;
mod running;
mod service;
mod settle;
mod single;
mod story;

use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;
use std::time::Duration;

use testkit::{Envoy, Port, Redis, native, shipped};
use tokio::signal::unix::{SignalKind, signal};

use command::Started;
use proxy::Proxy;
use running::{Envoys, Running, ended};
use service::Service;
use story::Story;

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
    let Some(mut running) = running else {
        return ExitCode::FAILURE;
    };

    if !is_once() {
        println!("\n{}\n\nPress Ctrl-C to stop.", running.invitation);
        tokio::select! {
            () = ended(&mut running.envoys) => return ExitCode::FAILURE,
            () = &mut running.meanwhile => {}
            () = stopped() => {}
        }
    }
    ExitCode::SUCCESS
}

/// Returns `None` if an expectation was not met.
async fn play() -> Option<Running> {
    if let Some(upstream) = setting("UPSTREAM") {
        let is_native = native::is_asked_for(0);
        return Some(if is_native {
            natively_in_front_of(&upstream).await
        } else {
            in_front_of(&upstream).await
        });
    }
    match std::env::args().nth(1).as_deref() {
        Some("console") => with_the_console().await,
        _ => on_one_envoy().await,
    }
}

/// An environment variable that is set and not empty.
fn setting(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn is_once() -> bool {
    setting("ONCE").is_some_and(|once| once != "0")
}

/// Waits for a termination signal.
async fn stopped() {
    let [mut interrupt, mut terminate, mut hangup] = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ]
    .map(|kind| signal(kind).expect("a signal handler"));
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
}

/// Where Envoy listens and has its admin port: `PORT` or 10000, and 9901, if these are free.
fn addresses() -> [SocketAddr; 2] {
    let usual = |port| {
        if Port::is_free(port) {
            return port;
        }
        println!("Port {port} is in use, so Envoy takes another one.");
        0
    };

    let port = setting("PORT").map(|port| {
        port.parse()
            .unwrap_or_else(|_| panic!("PORT={port}: not a port"))
    });
    // Both are reserved at once, so they differ.
    [port.unwrap_or_else(|| usual(10_000)), usual(9901)]
        .map(Port::at)
        .map(|port| port.addr())
}

async fn start_native(file: &str, service: SocketAddr) -> Envoy {
    let [listen, admin] = addresses();
    let builder = Envoy::shipped(shipped(file, &[("payments", &[service])]));
    // Several workers, so that duplicates race across them.
    builder
        .workers(4)
        .ports(listen.port(), admin.port())
        .start()
        .await
}

fn listener_at(upstream: &str) -> SocketAddr {
    let address = upstream.trim_start_matches("http://").trim_end_matches('/');
    let addresses = address.to_socket_addrs();
    let addresses = addresses
        .unwrap_or_else(|error| panic!("UPSTREAM={upstream}: {error}; expected HOST:PORT"));
    let is_up =
        |addr: &SocketAddr| TcpStream::connect_timeout(addr, Duration::from_secs(2)).is_ok();
    let service = addresses.into_iter().find(is_up);
    service.unwrap_or_else(|| panic!("UPSTREAM={upstream}: nothing listens there"))
}

/// Becomes `idempotency run`, unless that has to be stopped again.
async fn in_front_of(upstream: &str) -> Running {
    let service = listener_at(upstream);
    let addresses = addresses();
    let mut command = command::in_front_of(&format!("http://{service}"), addresses);
    command.args(["--scope", "header:x-account-id"]);

    if !is_once() {
        if ["IDEMPOTENCY_STORE_URL", "IDEMPOTENCY_REDIS_URL"]
            .into_iter()
            .all(|name| setting(name).is_none())
        {
            // A file for each service, so that none gets the replays of another.
            command
                .arg("--store")
                .arg(format!("records-{}-{}.db", service.ip(), service.port()).replace(':', "_"));
        }
        let error = command.exec();
        panic!("`idempotency run`: {error}");
    }

    let started = Started::start(command, addresses).await;
    print!("{}", started.proxy.log_text());
    Running::new(Envoys::OfTheCommand(Box::new(started)), String::new(), ())
}

async fn natively_in_front_of(upstream: &str) -> Running {
    let envoy = start_native("envoy/embedded.yaml", listener_at(upstream)).await;
    let url = format!("http://{}", envoy.addr());
    println!("Envoy with the filter listens on {url} and forwards to {upstream}.");

    let curl =
        format!("  curl -i {url}/ -H 'Idempotency-Key: first-try' -H 'x-account-id: me' -d '{{}}'");
    let invitation = format!(
        "Your service executes this request:\n\n{curl}\n\n\
         The same request again gets the stored response, with the header idempotent-replayed: true:\n\n{curl}\n\n\
         Use the path and the body of a POST or PATCH of your service. Requests without an Idempotency-Key or an\n\
         x-account-id are refused; envoy/embedded.yaml has the rules."
    );
    Running::new(Envoys::Own(vec![envoy]), invitation, ())
}

async fn on_one_envoy() -> Option<Running> {
    let service = Service::start();
    let file = "envoy/detached.yaml";
    let upstream = service.fake_service().addr();
    let mut envoys = if native::is_asked_for(0) {
        Envoys::Own(vec![start_native(file, upstream).await])
    } else {
        Envoys::OfTheCommand(Box::new(
            Started::with_rules_of(file, &service, addresses()).await,
        ))
    };
    let envoy = envoys.proxies().remove(0);

    let url = format!("http://{}", envoy.addr);
    let admin = format!("http://{}", envoy.admin);
    println!("Envoy             {url}  (admin: {admin})");
    println!("payments service  http://{upstream}");
    let settles = matches!(envoys, Envoys::OfTheCommand(_));
    println!(
        "rules             those of {file}{}",
        if settles {
            ", and one with labels for /settled/"
        } else {
            ""
        }
    );

    let mut story = Story::new(service, envoy.clone());
    single::tell(&mut story, &mut envoys).await;

    let mut lines =
        vec!["Envoy is still running. Try it yourself, and run each line twice:\n".to_owned()];
    let settled = [
        ("/settled/payments/slow?ms=3000", "my-late"),
        ("/settled/payments/charge-then-fail", "my-settled"),
    ];
    let tries = [
        ("/payments", "my-first"),
        ("/payments/slow?ms=5000", "my-slow"),
        ("/streams/payments/slow?ms=5000", "my-inline"),
        ("/payments/flaky", "my-flaky"),
        ("/payments/charge-then-fail", "my-failing"),
        ("/atomic/payments", "my-atomic"),
    ];

    for (path, key) in tries
        .into_iter()
        .chain(settled.into_iter().filter(|_| settles))
    {
        let headers = format!("-H 'Idempotency-Key: {key}' -H 'x-account-id: me'");
        lines.push(format!(
            "  curl -i '{url}{path}' {headers} -d '{{\"amount\":500}}'"
        ));
    }

    lines.push(format!(
        "\n  curl '{url}/runs'    how often the service ran for each key"
    ));
    lines.push(format!(
        "  curl '{admin}/stats?filter=wasmcustom'    what the filter counted"
    ));
    lines.push(format!(
        "  tail -f '{}'    a line for each request",
        envoy.log.display()
    ));

    conclude(story, envoys, lines.join("\n"), ()).await
}

async fn with_the_console() -> Option<Running> {
    let service = Service::start();
    let redis = Redis::start().await;
    let clusters = [
        ("payments", &[service.fake_service().addr()][..]),
        ("redis", &[redis.addr()]),
    ];
    let envoys = vec![
        Envoy::shipped(shipped(console::CONFIGURATION, &clusters))
            .start()
            .await,
    ];

    let envoy = Proxy::from(&envoys[0]);
    println!("Envoy             http://{}", envoy.addr);
    println!("payments service  http://{}", service.fake_service().addr());
    let mut story = Story::new(service, envoy.clone());
    println!(
        "Redis             {}\nconfiguration     {}",
        redis.addr(),
        console::CONFIGURATION
    );

    let console = console::start(&redis, &envoy);
    let case = console::tell(&mut story).await;
    if is_once() {
        case.resolve(&mut story, &console).await;
    }

    let invitation = case.invitation(&envoy, &console);
    let mut running = conclude(story, Envoys::Own(envoys), invitation, redis).await?;
    running.meanwhile = Box::pin(console::trickle(envoy, console));
    Some(running)
}

/// Returns `None` if an expectation was not met.
async fn conclude(
    story: Story,
    envoys: Envoys,
    invitation: String,
    store: impl std::any::Any,
) -> Option<Running> {
    let met = story.conclude().await;
    met.then(|| Running::new(envoys, invitation, (story.service, store)))
}
