//! The kinds of response that 0.3.0 was the first to store are replayed whole: with trailers, of
//! gRPC calls, and compressed.

use std::convert::identity;

use serde_json::{Value, json};
use testkit::envoy::config::grpc_lua;
use testkit::*;

use crate::build::{Build, compact, sealing, start_linked, with_http2};
use crate::dump;
use crate::fixture::{Facts, assert_kept, command, fixture};
use crate::records::{EXACT, Setup};

const H2: Protocol = Protocol::Http2;
/// Each release has more facts than this about its responses. A fixture with fewer is incomplete.
const TOO_FEW_FACTS: usize = 100;

/// Each request, whose path is its key, with the service's response.
fn cases() -> [(&'static str, Request, Reply); 5] {
    let post = |case: &str| {
        Request::post(&format!("/{case}"))
            .key(case)
            .body("amount=1")
    };
    let call =
        |case: &str| Request::grpc(&format!("/{case}"), grpc::field(1, "amount=1")).key(case);
    let created = |body: String| Reply::status(201).chunk(body).trailer("x-sum", "7");
    [
        ("trailers", post("trailers"), created("paid".to_owned())),
        (
            "compressible",
            post("compressible"),
            created("paid, ".repeat(100)),
        ),
        (
            "call",
            call("call"),
            Reply::grpc_ok(grpc::field(1, "pay-7")).trailer("x-sum", "7"),
        ),
        (
            "not-found",
            call("not-found"),
            Reply::trailers_only(5, "no such account"),
        ),
        (
            "internal",
            call("internal"),
            Reply::trailers_only(13, "a bug"),
        ),
    ]
}

/// Starts the build's `envoy/redis.yaml`, with HTTP/2 to the service and the Lua filter for gRPC.
async fn envoy(setup: &Setup, build: Build, service: &FakeService) -> Envoy {
    const FILTERS: &str =
        "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config/http_filters";
    let mut bootstrap = with_http2(build, service);
    bootstrap
        .pointer_mut(FILTERS)
        .unwrap()
        .as_array_mut()
        .unwrap()
        .insert(1, grpc_lua());
    start_linked(bootstrap, &setup.plugin, Pace::PATIENT, setup.redis.addr()).await
}

/// Sends each request to a release, and dumps its records.
async fn record(setup: &Setup, build: Build) -> String {
    let service = FakeService::start().await;
    let envoy = envoy(setup, build, &service).await;
    for (case, request, reply) in cases() {
        service.respond(&request.path, reply);
        ask(&envoy, H2, &request).await;
        assert_eq!(service.executions_of(case), 1, "{case}");
    }
    envoy.settled().await;
    dump::take(&setup.redis).await
}

/// Describes what retries get from the dumped records, and what the command prints of them.
async fn observe(setup: &Setup, build: Build, records: &str) -> Facts {
    dump::restore(&setup.redis, records, None).await;
    let (service, mut facts) = (FakeService::start().await, Facts::new());
    let envoy = envoy(setup, build, &service).await;

    for (case, request, _) in cases() {
        let retry = ask(&envoy, H2, &request).await;
        // INTERNAL leaves a failed record, so that retry is refused. None runs again.
        assert_eq!(
            (retry.is_replay(), service.executions_of(case)),
            (case != "internal", 0),
            "{case}"
        );

        facts.insert(format!(
            "{case}: a retry gets {} and {:?}",
            retry.status,
            retry.grpc_kind()
        ));
        facts.insert(format!(
            "{case}: its body is \"{}\"",
            retry.body.escape_ascii()
        ));
        facts.insert(format!(
            "{case}: its trailer x-sum is {:?}",
            retry.trailer("x-sum")
        ));
    }

    let shown = cases().map(|(case, ..)| format!("inspect --key {case} --show-body --reveal"));
    let resolved =
        "resolve --key internal --grpc-status NOT_FOUND --grpc-message gone --yes".to_owned();
    for line in shown.into_iter().chain([resolved]) {
        command(build, setup.folder(), &setup.arguments(&line)).describe(&line, &EXACT, &mut facts);
    }

    facts
}

/// `name` is that of the fixture, and `change` gives the configuration its format of records.
async fn assert_responses_open(version: &'static str, name: &str, change: fn(Value) -> Value) {
    let setup = Setup::new(&change(plugin_with(json!({"grpc": "protect"})))).await;
    let records = fixture(version, name, async |build| record(&setup, build).await).await;
    let observe = async |build| observe(&setup, build, &records).await;

    let fact_count = assert_kept(version, &format!("{name}-read"), observe).await;
    assert!(fact_count > TOO_FEW_FACTS);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_hashes_of_0_3_0_are_read_as_in_that_release() {
    assert_responses_open("0.3.0", "trailers", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_compact_records_of_0_3_0_are_read_as_in_that_release() {
    assert_responses_open("0.3.0", "trailers-compact", compact).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_trailers_of_0_3_0_are_read_as_in_that_release() {
    assert_responses_open("0.3.0", "trailers-sealed", |plugin| {
        compact(sealing(plugin))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_hashes_of_0_4_0_are_read_as_in_that_release() {
    assert_responses_open("0.4.0", "trailers", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_compact_records_of_0_4_0_are_read_as_in_that_release() {
    assert_responses_open("0.4.0", "trailers-compact", compact).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_trailers_of_0_4_0_are_read_as_in_that_release() {
    assert_responses_open("0.4.0", "trailers-sealed", |plugin| {
        compact(sealing(plugin))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_hashes_of_0_5_0_are_read_as_in_that_release() {
    assert_responses_open("0.5.0", "trailers", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_compact_records_of_0_5_0_are_read_as_in_that_release() {
    assert_responses_open("0.5.0", "trailers-compact", compact).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_trailers_of_0_5_0_are_read_as_in_that_release() {
    assert_responses_open("0.5.0", "trailers-sealed", |plugin| {
        compact(sealing(plugin))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_hashes_of_0_6_0_are_read_as_in_that_release() {
    assert_responses_open("0.6.0", "trailers", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_compact_records_of_0_6_0_are_read_as_in_that_release() {
    assert_responses_open("0.6.0", "trailers-compact", compact).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_trailers_of_0_6_0_are_read_as_in_that_release() {
    assert_responses_open("0.6.0", "trailers-sealed", |plugin| {
        compact(sealing(plugin))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_hashes_of_0_7_0_are_read_as_in_that_release() {
    assert_responses_open("0.7.0", "trailers", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_compact_records_of_0_7_0_are_read_as_in_that_release() {
    assert_responses_open("0.7.0", "trailers-compact", compact).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_trailers_of_0_7_0_are_read_as_in_that_release() {
    assert_responses_open("0.7.0", "trailers-sealed", |plugin| {
        compact(sealing(plugin))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_hashes_of_0_8_0_are_read_as_in_that_release() {
    assert_responses_open("0.8.0", "trailers", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_compact_records_of_0_8_0_are_read_as_in_that_release() {
    assert_responses_open("0.8.0", "trailers-compact", compact).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_trailers_of_0_8_0_are_read_as_in_that_release() {
    assert_responses_open("0.8.0", "trailers-sealed", |plugin| {
        compact(sealing(plugin))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_hashes_of_0_9_0_are_read_as_in_that_release() {
    assert_responses_open("0.9.0", "trailers", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_compact_records_of_0_9_0_are_read_as_in_that_release() {
    assert_responses_open("0.9.0", "trailers-compact", compact).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_trailers_of_0_9_0_are_read_as_in_that_release() {
    assert_responses_open("0.9.0", "trailers-sealed", |plugin| {
        compact(sealing(plugin))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_hashes_of_0_10_0_are_read_as_in_that_release() {
    assert_responses_open("0.10.0", "trailers", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_compact_records_of_0_10_0_are_read_as_in_that_release() {
    assert_responses_open("0.10.0", "trailers-compact", compact).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_trailers_of_0_10_0_are_read_as_in_that_release() {
    assert_responses_open("0.10.0", "trailers-sealed", |plugin| {
        compact(sealing(plugin))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_hashes_of_0_11_0_are_read_as_in_that_release() {
    assert_responses_open("0.11.0", "trailers", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_compact_records_of_0_11_0_are_read_as_in_that_release() {
    assert_responses_open("0.11.0", "trailers-compact", compact).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_trailers_of_0_11_0_are_read_as_in_that_release() {
    assert_responses_open("0.11.0", "trailers-sealed", |plugin| {
        compact(sealing(plugin))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_hashes_of_0_12_0_are_read_as_in_that_release() {
    assert_responses_open("0.12.0", "trailers", identity).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trailers_in_compact_records_of_0_12_0_are_read_as_in_that_release() {
    assert_responses_open("0.12.0", "trailers-compact", compact).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sealed_trailers_of_0_12_0_are_read_as_in_that_release() {
    assert_responses_open("0.12.0", "trailers-sealed", |plugin| {
        compact(sealing(plugin))
    })
    .await;
}
