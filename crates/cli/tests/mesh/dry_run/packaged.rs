//! The chart's archive pins its module by a digest, which makes one attempt, as any other does.

use std::process::Command;

use serde_json::{Value, json};
use testkit::files::project;

use super::helm::{CHART, assert_refused, example_on_redis, output, tool};
use super::routes::server_with_cluster;

const PACKAGE: &str = "import pathlib, sys, dist_chart
chart, archive, digest = sys.argv[1:]
pathlib.Path(archive).write_bytes(dist_chart.packaged_chart(pathlib.Path(chart), {'module': digest}))";

#[test]
fn a_route_that_retries_is_refused_only_if_the_rules_trust_its_retries() {
    let digest = |digit: &str| format!("sha256:{}", digit.repeat(64));
    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("chart.tgz");
    let mut package = Command::new("python3");
    package.current_dir(project("scripts"));
    package.args(["-B", "-c", PACKAGE]).arg(project(CHART));
    output(package.arg(&archive).arg(digest("1")), "").unwrap();

    let server = server_with_cluster();
    server.apply(&[json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute",
        "metadata": {"name": "payments"},
        "spec": {"parentRefs": [{"name": "eg"}], "rules": [{"retry": {"attempts": 2, "codes": [500]}}]},
    })]);
    let install = |values: Value| {
        let mut helm = server.connected(tool("helm"));
        helm.args(["template", "idempotency"]).arg(&archive);
        for file in example_on_redis("envoy-gateway") {
            helm.arg("--values").arg(file);
        }
        helm.args(["--values", "-", "--dry-run=server"]);
        output(&mut helm, &values.to_string())
    };

    assert!(install(json!({})).unwrap().contains(&digest("1")));

    for module in [
        json!({"digest": digest("2")}),
        json!({"digest": "", "tag": "0.12.0"}),
        json!({"url": "https://files.example/idempotency.wasm", "sha256": "0".repeat(64)}),
    ] {
        install(json!({"module": module})).unwrap();
    }

    assert_refused(
        install(json!({"filter": {"defaults": {"trust_route_retries": true}}})),
        "[route-retries@HTTPRoute/default/payments]",
    );
}
