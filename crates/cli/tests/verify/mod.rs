//! `idempotency verify`, against good and known-bad servers.

mod envoys;
mod grpc;
mod requests;
mod restraint;
mod rules;
mod transport;

use serde_json::Value;
use testkit::cli::run;

/// Runs `verify`, and asserts that it states the most executions that it may cause. Returns the
/// exit code and the report.
fn command(curl: &str, more: &[&str]) -> (i32, Value) {
    let ended = run(&[&["verify", "--json", "--yes", "--curl", curl], more].concat());
    let report = ended.json();
    let bound = report["most_executions"]
        .as_u64()
        .unwrap_or_else(|| panic!("{ended:?}"));
    assert!(
        ended.err.contains(&format!("at most {bound} executions")),
        "{ended:?}"
    );
    (ended.code, report)
}
