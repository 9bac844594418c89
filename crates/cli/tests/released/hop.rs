//! The released module with today's execution listener, as during a rollout.
//!
//! Each case of `testkit::unusual` is sent while another caller's payment is running. It must
//! neither harm that payment nor run twice.

use testkit::unusual::{Service, assert_harmless, relax_listener, widen_shipped_rules};
use testkit::{Envoy, Protocol, replace_text, shipped};

use crate::PEER;

#[tokio::test(flavor = "multi_thread")]
async fn no_unusual_request_or_response_harms_another_payment() {
    let service = Service::start(Protocol::Http1).await;
    let module = PEER.module();
    let mut bootstrap = shipped("envoy/detached.yaml", &[("payments", &[service.addr()])]);
    replace_text(
        &mut bootstrap,
        "dist/idempotency.wasm",
        module.to_str().unwrap(),
    );

    // The rules and the listener must admit the cases, such as large headers and other methods.
    widen_shipped_rules(&mut bootstrap);
    relax_listener(&mut bootstrap);

    let envoy = Envoy::shipped(bootstrap.clone())
        .native(false)
        .start()
        .await;
    assert_harmless(envoy.addr(), bootstrap, &service).await;
}
