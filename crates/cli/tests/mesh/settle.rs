//! The chart's Deployment of `settle`: what its container does, and which values are refused.
//!
//! `settle` sends the service a signed status query for each failed record. It stores the answer
//! only if the record has the labels `key` and, unless the scope is shared, `caller`. The examples'
//! rule `payments` covers `/payments` with the scope `x-account-id`.

use serde_json::{Value, json};
use tempfile::TempDir;

use testkit::cli::settle::service::{PAID, SECRET, paid};
use testkit::mesh::{Cluster, Role};
use testkit::mesh_site::{secret, workload};
use testkit::{
    PATIENCE, Process, Protocol, RawService, Redis, ask, ask_until_decided, deep_merge, eventually,
    poll_until,
};

use crate::dry_run::helm::{TARGETS, assert_refused, render, resources};
use crate::dry_run::{ON_POSTGRES, OPTIONAL};
use crate::release::Release;
use crate::targets::assert_valid;

const SETTLE: &str = "idempotency-settle";
const STORE: &str = "idempotency-store";
/// The environment variable that has the secret with which status queries are signed.
const VARIABLE: &str = "IDEMPOTENCY_SETTLE_SECRET";
/// The pod's annotation with the filter's configuration.
const CONFIGURATION: &str = "envoy-idempotency/records";
/// No test sends a status query to this address.
const URL: &str = "http://127.0.0.1:1/settle";

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_payment_gets_the_answer_of_the_service_and_runs_once() {
    // The endpoint answers each status query with 201 and the body `PAID`.
    let endpoint = RawService::start_with(|_, _| paid()).await;
    let url = format!("http://{}/settle", endpoint.addr());
    let role = Role::EnvoyGateway;
    let mut release = Release::install(role, values(&json!({"settle": {"url": url}}))).await;
    let namespace = workload(role).namespace;
    let signing = secret(&namespace, "settle", VARIABLE, SECRET);
    release.site.cluster.apply([signing]);
    let pod = release.pod().await;

    // The client leaves while the service holds its payment, so the record fails.
    let (key, request) = release.site.running(&pod).await.leave();
    let (blocked, _) = ask_until_decided(&pod, Protocol::Http1, &request).await;
    assert_eq!(blocked.status, 424, "{blocked:?}");

    let cluster = &release.site.cluster;
    let deployments: Vec<_> = cluster.all("Deployment").cloned().collect();
    let _container = Container::start(pod_of(&deployments, SETTLE), cluster, &namespace);
    let answer = poll_until(PATIENCE, "the payment is settled", async || {
        let answer = ask(&pod, Protocol::Http1, &request).await;
        (answer.status != 424).then_some(answer)
    })
    .await;

    assert_eq!((answer.status, answer.text().as_str()), (201, PAID));
    assert_eq!(release.site.service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_install_refuses_exactly_the_rules_whose_answers_settle_would_not_store() {
    let rows = rules_and_advice();

    // The chart is rendered with one row at a time.
    let mut rules = vec![];
    for (number, (settings, advice)) in rows.iter().enumerate() {
        let mut rule =
            json!({"name": "refunds", "match": {"path": {"exact": format!("/{number}")}}});
        deep_merge(&mut rule, settings);
        let with_rule = values(&json!({"filter": {"rules": [rule]}}));
        let rendered = render("envoy-gateway", &with_rule.to_string());
        match advice {
            Some(advice) => assert_refused(rendered, advice),
            None => assert!(rendered.is_ok(), "{settings}: {rendered:?}"),
        }

        rule["name"] = json!(format!("row-{number}"));
        rules.push(rule);
    }

    // One run of `settle` gets all rows as rules, and must warn of those that the chart refused.
    let warnings = warnings_at_start(&rules).await;

    for (number, (settings, advice)) in rows.iter().enumerate() {
        let is_named = warnings.contains(&format!("rule \"row-{number}\": its"));
        assert_eq!(is_named, advice.is_some(), "{settings}: {warnings}");
    }
}

/// The settings of each rule, and the advice with which the chart refuses it, if it does.
fn rules_and_advice() -> Vec<(Value, Option<&'static str>)> {
    let header = |name: &str| json!({"header": name});
    let order = json!({"name": "order", "from": {"body": "/order_id"}});
    let credential = Some("is a credential, which is never a label");
    #[rustfmt::skip]
    let rows = [
        (json!({}), None),
        (json!({"labels": [order, "caller", "key"]}), None),
        (json!({"labels": []}), Some("add key and caller to the `labels` of the rule refunds")),
        (json!({"labels": ["key", order]}), Some("add caller to")),
        (json!({"labels": ["caller"]}), Some("add key to")),
        (json!({"labels": [], "mode": "shadow"}), None),
        (json!({"labels": [], "mode": "off"}), None),
        (json!({"labels": ["key"], "scope": "shared"}), None),
        (json!({"labels": ["key"], "scope": [{"constant": "cookie"}]}), None),
        (json!({"labels": ["key"], "scope": [{"constant": "a"}, header("b")]}), Some("add caller to")),
        (json!({"scope": [header("x-cookie"), {"property": ["request", "host"]}]}), None),
        (json!({"scope": [header("a"), {"authorization": true}]}), credential),
        (json!({"scope": [{"cookie": "session"}]}), credential),
        (json!({"scope": [header("Proxy-Authorization")]}), credential),
        (json!({"scope": [{"property": ["request", "headers", "Cookie"]}]}), credential),
    ];
    rows.into()
}

#[test]
fn the_pod_has_the_stores_configuration_volumes_and_hardening_but_not_its_token() {
    for database in [OPTIONAL, ON_POSTGRES] {
        let rendered = resources("istio-gateway", &with_settle(database));
        let [store, settle] = [STORE, SETTLE].map(|name| pod_of(&rendered, name));

        assert_eq!(
            settle["metadata"]["annotations"][CONFIGURATION],
            store["metadata"]["annotations"][CONFIGURATION]
        );
        for field in [
            "volumes",
            "automountServiceAccountToken",
            "securityContext",
            "imagePullSecrets",
            "nodeSelector",
            "containers/0/image",
            "containers/0/securityContext",
            "containers/0/volumeMounts",
            "containers/0/env/0",
        ] {
            let pointer = format!("/spec/{field}");
            // Only the store may create the table.
            let mut of_store = store.pointer(&pointer).cloned();
            if let Some(Value::Array(items)) = &mut of_store {
                items.retain(|item| item["name"] != "table");
            }
            assert_eq!(settle.pointer(&pointer), of_store.as_ref(), "{field}");
        }

        assert_eq!(database_arguments(settle), database_arguments(store));
        assert!(!database_arguments(settle).is_empty());
        let variables = settle["spec"]["containers"][0]["env"].to_string();
        assert!(!variables.contains("TOKEN"), "{variables}");
    }
}

#[test]
fn the_keys_of_encrypted_records_come_from_its_secret() {
    // `OPTIONAL` encrypts the records with the keys in `KEY_A` and `HASH_KEY`.
    let rendered = resources("istio-gateway", &with_settle(OPTIONAL));
    let variables = &pod_of(&rendered, SETTLE)["spec"]["containers"][0]["env"];

    for name in [VARIABLE, "KEY_A", "HASH_KEY"] {
        let source = json!({"secretKeyRef": {"name": "settle", "key": name}});
        let wanted = json!({"name": name, "valueFrom": source});
        assert!(variables.as_array().unwrap().contains(&wanted), "{name}");
    }
}

#[test]
fn the_pod_joins_the_mesh_as_the_store_does_and_differs_in_its_component() {
    let with_revision = with_settle(r#"{"store": {"podLabels": {"istio.io/rev": "stable"}}}"#);
    for target in TARGETS {
        let rendered = resources(target, &with_revision);
        let [store, settle] = [STORE, SETTLE].map(|name| pod_of(&rendered, name));

        let mut labels = store["metadata"]["labels"].clone();
        labels["app.kubernetes.io/component"] = json!("settle");
        assert_eq!(settle["metadata"]["labels"], labels, "{target}");
        assert_eq!(settle["spec"]["serviceAccountName"], SETTLE);
    }
}

#[test]
fn settle_only_adds_resources_and_adds_none_without_the_filter() {
    let names = |rendered: &[Value]| -> Vec<Value> {
        let names = rendered.iter().map(|one| one["metadata"]["name"].clone());
        names.collect()
    };
    let without_settle = json!({"settle": {"url": "", "secret": ""}});

    for target in TARGETS {
        let mut with = resources(target, &values(&json!({})).to_string());
        assert!(names(&with).contains(&json!(SETTLE)), "{target}");
        with.retain(|resource| resource["metadata"]["name"] != SETTLE);
        assert_eq!(
            with,
            resources(target, &values(&without_settle).to_string())
        );

        let disabled = resources(target, &with_settle(r#"{"enabled": false}"#));
        assert!(!names(&disabled).contains(&json!(SETTLE)), "{target}");
    }
}

#[test]
fn validate_has_no_finding_in_a_release_with_settle() {
    for role in [
        Role::Gateway,
        Role::Sidecar,
        Role::Waypoint,
        Role::EnvoyGateway,
    ] {
        assert_valid(role, &values(&json!({})), &[]);
    }
}

#[test]
fn a_wrong_url_or_a_missing_secret_is_refused_without_showing_the_url() {
    let url = |url: &str| json!({"settle": {"url": url}});
    #[rustfmt::skip]
    let rows = [
        (url(""), "set `settle.url`"),
        (url("payments/hunter2"), "begin `settle.url` with http://"),
        (url("http://shop:hunter2@payments/settle"), "without a user or a password"),
        // A status query on a covered path could be taken for a payment.
        (url("http://payments/payments?token=hunter2"), "the rule payments covers the path"),
        (url("http://payments/Payments/settle"), "the rule payments covers the path"),
        (json!({"paths": ["/"]}), "the rule all covers the path"),
        (json!({"settle": {"secret": ""}}), "set `settle.secret`"),
    ];

    for (change, advice) in rows {
        let error = render("istio-sidecar", &values(&change).to_string()).unwrap_err();
        assert!(
            error.contains(advice) && !error.contains("hunter2"),
            "{change}: {error}"
        );
    }
}

#[test]
fn a_rule_that_is_off_exempts_the_path_of_status_queries() {
    let rule = json!({"name": "questions", "mode": "off", "match": {"path": {"exact": "/settle"}}});
    let change = json!({"paths": ["/"], "filter": {"rules": [rule]}});

    let rendered = render("istio-sidecar", &values(&change).to_string());
    assert!(rendered.is_ok(), "{rendered:?}");
}

/// The least values for `settle`, with `change` laid over them.
fn values(change: &Value) -> Value {
    let mut values = json!({
        "settle": {"url": URL, "secret": "settle"},
        "filter": {"defaults": {"labels": ["key", "caller"]}},
    });
    deep_merge(&mut values, change);
    values
}

/// Like [`values`], but takes and returns JSON as text.
pub fn with_settle(change: &str) -> String {
    values(&serde_json::from_str(change).unwrap()).to_string()
}

/// The pod template of the Deployment with this name.
fn pod_of<'a>(resources: &'a [Value], name: &str) -> &'a Value {
    let is_it = |one: &&Value| one["kind"] == "Deployment" && one["metadata"]["name"] == name;
    &resources.iter().find(is_it).unwrap()["spec"]["template"]
}

fn arguments(pod: &Value) -> Vec<&str> {
    let all = pod["spec"]["containers"][0]["args"].as_array().unwrap();
    all.iter().filter_map(Value::as_str).collect()
}

/// The flags that say how to reach the database.
fn database_arguments(pod: &Value) -> Vec<&str> {
    let flags = ["--redis-", "--sentinel", "--cluster", "--store-password"];
    let mut arguments = arguments(pod);
    arguments.retain(|argument| flags.iter().any(|flag| argument.starts_with(flag)));
    arguments
}

/// What the container prints if its configuration has these rules, which the chart may refuse.
async fn warnings_at_start(rules: &[Value]) -> String {
    let redis = Redis::start().await;
    let url = format!("redis://{}", redis.addr());
    let here = json!({"redis": {"url": url, "passwordSecret": {"name": ""}}});
    let rendered = resources("envoy-gateway", &values(&here).to_string());
    let mut pod = pod_of(&rendered, SETTLE).clone();

    // The warnings come in the order of the rules. This last rule always gets one, which shows that
    // all others have been printed.
    let last = json!({"name": "last", "match": {"path": {"exact": "/last"}}, "labels": []});
    let annotation = &mut pod["metadata"]["annotations"][CONFIGURATION];
    let mut configuration: Value = serde_json::from_str(annotation.as_str().unwrap()).unwrap();
    configuration["rules"] = json!([rules, &[last]].concat());
    *annotation = json!(configuration.to_string());

    let mut cluster = Cluster::default();
    cluster.apply([secret("default", "settle", VARIABLE, SECRET)]);
    let container = Container::start(&pod, &cluster, "default");

    eventually("the last warning", async || {
        container.process.output().contains("rule \"last\"")
    })
    .await;
    container.process.output()
}

/// The pod's container on a free port of this machine, with a folder in the place of its volume.
struct Container {
    process: Process,
    _volume: TempDir,
}

impl Container {
    fn start(pod: &Value, cluster: &Cluster, namespace: &str) -> Self {
        let volume = tempfile::tempdir().unwrap();
        let configuration = pod["metadata"]["annotations"][CONFIGURATION].as_str();
        std::fs::write(volume.path().join("records.json"), configuration.unwrap()).unwrap();

        let mut command = testkit::cli::command(&[]);
        for argument in arguments(pod) {
            command.arg(argument.replace("0.0.0.0:9001", "127.0.0.1:0"));
        }
        let variables = cluster.environment(&pod["spec"]["containers"][0]["env"], namespace);
        command.env_clear().envs(variables).current_dir(&volume);

        Self {
            process: Process::start(command, volume.path().join("log")),
            _volume: volume,
        }
    }
}
