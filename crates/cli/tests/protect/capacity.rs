//! What `protect` says about the size of the store, and that the module takes the quotas of a large
//! one.

use testkit::{FakeService, Port, Redis, RedisServer, assert_runs_once, exit};

use super::{Folder, POSTGRES, REDIS};

/// What `init --envoy` writes for Redis.
const DEFAULT_QUOTAS: &str = "max_records: 1267200, max_bytes: 1547MiB";

pub fn add_quotas(folder: &Folder, quotas: &str) {
    let store = format!("store: {{ redis: {{ {quotas} }} }}\nrules:");
    folder.edit("idempotency.yaml", "rules:", &store);
}

#[test]
fn a_large_database_sustains_a_rate_in_proportion_to_its_limit() {
    for (limit, rate) in [("20GiB", "58.8"), ("2000GiB", "5884.3"), ("2TiB", "6025.5")] {
        Folder::new(&[POSTGRES, &format!("store_limit: {limit}")])
            .protect_offline()
            .expect(0, &format!("sustains {rate} new keys per second"));
    }
}

#[test]
fn a_database_without_a_limit_gets_the_line_to_add() {
    let ended = Folder::new(&[POSTGRES])
        .protect_offline()
        .expect(0, "--rate");

    let (_, rest) = ended.out.split_once("To prevent that, add `").unwrap();
    let (line, _) = rest.split_once('`').unwrap();
    Folder::new(&[POSTGRES, line])
        .protect_offline()
        .expect(0, "new keys per second");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_module_runs_with_the_largest_quotas() {
    let redis = Redis::start().await;
    let folder = Folder::new(&[&format!("store: redis://{}", redis.addr())]);
    add_quotas(&folder, "max_records: 4000000000, max_bytes: 65536GiB");
    folder.run("protect").expect(0, "");

    let service = FakeService::start().await;
    let envoy = folder.start_envoy(&service).await;

    assert_runs_once(&envoy, &service, "/payments").await;
}

#[test]
fn a_redis_that_is_smaller_than_the_quotas_gets_a_warning_until_it_has_the_advised_size() {
    let redis = RedisServer::start_with(&["--maxmemory", "100mb"]);
    let folder = Folder::new(&[&format!("store: {}", redis.url())]);
    add_quotas(&folder, DEFAULT_QUOTAS);

    folder
        .run("protect")
        .expect(0, "Redis has 100 MiB, but the quotas")
        .expect(0, "raise Redis's maxmemory to 2091mb");

    redis.command(&["CONFIG", "SET", "maxmemory", "2091mb"]);
    let ended = folder.run("protect").expect(0, "");
    assert!(!ended.err.contains("the quotas of one Envoy"), "{ended:?}");
}

#[test]
fn a_change_that_lowers_the_sustained_rate_gets_a_warning() {
    const LOWER_RATE: &str = "sustains 4.4 new keys per second instead of 13.3";
    let folder = Folder::new(&[REDIS]);
    add_quotas(&folder, DEFAULT_QUOTAS);
    folder.protect_offline().expect(0, "sustains 13.3");

    folder.edit("idempotency.yaml", "mode:", "record_ttl: 72h\n  mode:");
    folder.protect_offline().expect(0, LOWER_RATE);

    folder.edit("idempotency.yaml", "72h", "48h");
    let ended = folder.protect_offline().expect(0, "");
    assert!(!ended.err.contains("per second instead of"), "{ended:?}");
}

#[tokio::test]
async fn a_redis_behind_a_store_service_gets_the_same_findings() {
    let primary = Redis::start_with(&["--maxmemory", "100mb"]).await;
    let _replica = Redis::replica_of(primary.addr()).await;
    primary
        .wait_reply("INFO replication", "connected_slaves:1")
        .await;
    let port = Port::new();
    let folder = Folder::new(&[
        &format!("store: redis://{}", primary.addr()),
        &format!("store_service: {}", port.addr()),
    ]);
    add_quotas(&folder, DEFAULT_QUOTAS);

    folder.run("protect").expect(
        exit::FINDINGS,
        "start `run` or `serve-store` with --min-replicas",
    );
    folder
        .run("protect --allow store-replica")
        .expect(0, "Redis has 100 MiB, but the quotas");
}

#[test]
fn a_database_that_is_smaller_than_the_quotas_gets_a_warning() {
    const WARNING: &str = "but the quotas of one Envoy allow";
    let folder = Folder::new(&[POSTGRES, "store_limit: 16MiB"]);
    let with_derived_quotas = folder.protect_offline().expect(0, "");
    assert!(!with_derived_quotas.err.contains(WARNING));

    add_quotas(&folder, DEFAULT_QUOTAS);

    folder.protect_offline().expect(0, WARNING);
}
