//! No upgrade, rollback or new pod lets a retry run again, until the user accepts that.
//!
//! Helm runs against an API server, and `kubelet` runs its hooks. The payments go through a proxy and
//! a store's pod that are made from what Helm has left in that server.

use serde_json::{Value, json};
use testkit::mesh::{self, Role};
use testkit::mesh_site::{Site, payment, workload};
use testkit::{
    Postgres, Protocol, Redis, Response, StoreService, Wasm, ask, deep_merge, retry_until,
    unique_key,
};

use super::api_server::ApiServer;
use super::helm::{assert_refused, helm, render, resources, tool};
use super::kubelet::{self, get, with_hooks};

const TARGET: &str = "istio-sidecar";
const QUICKLY: &str = "--disable-openapi-validation";

/// A release of the sidecar's example.
struct Cluster {
    server: ApiServer,
    values: Value,
}

impl Cluster {
    fn new(store: &Value) -> Self {
        let server = ApiServer::start();
        let proxy = json!({"name": "istio-proxy", "image": "proxy"});
        server.apply(&[json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "payments", "labels": {"app": "payments"}},
            "spec": {"serviceAccountName": "payments", "containers": [proxy]},
        })]);

        let mut values = json!({"redis": {"url": "", "passwordSecret": {"name": ""}}});
        deep_merge(&mut values, store);
        Self { server, values }
    }

    /// Installs or upgrades, with this `change` to the values of the first install.
    fn upgrade(&self, change: &Value, flags: &[&str]) -> Result<String, String> {
        let mut values = self.values.clone();
        deep_merge(&mut values, change);

        let mut upgrade = helm("upgrade", TARGET);
        upgrade.args(["--install", QUICKLY]).args(flags);
        with_hooks(&self.server, upgrade, &values.to_string())
    }

    /// Returns this `change` with the acceptance that its refusal advises.
    fn accept(&self, mut change: Value, code: &str) -> Value {
        let said = self.upgrade(&change, &[]).unwrap_err();
        assert!(said.contains(code), "{said}");

        change["allowChange"] =
            json!(advised(&said, "allowChange: ")[0].strip_prefix("allowChange: "));
        change
    }

    /// Takes a command line that begins with `helm`.
    fn helm(&self, line: &str) -> Result<String, String> {
        let mut helm = tool("helm");
        helm.args(line.split_whitespace().skip(1));
        with_hooks(&self.server, helm, "")
    }

    fn follow(&self, advice: &str) {
        for line in advice.split("&&") {
            self.helm(line).unwrap();
        }
    }

    fn filter(&self) -> Value {
        get(&self.server, "wasmplugin/idempotency")["spec"]["pluginConfig"].take()
    }

    fn revision(&self) -> Value {
        let status = self.helm("helm status idempotency -o json").unwrap();
        serde_json::from_str::<Value>(&status).unwrap()["version"].take()
    }

    /// Replaces the store's pod and the proxy, and sends a payment to those.
    async fn pay(&self, site: &mut Site, key: &str) -> (Response, String) {
        let deployment = get(&self.server, "deployment/idempotency-store");
        let (pod, root) = (
            &deployment["spec"]["template"],
            tempfile::tempdir().unwrap(),
        );
        let command = kubelet::command(
            &self.server,
            pod,
            &pod["spec"]["containers"][0],
            root.path(),
        );
        let store = StoreService::spawn(command).await;

        let manifests = self.helm("helm get manifest idempotency").unwrap();
        site.cluster.apply_yaml(&manifests);
        let host = mesh::host(site.cluster.service_of(&deployment));
        site.cluster.set_endpoints(&host, &[store.addr()]);
        let proxy = site.pod(&workload(Role::Sidecar)).await;

        let answer = if store.log_text().contains("records are in") {
            let is_final = |answer: &Response| answer.status != 503;
            retry_until(proxy.addr(), Protocol::Http1, &payment(key), is_final)
                .await
                .0
        } else {
            ask(&proxy, Protocol::Http1, &payment(key)).await
        };
        (answer, store.log_text())
    }
}

fn on_postgres(postgres: &Postgres) -> Value {
    json!({"postgres": {"url": postgres.url()}})
}

fn in_mode(mode: &str) -> Value {
    json!({"filter": {"defaults": {"mode": mode}}})
}

fn by_tenant() -> Value {
    json!({"scope": [{"header": "x-tenant"}]})
}

/// What a refusal has in backticks, with this beginning.
fn advised<'a>(said: &'a str, beginning: &str) -> Vec<&'a str> {
    Vec::from_iter(said.split('`').filter(|text| text.starts_with(beginning)))
}

/// The advice of a refused rollback.
struct WaysOut<'a> {
    keep: &'a str,
    accept: &'a str,
}

fn ways_out(said: &str) -> WaysOut<'_> {
    let [keep, accept] = advised(said, "helm rollback")[..] else {
        panic!("{said}")
    };
    WaysOut { keep, accept }
}

