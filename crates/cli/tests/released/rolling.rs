//! `run --scope authorization` is upgraded and rolled back while clients pay with random keys, so
//! that only today's instances write marks.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;

use testkit::cli::url;
use testkit::credentials::{assert_other_credential, with_token};
use testkit::scratch::Scratch;
use testkit::*;

use crate::PEER;
use crate::build::Build;
use crate::upgrade::{command_in, listening_run};

const CLIENTS: usize = 8;
/// So many payments are made after each start and each stop.
const PAYMENTS_PER_STEP: usize = 80;

/// The instances behind a load balancer, and the payments that went through them.
#[derive(Default)]
struct Fleet {
    live: RefCell<Vec<SocketAddr>>,
    turn: Cell<usize>,
    paid: RefCell<Vec<(String, Request)>>,
    is_over: Cell<bool>,
}

impl Fleet {
    /// Sends each attempt to the next instance, until one gives a final answer.
    async fn ask(&self, request: &Request) -> Response {
        poll_until(START_PATIENCE, "a final answer", async || {
            let turn = self.turn.replace(self.turn.get() + 1);
            let addr = *self.live.borrow().iter().cycle().nth(turn % 2)?;
            let response = send_once(addr, Protocol::Http1, request).await.ok()?;
            (!matches!(response.status, 409 | 503)).then_some(response)
        })
        .await
    }

    /// Each payment races with its own duplicate.
    async fn keep_paying(&self) {
        while !self.is_over.get() {
            let (key, payment) = new_payment("/pay");
            let payment = with_token(&payment, "first");

            let (one, other) = tokio::join!(self.ask(&payment), self.ask(&payment));
            assert_eq!((one.status, other.status), (200, 200));
            self.paid.borrow_mut().push((key, payment));
        }
    }

    async fn wait_for_payments(&self) {
        let goal = self.paid.borrow().len() + PAYMENTS_PER_STEP;
        eventually("more payments", async || self.paid.borrow().len() >= goal).await;
    }

    async fn add(&self, (process, addr): (Process, SocketAddr)) -> Process {
        self.live.borrow_mut().push(addr);
        self.wait_for_payments().await;
        process
    }

    /// Stops the oldest instance, with the requests that it has.
    async fn remove(&self, mut process: Process) {
        self.live.borrow_mut().remove(0);
        process.terminate();
        poll_until(START_PATIENCE, "the end of run", async || process.exited()).await;
    }
}

/// `is_shared` says that two instances can use the store at once.
async fn assert_upgrade_and_rollback_hold(store: &str, is_shared: bool) {
    let (folder, service, fleet) = (Scratch::new(), FakeService::start().await, Fleet::default());
    let upstream = url(&service);
    let flags =
        format!("--upstream {upstream} --listen 127.0.0.1:0 --scope authorization --store {store}");
    let start = async |build| {
        fleet
            .add(listening_run(folder.path(), build, &flags).await)
            .await
    };
    let replace = async |old, build| {
        if !is_shared {
            fleet.remove(old).await;
            return start(build).await;
        }
        let new = start(build).await;
        fleet.remove(old).await;
        fleet.wait_for_payments().await;
        new
    };

    let (refreshed_key, refreshed) = new_payment("/pay");
    let rollout = async {
        let upgraded = replace(start(PEER).await, Build::Today).await;
        assert!(fleet.ask(&with_token(&refreshed, "old")).await.ran());
        assert_other_credential(&fleet.ask(&with_token(&refreshed, "new")).await, 200);

        let rolled_back = replace(upgraded, PEER).await;
        fleet.is_over.set(true);
        rolled_back
    };
    let (_rolled_back, _) = tokio::join!(
        rollout,
        all_at_once((0..CLIENTS).map(|_| fleet.keep_paying()))
    );

    let mut paid = fleet.paid.take();
    paid.push((refreshed_key, with_token(&refreshed, "old")));
    for (key, payment) in &paid {
        let retry = fleet.ask(payment).await;
        assert_eq!((retry.status, service.executions_of(key)), (200, 1));
    }

    // The release's own command sees those records, and takes no mark for one.
    let list = |flags: &str| {
        let line = format!("list --json --store {store} {flags}");
        process::run(&mut command_in(folder.path(), PEER, &line))
            .lines()
            .count()
    };
    assert_eq!(
        (
            list("--state completed"),
            list("--state failed,abandoned,in-flight,unreadable")
        ),
        (paid.len(), 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn on_redis_nothing_runs_twice_and_nothing_is_blocked() {
    let redis = Redis::start().await;
    assert_upgrade_and_rollback_hold(&redis.blocking().url(), true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_sqlite_nothing_runs_twice_and_nothing_is_blocked() {
    assert_upgrade_and_rollback_hold("records.db", false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_nothing_runs_twice_and_nothing_is_blocked() {
    let server = tokio::task::spawn_blocking(Postgres::start).await.unwrap();
    assert_upgrade_and_rollback_hold(&server.url(), true).await;
}
