//! What every subcommand has in common: help, usage errors, JSON, colour, completions and manual
//! pages.

use testkit::cli::{command, listed_subcommands, run};
use testkit::exit;
use testkit::scratch::Scratch;

#[test]
fn a_wrong_argument_is_a_usage_error_but_help_is_not() {
    run(&["validate"]).expect(exit::USAGE, "FILE");
    run(&["frobnicate"]).expect(exit::USAGE, "frobnicate");
    run(&["validate", "/nowhere/at/all.json"]).expect(exit::USAGE, "/nowhere/at/all.json");

    assert_each_subcommand_has_help();
}

#[test]
fn the_version_is_printed() {
    run(&["--version"]).expect(0, env!("CARGO_PKG_VERSION"));
}

fn assert_each_subcommand_has_help() {
    let help = run(&["--help"]).expect(0, "Exit codes:").out;
    for name in [
        "run",
        "init",
        "protect",
        "console",
        "shadow",
        "drain",
        "module",
        "validate",
        "envoy-snippet",
        "schema",
        "explain",
        "verify",
        "inspect",
        "list",
        "forget",
        "resolve",
        "settle",
        "serve-store",
        "completions",
        "man",
    ] {
        assert!(
            help.lines().any(|line| line.trim_start().starts_with(name)),
            "{name}"
        );
        run(&[name, "--help"]).expect(0, "Usage:");
    }
}

#[test]
fn the_help_lists_every_visible_subcommand_once_and_by_task() {
    let titles = [
        "Protect a service:\n  init ",
        "Unblock a payment:\n  console ",
        "Operate:\n  drain ",
        "Check a configuration:\n  validate ",
        "Other:\n  envoy-snippet ",
    ];
    let names = "init protect run shadow verify console list inspect resolve forget settle drain \
        serve-store validate explain envoy-snippet module schema completions man";

    for argument in ["-h", "--help", "help"] {
        let help = run(&[argument]).expect(0, "idempotency protect\n").out;
        assert!(titles.iter().all(|title| help.contains(title)), "{help}");
        assert_eq!(listed_subcommands(&help).join(" "), names);
    }

    run(&["help", "resolve"]).expect(0, "--release");
}

#[test]
fn the_short_help_fits_on_a_screen_and_the_long_one_has_the_rest() {
    const MAX_LINES: usize = 36;
    // The overview also has the first steps, and a title for each group of subcommands.
    const MAX_OVERVIEW_LINES: usize = 50;

    let overview = run(&["-h"]).expect(0, "--help").out;
    assert!(overview.lines().count() <= MAX_OVERVIEW_LINES, "{overview}");

    for name in subcommands() {
        let help = run(&[&name, "-h"])
            .expect(0, "--help shows all options")
            .out;
        assert!(help.lines().count() <= MAX_LINES, "{help}");
    }

    assert_rare_options_and_examples_are_in_the_long_help();
}

fn assert_rare_options_and_examples_are_in_the_long_help() {
    let short = run(&["run", "-h"]).expect(0, "--upstream <URL>").out;
    assert!(!short.contains("--jwt-clock-skew"), "{short}");
    run(&["run", "--help"])
        .expect(0, "--jwt-clock-skew")
        .expect(0, "idempotency run --config");
}

#[test]
fn a_failure_is_json_where_json_was_asked_for() {
    let failed = run(&["--json", "validate", "/nowhere.json"]).expect(exit::USAGE, "");
    assert!(
        failed.json()["error"]
            .as_str()
            .unwrap()
            .contains("/nowhere.json")
    );
}

#[test]
fn a_pipe_has_no_colour_unless_it_is_asked_for() {
    let scratch = Scratch::new();
    let file = &scratch.put_case("minimal");

    // Each colour begins with the escape character, 0x1b.
    assert!(
        !run(&["validate", file])
            .expect(0, "ok")
            .out
            .contains('\u{1b}')
    );

    assert!(
        run(&["--color", "always", "validate", file])
            .expect(0, "ok")
            .out
            .contains('\u{1b}')
    );

    // A pipe has no colour anyway, so `NO_COLOR` shows only against a variable that forces it.
    let mut forced = command(&["validate", file]);
    forced.env("CLICOLOR_FORCE", "1");
    assert!(forced.output().unwrap().stdout.contains(&0x1b));

    let plain = forced.env("NO_COLOR", "1").output().unwrap();
    assert!(plain.status.success() && !plain.stdout.contains(&0x1b));
}

#[test]
fn completions_know_the_subcommands() {
    for shell in ["bash", "zsh", "fish"] {
        run(&["completions", shell]).expect(0, "envoy-snippet");
    }
}

#[test]
fn each_subcommand_has_a_manual_page() {
    let folder = tempfile::tempdir().unwrap();
    run(&["man", folder.path().to_str().unwrap()]).expect(0, "");

    for name in subcommands() {
        let page = folder.path().join(format!("idempotency-{name}.1"));
        assert!(page.is_file(), "{name}");
    }
    let page = std::fs::read_to_string(folder.path().join("idempotency-validate.1")).unwrap();
    assert!(page.contains("Treat warnings as errors"), "{page}");
}

#[test]
fn a_folder_for_manual_pages_that_cannot_be_made_is_a_usage_error() {
    run(&["man", "/dev/null/man"]).expect(exit::USAGE, "/dev/null/man");
}

#[test]
fn a_file_that_is_neither_json_nor_yaml_is_a_usage_error() {
    let scratch = Scratch::new();
    let file = scratch.put("x.yaml", "a: [1, 2\nb: }");
    run(&["validate", &file]).expect(exit::USAGE, "neither JSON nor YAML");
}

/// The subcommands that `-h` lists, but for `help`.
fn subcommands() -> Vec<String> {
    let overview = run(&["-h"]).expect(0, "").out;
    let names = listed_subcommands(&overview);
    names.into_iter().map(str::to_owned).collect()
}
