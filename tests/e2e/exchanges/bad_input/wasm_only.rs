//! `HOST=native` skips these tests. With the native module:
//!
//! - A bug costs one request, not one worker's VM; it is counted as `panics`.
//! - A wrong configuration, or none, is refused by Envoy.
//!
//! The build with test hooks provokes situations that are rare in a real Envoy.

use serde_json::json;

use testkit::*;

/// The proxy-wasm crate panics if Envoy lacks a header map or buffer that it asks for. The filter
/// must read them in a way that doesn't.
#[tokio::test(flavor = "multi_thread")]
async fn missing_header_maps_never_trap() {
    let (envoy, service) = Envoy::builder()
        .workers(1)
        .wasm(Wasm::TestHooks)
        .with_service()
        .await;
    for proto in Protocol::BOTH {
        let key = unique_key();
        // This header makes the filter ask Envoy for maps and buffers that don't exist.
        let request = Request::post("/pay")
            .key(&key)
            .header("x-test-fault", "absent")
            .body("amount=1");
        for is_replay in [false, true] {
            let answer = ask(&envoy, proto, &request).await;
            assert_eq!(
                (answer.status, answer.is_replay()),
                (200, is_replay),
                "{proto:?}: {answer:?}"
            );
        }
        assert_eq!(service.executions_of(&key), 1);
    }

    // The log shows that the hook has run, and that nothing has panicked.
    assert!(
        envoy.log_contains("test fault: absent: [0"),
        "{}",
        envoy.log_text()
    );
    assert!(!envoy.log_contains("panicked"), "{}", envoy.log_text());
}

/// The proxy-wasm crate panics if a plugin creates no handler for a request. So a plugin without a
/// configuration must still create one, which refuses the request.
#[tokio::test(flavor = "multi_thread")]
async fn a_plugin_without_a_configuration_refuses_every_request() {
    let service = FakeService::start().await;
    let builder = Envoy::builder()
        .wasm(Wasm::TestHooks)
        .service_addr(service.addr());
    // The role makes the plugin act as if it had got no configuration.
    let envoy = builder
        .plugin(json!("{\"test_role\":\"unconfigured\"}"))
        .start()
        .await;
    for proto in Protocol::BOTH {
        for request in [
            Request::post("/pay").key(unique_key()).body("amount=1"),
            Request::get("/"),
        ] {
            let answer = ask(&envoy, proto, &request).await;
            assert_eq!(answer.status, 503, "{proto:?}: {answer:?}");
        }
    }
    assert_eq!(service.requests().len(), 0);
    assert!(!envoy.log_contains("panicked"), "{}", envoy.log_text());
}
