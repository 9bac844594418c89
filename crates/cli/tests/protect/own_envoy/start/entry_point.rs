//! `run` and `protect` behind an entry point that fills in a template, as under Compose.

use std::process::Command;

use testkit::{Redis, Request};

use crate::protect::own_envoy::{Shop, payment, ready, stop};

const SETTINGS: &str = "idempotency.yaml";
const FILL_IN: &str = r#"set -eu
template=$(<envoy.template.yaml)
(umask 077; printf '%s\n' "${template//'${API_KEY}'/"$API_KEY"}" > "$PRIVATE/envoy.yaml")
exec "$@""#;

#[tokio::test(flavor = "multi_thread")]
async fn behind_an_entry_point_the_secret_applies_and_stays_out_of_the_folder() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let folder = &shop.folder;
    let private = tempfile::tempdir().unwrap();

    shop.add_route_for_api_key();
    folder
        .0
        .put("envoy.template.yaml", &folder.text("envoy.yaml"));
    let place = private.path().display();
    let paths = format!("file: {place}/envoy.yaml\n  output: {place}/protected.yaml");
    folder.edit(SETTINGS, "file: envoy.yaml", &paths);
    for name in ["envoy.yaml", "protected.yaml"] {
        std::fs::remove_file(folder.0.path().join(name)).unwrap();
    }

    let program = shop.command(&[]);
    let entry_point = |subcommand: &str, secret: &str| {
        let mut command = Command::new("bash");
        command
            .args(["-c", FILL_IN, "fill-in"])
            .arg(program.get_program())
            .arg(subcommand)
            .envs(
                program
                    .get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            )
            .env("PRIVATE", private.path())
            .env("API_KEY", secret)
            .current_dir(folder.0.path());
        command
    };
    let is_let_in = async |secret: &str| {
        let request = Request::get("/report").header("x-api-key", secret);
        shop.ask(&request).await.status == 204
    };

    testkit::process::run(&mut entry_point("protect", "s3cret-1"));
    // A start applies a new secret, and so does `protect` while Envoy runs.
    let run = ready(shop.spawn(entry_point("run", "s3cret-2&|"))).await;
    let first = shop.pay("order-1").await;
    assert!(is_let_in("s3cret-2&|").await, "{}", run.output());
    assert!(!is_let_in("s3cret-1").await && !is_let_in("${API_KEY}").await);

    let said = testkit::process::run(&mut entry_point("protect", "s3cret-3"));
    assert!(is_let_in("s3cret-3").await, "{said}");

    // A template never replaces the file that runs.
    let unfilled = entry_point("protect", "${API_KEY}").output().unwrap();
    assert!(!unfilled.status.success(), "{unfilled:?}");
    assert!(!is_let_in("${API_KEY}").await);

    assert!(shop.ask(&payment("order-1")).await.replays(&first));
    assert_eq!(shop.service.executions_of("order-1"), 1);
    stop(run).await;
    for (name, bytes) in folder.snapshot() {
        assert!(
            !String::from_utf8_lossy(&bytes).contains("s3cret"),
            "{name}"
        );
    }
}
