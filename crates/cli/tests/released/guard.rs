//! The released module runs in a file with today's retry guard, as during a rollout.

use testkit::Envoy;
use testkit::merge::parse_yaml;
use testkit::retrying_shop::{Guards, RetryingShop};
use testkit::scratch::Scratch;

use crate::PEER;

#[tokio::test(flavor = "multi_thread")]
async fn no_retry_runs_a_payment_twice_with_the_released_module() {
    for guards in [
        Guards::Both,
        Guards::BothWithTrust,
        Guards::MainListener,
        Guards::Neither,
    ] {
        let shop = RetryingShop::start(guards).await;
        let scratch = Scratch::with_files(&[
            ("rules.json", &shop.rules()),
            ("envoy.json", &shop.bootstrap()),
        ]);

        // Today's command writes the file, with the path of the old module.
        let output = testkit::cli::command(&[])
            .args([
                "envoy-snippet",
                "rules.json",
                "--into",
                "envoy.json",
                "--module",
            ])
            .arg(PEER.module())
            .current_dir(scratch.path())
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );

        let protected = parse_yaml(&String::from_utf8(output.stdout).unwrap());
        let envoy = Envoy::shipped(protected)
            .native(false)
            .workers(1)
            .start()
            .await;
        shop.assert_all(&envoy).await;
    }
}
