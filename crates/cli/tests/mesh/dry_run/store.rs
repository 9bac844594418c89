//! The hook of a first install refuses a store that can lose records. No Job can run here, so the
//! tests run its container's command, against a real Redis or PostgreSQL.

use std::net::TcpListener;

use serde_json::{Value, json};
use testkit::{Postgres, Redis, documents_of};

use super::api_server::ApiServer;
use super::helm::{assert_refused, helm, output, render};
use super::routes::server_with_cluster;

const TARGET: &str = "istio-gateway";
const CONTAINER: &str = "check-store";
const PASSWORD: &str = "of-the-secret";

/// The steps share one server, which is slow to start.
#[tokio::test(flavor = "multi_thread")]
async fn a_first_install_refuses_a_store_that_can_lose_records() {
    let server = server_with_cluster();
    redis_must_keep_its_records(&server).await;
    the_store_service_must_wait_for_a_replica(&server).await;
    commits_must_wait_for_a_standby(&server);
    a_store_that_is_not_up_passes(&server);
    the_pod_has_the_certificates_of_the_store(&server);
    no_upgrade_asks_a_store_that_it_has(&server);
}

/// The guides install without the filter.
async fn redis_must_keep_its_records(server: &ApiServer) {
    let redis = Redis::start().await;
    let mut values = json!({"enabled": false, "redis": {"url": redis.blocking().url()}});
    let check = container(server, &values);

    let losing = "appendonly no maxmemory 64mb maxmemory-policy allkeys-lru";
    redis
        .command(&format!("CONFIG SET {losing} requirepass {PASSWORD}"))
        .await;
    assert_refused(run(&check), "[store-eviction]");
    assert_refused(run(&check), "[store-persistence]");

    values["allowWarnings"] = json!(["scope-forgeable", "store-eviction"]);
    assert_refused(run(&container(server, &values)), "[store-persistence]");

    values["allowWarnings"] = json!(["scope-forgeable", "store-eviction", "store-persistence"]);
    run(&container(server, &values)).unwrap();
}

async fn the_store_service_must_wait_for_a_replica(server: &ApiServer) {
    let redis = Redis::start_with(&["--repl-diskless-sync-delay", "0"]).await;
    let _replica = Redis::replica_of(redis.addr()).await;
    let mut values =
        json!({"redis": {"url": redis.blocking().url(), "passwordSecret": {"name": ""}}});
    assert_refused(run(&container(server, &values)), "redis.minReplicas");

    values["redis"]["minReplicas"] = json!(1);
    run(&container(server, &values)).unwrap();
}

fn commits_must_wait_for_a_standby(server: &ApiServer) {
    let primary = Postgres::start();
    let check = container(server, &on_postgres(&primary.create_ordinary_user()));
    run(&check).unwrap();

    let _standby = primary.standby();
    assert_refused(run(&check), "[store-replica]");

    primary.set("synchronous_standby_names", "*");
    run(&check).unwrap();
}

/// A mesh or a load balancer can accept a connection for a server that doesn't answer yet.
fn a_store_that_is_not_up_passes(server: &ApiServer) {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = testkit::Port::new();

    for address in [silent.local_addr().unwrap(), closed.addr()] {
        for values in [
            json!({"redis": {"url": format!("redis://{address}"), "passwordSecret": {"name": ""}}}),
            on_postgres(&format!("postgres://shop@{address}/payments")),
        ] {
            run(&container(server, &values)).unwrap();
        }
    }
}

fn the_pod_has_the_certificates_of_the_store(server: &ApiServer) {
    let create = "create secret generic authority --from-literal=ca.crt=any";
    server
        .kubectl(&Vec::from_iter(create.split(' ')), "")
        .unwrap();
    let values = json!({"redis": {"caSecret": "authority"}});

    // The server refuses a mount without its volume.
    server
        .dry_run(&server.render(TARGET, &values.to_string()).unwrap())
        .unwrap();
    let mounts = &container(server, &values)["volumeMounts"];
    assert_eq!(mounts[0]["mountPath"], "/etc/redis/ca");
}

fn no_upgrade_asks_a_store_that_it_has(server: &ApiServer) {
    server.install(TARGET, "{}").unwrap();
    let mut upgrade = server.connected(helm("template", TARGET));
    upgrade.args(["--is-upgrade", "--dry-run=server"]);

    // Argo CD renders each upgrade as an install, without a cluster.
    for manifests in [output(&mut upgrade, "{}"), render(TARGET, "{}")] {
        let manifests = manifests.unwrap();
        assert!(manifests.contains("kind: Job"));
        assert!(!manifests.contains(CONTAINER) && !manifests.contains("- --check"));
    }
}

fn on_postgres(url: &str) -> Value {
    json!({"redis": {"url": "", "passwordSecret": {"name": ""}}, "postgres": {"url": url}})
}

/// The container that checks the store in a first install with these values.
fn container(server: &ApiServer, values: &Value) -> Value {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, server.render(TARGET, &values.to_string()).unwrap()).unwrap();
    let resources = documents_of(file.path().to_str().unwrap());

    let job = resources
        .iter()
        .find(|resource| resource["metadata"]["name"] == "idempotency-validate");
    let containers = job.unwrap()["spec"]["template"]["spec"]["containers"].as_array();
    let mut containers = containers.unwrap().iter();
    containers
        .find(|container| container["name"] == CONTAINER)
        .unwrap()
        .clone()
}

/// Each variable from a Secret gets `PASSWORD`.
fn run(container: &Value) -> Result<String, String> {
    let mut command = testkit::cli::command(&[]);
    command.env_clear();

    for argument in container["args"].as_array().unwrap() {
        command.arg(argument.as_str().unwrap());
    }
    for variable in container["env"].as_array().unwrap() {
        let value = variable["value"].as_str().unwrap_or(PASSWORD);
        command.env(variable["name"].as_str().unwrap(), value);
    }
    output(&mut command, "")
}
