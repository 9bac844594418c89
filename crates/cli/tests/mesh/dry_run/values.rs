//! The chart's values: what they give the filter, and which are refused.
//!
//! Each target's example covers `/payments` with the scope `x-account-id`, and keeps the records in
//! Redis. The example for `istio-gateway` also has the host `payments.example.com`. The chart has a
//! Job that runs `validate` on the filter's configuration, and a Deployment for the store service.

use serde_json::{Value, json};
use testkit::files::read;
use testkit::{deep_merge, documents_of};

use super::ON_POSTGRES;
use super::helm::{CHART, TARGETS, assert_refused, example, output, render, resources};

#[test]
fn the_chart_has_the_version_of_the_workspace() {
    let chart = documents_of(&format!("{CHART}/Chart.yaml")).remove(0);
    assert_eq!(
        [&chart["version"], &chart["appVersion"]],
        [env!("CARGO_PKG_VERSION"); 2]
    );
}

#[test]
fn fifteen_lines_give_a_valid_filter_that_runs_nothing_twice_after_a_rollout() {
    for target in TARGETS {
        assert!(read(example(target)).lines().count() <= 15, "{target}");
        let filter = validated(&resources(target, "{}")).unwrap();
        // With `retain`, a request that a stopped proxy has abandoned never runs again.
        assert_eq!(filter["defaults"]["on_abandoned"], "retain", "{target}");
        assert_eq!(filter["store"]["redis"]["format"], "compact", "{target}");
    }
}

/// Each line of the fixture has a target and its values as of that release: the chart's defaults
/// together with the target's example.
#[test]
fn the_released_values_give_a_valid_filter_with_the_same_rules() {
    let lines = read("crates/cli/tests/released/0.12.0/chart-values.txt");
    let cases: Vec<_> = lines
        .lines()
        .map(|line| line.split_once(' ').unwrap())
        .collect();

    assert_eq!(
        Vec::from_iter(cases.iter().map(|(target, _)| *target)),
        TARGETS
    );

    for (target, values) in cases {
        let filter = validated(&resources(target, values)).unwrap();
        assert_eq!(
            filter["defaults"]["scope"],
            json!([{"header": "x-account-id"}]),
            "{target}"
        );
        assert_eq!(filter["defaults"]["on_abandoned"], "retain", "{target}");
        assert_eq!(
            filter["rules"][0]["match"]["path"],
            json!({"prefix": "/payments"}),
            "{target}"
        );
        // The chart sets no timeout of its own for Redis.
        assert_eq!(filter["store"]["redis"].get("timeout"), None, "{target}");
    }
}

#[test]
fn filter_settings_are_passed_through_and_a_mistake_in_them_fails_the_job() {
    let values = json!({"detachedDirect": ["payments.default.svc.cluster.local"], "filter": {
        "route_metadata": false,
        "store": {"redis": {"key_prefix": "shop:", "format": "hash"}},
        "defaults": {"execute_timeout": "9s", "max_request_body_bytes": 2_000_000},
        "rules": [{"name": "refunds", "match": {"methods": ["PUT"]}}],
    }});
    let rendered = resources("istio-gateway", &values.to_string());
    let filter = validated(&rendered).unwrap();

    // The user's rule comes before the example's, and both get the example's host.
    let hosts = json!(["payments.example.com"]);
    assert_eq!(filter["route_metadata"], false);
    assert_eq!(filter["store"]["redis"]["format"], "hash");
    assert_eq!(filter["defaults"]["execution"], "detached_direct");
    assert_eq!(filter["defaults"]["execute_timeout"], "9s");
    assert_eq!(
        filter["rules"][0]["match"],
        json!({"methods": ["PUT"], "hosts": hosts})
    );
    assert_eq!(
        filter["rules"][1]["match"],
        json!({"path": {"prefix": "/payments"}, "hosts": hosts})
    );

    assert_proxies_and_store_get_the_settings(&rendered, &filter);
    assert_a_misspelled_setting_fails_the_job();
}

