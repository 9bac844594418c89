//! An upgrade from the newest release and a rollback run nothing twice on a durable store.
//!
//! The steps are those of docs/operate/upgrade.md. Under each version, one payment completes, one
//! fails, and one is cut off by a kill of the proxy. Each later version gets the retries of them all.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use testkit::cli::url;
use testkit::files::{read, sample_bootstrap};
use testkit::manifests::edit;
use testkit::scratch::Scratch;
use testkit::*;

use crate::PEER;
use crate::build::{Build, prepared, start_linked};

const H1: Protocol = Protocol::Http1;
const FAILING_PATH: &str = "/payments/fail";
/// The flags of `run` can't shorten a lease, which lasts a minute.
const LEASE_PATIENCE: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Released,
    Upgraded,
    RolledBack,
}

impl Stage {
    const fn build(self) -> Build {
        match self {
            Self::Released | Self::RolledBack => PEER,
            Self::Upgraded => Build::Today,
        }
    }
}

enum Proxy {
    Envoy(Box<Envoy>),
    /// `idempotency run`, and the address of its Envoy.
    Run(Process, SocketAddr),
}

impl Proxy {
    fn addr(&self) -> SocketAddr {
        match self {
            Self::Envoy(envoy) => envoy.addr(),
            Self::Run(_, addr) => *addr,
        }
    }

    async fn kill(mut self) {
        let addr = self.addr();
        match &mut self {
            Self::Envoy(envoy) => envoy.kill9(),
            Self::Run(process, _) => assert_eq!(process.kill(), None),
        }

        eventually("Envoy has ended", async || {
            TcpStream::connect(addr).is_err()
        })
        .await;
    }
}

/// The payments that have reached a service, each with the status that its retries must get.
struct Payments<'a> {
    service: &'a FakeService,
    sent: Vec<(Request, u16)>,
}

impl<'a> Payments<'a> {
    fn to(service: &'a FakeService) -> Self {
        service.respond(FAILING_PATH, Reply::status(500));

        Self {
            service,
            sent: Vec::new(),
        }
    }

    /// Leaves a completed record, a failed one, and an abandoned claim.
    async fn send_and_kill(&mut self, proxy: Proxy) {
        let addr = proxy.addr();
        for (path, first_status, retry_status) in
            [("/payments", 200, 200), (FAILING_PATH, 500, 424)]
        {
            let (_, payment) = new_payment(path);
            assert_eq!(decided(addr, &payment).await.status, first_status);
            // The retry shows that the result has been stored.
            assert_eq!(decided(addr, &payment).await.status, retry_status);
            self.sent.push((payment, retry_status));
        }

        let (path, barrier) = (format!("/payments/{}", unique_key()), Barrier::new());
        self.service.on(&path, Behaviour::first_waits(&barrier));
        let (_, payment) = new_payment(&path);
        let client = Client::connect(addr, H1).await;
        let _pending = client.start(&payment).await.unwrap();
        barrier.wait_arrived(1, PATIENCE).await;

        proxy.kill().await;
        self.sent.push((payment, 424));
    }

    /// Leaves the completed record of a PUT.
    async fn send_put(&mut self, proxy: &Proxy) {
        let put = new_payment("/payments/1").1.method("PUT");
        let first = decided(proxy.addr(), &put).await;

        assert!(decided(proxy.addr(), &put).await.replays(&first));
        self.sent.push((put, 200));
    }

    async fn assert_none_runs_again(&self, proxy: &Proxy) {
        for (payment, status) in &self.sent {
            let retry = decided(proxy.addr(), payment).await;
            let key = payment.value("idempotency-key").unwrap();

            assert_eq!(
                (retry.status, self.service.executions_of(key)),
                (*status, 1),
                "{}: {retry:?}",
                payment.path
            );
        }
    }
}

