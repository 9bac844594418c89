//! The table of unusual requests and responses, through the shipped files of both modules.
//!
//! The table is in `dev/testkit/src/envoy/unusual/cases.rs`. Each case is sent while another
//! caller's detached payment runs. It must not harm that payment, and must end as in Envoy without
//! the filter.

use serde_json::{Value, json};

use testkit::scratch::Scratch;
use testkit::unusual::{Service, assert_like_plain_envoy, relax_listener, widen_shipped_rules};
use testkit::{Envoy, Protocol, replace_text, shipped};

pub const WASM_FILE: &str = "envoy/detached.yaml";
pub const NATIVE_FILE: &str = "envoy/native.yaml";

/// Moves the socket of the native module's execution listener into `folder`.
pub fn move_socket(bootstrap: &mut Value, folder: &Scratch) {
    let socket = folder.path().join("execute.sock");
    replace_text(
        bootstrap,
        "/tmp/idempotency-execute.sock",
        socket.to_str().unwrap(),
    );
}

fn use_http2_to_the_service(bootstrap: &mut Value) {
    let options =
        &mut bootstrap["static_resources"]["clusters"][0]["typed_extension_protocol_options"];
    options["envoy.extensions.upstreams.http.v3.HttpProtocolOptions"]["explicit_http_config"] =
        json!({"http2_protocol_options": {}});
}

/// Sends the table through this file, after `change`, to a service that speaks `to_service`.
async fn assert_table(file: &str, to_service: Protocol, change: impl FnOnce(&mut Value)) {
    let service = Service::start(to_service).await;
    let mut bootstrap = shipped(file, &[("payments", &[service.addr()])]);
    widen_shipped_rules(&mut bootstrap);
    change(&mut bootstrap);

    let envoy = Envoy::shipped(bootstrap.clone())
        .native(false)
        .start()
        .await;
    assert_like_plain_envoy(envoy.addr(), bootstrap, &service).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_case_harms_another_payment_in_the_shipped_file() {
    assert_table(WASM_FILE, Protocol::Http1, |_| {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_case_harms_another_payment_of_a_service_with_http2() {
    assert_table(WASM_FILE, Protocol::Http2, use_http2_to_the_service).await;
}

/// These tests need the native module.
mod native_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_native_module_protects_other_payments_from_each_case() {
        let folder = Scratch::new();

        assert_table(NATIVE_FILE, Protocol::Http1, |bootstrap| {
            move_socket(bootstrap, &folder);
            relax_listener(bootstrap);
        })
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_native_module_protects_other_payments_of_a_service_with_http2() {
        let folder = Scratch::new();

        assert_table(NATIVE_FILE, Protocol::Http2, |bootstrap| {
            move_socket(bootstrap, &folder);
            use_http2_to_the_service(bootstrap);
        })
        .await;
    }
}