/// `lock_tll` is a misspelling of `lock_ttl`.
fn assert_a_misspelled_setting_fails_the_job() {
    assert!(
        validated(&resources(
            "istio-gateway",
            r#"{"filter": {"defaults": {"lock_tll": "9s"}}}"#
        ))
        .is_err()
    );
}

/// The proxies get the configuration that the Job has checked, and the store gets the prefix.
fn assert_proxies_and_store_get_the_settings(rendered: &[Value], filter: &Value) {
    assert!(
        rendered
            .iter()
            .any(|resource| resource["spec"]["pluginConfig"] == *filter)
    );
    let store = &pod_of(rendered, "Deployment")["spec"]["containers"][0];
    assert!(
        store["args"]
            .as_array()
            .unwrap()
            .contains(&json!("--key-prefix=shop:")),
        "{store}"
    );
}

#[test]
fn a_warning_fails_the_job_unless_it_is_allowed() {
    // The prefix looks like a pattern, which gets the warning `rule-path`.
    let mut values =
        json!({"filter": {"rules": [{"name": "a", "match": {"path": {"prefix": "/a/:id"}}}]}});
    assert!(validated(&resources("istio-gateway", &values.to_string())).is_err());
    values["allowWarnings"] = json!(["rule-path", "scope-forgeable"]);
    validated(&resources("istio-gateway", &values.to_string())).unwrap();
}

#[test]
fn the_scope_takes_each_part_that_the_filter_knows() {
    let of_chart = read(format!("{CHART}/values.schema.json"));
    let of_filter = output(testkit::cli::command(&[]).arg("schema"), "").unwrap();
    assert_eq!(
        scope_parts(&of_chart, ""),
        scope_parts(&of_filter, "/properties/defaults")
    );
}

#[test]
fn a_module_with_a_digest_is_pulled_without_a_tag() {
    let values = json!({"module": {"digest": digest()}}).to_string();
    let image = format!("registry.example/envoy-idempotency@{}", digest());
    for target in ["istio-gateway", "envoy-gateway"] {
        // The filter and the body reader each load the module.
        assert_eq!(
            render(target, &values).unwrap().matches(&image).count(),
            2,
            "{target}"
        );
    }
}

const MODULE_URL: &str = "https://files.example/idempotency.wasm";

fn checksum() -> String {
    "1".repeat(64)
}

/// Values with the module's address, and with a pull secret and a digest that only a registry
/// needs.
fn module_at_an_address() -> Value {
    json!({"imagePullSecret": "pull", "module": {"url": MODULE_URL, "sha256": checksum(), "digest": digest()}})
}

#[test]
fn a_module_at_an_address_needs_no_registry_password() {
    let (url, sum) = (MODULE_URL, checksum());
    let values = module_at_an_address();

    // The filter and the body reader both get the address and the checksum, and no pull secret.
    let plugins = specs("istio-gateway", "WasmPlugin", &values);
    let sources = plugins
        .iter()
        .map(|spec| json!([spec["url"], spec["sha256"], spec["imagePullSecret"]]));
    assert_eq!(Vec::from_iter(sources), vec![json!([url, sum, null]); 2]);
}

#[test]
fn only_envoy_gateway_takes_a_ca_for_the_modules_address_or_registry() {
    let (url, sum) = (MODULE_URL, checksum());
    let mut values = module_at_an_address();
    values["module"]["caSecret"] = json!("ca");
    assert_refused(
        render("istio-gateway", &values.to_string()),
        "remove `module.caSecret`",
    );

    let tls = json!({"caCertificateRef": {"name": "ca"}});
    let wasm = specs("envoy-gateway", "EnvoyExtensionPolicy", &values).remove(0)["wasm"].take();
    let code = json!({"type": "HTTP", "http": {"url": url, "sha256": sum, "tls": tls}});
    assert_eq!([&wasm[0]["code"], &wasm[1]["code"]], [&code; 2]);

    let pulled = specs(
        "envoy-gateway",
        "EnvoyExtensionPolicy",
        &json!({"module": {"caSecret": "ca"}}),
    );
    assert_eq!(pulled[0]["wasm"][1]["code"]["image"]["tls"], tls);
}

