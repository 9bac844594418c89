//! The released module runs in a file of today's `--into`, as during a rollout.
//!
//! The same requests are sent to a bootstrap before and after `--into` has added the filter. Each
//! payment must have the same effect in both.

use testkit::differential;

use crate::PEER;

#[tokio::test(flavor = "multi_thread")]
async fn a_payment_keeps_its_meaning_with_the_released_module() {
    differential::assert_same_meaning(&PEER.module()).await;
}
