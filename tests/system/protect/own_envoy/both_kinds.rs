//! What `run` does alike with the section `envoy` and with flags.

use std::process::Command;
use std::time::Duration;

use testkit::{
    Client, PATIENCE, Pending, Process, Protocol, Redis, Request, START_PATIENCE, poll_until,
};

use super::{Shop, payment, stop, wait_for_output};

#[derive(Debug, Clone, Copy)]
enum Kind {
    OwnEnvoy,
    Flags,
}

const KINDS: [Kind; 2] = [Kind::OwnEnvoy, Kind::Flags];

impl Kind {
    fn arguments(self, shop: &Shop, redis: &Redis) -> Vec<String> {
        match self {
            Self::OwnEnvoy => Vec::new(),
            Self::Flags => vec![
                format!("--upstream=http://{}", shop.service.addr()),
                format!("--listen={}", shop.ingress.addr()),
                format!("--store={}", redis.blocking().url()),
                "--scope=shared".to_owned(),
            ],
        }
    }

    fn command(self, shop: &Shop, redis: &Redis) -> Command {
        let mut command = shop.command(&[]);
        command.args(self.arguments(shop, redis));
        command
    }

    async fn start(self, shop: &Shop, redis: &Redis) -> Process {
        let ready = match self {
            Self::OwnEnvoy => "ready: ",
            Self::Flags => "listening on ",
        };

        let mut run = shop.spawn(self.command(shop, redis));
        poll_until(START_PATIENCE, "`run` is ready", async || {
            assert!(run.exited().is_none(), "{self:?}: {}", run.output());
            run.output().contains(ready).then_some(())
        })
        .await;
        run
    }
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

/// Envoys share a port by default, so the other one would get a part of the payments.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_starts_beside_an_earlier_envoy_on_the_same_port() {
    for kind in KINDS {
        let (shop, redis) = new_shop().await;
        let earlier = tokio::net::TcpSocket::new_v4().unwrap();
        earlier.set_reuseaddr(true).unwrap();
        earlier.set_reuseport(true).unwrap();
        earlier.bind(shop.ingress.addr()).unwrap();
        let _earlier = earlier.listen(1).unwrap();

        let message = format!("{} is already in use", shop.ingress.addr());
        shop.assert_refused(kind.command(&shop, &redis), &message)
            .await;
    }
}

/// Compose sends one for each service that it replaces.
#[tokio::test(flavor = "multi_thread")]
async fn further_sigterms_cut_off_no_payment() {
    for kind in KINDS {
        let (shop, redis) = new_shop().await;
        let barrier = shop.service.hold("/payments/held");
        let mut run = kind.start(&shop, &redis).await;
        let _pending = stop_during_payment(&shop, &run).await;

        // They go on for longer than `run` takes a signal for a repetition of the first.
        let mut signals = tokio::time::interval(Duration::from_millis(300));
        for _ in 0..7 {
            signals.tick().await;
            assert!(run.exited().is_none(), "{kind:?}: {}", run.output());
            run.signal(libc::SIGTERM);
        }
        barrier.open();
        assert_eq!(run.exit_code().await, Some(0), "{kind:?}: {}", run.output());

        let run = kind.start(&shop, &redis).await;
        shop.pay("after").await;
        assert!(shop.ask(&held_payment()).await.is_replay(), "{kind:?}");
        assert_eq!(shop.service.executions_of("held"), 1);
        stop(run).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sigint_and_sigquit_end_a_drain_early() {
    for (kind, signal) in KINDS
        .into_iter()
        .flat_map(|kind| [(kind, libc::SIGINT), (kind, libc::SIGQUIT)])
    {
        let (shop, redis) = new_shop().await;
        let _barrier = shop.service.hold("/payments/held");
        let mut run = kind.start(&shop, &redis).await;
        let _pending = stop_during_payment(&shop, &run).await;

        poll_until(PATIENCE, "`run` ends", async || {
            run.signal(signal);
            run.exited()
        })
        .await;
        assert_eq!(run.exit_code().await, Some(1), "{kind:?}: {}", run.output());
        assert_eq!(shop.service.executions_of("held"), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_sighup_nor_sigusr1_stops_it() {
    for kind in KINDS {
        let (shop, redis) = new_shop().await;
        let run = kind.start(&shop, &redis).await;
        let first = shop.pay("order-1").await;

        let mut signals = tokio::time::interval(Duration::from_millis(150));
        for signal in [libc::SIGHUP, libc::SIGUSR1].repeat(3) {
            run.signal(signal);
            signals.tick().await;
            assert!(shop.ask(&payment("order-1")).await.replays(&first));
        }

        assert!(!run.output().contains("stopping"), "{}", run.output());
        assert_eq!(shop.service.executions_of("order-1"), 1);
        stop(run).await;
    }
}
