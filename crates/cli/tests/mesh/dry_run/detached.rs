//! The chart with `detached: true`. Above all, the install and `validate` must refuse the same
//! resources: those whose settings a detached request would lose.
//!
//! The cases are in detached.txt.

use serde_json::{Value, json};

use super::ON_POSTGRES;
use super::api_server::ApiServer;
use super::helm::{assert_refused, output, render, resources};
use super::values::validated;

const TARGETS: [&str; 4] = [
    "istio-sidecar",
    "istio-gateway",
    "istio-waypoint",
    "envoy-gateway",
];

/// The least values with which this target detaches requests.
fn values(target: &str) -> Value {
    match target {
        "istio-gateway" => json!({"detached": true, "routeTable": "http.8080"}),
        "envoy-gateway" => {
            json!({"detached": true, "routeTable": "default/eg/http", "routes": ["shop"]})
        }
        "istio-waypoint" => json!({"detached": true, "services": ["own"]}),
        _ => json!({"detached": true}),
    }
}

/// The resources of each case, and the kind and the name of the one to refuse.
/// In the file, a case begins with `=== TARGET KIND NAME` or `=== TARGET passes`. The first of a
/// target is its base, which all the others include.
fn cases(target: &str) -> Vec<(String, Option<(&'static str, &'static str)>)> {
    let all = include_str!("detached.txt")
        .split("=== ")
        .filter_map(|case| case.strip_prefix(target));
    let mut all = all.map(|case| case.split_once('\n').unwrap());
    let (_, base) = all.next().unwrap();
    let cases: Vec<_> = all
        .map(|(name, own)| (format!("{base}---\n{own}"), name.trim().split_once(' ')))
        .collect();
    // The lower bound shows that the file was parsed.
    assert!(cases.len() >= 4, "{target}");
    cases
}

/// Whether `validate --strict` passes with these findings allowed, and what it prints.
pub fn validate(manifests: &str, allowed: &[&str]) -> (bool, String) {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    std::fs::write(&file, manifests).unwrap();
    let ended = testkit::cli::command(&[])
        .args(["validate", "--strict"])
        .args(allowed.iter().map(|finding| format!("--allow={finding}")))
        .arg(file.path())
        .output()
        .unwrap();
    (
        ended.status.success(),
        String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap(),
    )
}

/// Creates each case in the cluster, and checks the install's verdict. `cluster_checks.rs` calls
/// it.
pub fn the_install_refuses(server: &ApiServer, target: &str) {
    for (manifests, refused) in cases(target) {
        server
            .kubectl(&["create", "--validate=false", "-f", "-"], &manifests)
            .unwrap();

        let rendered = server.render(target, &values(target).to_string());
        if let Some((kind, name)) = refused {
            let error = rendered.unwrap_err();
            assert!(
                error.contains(&format!("with the {kind} "))
                    && error.contains(&format!("/{name}: ")),
                "{error}"
            );
        } else {
            rendered.unwrap();
            // A route table that the gateway doesn't have is refused, with the name of the right
            // one.
            if let Some(table) = values(target)["routeTable"].as_str() {
                let mut wrong = values(target);
                wrong["routeTable"] = json!("http.80");
                assert_refused(server.render(target, &wrong.to_string()), table);
            }
        }

        server
            .kubectl(&["delete", "--wait=false", "-f", "-"], &manifests)
            .unwrap();
    }
}

#[test]
fn validate_names_each_resource_that_a_detached_request_would_lose() {
    for target in TARGETS {
        let chart = render(target, &values(target).to_string()).unwrap();
        for (manifests, refused) in cases(target) {
            let (passes, said) = validate(&format!("{chart}\n---\n{manifests}"), &[]);
            if let Some((kind, name)) = refused {
                let title = format!("the {kind} {name} ");
                let is_named = said
                    .lines()
                    .any(|line| line.starts_with("error[execute-") && line.contains(&title));
                assert!(is_named, "{target}, {refused:?}: {said}");
            } else {
                assert!(passes, "{target}: {said}");
            }
        }
    }
}

