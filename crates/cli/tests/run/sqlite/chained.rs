//! Moves to another store as docs/reference/move-store.md says.
//!
//! For a while, the `run` on the old store forwards to the `run` on the new store. So earlier
//! payments are still replayed, and new ones get a record in both.

use testkit::FakeService;
use testkit::cli::{Running, url};
use testkit::scratch::Scratch;

use super::{Paid, stop};

#[tokio::test(flavor = "multi_thread")]
async fn no_payment_runs_again_on_the_way_through_chained_stores() {
    let (service, scratch) = (FakeService::start().await, Scratch::new());
    let start = async |upstream: &str, file: &str| {
        let store = format!("--store={}", scratch.path().join(file).display());
        Running::start(upstream, &["--scope=shared", &store]).await
    };

    let old = start(&url(&service), "old.db").await;
    let before = Paid::at(&old, "/pay").await;

    // The chain is client, old, new, service.
    let new = start(&url(&service), "new.db").await;
    stop(old).await;
    let old = start(&format!("http://{}", new.addr), "old.db").await;
    let meanwhile = Paid::at(&old, "/pay").await;
    before.assert_kept(&old, &service).await;
    meanwhile.assert_kept(&old, &service).await;

    // Without the old one, only the payment that went through both is known.
    stop(old).await;
    meanwhile.assert_kept(&new, &service).await;

    // This is why the chain must stay until the earlier records have expired.
    new.ask(&before.request).await;
    assert_eq!(service.executions_of(&before.key), 2);
}
