//! `protect` notices when the user's own lists of statuses get lost, as when the file is written
//! anew.

use testkit::{Redis, Reply, exit};

use super::acceptance::executions_after;
use super::{Folder, without_writing};

const SETTINGS: &str = "idempotency.yaml";
const MODE: &str = "  mode: enforce\n";
/// The manual's lists for a service that can answer 503 after a charge.
const WITH_LISTS: &str = "  mode: enforce
  replay_statuses: [2xx, 3xx, 400, 402, 403, 404, 405, 409, 410, 412, 413, 415, 422]
  release_statuses: [401, 407, 421, 425, 429, 501]
";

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
    assert_eq!(executions_after(&folder, Reply::status(503)).await, 2);

    folder.edit(SETTINGS, MODE, WITH_LISTS);
    let restored = folder.protect_offline().expect(0, "");
    assert!(!restored.err.contains("[changed-"), "{restored:?}");
    assert_eq!(executions_after(&folder, Reply::status(503)).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn init_names_the_quota_to_add_and_the_lists_survive() {
    let redis = Redis::start().await;
    let store = format!("redis://{}", redis.addr());
    let folder = Folder::new(&[&format!("store: {store}")]);
    folder.edit(SETTINGS, MODE, WITH_LISTS);

    let init = format!(
        "init --envoy envoy.yaml --scope shared --path /payments --store {store} --rate 50"
    );
    let refused =
        without_writing(&folder, || folder.run(&init)).expect(exit::REFUSED, "under store.redis");
    let (_, lines) = refused.err.split_once("other settings:").unwrap();
    let section = format!("store:\n redis:{lines}rules:");
    folder.edit(SETTINGS, "rules:", &section);

    folder.protect_offline().expect(0, "sustains 66.");
    assert_eq!(executions_after(&folder, Reply::status(503)).await, 1);
}