#[test]
fn validate_finds_a_rate_limit_behind_the_filter() {
    let chart = render("envoy-gateway", &values("envoy-gateway").to_string()).unwrap();
    // The filter moves in front of the rate limit, which the first case's policy "limit" sets.
    let changed = chart.replace(
        "after: envoy.filters.http.local_ratelimit",
        "after: envoy.filters.http.rbac",
    );
    let (with_rate_limit, _) = cases("envoy-gateway").remove(0);
    let (passes, said) = validate(&format!("{changed}\n---\n{with_rate_limit}"), &[]);
    assert!(
        !passes && said.contains("the rate limit of the BackendTrafficPolicy limit is behind"),
        "{said}"
    );
}

/// `validated` runs `validate` as the chart's Job does, and returns the filter's configuration.
/// The filter detaches only where `execute_if` holds, so that must name the execution listener.
#[test]
fn the_job_accepts_a_filter_that_detaches_only_where_the_listener_is() {
    for target in TARGETS {
        let filter = validated(&resources(target, &values(target).to_string())).unwrap();
        assert_eq!(
            [
                &filter["defaults"]["execution"],
                &filter["defaults"]["in_flight"]
            ],
            ["detached", "wait"]
        );
        let cluster = filter["execute_cluster"].as_str().unwrap();
        // The cluster is named after the listener.
        let listener = cluster.trim_end_matches(".http1");
        assert!(
            filter["execute_if"].to_string().contains(listener),
            "{filter}"
        );
    }
}

#[test]
fn envoy_gateways_overload_manager_spares_the_execution_listener() {
    let manifests = render("envoy-gateway", &values("envoy-gateway").to_string()).unwrap();
    assert!(manifests.contains("bypass_overload_manager: true"));
}

#[test]
fn values_that_would_detach_nothing_or_load_no_module_are_refused() {
    let file = r#"{"module": {"url": "file:///module/idempotency.wasm"}}"#;
    #[rustfmt::skip]
    let rows = [
        ("istio-waypoint", r#"{"detached": true, "routeTable": "http.80"}"#, "remove `routeTable`"),
        ("istio-gateway", r#"{"detached": true}"#, "set `routeTable`"),
        ("envoy-gateway", r#"{"detached": true}"#, "such as default/eg/http"),
        ("istio-sidecar", r#"{"detached": true, "routeTable": "http.80"}"#, "remove `routeTable`"),
        ("istio-gateway", r#"{"detached": true, "detachedDirect": ["a.b.c"]}"#, "remove `detachedDirect`"),
        ("istio-sidecar", r#"{"detached": true, "filter": {"execute_cluster": "idempotency-execute.default.idempotency"}}"#, "remove `filter.execute_cluster`"),
        ("istio-sidecar", r#"{"filter": {"execute_if": []}}"#, "remove `filter.execute_if`"),
        ("envoy-gateway", file, "can't load a file"),
        ("istio-gateway", r#"{"module": {"url": "file://idempotency.wasm"}}"#, "as file:///PATH"),
    ];
    for (target, values, advice) in rows {
        assert_refused(render(target, values), advice);
    }
}

#[test]
fn the_record_commands_take_the_stores_credentials_from_the_file_in_its_pods() {
    // Nothing listens at these addresses, and the command fails before it connects.
    let redis = json!({"redis": {"url": "rediss://127.0.0.1:1", "user": "u", "caSecret": "ca", "clientSecret": "c"}});
    let postgres = ON_POSTGRES.replace("db.example:5432", "127.0.0.1:1");

    for (values, folder) in [
        (redis.to_string(), "/etc/redis/"),
        (postgres, "/etc/postgres/"),
    ] {
        // The command gets what it would have in the store's pod: its first variable, and the file
        // that the pod's annotation holds.
        let rendered = resources("istio-sidecar", &values);
        let pod = &rendered
            .iter()
            .find(|it| it["kind"] == "Deployment")
            .unwrap()["spec"]["template"];
        let address = &pod["spec"]["containers"][0]["env"][0];

        let mut list = testkit::cli::command(&[]);
        list.args(["list", "--config", "-"])
            .env_clear()
            .env("REDIS_PASSWORD", "unused");
        list.env(
            address["name"].as_str().unwrap(),
            address["value"].as_str().unwrap(),
        );
        let file = pod["metadata"]["annotations"]["envoy-idempotency/records"]
            .as_str()
            .unwrap();

        // It gets as far as the files of the pod's Secrets.
        let error = output(&mut list, file).unwrap_err();
        assert!(
            error.starts_with("error: ") && error.contains(folder),
            "{error}"
        );
    }
}
