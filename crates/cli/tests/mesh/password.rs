//! A new password of PostgreSQL in the chart's Secret, which reaches the store's pod as a file.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use testkit::mesh::{self, Role};
use testkit::mesh_site::{Site, payment, secret, workload};
use testkit::{Postgres, Protocol, Response, StoreService, Wasm, ask, retry_until, unique_key};

use crate::release::{TOKEN, render};

/// Where the pod mounts the Secret.
const MOUNT: &str = "/etc/postgres/password";

#[tokio::test(flavor = "multi_thread")]
async fn a_new_password_refuses_no_payment_and_needs_no_restart_of_the_pod() {
    let mut postgres = postgres_with_password("old");
    let volume = tempfile::tempdir().unwrap();
    publish(volume.path(), "old");
    symlink("..data/password", volume.path().join("password")).unwrap();

    let (site, _store) = install(&postgres, volume.path()).await;
    let proxy = site.pod(&workload(Role::EnvoyGateway)).await;
    let running = site.running(&proxy).await;

    // PostgreSQL has the new password some time before the pod has it.
    postgres.sql("ALTER USER shop PASSWORD 'new'");
    let key = unique_key();
    let first = ask(&proxy, Protocol::Http1, &payment(&key)).await;
    site.assert_replays(&proxy, &key, &first).await;

    publish(volume.path(), "new");
    let (key, _, first) = running.finish().await;
    site.assert_replays(&proxy, &key, &first).await;

    // Only a new connection needs the new password.
    postgres.restart();
    let key = unique_key();
    let is_final = |answer: &Response| ![409, 503].contains(&answer.status);
    let (first, _) = retry_until(proxy.addr(), Protocol::Http1, &payment(&key), is_final).await;
    site.assert_replays(&proxy, &key, &first).await;
}

/// Starts a server with the user `shop`, who needs this password.
fn postgres_with_password(password: &str) -> Postgres {
    let mut postgres = Postgres::start();
    postgres.sql(&format!("CREATE USER shop PASSWORD '{password}'"));
    postgres.sql("CREATE DATABASE payments OWNER shop");
    postgres.put(
        "pg_hba.conf",
        "host all postgres 127.0.0.1/32 trust\nhost all shop 127.0.0.1/32 scram-sha-256\n",
    );
    postgres.restart();
    postgres
}

/// Updates a Secret's volume as the kubelet does: it writes a new folder, and replaces the link
/// `..data`.
fn publish(volume: &Path, password: &str) {
    let folder = volume.join(format!("..{password}"));
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join("password"), password).unwrap();

    symlink(&folder, volume.join("..data_tmp")).unwrap();
    std::fs::rename(volume.join("..data_tmp"), volume.join("..data")).unwrap();
}

/// Installs the chart, and starts one pod of its store with `volume` as the Secret's volume.
async fn install(postgres: &Postgres, volume: &Path) -> (Site, StoreService) {
    let values = json!({
        "redis": {"url": "", "passwordSecret": {"name": ""}},
        "postgres": {
            "url": format!("postgres://shop@{}/payments", postgres.addr()),
            "passwordSecret": {"name": "idempotency-store"},
        },
    });
    let namespace = workload(Role::EnvoyGateway).namespace;
    let image = concat!(
        "registry.example/envoy-idempotency:",
        env!("CARGO_PKG_VERSION")
    );

    let mut site = Site::start().await;
    site.cluster
        .apply_yaml(&render(Role::EnvoyGateway, &values));
    site.cluster.apply([
        secret(&namespace, "idempotency-store", "token", TOKEN),
        secret("envoy-gateway-system", "idempotency-store", "token", TOKEN),
    ]);
    site.cluster.push_image(image, Wasm::Dist.path());

    let is_store = |deployment: &&Value| deployment["metadata"]["name"] == "idempotency-store";
    let deployment = site.cluster.all("Deployment").find(is_store).unwrap();
    let container = &deployment["spec"]["template"]["spec"]["containers"][0];
    // The kubelet never updates a file that is mounted with `subPath`.
    assert_eq!(
        container["volumeMounts"][0],
        json!({"name": "password", "mountPath": MOUNT, "readOnly": true})
    );

    let mut command = command_of(container, volume);
    command.envs(site.cluster.environment(&container["env"], &namespace));
    let store = StoreService::ready(command).await;

    let host = mesh::host(site.cluster.service_of(deployment));
    site.cluster.set_endpoints(&host, &[store.addr()]);
    (site, store)
}

/// Returns the container's command, on free ports of this machine.
fn command_of(container: &Value, volume: &Path) -> Command {
    let mut command = testkit::cli::command(&[]);
    command.env_clear();

    for argument in container["args"].as_array().unwrap() {
        let argument = argument.as_str().unwrap();
        match argument.split_once('=') {
            Some((flag @ ("--listen" | "--admin-listen"), _)) => {
                command.arg(format!("{flag}=127.0.0.1:0"))
            }
            _ => command.arg(argument.replace(MOUNT, volume.to_str().unwrap())),
        };
    }
    command
}
