//! `protect` notices when the user's own lists of statuses get lost, as when the file is written anew.

use testkit::{FakeService, Protocol, Redis, Reply, ask, new_payment};

use super::Folder;

const SETTINGS: &str = "idempotency.yaml";
const MODE: &str = "  mode: enforce\n";
/// The guide's lists for a service that can answer 503 after a charge.
const WITH_LISTS: &str = "  mode: enforce
  replay_statuses: [2xx, 3xx, 400, 402, 403, 404, 405, 409, 410, 412, 413, 415, 422]
  release_statuses: [401, 407, 421, 425, 429, 501]
";

/// Returns how often the service runs for a payment that gets 503, and its retry.
async fn executions_after_503(folder: &Folder) -> usize {
    let service = FakeService::start().await;
    service.respond("/payments", Reply::status(503));
    let envoy = folder.start_envoy(&service).await;
    let (key, payment) = new_payment("/payments");

    for _ in 0..2 {
        ask(&envoy, Protocol::Http1, &payment).await;
        envoy.settled().await;
    }
    service.executions_of(&key)
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_lists_get_a_warning_whose_advice_prevents_the_second_charge() {
    let redis = Redis::start().await;
    let folder = Folder::new(&[&format!("store: redis://{}", redis.addr())]);
    folder.edit(SETTINGS, MODE, WITH_LISTS);
    folder.protect_offline().expect(0, "wrote protected.yaml");

    folder.edit(SETTINGS, WITH_LISTS, MODE);
    folder
        .protect_offline()
        .expect(0, "[changed-policy]")
        .expect(0, "runs again: 408, 503")
        .expect(0, "restore the earlier lists");
    assert_eq!(executions_after_503(&folder).await, 2);

    folder.edit(SETTINGS, MODE, WITH_LISTS);
    let restored = folder.protect_offline().expect(0, "");
    assert!(!restored.err.contains("[changed-"), "{restored:?}");
    assert_eq!(executions_after_503(&folder).await, 1);
}