#[test]
fn an_incomplete_or_contradictory_module_is_refused_with_advice() {
    let (url, sum) = (MODULE_URL, checksum());
    #[rustfmt::skip]
    let rows = [
        (json!({"url": url}), "set `module.sha256`"),
        (json!({"sha256": sum}), "set `module.url`"),
        (json!({"url": url, "sha256": sum, "tag": "0.3.0"}), "remove `module.tag`"),
        (json!({"url": "http://files.example/a.wasm", "sha256": sum}), "with https://"),
        (json!({"url": "https://a:b@files.example/a.wasm", "sha256": sum}), "without a password"),
    ];
    for (module, advice) in rows {
        assert_refused(
            render("envoy-gateway", &json!({"module": module}).to_string()),
            advice,
        );
    }
}

/// OpenShift gives each namespace its own range of users, and refuses a pod that names another.
#[test]
fn no_pod_names_its_user() {
    for target in TARGETS {
        let rendered = render(target, "{}").unwrap();
        // The containers are those of the store, of the two Jobs and of `helm test`.
        assert_eq!(
            rendered.matches("runAsNonRoot: true").count(),
            5,
            "{target}"
        );
        assert!(
            !rendered.contains("runAsUser") && !rendered.contains("runAsGroup"),
            "{target}"
        );
    }
}

