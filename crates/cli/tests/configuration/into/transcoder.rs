//! The gRPC-JSON transcoder changes the path behind the filter, and a payment stays detached.
//!
//! In `transcoding.yaml`, it turns `POST /payments`, which `DETACHED_RULE` covers, into a call of
//! `/shop.Payments/Create`. A payment that outlives its client shows that it was detached.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use testkit::grpc::{field, frame};
use testkit::manifests::edit;
use testkit::{
    Barrier, Behaviour, FakeService, PATIENCE, Protocol, Reply, Request, begin, exit, new_payment,
    unique_key,
};

use super::insert;
use super::protected::{
    DETACHED_RULE, Protected, detached_requests, retry, send, shop, wait_until_idle,
};

const METHOD_PATH: &str = "/shop.Payments/Create";

/// Encodes the `FileDescriptorSet` of this file:
///
/// ```proto
/// package shop;
/// message Payment { string amount = 1; }
/// service Payments {
///   rpc Create(Payment) returns (Payment) { option (google.api.http) = { post: "/payments" body: "*" }; }
/// }
/// ```
///
/// `field(N, value)` encodes the field number N. The numbers are those of `descriptor.proto` and
/// `google/api/http.proto`.
fn descriptor() -> Vec<u8> {
    const HTTP_OPTION: u32 = 72_295_728;
    // number: 1, label: LABEL_OPTIONAL, type: TYPE_STRING
    const FIRST_STRING: [u8; 6] = [0x18, 1, 0x20, 1, 0x28, 9];

    let amount = [field(1, "amount"), FIRST_STRING.to_vec()].concat();
    let payment = [field(1, "Payment"), field(2, amount)].concat();

    let http_rule = [field(4, "/payments"), field(7, "*")].concat();
    let method = [
        field(1, "Create"),
        field(2, ".shop.Payment"),
        field(3, ".shop.Payment"),
        field(4, field(HTTP_OPTION, http_rule)),
    ];
    let service = [field(1, "Payments"), field(2, method.concat())].concat();

    let file = [
        field(1, "shop.proto"),
        field(2, "shop"),
        field(4, payment),
        field(6, service),
        field(12, "proto3"),
    ];
    field(1, file.concat())
}

async fn assert_call_outlives_client(source: &str) {
    let source = edit(source, "DESCRIPTOR", &STANDARD.encode(descriptor()));
    let protected = Protected::new(DETACHED_RULE, &source, &[]);
    protected.assert_no_fallback();

    let service = FakeService::start().await;
    let barrier = Barrier::new();
    let paid = Reply::grpc_ok(field(1, "paid"));
    service.on(METHOD_PATH, Behaviour::Barrier(barrier.clone(), paid));
    let envoy = protected.start(&service).await;

    let key = unique_key();
    let payment = Request::post("/payments")
        .key(&key)
        .json(&json!({"amount": "7"}));

    // The client leaves while the service holds the call.
    let pending = begin(&envoy, Protocol::Http1, &payment).await;
    barrier.wait_arrived(1, PATIENCE).await;
    pending.abort();
    wait_until_idle(&envoy, "shop").await;
    barrier.open();

    // The retry gets the answer as JSON, and the service has got one gRPC message.
    let replay = retry(&envoy, &payment).await;
    assert!(replay.is_replay(), "{replay:?}");
    assert_eq!(replay.json(), json!({"amount": "paid"}));

    let runs = service.runs_of(&key);
    assert_eq!(runs.len(), 1);
    assert_eq!(runs[0].body, frame(field(1, "7")));
    assert_eq!(detached_requests(&envoy).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_takes_the_route_of_its_grpc_method() {
    assert_call_outlives_client(&shop("transcoding.yaml")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_keeps_its_route_with_match_incoming_request_route() {
    let source = shop("transcoding.yaml");
    let source = edit(&source, "request_route: false", "request_route: true");
    let source = edit(&source, "prefix: /shop.Payments/", "prefix: /payments");

    assert_call_outlives_client(&source).await;
}

const TRANSCODER: &str = "          - name: envoy.filters.http.grpc_json_transcoder\n";
const ROUTER: &str = "          - name: envoy.filters.http.router\n";
/// Asks for a token only on the path that the transcoder writes.
const LOGIN: &str = r#"          - name: login
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication
              providers:
                shop: { local_jwks: { inline_string: '{"keys":[{"kty":"oct","alg":"HS256","k":"c2VjcmV0"}]}' } }
              rules:
              - { match: { prefix: /shop.Payments/ }, requires: { provider_name: shop } }
"#;

/// Returns the status of a payment without a token, and how often it ran.
async fn pay_without_token(source: &str) -> (u16, usize) {
    let service = FakeService::start().await;
    service.respond(METHOD_PATH, Reply::grpc_ok(field(1, "paid")));
    let envoy = Protected::new(DETACHED_RULE, source, &[])
        .start(&service)
        .await;

    let (key, payment) = new_payment("/payments");
    let response = send(&envoy, &payment.json(&json!({"amount": "7"}))).await;
    (response.status, service.executions_of(&key))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_to_move_the_transcoder_keeps_the_authentication_that_it_overtakes() {
    let source = shop("transcoding.yaml");
    let source = edit(&source, "DESCRIPTOR", &STANDARD.encode(descriptor()));

    let original = edit(&source, ROUTER, &format!("{LOGIN}{ROUTER}"));
    insert(DETACHED_RULE, &original, &[])
        .expect(exit::REFUSED, "move the transcoder right before the router")
        .expect(exit::REFUSED, "can see other paths or headers")
        .expect(exit::REFUSED, "`login` authenticates");

    let only_moved = edit(&source, TRANSCODER, &format!("{LOGIN}{TRANSCODER}"));
    assert_eq!(pay_without_token(&only_moved).await, (200, 1));

    let both_paths = "rules:\n              - { match: { prefix: /payments }, requires: { provider_name: shop } }";
    let as_advised = edit(&only_moved, "rules:", both_paths);
    assert_eq!(pay_without_token(&as_advised).await, (401, 0));
}
