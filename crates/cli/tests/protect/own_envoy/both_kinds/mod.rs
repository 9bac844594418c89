//! What `run` does alike with the section `envoy` and with flags.

mod login;
mod signals;
mod start;
mod stop;
mod template;

use std::process::Command;
use std::time::Duration;

use testkit::{
    Client, PATIENCE, Pending, Process, Protocol, Redis, Request, START_PATIENCE, poll_until,
};

use super::{Shop, wait_for_output};

#[derive(Debug, Clone, Copy)]
enum Kind {
    OwnEnvoy,
    Flags,
}

const KINDS: [Kind; 2] = [Kind::OwnEnvoy, Kind::Flags];
/// The signals that never stop `run`.
const HARMLESS_SIGNALS: [i32; 4] = [libc::SIGHUP, libc::SIGUSR1, libc::SIGUSR2, libc::SIGPIPE];

impl Kind {
    fn arguments(self, shop: &Shop, redis: &Redis) -> Vec<String> {
        match self {
            Self::OwnEnvoy => Vec::new(),
            Self::Flags => vec![
                format!("--upstream=http://{}", shop.service.addr()),
                format!("--listen={}", shop.ingress.addr()),
                format!("--store={}", redis.blocking().url()),
                format!("--admin={}", shop.admin.addr()),
                "--scope=shared".to_owned(),
            ],
        }
    }

    fn command(self, shop: &Shop, redis: &Redis) -> Command {
        let mut command = shop.command(&[]);
        command.args(self.arguments(shop, redis));
        command
    }

    fn is_ready(self, run: &Process) -> bool {
        run.output().contains(match self {
            Self::OwnEnvoy => "ready: ",
            Self::Flags => "listening on ",
        })
    }

    /// How a stop says that it waits for one payment.
    const fn one_execution(self) -> &'static str {
        match self {
            Self::OwnEnvoy => "1 running execution",
            Self::Flags => "waiting for 1 execution",
        }
    }

    async fn start(self, shop: &Shop, redis: &Redis) -> Process {
        self.ready(shop.spawn(self.command(shop, redis))).await
    }

    async fn ready(self, mut run: Process) -> Process {
        poll_until(START_PATIENCE, "`run` is ready", async || {
            assert!(run.exited().is_none(), "{self:?}: {}", run.output());
            self.is_ready(&run).then_some(())
        })
        .await;
        run
    }
}

/// Replaces the section `envoy` with the section `run`, for the same addresses.
fn switch_to_generated_envoy(shop: &Shop, store: &str) {
    let settings = shop.folder.text("idempotency.yaml");
    let (_, rules) = settings.split_once("rules:").unwrap();
    let upstream = shop.service.addr();
    let listen = shop.ingress.addr();

    let run =
        format!("run: {{ upstream: 'http://{upstream}', listen: '{listen}', store: '{store}' }}");
    shop.folder
        .0
        .put("idempotency.yaml", &format!("{run}\nrules:{rules}"));
}

/// Runs a test for both kinds at once, because most of its time is waiting.
async fn for_both(test: impl AsyncFn(Kind)) {
    tokio::join!(test(Kind::OwnEnvoy), test(Kind::Flags));
}

/// Fails if `run` ends within this time. It gets these signals meanwhile, in turn.
async fn assert_goes_on(run: &mut Process, time: Duration, signals: &[i32]) {
    let start = tokio::time::Instant::now();
    let mut ticks = tokio::time::interval(Duration::from_millis(150));
    let mut signals = signals.iter().cycle();

    while start.elapsed() < time {
        assert!(run.exited().is_none(), "{}", run.output());
        if let Some(signal) = signals.next() {
            run.signal(*signal);
        }
        ticks.tick().await;
    }
    assert!(run.exited().is_none(), "{}", run.output());
}

async fn new_shop() -> (Shop, Redis) {
    let redis = Redis::start().await;
    (Shop::on_redis(&redis.blocking().url()).await, redis)
}

fn held_payment() -> Request {
    Request::post("/payments/held").key("held").body("amount=1")
}

async fn begin(shop: &Shop, request: &Request) -> Pending {
    let client = Client::connect(shop.ingress.addr(), Protocol::Http1).await;
    client.start(request).await.unwrap()
}

/// Sends SIGTERM during a payment that the service holds, and returns once `run` is stopping.
async fn stop_during_payment(shop: &Shop, run: &Process) -> Pending {
    shop.pay("first").await;
    let pending = begin(shop, &held_payment()).await;
    shop.service.wait_executions_of("held", 1, PATIENCE).await;

    run.signal(libc::SIGTERM);
    wait_for_output(run, "stopping").await;
    pending
}