#[test]
fn with_ipv6_the_store_listens_where_its_sidecar_connects() {
    let rendered = resources("istio-sidecar", r#"{"store": {"bindAddress": "[::]"}}"#);
    let sidecar = rendered
        .iter()
        .find(|resource| resource["kind"] == "Sidecar")
        .unwrap();
    assert_eq!(
        sidecar["spec"]["ingress"][0]["defaultEndpoint"],
        "[::1]:9000"
    );
    assert_eq!(
        pod_of(&rendered, "Deployment")["spec"]["containers"][0]["args"][1],
        "--listen=[::1]:9000"
    );
}

#[test]
fn values_that_would_protect_less_than_they_seem_to_are_refused_with_advice() {
    let [gateway, sidecar, waypoint, envoy_gateway] = TARGETS;
    let direct = r#"{"detachedDirect": ["payments.default.svc.cluster.local"]}"#;

    #[rustfmt::skip]
    let rows = [
        // Each target, the values, and a part of the error.
        (gateway, r#"{"target": ""}"#, "set `target`"),
        (gateway, r#"{"target": "istio"}"#, "istio-waypoint"),
        (gateway, r#"{"path": "/payments"}"#, "'path' not allowed"),
        (gateway, r#"{"paths": ["/payments/*"]}"#, "/paths/0"),
        (gateway, r#"{"paths": ["/payments/:id/capture"]}"#, "write a rule with `match.path.regex`"),
        (gateway, r#"{"paths": ["/payments/{id}"]}"#, "write a rule with `match.path.regex`"),
        (gateway, r#"{"hosts": ["payments.example.com:8443"]}"#, "remove the port"),
        (gateway, r#"{"filter": {"rules": [{"name": "a", "match": {"hosts": ["a:80"]}}]}}"#, "remove the port"),
        (gateway, &json!({"module": {"tag": "0.1.0", "digest": digest()}}).to_string(), "remove `module.tag`"),
        (gateway, r#"{"redis": {"password": "p"}}"#, "'password' not allowed"),
        (gateway, r#"{"filter": {"defaults": {"onAbandoned": "takeover"}}}"#, "onAbandoned"),
        (gateway, r#"{"registry": ""}"#, "set `registry`"),
        (gateway, r#"{"redis": {"url": ""}}"#, "set `redis.url`"),
        (gateway, r#"{"scope": []}"#, "set `scope`"),
        (gateway, r#"{"paths": []}"#, "set `paths`"),
        (gateway, r#"{"hosts": []}"#, "set `hosts`"),
        (gateway, r#"{"gateway": "public"}"#, "remove `selector`"),
        (gateway, r#"{"filter": {"store": {"shared_data": {}}}}"#, "may only have `redis`"),
        (gateway, r#"{"filter": {"body_from": "envoy"}}"#, "remove `filter.body_from`"),
        (gateway, r#"{"filter": {"defaults": {"execution": "detached_direct"}}}"#, "only with `detached` or `detachedDirect`"),
        (gateway, r#"{"filter": {"defaults": {"max_request_body_bytes": "4 MiB"}}}"#, "`bufferBytes` above 4194304"),
        (sidecar, r#"{"selector": null}"#, "set `selector`"),
        (sidecar, r#"{"store": {"podLabels": {"app": "payments"}}}"#, "matches the store's own pods"),
        (sidecar, r#"{"verify": {"podLabels": {"app": "payments"}}}"#, "would count as one of the proxies"),
        (sidecar, r#"{"verify": {"args": ["--dry-run"]}}"#, "would pass without a request"),
        (sidecar, r#"{"hosts": ["payments"]}"#, "remove `hosts`"),
        (waypoint, r#"{"filter": {"rules": [{"name": "a", "match": {"hosts": ["a"]}}]}}"#, "remove `hosts`"),
        (waypoint, r#"{"services": []}"#, "set `services`"),
        (envoy_gateway, r#"{"store": {"tokenSecret": {"name": ""}}}"#, "set `store.tokenSecret.name`"),
        (sidecar, direct, "remove `detachedDirect`"),
        (waypoint, direct, "remove `detachedDirect`"),
        (envoy_gateway, direct, "remove `detachedDirect`"),
    ];
    for (target, values, advice) in rows {
        assert_refused(render(target, values), advice);
    }
}

#[test]
fn a_password_in_the_url_of_redis_is_refused_and_not_repeated() {
    let error = render(
        "istio-gateway",
        r#"{"redis": {"url": "redis://:hunter2@redis"}}"#,
    )
    .unwrap_err();
    assert!(
        error.contains("set `redis.passwordSecret.name`") && !error.contains("hunter2"),
        "{error}"
    );
}

#[test]
fn with_postgresql_the_store_gets_its_files_and_the_filter_time_for_a_flush() {
    for target in TARGETS {
        let rendered = resources(target, ON_POSTGRES);
        assert_eq!(
            validated(&rendered).unwrap()["store"]["redis"]["timeout"],
            "4s",
            "{target}"
        );

        let pod = &pod_of(&rendered, "Deployment")["spec"];
        let store = &pod["containers"][0];
        let url = "postgres://shop@db.example:5432/payments?sslrootcert=/etc/postgres/ca/ca.crt\
            &sslcert=/etc/postgres/client/tls.crt&sslkey=/etc/postgres/client/tls.key";
        assert_eq!(
            store["env"][0],
            json!({"name": "IDEMPOTENCY_STORE_URL", "value": url})
        );
        assert!(
            !store.to_string().to_lowercase().contains("redis"),
            "{store}"
        );

        for flag in [
            "--store-password-file=/etc/postgres/password/secret",
            "--store-limit=50GiB",
        ] {
            assert!(
                store["args"].as_array().unwrap().contains(&json!(flag)),
                "{store}"
            );
        }

        assert_each_secret_is_mounted(pod);
    }
}

/// `list` sorts a long list in /tmp, and the container's root is read-only.
#[test]
fn the_store_has_a_bounded_temporary_folder_that_does_not_count_as_its_memory() {
    for values in ["{}", ON_POSTGRES] {
        let rendered = resources("istio-gateway", values);
        let pod = pod_of(&rendered, "Deployment");
        let tmp = |list: &Value| {
            let mut items = list.as_array().unwrap().iter();
            items.find(|item| item["name"] == "tmp").unwrap().clone()
        };

        assert_eq!(
            tmp(&pod["spec"]["containers"][0]["volumeMounts"]),
            json!({"name": "tmp", "mountPath": "/tmp"})
        );
        assert_eq!(
            tmp(&pod["spec"]["volumes"]),
            json!({"name": "tmp", "emptyDir": {"sizeLimit": "2Gi"}})
        );
        let annotations = &pod["metadata"]["annotations"];
        assert_eq!(
            annotations["cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"],
            "tmp"
        );
    }
}

/// Each Secret of `ON_POSTGRES` is mounted in a folder of its own.
fn assert_each_secret_is_mounted(pod: &Value) {
    let store = &pod["containers"][0];
    // Each folder, and the name of its Secret.
    for (index, (name, secret)) in [("ca", "ca"), ("client", "client"), ("password", "db")]
        .iter()
        .enumerate()
    {
        let (mount, volume) = (&store["volumeMounts"][index], &pod["volumes"][index]);
        assert_eq!(mount["mountPath"], format!("/etc/postgres/{name}"));
        assert_eq!(
            [&volume["name"], &volume["secret"]["secretName"]],
            [&mount["name"], &json!(secret)]
        );
    }
}

/// `validated` is strict, so none of these timeouts gets a warning.
#[test]
fn with_postgresql_the_timeout_is_shorter_where_the_settings_demand_it() {
    let rule =
        json!({"name": "refunds", "match": {"path": {"prefix": "/refunds"}}, "lock_ttl": "9s"});
    #[rustfmt::skip]
    let rows = [
        (json!({"defaults": {"lock_ttl": "16s"}}), "4s"),
        (json!({"defaults": {"lock_ttl": "15s"}}), "3s"),
        (json!({"defaults": {"lock_ttl": "15500ms"}}), "3s"),
        (json!({"defaults": {"lock_ttl": "5s"}}), "1s"),
        (json!({"rules": [rule]}), "2s"),
        (json!({"defaults": {"in_flight": "wait", "wait_timeout": "2500ms"}}), "2s"),
    ];

    for (filter, expected) in rows {
        let rendered = resources("istio-gateway", &on_postgres(&json!({"filter": filter})));
        let validated = validated(&rendered).unwrap_or_else(|error| panic!("{filter}: {error}"));

        assert_eq!(validated["store"]["redis"]["timeout"], expected, "{filter}");
    }
}

/// `allow` itself gets a warning, so this doesn't run the Job.
#[test]
fn with_postgresql_and_on_store_error_allow_the_timeout_is_one_second() {
    let values = on_postgres(&json!({"filter": {"on_store_error": "allow"}}));
    let rendered = resources("istio-gateway", &values);

    let annotation =
        &pod_of(&rendered, "Job")["metadata"]["annotations"]["envoy-idempotency/filter"];
    let filter: Value = serde_json::from_str(annotation.as_str().unwrap()).unwrap();
    assert_eq!(filter["store"]["redis"]["timeout"], "1s");
}

#[test]
fn with_redis_the_chart_sets_no_timeout() {
    let filter = validated(&resources("istio-gateway", "{}")).unwrap();

    assert_eq!(filter["store"]["redis"].get("timeout"), None);
}

#[test]
fn with_postgresql_the_users_timeout_and_url_parameters_are_kept() {
    let own = json!({
        "postgres": {"url": "postgresql://db/payments?sslmode=verify-ca", "clientSecret": ""},
        "filter": {"store": {"redis": {"timeout": "2s"}}},
    });
    let rendered = resources("istio-gateway", &on_postgres(&own));
    assert_eq!(
        validated(&rendered).unwrap()["store"]["redis"]["timeout"],
        "2s"
    );
    assert_eq!(
        pod_of(&rendered, "Deployment")["spec"]["containers"][0]["env"][0]["value"],
        "postgresql://db/payments?sslmode=verify-ca&sslrootcert=/etc/postgres/ca/ca.crt"
    );
}

#[test]
fn a_second_store_or_a_password_in_the_url_of_postgresql_is_refused() {
    let url = |url| json!({"postgres": {"url": url}});
    #[rustfmt::skip]
    let rows = [
        (json!({"redis": {"url": "redis://redis"}}), "remove `redis.url`"),
        (json!({"redis": {"minReplicas": 1}}), "remove `redis.minReplicas`"),
        (json!({"redis": {"passwordSecret": {"name": "redis"}}}), "remove `redis.passwordSecret`"),
        (json!({"postgres": {"sizeLimit": "50"}}), "sizeLimit"),
        (url(""), "set `postgres.url`"),
        (url("records.db"), "begin `postgres.url` with postgres://"),
        (url("postgres://shop:hunter2/x@db/payments"), "set `postgres.passwordSecret.name`"),
        (url("postgres://shop@db/payments?password=hunter2"), "set `postgres.passwordSecret.name`"),
        (url("postgres://shop@db/payments?sslrootcert=ca.crt"), "set `postgres.caSecret`"),
    ];
    for (change, advice) in rows {
        let error = render("istio-gateway", &on_postgres(&change)).unwrap_err();
        assert!(
            error.contains(advice) && !error.contains("hunter2"),
            "{change}: {error}"
        );
    }
}

fn on_postgres(change: &Value) -> String {
    let mut values = serde_json::from_str(ON_POSTGRES).unwrap();
    deep_merge(&mut values, change);
    values.to_string()
}

fn digest() -> String {
    format!("sha256:{}", "0".repeat(64))
}

/// The pod template of the first resource of this kind.
fn pod_of<'a>(resources: &'a [Value], kind: &str) -> &'a Value {
    &resources
        .iter()
        .find(|resource| resource["kind"] == kind)
        .unwrap()["spec"]["template"]
}

/// Does what the chart's Job does, and returns the configuration that passed.
pub fn validated(resources: &[Value]) -> Result<Value, String> {
    let job = pod_of(resources, "Job");
    // The last argument is the file. Here the configuration comes from standard input.
    let (_file, arguments) = job["spec"]["containers"][0]["args"]
        .as_array()
        .unwrap()
        .split_last()
        .unwrap();
    let arguments = arguments.iter().map(|argument| argument.as_str().unwrap());
    let filter = job["metadata"]["annotations"]["envoy-idempotency/filter"]
        .as_str()
        .unwrap();
    output(testkit::cli::command(&[]).args(arguments).arg("-"), filter)?;
    Ok(serde_json::from_str(filter).unwrap())
}

/// The names of the parts that a scope may have in this JSON schema. `parent` points to the object
/// that has `scope`, whose second alternative is the list of parts.
fn scope_parts(schema: &str, parent: &str) -> Vec<String> {
    let schema: Value = serde_json::from_str(schema).unwrap();
    let parts = schema
        .pointer(&format!(
            "{parent}/properties/scope/anyOf/1/items/properties"
        ))
        .unwrap();
    let mut names: Vec<_> = parts.as_object().unwrap().keys().cloned().collect();
    // The chart takes none of the filter's settings in camel case.
    names.retain(|name| !name.contains(char::is_uppercase));
    names.sort();
    names
}

/// The `spec` of each resource of this kind that the chart renders.
fn specs(target: &str, kind: &str, values: &Value) -> Vec<Value> {
    let all = resources(target, &values.to_string()).into_iter();
    all.filter(|resource| resource["kind"] == kind)
        .map(|mut resource| resource["spec"].take())
        .collect()
}
