//! Today's module in a file of 0.5.0, whose detached requests share one HTTP/2 connection.
//!
//! A request that made Envoy close that connection would harm the other payments on it. The test
//! kit sends each of its unusual requests beside another caller's running payment.

use testkit::unusual::{Cases, Service, assert_harmless, relax_listener};
use testkit::{Envoy, Protocol, replace_text, shipped};

use crate::build::Build;

#[tokio::test(flavor = "multi_thread")]
async fn no_unusual_request_closes_the_shared_connection() {
    let service = Service::start(Protocol::Http1).await;
    let mut bootstrap = shipped(
        "tests/system/released/0.5.0/into.yaml",
        &[("shop", &[service.addr()])],
    );
    replace_text(
        &mut bootstrap,
        "dist/idempotency.wasm",
        Build::Today.module().to_str().unwrap(),
    );

    // The rule must also cover a method that Envoy doesn't know, and the listener must let the
    // unusual requests in.
    replace_text(&mut bootstrap, r#""PATCH""#, r#""PATCH", "SETTLE""#);
    relax_listener(&mut bootstrap);

    let envoy = Envoy::shipped(bootstrap.clone())
        .native(false)
        .start()
        .await;
    assert_harmless(envoy.addr(), bootstrap, &service, Cases::Requests).await;
}
