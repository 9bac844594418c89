//! With the settings from `init`, other local users can use neither the admin interface nor the
//! store service.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use idempotency::store::redis::service::PATH;
use testkit::cli::run_in;
use testkit::files::project;
use testkit::{Port, Postgres, Protocol, Request, Response, eventually, exit, process, send_once};

use crate::protect::own_envoy::{Shop, payment, stop};

const UNAUTHENTICATED: u32 = 16;

/// A shop whose settings are those of `init`, but for a free port.
async fn initialized(store: &str) -> Shop {
    let shop = Shop::behind_store_service(store).await;
    let folder = &shop.folder;
    for name in ["idempotency.yaml", "protected.yaml"] {
        fs::remove_file(folder.0.path().join(name)).unwrap();
    }

    let init = format!("init --envoy envoy.yaml --scope shared --path /payments --store {store}");
    folder.run(&init).expect(0, "wrote");
    let service = shop.store_service.addr().to_string();
    folder.edit("idempotency.yaml", "127.0.0.1:9000", &service);
    shop.protect();
    shop
}

fn mode(shop: &Shop, name: &str) -> u32 {
    let file = shop.folder.0.path().join(name);
    file.metadata().unwrap().permissions().mode() & 0o777
}

async fn get(port: &Port, path: &str) -> Response {
    send_once(port.addr(), Protocol::Http1, &Request::get(path))
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_socket_and_the_token_are_private_and_every_command_can_use_them() {
    let postgres = Postgres::start();
    let shop = initialized(&postgres.url()).await;
    let probes = Port::new();
    let run = shop
        .start(&[&format!("--admin-listen={}", probes.addr())])
        .await;

    let first = shop.pay("order-1").await;
    assert!(first.ran() && shop.pay("order-1").await.replays(&first));
    assert_eq!(shop.service.executions_of("order-1"), 1);

    assert_eq!(mode(&shop, "admin.sock"), 0o600);
    assert_eq!(mode(&shop, "store-token"), 0o600);
    let token = shop.folder.text("store-token");
    assert!(!shop.folder.text("protected.yaml").contains(token.trim()));

    let call = Request::grpc(PATH, "");
    let refused = send_once(shop.store_service.addr(), Protocol::Http2, &call).await;
    assert_eq!(refused.unwrap().grpc_status(), Some(UNAUTHENTICATED));

    assert_health_and_metrics(&probes).await;
    assert_commands_use_the_socket(&shop);
    assert!(!stop(run).await.contains(token.trim()));
}

async fn assert_health_and_metrics(probes: &Port) {
    eventually("it is ready", async || {
        get(probes, "/readyz").await.status == 200
    })
    .await;

    let metrics = get(probes, "/metrics").await.text();
    for part in ["envoy_server_live", "idempotency_replayed", "no_token"] {
        assert!(metrics.contains(part), "{part}: {metrics}");
    }
    assert!(!metrics.contains("# EOF"));
    assert_eq!(get(probes, "/config_dump").await.status, 404);
}

fn assert_commands_use_the_socket(shop: &Shop) {
    let folder = &shop.folder;
    folder.run("drain --dry-run").expect(0, "ready");
    folder
        .run("drain unix:admin.sock --dry-run")
        .expect(0, "ready");
    let shadow = folder.run("shadow");
    assert!(shadow.out.contains("unix:admin.sock"), "{shadow:?}");

    let protect = folder.run("protect").expect(0, "wrote");
    assert!(!protect.err.contains("compared only"), "{protect:?}");

    let mut restart = Command::new(project("deploy/restart/restart-service.sh"));
    restart.args(["--admin", "unix:admin.sock", "--cluster", "shop"]);
    restart.args(["--", "touch", "restarted"]);
    process::run(restart.current_dir(folder.0.path()));
    assert!(folder.0.path().join("restarted").exists());
}

/// The address of a socket has room for about 100 bytes.
#[tokio::test(flavor = "multi_thread")]
async fn a_socket_in_a_folder_with_a_long_path_is_drained() {
    let postgres = Postgres::start();
    let shop = initialized(&postgres.url()).await;
    let long_name = "settings-".repeat(15);
    std::os::unix::fs::symlink(".", shop.folder.0.path().join(&long_name)).unwrap();
    let settings = format!("{long_name}/idempotency.yaml");

    let run = shop.start(&["--config", &settings]).await;

    assert!(shop.pay("order-1").await.ran());
    assert!(shop.ask(&payment("order-1")).await.is_replay());
    assert_eq!(shop.service.executions_of("order-1"), 1);
    shop.assert_refused(
        shop.command(&["--config", &settings]),
        "admin.sock is already in use",
    )
    .await;
    let drain = format!("drain unix:{long_name}/admin.sock --dry-run");
    shop.folder.run(&drain).expect(0, "ready");
    let log = stop(run).await;
    assert!(!log.contains("can't be drained"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_or_empty_token_never_opens_the_store_service() {
    let shop = initialized("postgres://shop@127.0.0.1:1/payments").await;
    let folder = shop.folder.0.path();

    shop.folder.0.put("store-token", "\n");
    shop.assert_refused(shop.command(&[]), "store-token: expected one word")
        .await;

    fs::remove_file(folder.join("store-token")).unwrap();
    run_in(folder, &["serve-store"]).expect(exit::USAGE, "openssl rand -hex 32 > store-token");
}

#[tokio::test(flavor = "multi_thread")]
async fn init_keeps_a_token_in_use_and_gives_each_environment_its_own() {
    let store = "postgres://shop@127.0.0.1:1/payments";
    let shop = initialized(store).await;
    let folder = &shop.folder;
    let token = folder.text("store-token");
    let options = format!("--envoy envoy.yaml --scope shared --path /payments --store {store}");

    folder.run(&format!("init --force {options}")).expect(0, "");
    folder
        .run(&format!("init staging.yaml {options}"))
        .expect(0, "");

    assert_eq!(folder.text("store-token"), token);
    assert_ne!(folder.text("staging-store-token"), token);
    assert!(
        folder
            .text("staging.yaml")
            .contains("unix:staging-admin.sock")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_with_an_admin_port_keep_it_and_the_probes_of_the_store_service() {
    let postgres = Postgres::start();
    let shop = Shop::behind_store_service(&postgres.url()).await;
    let probes = Port::new();
    let run = shop
        .start(&[&format!("--admin-listen={}", probes.addr())])
        .await;

    let first = shop.pay("order-1").await;
    assert!(first.ran() && shop.pay("order-1").await.replays(&first));
    assert_eq!(shop.service.executions_of("order-1"), 1);

    let of_envoy = "envoy_server_live";
    assert!(
        get(&shop.admin, "/stats/prometheus")
            .await
            .text()
            .contains(of_envoy)
    );
    assert!(!get(&probes, "/metrics").await.text().contains(of_envoy));
    stop(run).await;
}
