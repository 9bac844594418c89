//! What `protect` says about the size of the store, and that the module takes the quotas of a large one.
//!
//! A `Folder` has the settings `idempotency.yaml`, with the given lines under `envoy`.

use testkit::{Origin, Redis, assert_runs_once};

use super::{Folder, POSTGRES};

fn add_quotas(folder: &Folder, quotas: &str) {
    let store = format!("store: {{ redis: {{ {quotas} }} }}\nrules:");
    folder.edit("idempotency.yaml", "rules:", &store);
}

#[test]
fn a_large_database_sustains_a_rate_in_proportion_to_its_limit() {
    for (limit, rate) in [("20GiB", "58.8"), ("2000GiB", "5884.3")] {
        Folder::new(&[POSTGRES, &format!("store_limit: {limit}")])
            .protect_offline()
            .expect(0, &format!("sustains {rate} new keys per second"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_module_runs_with_the_largest_quotas() {
    let redis = Redis::start().await;
    let folder = Folder::new(&[&format!("store: redis://{}", redis.addr())]);
    add_quotas(&folder, "max_records: 4000000000, max_bytes: 65536GiB");
    folder.run("protect").expect(0, "");

    let service = Origin::start().await;
    let envoy = folder.start_envoy(&service).await;

    assert_runs_once(&envoy, &service, "/payments").await;
}
