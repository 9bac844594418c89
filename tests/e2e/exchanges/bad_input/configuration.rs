//! Configurations that are malformed, or that come as another type of message.
//!
//! Envoy logs `Function: proxy_on_` when a VM crashes.

use serde_json::{Value, json};

use super::one_worker;
use testkit::*;

/// Plugin configurations, and what the log must say of each. `tests/config/` has every mistake.
fn malformed() -> [(Value, &'static str); 6] {
    let store = json!({"shared_data": {"max_records": 0}});
    [
        (json!(""), "configuration: "),
        (json!("[".repeat(100_000)), "configuration: not valid JSON"),
        (
            json!({"store": store, "rules": []}),
            "store.shared_data.max_records: got 0",
        ),
        (
            plugin_with(json!({"lock_tll": "60s"})),
            "rules[0].lock_tll: unknown field, did you mean \"lock_ttl\"",
        ),
        (
            plugin_with(json!({"match": {"path": {"prefix": null, "regex": "(a{1000}){1000}"}}})),
            "path.regex",
        ),
        (
            plugin_with(json!({"max_request_body_bytes": 1e30})),
            "rules[0].max_request_body_bytes",
        ),
    ]
}

async fn assert_malformed_settings_are_refused(envoy: &mut Envoy) {
    for (plugin, says) in malformed() {
        let text = plugin.to_string();
        // A failure shows only the start of a long configuration.
        let shown = &text[..text.len().min(200)];
        let refused = envoy.reload_listener(plugin.clone()).await;
        let log = refused.expect_err(&format!("accepted: {shown}"));
        assert!(log.contains(says), "{shown}: no {says:?} in\n{log}");
        assert!(!log.contains("Function: proxy_on_"), "{shown}\n{log}");
    }
}

/// Envoy passes the configuration as a protobuf message of any type, usually a `StringValue`.
async fn assert_other_message_types_are_refused(envoy: &mut Envoy) {
    // Each row has the filter's `configuration`, and what the log must say of it. The first is
    // bytes that are not UTF-8, the second lacks `rules`, and the last is no configuration at all.
    #[rustfmt::skip]
    let cases = [
        (json!({"@type": "type.googleapis.com/google.protobuf.BytesValue", "value": "//79AAECAw=="}), "configuration: "),
        (json!({"@type": "type.googleapis.com/google.protobuf.Struct", "value": {"store": {"shared_data": {}}}}), "rules"),
        (json!({"@type": "type.googleapis.com/google.protobuf.Duration", "value": "5s"}), "configuration: "),
        (json!(null), "configuration: "),
    ];
    for (configuration, says) in cases {
        let refused = envoy
            .reload(|main| main.filter_mut().patch = json!({"configuration": configuration}))
            .await;
        let log = refused.expect_err(&format!("accepted: {configuration}"));
        // Envoy below 1.40 refuses a plugin without any configuration before it asks the plugin.
        let says = if configuration.is_null() && envoy::binary_version() < [1, 40, 0] {
            ""
        } else {
            says
        };
        assert!(
            log.contains(says) && !log.contains("Function: proxy_on_"),
            "{configuration}: {log}"
        );
    }
}

/// The log names the path of the wrong setting, such as `rules[0].lock_tll`. The checks share one
/// Envoy.
#[tokio::test(flavor = "multi_thread")]
async fn a_bad_reload_logs_the_wrong_setting_and_the_old_listener_keeps_serving() {
    let (mut envoy, _service, canary) = one_worker(default_plugin()).await;

    assert_malformed_settings_are_refused(&mut envoy).await;
    canary.check_at_the_end(&envoy).await;

    assert_other_message_types_are_refused(&mut envoy).await;
    canary.check_at_the_end(&envoy).await;

    // A good configuration is still accepted afterwards.
    envoy
        .reload_listener(plugin_with(json!({"max_response_body_bytes": 1000})))
        .await
        .unwrap();
    canary.check(&envoy, "a good one").await;
}

/// The configuration comes as a protobuf `Struct` instead of JSON text. There, each number is a
/// double, which the filter must accept where it expects an integer.
#[tokio::test(flavor = "multi_thread")]
async fn a_protobuf_struct_configures_the_filter_like_json_text() {
    let mut plugin = plugin_with(json!({
        "max_request_body_bytes": 100, "replay_header": "X-Again", "fingerprint": {"headers": ["content-type"]},
        "release_statuses": [503], "lock_ttl": "2s", "key": {"max_length": 40}
    }));
    plugin["statuses"] = json!({"mismatch": 409});
    let (envoy, service) = Envoy::builder()
        .plugin(plugin)
        .main(|main| main.filter_mut().plugin_as_struct = true)
        .with_service()
        .await;

    for proto in Protocol::BOTH {
        let key = unique_key();
        let request = Request::post("/pay").key(&key).body("b");
        let first = ask(&envoy, proto, &request).await;
        let again = ask(&envoy, proto, &request).await;
        assert_eq!((first.status, &first.body), (again.status, &again.body));
        assert_eq!(
            (first.header("x-again"), again.header("x-again")),
            (None, Some("true")),
            "{again:?}"
        );

        // A mismatch gets the configured 409. The body and the key are each one byte above their
        // limit.
        #[rustfmt::skip]
        let cases = [
            (request.clone().header("content-type", "a/b"), 409, "mismatch"),
            (request.clone().body(vec![b'x'; 101]), 413, "payload-too-large"),
            (Request::post("/pay").key("k".repeat(41)).body("b"), 400, "invalid-key"),
        ];
        for (request, status, kind) in cases {
            let answer = ask(&envoy, proto, &request).await;
            assert_eq!(answer.kind(), refusal(status, kind), "{answer:?}");
        }
        assert_eq!(service.executions_of(&key), 1);
    }
}
