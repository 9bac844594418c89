//! What `run` starts, and what it refuses to start.

mod entry_point;
mod private;
mod remake;

use std::net::TcpListener;

use testkit::envoy::binary;
use testkit::{Port, Redis, Request};

use super::{Shop, payment, ready, stop};

const NO_REDIS: &str = "redis://127.0.0.1:1";

#[tokio::test(flavor = "multi_thread")]
async fn it_starts_the_last_output_unchanged_with_the_users_envoy_and_arguments() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let output = shop.folder.text("protected.yaml");
    shop.folder
        .edit("idempotency.yaml", "mode: enforce", "mode: [");

    // From another folder, and with the Envoy on the PATH.
    let settings = shop.folder.0.path().join("idempotency.yaml");
    let arguments = ["--config", settings.to_str().unwrap()];
    let envoy_arguments = ["--", "--concurrency", "1", "--log-format", "envoy says %v"];
    let programs = tempfile::tempdir().unwrap();
    let envoy = programs.path().join("envoy");
    std::os::unix::fs::symlink(binary(), &envoy).unwrap();
    let path = format!("{}:/usr/bin:/bin", programs.path().display());
    let mut command = shop.command(&[&arguments[..], &envoy_arguments].concat());
    command
        .current_dir("/")
        .env_remove("ENVOY_PATH")
        .env("PATH", path);
    let run = ready(shop.spawn(command)).await;

    let first = shop.pay("order-1").await;
    assert!(shop.pay("order-1").await.replays(&first));
    assert_eq!(shop.service.executions_of("order-1"), 1);
    assert!(Port::is_free(shop.store_service.number()));

    let log = stop(run).await;
    assert!(log.contains(&format!("starting {}", envoy.display())));
    assert!(log.contains("protected.yaml stays as it is"), "{log}");
    assert!(log.contains("\nenvoy says starting main dispatch loop\n"));
    assert_eq!(shop.folder.text("protected.yaml"), output);
    // The store has the settings of the output, and not the edit.
    let note = redis.command("HGET idem:run-configurations note").await;
    assert!(note.contains(r#""mode":"enforce""#), "{note}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_is_down_refuses_only_payments() {
    let mut redis = Redis::start().await;
    let shop = Shop::behind_store_service(&redis.blocking().url()).await;
    redis.kill();

    let run = shop.start(&["--min-replicas", "0"]).await;
    assert_eq!(shop.ask(&Request::get("/catalog")).await.status, 200);
    assert_eq!(shop.ask(&payment("order-1")).await.status, 503);

    redis.restart().await;
    assert!(shop.pay("order-1").await.ran());
    assert_eq!(shop.service.executions_of("order-1"), 1);
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_service_gets_the_replicas_the_password_and_the_admin_address() {
    let redis = Redis::start_with(&["--requirepass", "s3cret"]).await;
    let shop = Shop::behind_store_service(&redis.blocking().url()).await;
    shop.folder.0.put("password", "s3cret");
    let probes = Port::new();

    let run = shop
        .start(&[
            "--min-replicas=1",
            "--store-password-file=password",
            &format!("--admin-listen={}", probes.addr()),
        ])
        .await;

    super::wait_for_output(&run, "it has fewer replicas than --min-replicas").await;
    assert_eq!(shop.ask(&payment("order-1")).await.status, 503);
    assert_eq!(shop.service.executions_of("order-1"), 0);
    assert!(std::net::TcpStream::connect(probes.addr()).is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn it_starts_no_store_service_that_envoy_finds_at_another_address() {
    let shop = Shop::behind_store_service(NO_REDIS).await;
    let elsewhere = Port::new();
    let seen = format!("seen_by_envoy: {{ address: '{}' }}", elsewhere.addr());
    let section = format!("envoy:\n  {seen}\n");
    shop.folder.edit("idempotency.yaml", "envoy:\n", &section);
    shop.folder
        .run("protect --offline --allow changed-store")
        .expect(0, "wrote");

    shop.assert_refused(shop.command(&["--min-replicas=0"]), "starts none")
        .await;
    let run = shop.start(&[]).await;

    assert!(Port::is_free(shop.store_service.number()));
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_broken_edit_it_still_leaves_the_store_service_to_another_program() {
    let shop = Shop::behind_store_service(NO_REDIS).await;
    let address = shop.store_service.addr();
    let _store_service = TcpListener::bind(address).unwrap();
    shop.set(&format!("seen_by_envoy: {{ address: '{address}' }}"));
    shop.folder
        .edit("idempotency.yaml", "mode: enforce", "mode: [");

    // With a store service of its own, it would end because that address is taken.
    stop(shop.start(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn it_starts_nothing_if_an_address_is_taken() {
    let shop = Shop::behind_store_service(NO_REDIS).await;

    for (address, setting) in [
        (shop.store_service.addr(), "envoy.store_service"),
        (shop.admin.addr(), "envoy.admin"),
    ] {
        let _other_environment = TcpListener::bind(address).unwrap();
        shop.assert_refused(shop.command(&["--min-replicas=0"]), setting)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_options_get_a_clear_error() {
    let shop = Shop::behind_store_service(NO_REDIS).await;

    for (line, message) in [
        ("", "--min-replicas is missing"),
        (
            "--min-replicas=0 --listen=0",
            "--listen: idempotency.yaml has the section `envoy`",
        ),
        ("--min-replicas=0 --timeout=5s", "--timeout: "),
        ("--min-replicas=0 --store=records.db", "--store: "),
        ("--min-replicas=0 --console", "--console: "),
        ("--min-replicas=0 -- -c envoy.yaml", "-c after --"),
        ("--min-replicas=0 -- --restart-epoch 1", "no hot restarts"),
        ("--min-replicas=0 -- --mode validate", "--mode after --"),
        ("--min-replicas=0 -- --mode=init_only", "--mode after --"),
        ("--min-replicas=0 -- --version", "--version after --"),
        ("--min-replicas=0 -- -l warn -h", "-h after --"),
        (
            "--min-replicas=0 --store-password-file=missing",
            "the store service can't start",
        ),
        (
            "--scope=shared --upstream=http://127.0.0.1:1 --drain-timeout=1s",
            "only for your own Envoy",
        ),
    ] {
        let arguments = Vec::from_iter(line.split_whitespace());
        shop.assert_refused(shop.command(&arguments), message).await;
    }

    std::fs::remove_file(shop.folder.0.path().join("protected.yaml")).unwrap();
    shop.assert_refused(shop.command(&[]), "run `idempotency protect` first")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_installed_envoy_that_is_too_old_is_an_error() {
    let shop = Shop::on_redis(NO_REDIS).await;
    let script = "#!/bin/sh\necho 'envoy  version: 0/1.35.0/Clean/RELEASE/BoringSSL'\n";
    let envoy = shop.folder.0.put_program("envoy", script);

    let mut on_path = shop.command(&[]);
    on_path
        .env_remove("ENVOY_PATH")
        .env("PATH", shop.folder.0.path());
    let mut named = shop.command(&[]);
    named.env("ENVOY_PATH", &envoy);

    for command in [on_path, named] {
        shop.assert_refused(command, "it is Envoy 1.35, older than 1.36")
            .await;
    }
}
