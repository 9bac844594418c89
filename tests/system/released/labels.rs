//! Each release answers a record with labels as it answers one without.
//!
//! Today's Envoy writes the records, and a released Envoy on the same Redis gets the retries.
//! Compact records exist since 0.3.0, which is `VERSIONS[2]`.

use serde_json::json;
use testkit::*;

use crate::build::{Build, VERSIONS, labelled};

const H1: Protocol = Protocol::Http1;

#[tokio::test(flavor = "multi_thread")]
async fn a_record_with_labels_is_in_flight_failed_or_replayed_for_each_release() {
    for (format, versions) in [("hash", &VERSIONS[..]), ("compact", &VERSIONS[2..])] {
        let (redis, service) = (Redis::start().await, FakeService::start().await);
        service.respond("/fail", Reply::status(500).chunk(b"no ledger".to_vec()));
        let mut plugin = on_redis(labelled(default_plugin()), Pace::PATIENT);
        plugin["store"]["redis"]["format"] = json!(format);
        let builder = Envoy::builder()
            .native(false)
            .service_addr(service.addr())
            .plugin(plugin);
        let today = linked(builder, redis.addr(), Pace::PATIENT).start().await;

        for version in versions {
            let release = Build::Released(version)
                .envoy(&default_plugin(), Pace::PATIENT, redis.addr(), &service)
                .await;

            let key = assert_in_flight_and_then_replayed(&today, &release, &service, version).await;
            let failed = assert_a_failure_is_read(&today, &release, version).await;
            assert_eq!(
                (service.executions_of(&key), service.executions_of(&failed)),
                (1, 1),
                "{version}"
            );
        }
    }
}

/// The release refuses a retry while the request runs, and replays it afterwards. Returns the key.
async fn assert_in_flight_and_then_replayed(
    today: &Envoy,
    release: &Envoy,
    service: &FakeService,
    version: &str,
) -> String {
    let running = HeldRequest::start(today, service, H1, "/pay").await;
    assert_eq!(
        ask(release, H1, &running.request).await.kind(),
        refusal(409, "in-flight"),
        "{version}"
    );
    let (key, request, response) = running.finish().await;
    assert!(
        ask_until_decided(release, H1, &request)
            .await
            .0
            .replays(&response),
        "{version}"
    );
    key
}

/// The failed record also has the service's error as a label. Returns the key.
async fn assert_a_failure_is_read(today: &Envoy, release: &Envoy, version: &str) -> String {
    let (failed, request) = new_payment("/fail");
    assert_eq!(ask(today, H1, &request).await.status, 500);
    assert_eq!(
        ask_until_decided(release, H1, &request).await.0.kind(),
        refusal(424, "failed"),
        "{version}"
    );
    failed
}