#[test]
fn only_what_chooses_the_records_makes_another_database() {
    let database = |store: &Value| {
        let mut values = json!({"redis": {"url": "", "passwordSecret": {"name": ""}}});
        deep_merge(&mut values, store);
        let rendered = resources(TARGET, &values.to_string());
        let job = rendered
            .iter()
            .find(|resource| resource["kind"] == "Job")
            .unwrap();
        let revision =
            job["spec"]["template"]["metadata"]["annotations"]["envoy-idempotency/revision"]
                .as_str();
        serde_json::from_str::<Value>(revision.unwrap()).unwrap()["database"].take()
    };
    let postgres = |url: &str| json!({"postgres": {"url": format!("postgres://{url}")}});
    let sentinels =
        |url: &str, name: &str| json!({"redis": {"url": url, "sentinel": name, "minReplicas": 1}});

    for (left, right, is_same) in [
        (
            postgres("a@db:5432/pay"),
            postgres("b@DB/pay?sslmode=require"),
            true,
        ),
        (
            postgres("a@db/pay"),
            postgres("a@db/pay?dbname=other"),
            false,
        ),
        (postgres("a@db"), postgres("b@db"), false),
        (
            sentinels("redis://a,redis://b", "one"),
            sentinels("redis://b:6379/0,redis://a", "one"),
            true,
        ),
        (
            sentinels("redis://a", "one"),
            sentinels("redis://a", "two"),
            false,
        ),
    ] {
        assert_eq!(
            database(&left) == database(&right),
            is_same,
            "{left} {right}"
        );
    }
}

