//! What Helm and a real Kubernetes API server make of the chart and of the shipped manifests.
//!
//! A dry run lets the server validate resources without storing them. The definitions (CRDs) of
//! Istio's and Envoy Gateway's kinds accept any field, unless `MESH_CRDS` names the real ones.

mod acceptance;
mod api_server;
mod backstop;
mod cluster_checks;
mod detached;
pub mod helm;
mod hooks;
mod kubelet;
mod manual;
mod packaged;
mod prefix;
mod rights;
mod routes;
mod settings;
mod store;
mod values;

use std::io::Write;

use serde_json::json;
use testkit::files::{files, read};

use api_server::ApiServer;
use helm::{TARGETS, render};

use crate::settle::with_settle;

/// Sets the optional values, so that Helm renders the parts of the templates that no example uses.
pub const OPTIONAL: &str = r#"{
    "imagePullSecret": "registry",
    "module": {"digest": "sha256:0000000000000000000000000000000000000000000000000000000000000000"},
    "redis": {"user": "u", "caSecret": "ca", "clientSecret": "client", "sentinel": "main", "minReplicas": 1},
    "filter": {"protect": {"keys": [{"id": "a", "env": "KEY_A"}], "hash_key_env": "HASH_KEY"}, "defaults": {"grpc": "protect"}},
    "istio": {"hasSafeRetries": true},
    "envoyGateway": {"protectSecret": "keys", "lua": true},
    "verify": {
        "secret": "request", "args": ["--distinct=/id"], "serviceAccount": "shop",
        "podLabels": {"istio.io/rev": "stable"}, "podAnnotations": {"owner": "shop"}
    },
    "store": {
        "digest": "sha256:0000000000000000000000000000000000000000000000000000000000000000",
        "tokenSecret": {"name": "token"}, "bindAddress": "[::]", "priorityClassName": "high",
        "nodeSelector": {"pool": "edge"}, "tolerations": [{"operator": "Exists"}]
    }
}"#;

/// PostgreSQL in place of an example's Redis, with each of its values.
pub const ON_POSTGRES: &str = r#"{
    "redis": {"url": "", "passwordSecret": {"name": ""}},
    "postgres": {
        "url": "postgres://shop@db.example:5432/payments", "passwordSecret": {"name": "db", "key": "secret"},
        "caSecret": "ca", "clientSecret": "client", "sizeLimit": "50GiB"
    }
}"#;

/// One test, because the server is slow to start.
#[test]
fn an_api_server_accepts_the_chart_and_the_chart_checks_the_cluster() {
    let server = ApiServer::start();
    accepts_each_target(&server);
    accepts_the_shipped_manifests(&server);
    refuses_a_misspelled_field(&server);
    cluster_checks::istio(&server);
    cluster_checks::envoy_gateway(&server);
    if !server.has_real_crds() {
        notice(
            "the custom resources. Set MESH_CRDS to a folder with the CRDs of Istio and Envoy Gateway",
        );
    }
}

fn accepts_each_target(server: &ApiServer) {
    // `OPTIONAL` names this class.
    server
        .kubectl(&["create", "priorityclass", "high", "--value=1000"], "")
        .unwrap();

    let rendered = render_each_variant();
    // The server prints one line for each resource, and for each item of a list in place of the
    // list.
    let accepted = server.dry_run(&rendered).unwrap();
    let count = |text| rendered.matches(text).count();
    // Only the items of a list have an indented `apiVersion`.
    let items_of_lists = count("\n  apiVersion: ");
    assert_eq!(
        accepted.lines().count(),
        count("\nkind: ") - count("\nkind: List") + items_of_lists,
        "{accepted}"
    );
}

