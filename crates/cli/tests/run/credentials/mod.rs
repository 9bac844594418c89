//! `run` with a token or a cookie as its scope: a retry with a new credential doesn't run again.

mod operators;
mod software;

use testkit::cli::{Running, url};
use testkit::credentials::{Credentials, assert_other_credential, with_token};
use testkit::scratch::Scratch;
use testkit::{FakeService, Postgres, Redis, new_payment};

async fn start_on(store: &str, service: &FakeService) -> Running {
    Running::start(
        &url(service),
        &["--scope", "authorization", "--store", store],
    )
    .await
}

/// Checks marks on this store, under `run`'s own detached rule and under an inline one.
async fn assert_marks_hold_on(store: &str) {
    const RULES: &str = "\
defaults: { scope: [{ authorization: true }] }
rules:
- { name: inline, match: { path: { prefix: /inline } } }
- { name: detached, execution: detached, in_flight: wait }
";
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let options = [
        "--config",
        &scratch.put("rules.yaml", RULES),
        "--store",
        store,
    ];
    let running = Running::start(&url(&service), &options).await;

    for prefix in ["/inline", "/detached"] {
        let credentials = Credentials {
            proxies: &[running.addr],
            service: &service,
            prefix,
            has_request_ids: true,
        };
        credentials.assert_all().await;
    }
}

fn sqlite_in(scratch: &Scratch) -> String {
    scratch.path().join("records.db").display().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_is_refreshed_before_each_retry_pays_once_across_restarts() {
    let (service, state) = (FakeService::start().await, Scratch::new());
    let (key, payment) = new_payment("/pay");

    for (number, signal) in [libc::SIGTERM, libc::SIGKILL, libc::SIGTERM, libc::SIGTERM]
        .into_iter()
        .enumerate()
    {
        let mut running =
            Running::start_with(&url(&service), &["--scope", "authorization"], |command| {
                command.env("XDG_STATE_HOME", state.path());
            })
            .await;

        let response = running
            .ask(&with_token(&payment, &format!("token-{number}")))
            .await;
        match number {
            0 => assert!(response.ran()),
            _ => assert_other_credential(&response, 200),
        }
        running.signal(signal);
        running.exit_code().await;
    }
    assert_eq!(service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn marks_hold_on_sqlite() {
    assert_marks_hold_on(&sqlite_in(&Scratch::new())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn marks_hold_on_redis_through_the_store_service() {
    let redis = Redis::start().await;
    assert_marks_hold_on(&redis.blocking().url()).await;
}

mod postgres {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn marks_hold_on_postgres() {
        let server = tokio::task::spawn_blocking(Postgres::start).await.unwrap();
        assert_marks_hold_on(&server.url()).await;
    }
}
