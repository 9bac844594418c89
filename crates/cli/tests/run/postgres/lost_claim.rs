//! An instance of `run` loses its PostgreSQL between the commit of a claim and the reply.

use serde_json::json;
use testkit::cli::{Running, url};
use testkit::scratch::Scratch;
use testkit::{
    Client, FakeService, Postgres, Protocol, Relay, Response, new_payment, refusal, retry_until,
};

async fn start(service: &FakeService, store: &str) -> (Running, Scratch) {
    let settings = json!({"rules": [{
        "name": "payments", "scope": [{"header": "x-account-id"}], "execution": "detached",
        "lock_ttl": "8s", "on_abandoned": "retain",
    }]});
    let folder = Scratch::with_files(&[("settings.json", &settings.to_string())]);
    let flags = ["--config=settings.json", "--store", store];
    let running = Running::start_with(&url(service), &flags, |command| {
        command.current_dir(folder.path());
    })
    .await;
    (running, folder)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_that_never_ran_gets_424_until_its_envoy_reaches_the_store_again() {
    let (postgres, service) = (Postgres::start(), FakeService::start().await);
    let relay = Relay::to(postgres.addr()).await;
    let through_relay = format!("postgres://postgres@{}/postgres", relay.addr());
    let (cut_off, _folder) = start(&service, &through_relay).await;
    let (other, _other_folder) = start(&service, &postgres.url()).await;

    // There is no standby, so PostgreSQL commits the claim and holds its reply back.
    postgres.set("synchronous_standby_names", "*");
    let (key, payment) = new_payment("/pay");
    let client = Client::connect(cut_off.addr, Protocol::Http1).await;
    let pending = client.start(&payment).await.unwrap();
    postgres.wait_for("EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')");
    relay.cut();
    postgres.set("synchronous_standby_names", "");

    let first = pending.finish().await.unwrap();
    assert_eq!(first.kind(), refusal(503, "store-unavailable"));

    let is_final = |answer: &Response| ![409, 503].contains(&answer.status);
    let (blocked, _) = retry_until(other.addr, Protocol::Http1, &payment, is_final).await;
    assert_eq!(blocked.kind(), refusal(424, "abandoned"));
    assert_eq!(service.executions_of(&key), 0);

    // Only the first Envoy knows that nothing ran, and it has kept trying to release the key.
    relay.forward_to(postgres.addr());
    retry_until(other.addr, Protocol::Http1, &payment, Response::ran).await;
    assert_eq!(service.executions_of(&key), 1);
}