/// Sends a payment until neither a running lease nor a store that is starting holds it up.
async fn decided(addr: SocketAddr, payment: &Request) -> Response {
    poll_until(LEASE_PATIENCE, "a final answer", async || {
        let response = send_once(addr, H1, payment).await.ok()?;
        (!matches!(response.status, 409 | 503)).then_some(response)
    })
    .await
}

async fn assert_nothing_runs_twice(service: &FakeService, start: impl AsyncFn(Stage) -> Proxy) {
    let mut payments = Payments::to(service);
    for stage in [Stage::Released, Stage::Upgraded] {
        payments.send_and_kill(start(stage).await).await;
    }

    for stage in [Stage::Upgraded, Stage::RolledBack] {
        let proxy = start(stage).await;
        payments.assert_none_runs_again(&proxy).await;
        proxy.kill().await;
    }
}

/// Starts the release's `envoy/redis.yaml` with a rule that leaves `on_abandoned` and `failed_ttl` to
/// their defaults.
async fn start_own_file(stage: Stage, redis: &Redis, service: &FakeService) -> Proxy {
    let rule = json!({"lock_ttl": "5s", "record_ttl": "72h"});

    let bootstrap = PEER.bootstrap("envoy/redis.yaml", stage.build(), service);
    let envoy = start_linked(bootstrap, &plugin_with(rule), Pace::STEADY, redis.addr()).await;
    Proxy::Envoy(Box::new(envoy))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_written_by_hand_runs_nothing_twice() {
    let (redis, service) = tokio::join!(Redis::start(), FakeService::start());

    let start = async |stage| start_own_file(stage, &redis, &service).await;
    assert_nothing_runs_twice(&service, start).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_stays_blocked_as_long_as_a_response_is_kept() {
    for stage in [Stage::Upgraded, Stage::RolledBack] {
        let (redis, service) = tokio::join!(Redis::start(), FakeService::start());
        service.respond(FAILING_PATH, Reply::status(500));
        let proxy = start_own_file(stage, &redis, &service).await;

        let (key, payment) = new_payment(FAILING_PATH);
        for status in [500, 424] {
            assert_eq!(decided(proxy.addr(), &payment).await.status, status);
        }
        assert_eq!(service.executions_of(&key), 1);

        let record = redis.ask(&["KEYS", "idem:[0-9a-f]*"]).await;
        let seconds = redis.ask(&["TTL", record.trim()]).await;
        let hours = seconds.trim().parse::<f64>().unwrap() / 3600.0;
        assert_eq!(hours.round(), 72.0, "{:?}", stage.build());
    }
}

/// A build's command, which keeps all its files in `folder`.
pub fn command_in(folder: &Path, build: Build, line: &str) -> Command {
    let mut command = prepared(build, folder, line);
    command
        .env("ENVOY_PATH", envoy::binary())
        .env(process::STATE_HOME, folder)
        .env("TMPDIR", folder);
    command
}

/// The flags that `run` requires.
fn required_flags(service: &FakeService) -> String {
    format!(
        "--upstream {} --listen 127.0.0.1:0 --scope header:x-account-id",
        url(service)
    )
}

async fn start_run(folder: &Path, build: Build, flags: &str) -> Proxy {
    let (process, addr) = listening_run(folder, build, flags).await;
    Proxy::Run(process, addr)
}

/// Starts a build's `run`, and returns it with the address of its Envoy.
pub async fn listening_run(folder: &Path, build: Build, flags: &str) -> (Process, SocketAddr) {
    let line = format!("run --json {flags}");
    let process = Process::start(command_in(folder, build, &line), folder.join(unique_key()));

    let listening = poll_until(START_PATIENCE, "the command listens", async || {
        process.events("listening").pop()
    })
    .await;
    let addr = listening["url"].as_str().unwrap()["http://".len()..].parse();
    (process, addr.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn run_with_flags_and_a_store_runs_nothing_twice() {
    let (folder, service) = (Scratch::new(), FakeService::start().await);

    let flags = format!("{} --store records.db", required_flags(&service));

    let start = async |stage: Stage| start_run(folder.path(), stage.build(), &flags).await;
    assert_nothing_runs_twice(&service, start).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_finds_the_records_in_the_file_that_run_has_chosen() {
    let (folder, service) = (Scratch::new(), FakeService::start().await);
    let mut payments = Payments::to(&service);
    let flags = required_flags(&service);
    let today = start_run(folder.path(), Build::Today, &flags).await;
    payments.send_put(&today).await;
    payments.send_and_kill(today).await;

    let rolled_back = start_run(folder.path(), PEER, &flags).await;
    payments.send_put(&rolled_back).await;
    payments.assert_none_runs_again(&rolled_back).await;
}

/// The files of the guide for one's own Envoy.
struct Guide {
    folder: Scratch,
    ingress: Port,
    service: FakeService,
}

impl Guide {
    /// Runs this build's `init`, and shortens the lease.
    async fn init(build: Build, store: &str, store_service: Option<&Port>) -> Self {
        let (ingress, service) = (Port::new(), FakeService::start().await);
        let port = |number: u16| format!("port_value: {number} ");
        let source = edit(&sample_bootstrap(), &port(10000), &port(ingress.number()));
        let source = edit(&source, &port(3000), &port(service.addr().port()));
        let folder = Scratch::with_files(&[("envoy.yaml", &source)]);

        let init = format!(
            "init --envoy envoy.yaml --scope header:x-account-id --path /payments --store {store}"
        );
        process::run(&mut command_in(folder.path(), build, &init));

        let guide = Self {
            folder,
            ingress,
            service,
        };
        if let Some(port) = store_service {
            guide.edit("127.0.0.1:9000", &port.addr().to_string());
        }
        guide.edit("\ndefaults:\n", "\ndefaults:\n  lock_ttl: 10s\n");
        guide
    }

    fn settings(&self) -> String {
        read(self.folder.path().join("idempotency.yaml"))
    }

    fn edit(&self, from: &str, to: &str) {
        self.folder
            .put("idempotency.yaml", &edit(&self.settings(), from, to));
    }

    fn protect(&self, build: Build) {
        process::run(&mut command_in(self.folder.path(), build, "protect"));
    }

    async fn protect_and_run(&self, build: Build) -> Proxy {
        self.protect(build);

        let folder = self.folder.path();
        let run = command_in(folder, build, "run -- --concurrency 1");
        let mut run = Process::start(run, folder.join(unique_key()));
        poll_until(START_PATIENCE, "Envoy is ready", async || {
            assert!(run.exited().is_none(), "{}", run.output());
            run.output().contains("ready: ").then_some(())
        })
        .await;
        Proxy::Run(run, self.ingress.addr())
    }
}

/// Follows the release's guide for one's own Envoy. After that, each version only runs its own
/// `protect` and `run` on those files.
async fn assert_the_guides_files_run_nothing_twice(store: &str, store_service: Option<&Port>) {
    let guide = Guide::init(PEER, store, store_service).await;

    let start = async |stage: Stage| guide.protect_and_run(stage.build()).await;
    assert_nothing_runs_twice(&guide.service, start).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guides_files_run_nothing_twice_on_redis() {
    let redis = Redis::start_with(&["--appendonly", "yes", "--appendfsync", "always"]).await;

    assert_the_guides_files_run_nothing_twice(&redis.blocking().url(), None).await;
}

mod postgres {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_guides_files_run_nothing_twice() {
        let server = Postgres::start();

        assert_the_guides_files_run_nothing_twice(&server.url(), Some(&Port::new())).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_files_of_todays_init_can_be_rolled_back() {
        let (server, store_service) = (Postgres::start(), Port::new());
        let guide = Guide::init(Build::Today, &server.url(), Some(&store_service)).await;
        let mut payments = Payments::to(&guide.service);
        let today = guide.protect_and_run(Build::Today).await;
        payments.send_put(&today).await;
        payments.send_and_kill(today).await;

        let rolled_back = guide.protect_and_run(PEER).await;
        payments.assert_none_runs_again(&rolled_back).await;
    }
}
