//! The module of 0.5.0 runs in a file of today's `--into`, as during a rollout.

use std::path::Path;

use testkit::differential;

use crate::build::Build;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_keeps_its_meaning_with_the_module_of_0_5_0() {
    let cli = Path::new(env!("CARGO_BIN_EXE_idempotency"));

    differential::assert_same_meaning(cli, &Build::Released("0.5.0").module()).await;
}
