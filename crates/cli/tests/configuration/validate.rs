//! The arguments, the standard input and the exit codes of `validate`.

use idempotency_check::Code;
use serde_json::json;
use testkit::cli::{Cli, run};
use testkit::config_cases;
use testkit::exit;
use testkit::files::read;
use testkit::scratch::Scratch;

#[test]
fn a_file_without_the_filter_fails_and_standard_input_is_read() {
    assert_a_file_without_the_filter_fails();
    assert_standard_input_is_read();
}

fn assert_a_file_without_the_filter_fails() {
    let scratch = Scratch::new();
    run(&[
        "--json",
        "validate",
        &scratch.put("file.yaml", "static_resources: {}\n"),
    ])
    .expect(exit::FINDINGS, "no-filter");
}

fn assert_standard_input_is_read() {
    // The shared case `minimal` is the smallest valid configuration.
    let text = &config_cases::named("minimal").input;
    Cli::new(&["validate", "-"])
        .input(text.as_bytes())
        .run()
        .expect(0, "found 1 filter");
}

#[test]
fn strict_makes_a_warning_fail() {
    let scratch = Scratch::new();

    // The shipped file is valid. With the failure policy `FAIL_CLOSED`, it gets a warning.
    let file = scratch.put(
        "file.yaml",
        &read("envoy/embedded.yaml").replace("FAIL_RELOAD", "FAIL_CLOSED"),
    );
    run(&["validate", &file]).expect(0, "warning[failure-policy]");
    run(&["validate", "--strict", &file]).expect(exit::FINDINGS, "warning[failure-policy]");
}

#[test]
fn explain_prints_the_meaning_and_the_remedy_of_a_code() {
    let (meaning, remedy) = (Code::Hedging.meaning(), Code::Hedging.remedy());
    let text = run(&["validate", "--explain", "hedging"]).expect(0, "").out;
    assert_eq!(text, format!("hedging: {meaning}\n  -> {remedy}\n"));

    let told = run(&["validate", "--json", "--explain", "hedging"])
        .expect(0, "")
        .json();
    assert_eq!(
        told,
        json!({ "code": "hedging", "meaning": meaning, "remedy": remedy })
    );
}

#[test]
fn explain_needs_a_known_code_and_nothing_to_check() {
    run(&["validate", "--explain", "hedgin"])
        .expect(exit::USAGE, "there is no such code (did you mean hedging?)");
    let failed = run(&["--json", "validate", "--explain", "nonsense"]).expect(exit::USAGE, "");
    assert_eq!(
        failed.json()["error"],
        "--explain nonsense: there is no such code"
    );

    run(&["validate", "--explain", "hedging", "envoy.yaml"])
        .expect(exit::USAGE, "cannot be used with");
    run(&["validate", "--explain", "hedging", "--strict"])
        .expect(exit::USAGE, "cannot be used with");
}

#[test]
fn without_explain_a_file_is_needed() {
    run(&["validate", "--strict"]).expect(exit::USAGE, "FILE is missing");
}
