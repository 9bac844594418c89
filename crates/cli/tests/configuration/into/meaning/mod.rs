//! A protected Envoy treats a payment as it did before `--into`, under each setting in `cases/`.
//!
//! `testkit::differential` sends the same payments through each case's bootstrap with and without
//! the filter, and compares what arrives.

mod coverage;

use testkit::{Wasm, differential};

#[tokio::test(flavor = "multi_thread")]
async fn the_service_the_client_the_log_and_the_tracer_see_the_same_as_before() {
    differential::assert_same_meaning(&Wasm::Dist.path()).await;
}