/// The steps share one server, which is slow to start.
#[tokio::test(flavor = "multi_thread")]
async fn a_payment_runs_once_through_refused_changes_and_a_lost_table() {
    let postgres = Postgres::start();
    let cluster = Cluster::new(&on_postgres(&postgres));
    let (mut site, key) = (Site::start().await, unique_key());
    let image = concat!(
        "registry.example/envoy-idempotency:",
        env!("CARGO_PKG_VERSION")
    );
    site.cluster.push_image(image, Wasm::Dist.path());

    // The store's first pod makes the table while the install waits for it.
    let mut first_pod = testkit::cli::command(&[
        "serve-store",
        "--listen=127.0.0.1:0",
        "--admin-listen=127.0.0.1:0",
    ]);
    first_pod.args(["--store", &postgres.url()]);
    drop(StoreService::ready(first_pod).await);
    cluster.upgrade(&in_mode("shadow"), &[]).unwrap();
    cluster.upgrade(&json!({}), &[]).unwrap();
    assert!(cluster.pay(&mut site, &key).await.0.ran());

    for (change, code) in [
        (by_tenant(), "[changed-scope]"),
        (
            json!({"filter": {"store": {"redis": {"key_prefix": "idem:other:"}}}}),
            "[changed-store]",
        ),
        (
            json!({"postgres": {"url": "postgres://shop@127.0.0.1:1/other"}}),
            "[changed-store]",
        ),
        (json!({"enabled": false}), "[changed-coverage]"),
    ] {
        assert_refused(cluster.upgrade(&change, &[]), code);
    }
    let said = cluster.helm("helm rollback idempotency 1").unwrap_err();
    cluster.follow(ways_out(&said).keep);
    assert!(cluster.pay(&mut site, &key).await.0.is_replay());

    postgres.sql("DROP SCHEMA idempotency_v1 CASCADE");
    let (answer, log) = cluster.pay(&mut site, &key).await;
    assert_eq!(
        (answer.status, site.service.executions_of(&key)),
        (503, 1),
        "{log}"
    );

    let accept = advised(&log, "kubectl")[0];
    cluster
        .server
        .kubectl(&Vec::from_iter(accept.split(' ').skip(1)), "")
        .unwrap();
    assert!(cluster.pay(&mut site, &key).await.0.ran());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_always_gets_out() {
    let redis = Redis::start().await;
    let cluster = Cluster::new(&json!({"redis": {"url": redis.blocking().url()}}));
    a_refused_store_stays_refused(&cluster, &redis).await;
    an_acceptance_holds_for_one_change(&cluster);
    one_command_accepts_a_rollback(&cluster);
    a_failed_upgrade_rolls_back(&cluster);

    cluster.helm("helm uninstall idempotency").unwrap();
    assert_refused(
        cluster.upgrade(&json!({"paths": ["/refunds"]}), &[]),
        "[changed-coverage]",
    );
    applied_hooks_make_no_payment(&cluster);
}

async fn a_refused_store_stays_refused(cluster: &Cluster, redis: &Redis) {
    redis
        .command("CONFIG SET maxmemory 64mb maxmemory-policy allkeys-lru")
        .await;
    for change in [json!({"enabled": false}), json!({})] {
        assert_refused(cluster.upgrade(&change, &[]), "[store-eviction]");
    }
    assert_eq!(cluster.filter(), Value::Null);

    redis
        .command("CONFIG SET maxmemory-policy noeviction")
        .await;
    cluster.upgrade(&json!({}), &[]).unwrap();
    // A store that has served keeps no later upgrade back.
    redis
        .command("CONFIG SET maxmemory-policy allkeys-lru")
        .await;
}

fn an_acceptance_holds_for_one_change(cluster: &Cluster) {
    // A release of 0.12.0 has none of these.
    let forget = [
        "delete",
        "configmap",
        "idempotency-live",
        "idempotency-enforced",
    ];
    cluster.server.kubectl(&forget, "").unwrap();
    assert_refused(cluster.upgrade(&by_tenant(), &[]), "[changed-scope]");
    cluster.upgrade(&json!({}), &[]).unwrap();

    let shadow = cluster.accept(in_mode("shadow"), "[changed-coverage]");
    cluster.upgrade(&shadow, &[]).unwrap();
    let in_shadow_mode = cluster.revision();
    let mut other = by_tenant();
    other["allowChange"] = shadow["allowChange"].clone();
    assert_refused(cluster.upgrade(&other, &[]), "[changed-scope]");

    cluster.upgrade(&json!({}), &[]).unwrap();
    assert_refused(cluster.upgrade(&shadow, &[]), "[changed-coverage]");

    an_accepted_rollback_removes_the_backstop(cluster, &in_shadow_mode);
}

/// A backstop that stayed would answer each payment with 503.
fn an_accepted_rollback_removes_the_backstop(cluster: &Cluster, in_shadow_mode: &Value) {
    let has_backstop = || !get(&cluster.server, "envoyfilter/idempotency-backstop").is_null();
    assert!(has_backstop());

    let rollback = format!("helm rollback idempotency {in_shadow_mode}");
    cluster.follow(ways_out(&cluster.helm(&rollback).unwrap_err()).accept);
    assert!(!has_backstop());
}

fn one_command_accepts_a_rollback(cluster: &Cluster) {
    cluster.upgrade(&json!({}), &[]).unwrap();
    let (revision, filter) = (cluster.revision(), cluster.filter());
    let change = cluster.accept(by_tenant(), "[changed-scope]");
    cluster.upgrade(&change, &[]).unwrap();
    let changed = cluster.revision();

    let said = cluster
        .helm(&format!("helm rollback idempotency {revision}"))
        .unwrap_err();
    assert_ne!(cluster.filter(), filter);
    cluster.follow(ways_out(&said).accept);
    assert_eq!(cluster.filter(), filter);

    // The acceptance is used up, both in Git and in the revision that has it.
    assert_refused(cluster.upgrade(&change, &[]), "[changed-scope]");
    let said = cluster
        .helm(&format!("helm rollback idempotency {changed}"))
        .unwrap_err();
    cluster.follow(ways_out(&said).keep);
    assert_eq!(cluster.filter(), filter);
}

/// No pod gets ready here, so `--wait` fails. So does that of the rollback, once it is applied.
fn a_failed_upgrade_rolls_back(cluster: &Cluster) {
    let filter = cluster.filter();
    let change = cluster.accept(by_tenant(), "[changed-scope]");

    let said = cluster
        .upgrade(&change, &["--rollback-on-failure", "--timeout=6s"])
        .unwrap_err();
    assert!(!said.contains("[changed-scope]"), "{said}");
    assert_eq!(cluster.filter(), filter, "{said}");

    // So does one by hand, even after a further attempt.
    cluster.upgrade(&json!({}), &[]).unwrap();
    let (revision, change) = (
        cluster.revision(),
        cluster.accept(by_tenant(), "[changed-scope]"),
    );
    cluster
        .upgrade(&change, &["--wait", "--timeout=3s"])
        .unwrap_err();
    assert_ne!(cluster.filter(), filter);
    assert_refused(cluster.upgrade(&json!({}), &[]), "[changed-scope]");
    cluster
        .helm(&format!("helm rollback idempotency {revision}"))
        .unwrap();
    assert_eq!(cluster.filter(), filter);
}

fn applied_hooks_make_no_payment(cluster: &Cluster) {
    let manifests = render(TARGET, r#"{"verify": {"secret": "request"}}"#).unwrap();
    let position = |name: &str| {
        manifests
            .find(&format!("\n  name: idempotency-{name}\n"))
            .unwrap()
    };
    assert!(position("no-test") < position("verify"));
    let apply = ["apply", "--server-side", "--force-conflicts", "-f", "-"];
    cluster
        .server
        .kubectl(&["delete", "jobs", "--all", "--wait=false"], "")
        .unwrap();
    cluster.server.kubectl(&apply, &manifests).unwrap();

    let (pod, root) = (
        get(&cluster.server, "pod/idempotency-verify"),
        tempfile::tempdir().unwrap(),
    );
    let mut verify = kubelet::command(
        &cluster.server,
        &pod,
        &pod["spec"]["containers"][0],
        root.path(),
    );
    assert_refused(super::helm::output(&mut verify, ""), "applied without Helm");
}