/// The manifests of each example with and without the optional values, and of the values that only
/// some targets take.
fn render_each_variant() -> String {
    let direct = r#"{"gateway": "public", "selector": null, "detachedDirect": ["payments.default.svc.cluster.local"]}"#;
    // The module comes from an address. Only Envoy Gateway can take a CA for that.
    let module = json!({"url": "https://files.example/idempotency.wasm", "sha256": "0".repeat(64)});
    let mut at_address = json!({"module": module});
    let for_istio = at_address.to_string();
    at_address["module"]["caSecret"] = json!("ca");

    let optional = with_settle(OPTIONAL);
    let usual = TARGETS
        .into_iter()
        .flat_map(|target| [(target, "{}"), (target, optional.as_str())]);
    let rendered: Vec<String> = usual
        .chain([
            ("istio-gateway", direct),
            ("istio-sidecar", ON_POSTGRES),
            (
                "istio-sidecar",
                r#"{"detached": true, "module": {"url": "file:///module/idempotency.wasm"}}"#,
            ),
            (
                "envoy-gateway",
                r#"{"detached": true, "routeTable": "default/eg/http"}"#,
            ),
            ("istio-gateway", &for_istio),
            ("envoy-gateway", &at_address.to_string()),
        ])
        .map(|(target, values)| render(target, values).unwrap())
        .collect();
    rendered.concat()
}

fn accepts_the_shipped_manifests(server: &ApiServer) {
    let paths = ["envoy/istio", "envoy/envoy-gateway"]
        .map(|folder| files(folder, "yaml"))
        .concat();
    let texts = paths.iter().map(read);
    // A file without a kind is a patch for the gateway's Deployment.
    let (manifests, patches): (Vec<_>, Vec<_>) = texts.partition(|text| text.contains("\nkind: "));
    // Older definitions lack the field `backends`, so those manifests are tried apart.
    let (with_backends, others): (Vec<_>, Vec<_>) = manifests
        .into_iter()
        .partition(|text| text.contains("\n  backends:\n"));
    // The lower bound shows that the files were found.
    assert!(others.len() >= 8, "only {} manifests", others.len());

    server.dry_run(&others.join("---\n")).unwrap();
    if let Err(error) = server.dry_run(&with_backends.join("---\n")) {
        assert!(
            error
                .lines()
                .all(|line| line.ends_with(r#"unknown field "spec.backends""#)),
            "{error}"
        );
        notice("`backends` of an EnvoyExtensionPolicy, which these CRDs lack");
    }

    accepts_the_patches(server, patches);
}

/// Creates a Deployment, because a patch needs one to apply to.
fn accepts_the_patches(server: &ApiServer, patches: Vec<String>) {
    server
        .kubectl(
            &["create", "deployment", "gateway", "--image=istio-proxy"],
            "",
        )
        .unwrap();
    for patch in patches {
        let said = server.kubectl(
            &[
                "patch",
                "deployment",
                "gateway",
                "--dry-run=server",
                "--patch",
                &patch,
            ],
            "",
        );
        assert_eq!(said.unwrap().trim(), "deployment.apps/gateway patched");
    }
}

/// Shows that the dry run can fail. Each case has a target, a field, and a misspelling of it.
fn refuses_a_misspelled_field(server: &ApiServer) {
    let mut cases = vec![(
        "istio-gateway",
        "readOnlyRootFilesystem",
        "readOnlyRootFileSystem",
    )];
    if server.has_real_crds() {
        cases.extend([
            ("istio-gateway", "failStrategy", "failStrategie"),
            ("envoy-gateway", "rootID", "rootId"),
        ]);
    }
    for (target, right, wrong) in cases {
        let error = server
            .dry_run(&render(target, "{}").unwrap().replace(right, wrong))
            .unwrap_err();
        assert!(
            error.contains("unknown field") && error.contains(wrong),
            "{error}"
        );
    }
}

/// Unlike `eprintln!`, this also shows when the test passes.
#[allow(clippy::explicit_write)]
fn notice(what: &str) {
    writeln!(std::io::stderr(), "\nNOT CHECKED by the dry run: {what}.").unwrap();
}
