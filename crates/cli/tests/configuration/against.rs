//! The arguments of `validate --against`, and standard input on either side.
//!
//! `validate NEW --against OLD` reports the changes that would harm a retry of an earlier request.

use testkit::cli::{Cli, Ended, run};
use testkit::exit;
use testkit::manifests::edit;
use testkit::scratch::Scratch;

/// The configuration that the tests change. Its scope is on line 5, and its records live for
/// up to 48 hours.
const BASE: &str = "\
store: { shared_data: {} }
rules:
- name: pay
  failed_ttl: 48h
  scope: [{ header: x-a }, { header: x-b }]
";

/// Swaps the two parts of the scope. They are hashed in order, so a retry would miss its record.
fn with_reordered_scope() -> String {
    edit(BASE, "x-a }, { header: x-b", "x-b }, { header: x-a")
}

/// Validates `new`, from standard input, against a file with [`BASE`].
fn validate_against_base(new: &str, flags: &[&str]) -> Ended {
    let scratch = Scratch::new();
    let old_file = scratch.put("old.yaml", BASE);

    Cli::new(&[&["validate", "-", "--against", &old_file], flags].concat())
        .input(new.as_bytes())
        .run()
}

#[test]
fn a_finding_has_a_line_and_a_remedy_and_can_be_allowed() {
    let reordered = with_reordered_scope();

    validate_against_base(&reordered, &[])
        .expect(
            exit::FINDINGS,
            "error[changed-scope] line 5, rules[0].scope: requests of rule pay would get another scope",
        )
        .expect(exit::FINDINGS, "list the parts in their old order");

    validate_against_base(&reordered, &["--allow", "changed-scope"]).expect(0, "");
}

#[test]
fn a_new_namespace_is_reported_with_the_lifetime_of_the_old_records() {
    validate_against_base(&format!("{BASE}  namespace: new\n"), &[])
        .expect(exit::FINDINGS, "at most 48h (failed_ttl)");
}

#[test]
fn the_old_configuration_may_come_from_standard_input() {
    let scratch = Scratch::new();
    let file = scratch.put("new.yaml", BASE);

    Cli::new(&["validate", &file, "--against", "-"])
        .input(with_reordered_scope().as_bytes())
        .run()
        .expect(exit::FINDINGS, "changed-scope");
}

#[test]
fn standard_input_on_both_sides_is_a_usage_error() {
    run(&["validate", "-", "--against", "-"]).expect(exit::USAGE, "standard input");
}

#[test]
fn a_missing_old_file_is_a_usage_error() {
    let scratch = Scratch::new();
    let file = scratch.put("new.yaml", BASE);

    run(&["validate", &file, "--against", "absent.yaml"]).expect(exit::USAGE, "absent.yaml");
}
