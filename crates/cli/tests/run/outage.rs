//! A restart goes on while the store is down, and is judged once the store is back.

use testkit::{Postgres, Process, Redis, eventually};

use super::refused_starts::{Gateway, payment, stop};

const FALLBACK: &str = "the settings that were enforced last";

enum Server {
    Redis(Redis),
    Postgres(Postgres),
}

impl Server {
    fn url(&self) -> String {
        match self {
            Self::Redis(redis) => redis.blocking().url(),
            Self::Postgres(postgres) => postgres.url(),
        }
    }

    fn kill(&mut self) {
        match self {
            Self::Redis(redis) => redis.kill(),
            Self::Postgres(postgres) => postgres.kill(),
        }
    }

    async fn restart(&mut self) {
        match self {
            Self::Redis(redis) => redis.restart().await,
            Self::Postgres(postgres) => postgres.restart(),
        }
    }
}

fn forget_copy(gateway: &Gateway) {
    let files = std::fs::read_dir(gateway.folder.path().join("state/idempotency/stores")).unwrap();
    let mut files = files.map(|file| file.unwrap().path());
    std::fs::remove_file(
        files
            .find(|file| file.extension().unwrap() == "json")
            .unwrap(),
    )
    .unwrap();
}

async fn assert_a_restart_is_judged_after_the_outage(mut server: Server) {
    let gateway = Gateway::new().await;
    let flags = |header: &str| format!("--scope header:{header} --store {}", server.url());
    let (old, new) = (flags("x-account-id"), flags("x-tenant"));
    let running = gateway.start(&old).await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    server.kill();
    // Nothing says that this address is right for another service.
    let other = Gateway::new().await;
    let mut first_start = Process::start(other.command(&old), other.folder.put("run.log", ""));
    assert_eq!(first_start.exit_code().await, Some(3));

    // This machine's copy tells at once. Without it, the note does once the store is back.
    for has_copy in [true, false] {
        let running = gateway.start(&new).await;
        assert_eq!(running.ask(&payment("first")).await.status, 503);
        if has_copy {
            running.wait_output(FALLBACK).await;
        }
        server.restart().await;
        running.wait_output(FALLBACK).await;
        eventually("a replay", async || {
            running.ask(&payment("first")).await.is_replay()
        })
        .await;
        stop(running).await;

        if has_copy {
            server.kill();
            forget_copy(&gateway);
        }
    }

    // The outage has accepted nothing.
    let running = gateway.start(&new).await;
    running.wait_output(FALLBACK).await;
    assert!(running.ask(&payment("first")).await.is_replay());
    assert_eq!(gateway.service.executions_of("first"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_is_judged_after_an_outage_of_redis() {
    let redis = Redis::start_with(&["--appendonly", "yes"]).await;
    assert_a_restart_is_judged_after_the_outage(Server::Redis(redis)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_is_judged_after_an_outage_of_postgres() {
    assert_a_restart_is_judged_after_the_outage(Server::Postgres(Postgres::start())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_no_reload_can_undo_ends_when_the_store_is_back() {
    let mut redis = Redis::start_with(&["--appendonly", "yes"]).await;
    let (gateway, store) = (Gateway::new().await, redis.blocking().url());
    let write = |prefix: &str| {
        let records = format!(
            "run: {{ store: '{store}' }}\nstore: {{ redis: {{ key_prefix: '{prefix}' }} }}"
        );
        gateway.folder.put(
            "idempotency.yaml",
            &format!("{records}\nrules: [{{ name: pay, scope: shared }}]"),
        );
    };
    write("idem:");
    let running = gateway.start("").await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    write("other:");
    redis.kill();
    forget_copy(&gateway);
    let mut running = gateway.start("").await;
    redis.restart().await;
    assert_eq!(running.exit_code().await, Some(1), "{}", running.output());

    let running = gateway.start("").await;
    assert!(running.ask(&payment("first")).await.is_replay());
    assert_eq!(gateway.service.executions_of("first"), 1);
}
