//! The file that a released `envoy-snippet --into` made of a user's bootstrap is still valid, and today's module runs in it.

use std::path::{Path, PathBuf};

use testkit::files::project;
use testkit::*;

use crate::build::{Build, VERSIONS};
use crate::fixture::{command, fixture_file};

const H1: Protocol = Protocol::Http1;
/// The path by which the fixture loads the module.
const MODULE: &str = "dist/idempotency.wasm";

/// What the release printed for the rules and the bootstrap in its folder.
async fn protected_bootstrap(version: &'static str) -> PathBuf {
    let record = async |build| {
        let folder = project(format!("crates/cli/tests/released/{version}"));
        let line =
            format!("envoy-snippet into-rules.yaml --into into-source.yaml --module {MODULE}");
        let output = command(build, &folder, &line);
        assert_eq!(output.code, 0, "{version}: {line}");
        output.text.into_bytes()
    };
    fixture_file(version, "into.yaml", record).await
}

fn assert_valid(file: &Path) {
    let output = command(
        Build::Today,
        &project(""),
        &format!("validate --json {file:?}"),
    );
    let report = output.values().remove(0);

    let findings = report["files"][0]["findings"].as_array().unwrap();
    let has_error = findings
        .iter()
        .any(|finding| finding["severity"] == "error");
    assert_eq!((output.code, has_error), (0, false), "{report:#}");
}

async fn start_with_todays_module(file: &Path, origin: &Origin) -> Envoy {
    let mut bootstrap = documents_of(file.to_str().unwrap()).remove(0);
    replace_text(
        &mut bootstrap,
        MODULE,
        Build::Today.module().to_str().unwrap(),
    );
    move_cluster(&mut bootstrap, "shop", origin.addr());
    Envoy::shipped(bootstrap).native(false).start().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bootstrap_that_a_release_protected_is_valid_and_runs_a_payment_once() {
    for version in &VERSIONS[4..] {
        let file = protected_bootstrap(version).await;
        assert_valid(&file);

        let origin = Origin::start().await;
        let envoy = start_with_todays_module(&file, &origin).await;
        assert_runs_once(&envoy, &origin, "/payments").await;

        // The user's route would try this one three times.
        origin.respond("/payments/fail", Reply::status(500));
        let (key, failing) = new_payment("/payments/fail");
        let first = ask(&envoy, H1, &failing).await;
        let retry = ask(&envoy, H1, &failing).await;
        assert_eq!(
            (first.status, retry.status, origin.executions_of(&key)),
            (500, 424, 1),
            "{version}"
        );
    }
}
