//! Runs Helm on the chart.
//!
//! Each target (kind of proxy) has a values file in the chart's `examples/`, which covers
//! `/payments`. These tests move its records to Redis.

use std::io::{Seek, Write};
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;
use testkit::documents_of;
use testkit::files::project;

pub const CHART: &str = "deploy/helm/envoy-idempotency";
pub const TARGETS: [&str; 4] = [
    "istio-gateway",
    "istio-sidecar",
    "istio-waypoint",
    "envoy-gateway",
];

/// The manifests for a target's example, with `values` laid over it, or Helm's error.
pub fn render(target: &str, values: &str) -> Result<String, String> {
    output(
        helm("template", target).env("KUBECONFIG", "/dev/null"),
        values,
    )
}

/// The resources that [`render`] prints, with the items of a list in its place.
pub fn resources(target: &str, values: &str) -> Vec<Value> {
    let mut resources = vec![];
    for document in documents(target, values) {
        match document["items"].as_array() {
            Some(items) => resources.extend_from_slice(items),
            None => resources.push(document),
        }
    }
    resources
}

/// What [`render`] prints, parsed.
pub fn documents(target: &str, values: &str) -> Vec<Value> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, render(target, values).unwrap()).unwrap();
    documents_of(file.path().to_str().unwrap())
}

/// A Helm command for the release `idempotency`, which reads further values from its input.
pub fn helm(action: &str, target: &str) -> Command {
    let mut command = tool("helm");
    command.args([action, "idempotency"]).arg(project(CHART));
    for file in example_on_redis(target) {
        command.arg("--values").arg(file);
    }
    command.args(["--values", "-"]);
    command
}

/// The files of values, in their order.
pub fn example_on_redis(target: &str) -> [PathBuf; 2] {
    let on_redis = project("crates/cli/tests/mesh/dry_run/on-redis.yaml");
    [example(target), on_redis]
}

pub fn example(target: &str) -> PathBuf {
    project(CHART).join(format!("examples/{target}.yaml"))
}

/// One of the programs of `scripts/tool.sh kubernetes`, without the variables that could lead it to
/// a user's cluster.
pub fn tool(name: &str) -> Command {
    static FOLDER: LazyLock<PathBuf> = LazyLock::new(|| testkit::provided::tool("kubernetes"));
    let mut command = Command::new(FOLDER.join(name));
    command.env_clear();
    // With Go's default, these programs spend up to a quarter of their time on garbage.
    command.env("GOGC", "400");
    // Other tests use the other cores, and Go's threads would spin while they wait for one.
    command.env("GOMAXPROCS", "1");
    command
}

/// What a command prints for this input, or its error.
pub fn output(command: &mut Command, input: &str) -> Result<String, String> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input.as_bytes()).unwrap();
    file.rewind().unwrap();
    let output = command.stdin(file).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() {
        Ok(text(output.stdout))
    } else {
        Err(text(output.stderr))
    }
}

/// Asserts that a command has failed, and that its error has this advice.
#[track_caller]
pub fn assert_refused(result: Result<String, String>, advice: &str) {
    let error = result
        .err()
        .unwrap_or_else(|| panic!("accepted, but expected: {advice}"));
    assert!(error.contains(advice), "expected: {advice}\n{error}");
}
