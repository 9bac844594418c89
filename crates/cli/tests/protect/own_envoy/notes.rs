//! What `run` notes for the user's own Envoy: its settings in the store, and that the store has
//! existed.

use std::fs;

use testkit::cli::database::accept_loss;
use testkit::{Postgres, Redis};

use super::{Shop, payment, stop, wait_for_output};

const OLD_SCOPE: &str = "scope: shared";
const NEW_SCOPE: &str = "scope: [{ constant: shop }]";

impl Shop {
    fn lose_output(&self) {
        fs::remove_file(self.folder.0.path().join("protected.yaml")).unwrap();
    }
}

async fn assert_protect_compares_with_the_note(shop: Shop) {
    let run = shop.start(&[]).await;
    assert!(shop.pay("first").await.ran());
    stop(run).await;

    shop.lose_output();
    shop.folder.edit("idempotency.yaml", OLD_SCOPE, NEW_SCOPE);
    shop.folder.run("protect").expect(1, "[changed-scope]");
    assert!(!shop.folder.0.path().join("protected.yaml").exists());

    // Without the change, a missing output is no obstacle.
    shop.folder.edit("idempotency.yaml", NEW_SCOPE, OLD_SCOPE);
    shop.folder.run("protect").expect(0, "wrote");
    let run = shop.start(&[]).await;
    assert!(shop.pay("first").await.is_replay());
    assert_eq!(shop.service.executions_of("first"), 1);
    stop(run).await;

    // The last output remembers an acceptance, and so does the store once Envoy has run with it.
    shop.lose_output();
    shop.folder.edit("idempotency.yaml", OLD_SCOPE, NEW_SCOPE);
    shop.folder
        .run("protect --allow changed-scope")
        .expect(0, "wrote");
    shop.folder.run("protect").expect(0, "protected.yaml");
    stop(shop.start(&[]).await).await;
    shop.lose_output();
    shop.folder.run("protect").expect(0, "wrote");
}

#[tokio::test(flavor = "multi_thread")]
async fn protect_refuses_a_changed_scope_by_the_note_in_redis() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&format!("redis://{}", redis.addr())).await;
    assert_protect_compares_with_the_note(shop).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn protect_refuses_a_changed_scope_by_the_note_in_postgres() {
    let postgres = Postgres::start();
    let shop = Shop::behind_store_service(&postgres.url()).await;
    assert_protect_compares_with_the_note(shop).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_is_gone_gets_503_until_its_loss_is_accepted() {
    let postgres = Postgres::start();
    let shop = Shop::behind_store_service(&postgres.url()).await;
    let run = shop.start(&[]).await;
    assert!(shop.pay("first").await.ran());
    stop(run).await;

    postgres.sql("DROP SCHEMA idempotency_v1 CASCADE");
    let run = shop.start(&[]).await;
    wait_for_output(&run, "To accept the loss").await;
    assert_eq!(shop.ask(&payment("first")).await.status, 503);
    assert_eq!(shop.service.executions_of("first"), 1);

    accept_loss(&run.output());
    assert!(shop.pay("second").await.ran());
}
