//! How `validate` resolves file paths, `--allow` locations and modules from its working directory
//! and its environment.
//!
//! Files that are given together are checked as one set. `routes(NAME)` has its unsafe retries on
//! line 7.

use serde_json::json;
use testkit::cli::{Cli, Ended, run_in};
use testkit::exit;
use testkit::files::read;
use testkit::findings;
use testkit::manifests::{edit, retrying_routes as routes, wasm_plugin as filter};
use testkit::scratch::Scratch;

fn validate(scratch: &Scratch, arguments: &str) -> Ended {
    run_in(
        scratch.path(),
        &[vec!["validate"], arguments.split(' ').collect()].concat(),
    )
}

/// Returns the `findings` or `notes` of all files, each as `FILE:LINE SEVERITY/CODE`. The line is
/// `null` for a finding about a whole file.
fn all(ended: &Ended, member: &str) -> Vec<String> {
    findings::all(&ended.json(), member)
}

/// Returns a folder `m` with the filter in one file, and the retrying routes in another.
fn filter_and_routes() -> Scratch {
    Scratch::with_files(&[
        ("m/filter.yaml", &filter()),
        ("m/sub/routes.yml", &routes("pay")),
    ])
}

#[test]
fn retries_are_reported_in_their_own_file_however_the_files_are_given() {
    let scratch = filter_and_routes();

    for paths in [
        "m",
        "m/filter.yaml m/sub/routes.yml",
        "m/sub m/filter.yaml",
        "m m/sub m/filter.yaml",
    ] {
        let ended = validate(&scratch, &format!("--json {paths}"))
            .expect(exit::FINDINGS, r#""path": "spec.http[0]""#);
        assert_eq!(
            all(&ended, "findings"),
            ["m/sub/routes.yml:7 error/route-retries"],
            "{paths}"
        );
        assert_eq!(
            ended.json()["files"].as_array().unwrap().len(),
            2,
            "{paths}"
        );
    }
}

#[test]
fn standard_input_belongs_to_the_set() {
    let scratch = filter_and_routes();

    let piped = Cli::new(&["validate", "--json", "m/filter.yaml", "-"])
        .input(routes("pay").as_bytes())
        .current_dir(scratch.path())
        .run();
    assert_eq!(all(&piped, "findings"), ["-:7 error/route-retries"]);
    assert_eq!(piped.json()["files"][0]["filters"][0]["path"], "spec");
}

#[test]
fn the_filters_file_is_not_called_ok_while_its_set_has_an_error() {
    let scratch = filter_and_routes();

    assert!(
        !validate(&scratch, "m")
            .expect(exit::FINDINGS, "m/filter.yaml: no findings here")
            .out
            .contains(": ok")
    );
}

#[test]
fn routes_that_are_checked_separately_belong_to_no_filter() {
    let scratch = filter_and_routes();

    assert_eq!(
        all(&validate(&scratch, "--json --separately m"), "findings"),
        ["m/sub/routes.yml:null error/no-filter"]
    );
}

/// `a.yaml` takes its routes from `rds/routes.yaml`, so their retries count. Those of `x.yaml`
/// don't.
#[test]
fn a_bootstrap_is_checked_together_with_its_xds_files_only() {
    let scratch = Scratch::with_files(&[
        ("envoy/a.yaml", &read("envoy/detached-rds.yaml")),
        (
            "envoy/rds/routes.yaml",
            &edit(&read("envoy/rds/routes.yaml"), "connect-failure,", "5xx,"),
        ),
        ("envoy/x.yaml", &routes("pay")),
        ("envoy/y.yaml", "static_resources: {}"),
    ]);

    let line = read("envoy/rds/routes.yaml")
        .lines()
        .position(|line| line.contains("connect-failure,"))
        .unwrap()
        + 1;
    let retries = format!("envoy/rds/routes.yaml:{line} error/route-retries");

    let mut found = all(
        &validate(&scratch, "--json envoy --allow scope-forgeable"),
        "findings",
    );
    found.dedup();
    assert_eq!(
        found,
        [
            &retries,
            "envoy/x.yaml:null warning/no-filter",
            "envoy/y.yaml:null warning/no-filter"
        ]
    );
}

/// Returns a folder in which `a.yaml` and `b.yaml` each have the error `route-retries`.
fn two_files_with_retries() -> Scratch {
    Scratch::with_files(&[
        ("f.yaml", &filter()),
        ("a.yaml", &routes("a")),
        ("b.yaml", &routes("b")),
    ])
}

#[test]
fn allow_can_target_one_location_and_reports_a_location_that_matches_nothing() {
    let scratch = two_files_with_retries();

    // Each of these names the finding of a.yaml, so only that of b.yaml is left.
    for place in [
        "a.yaml",
        "./a.yaml:7",
        "a.yaml:spec.http[0]",
        "VirtualService/a",
        "a.yaml:virtualservice/shop/a",
    ] {
        let ended = validate(&scratch, &format!("--json . --allow route-retries@{place}"));
        assert_eq!(
            all(&ended, "findings"),
            ["./b.yaml:7 error/route-retries"],
            "{place}"
        );
        assert_eq!(ended.json()["allow_mistakes"], json!([]), "{place}");
    }

    // None of these does, so both errors are left.
    for place in [
        "a.yaml:8",
        "a.yaml:spec.ht",
        "VirtualService/other/a",
        "f.yaml",
        "",
    ] {
        let ended = validate(&scratch, &format!(". --allow route-retries@{place}"));
        ended
            .expect(exit::FINDINGS, "matches no finding")
            .expect(exit::FINDINGS, "2 errors");
    }
}

#[test]
fn allow_refuses_an_unknown_code_but_not_a_known_one_that_is_unused() {
    let scratch = two_files_with_retries();

    validate(&scratch, ". --allow route-retry").expect(exit::FINDINGS, "no such code or setting");

    // No file has a finding for `hedging` or `on_failure`.
    let ended = validate(
        &scratch,
        "--json . --allow route-retries --allow hedging --allow on_failure",
    );
    assert_eq!(ended.expect(0, "").json()["allow_mistakes"], json!([]));
}

#[test]
fn a_missing_module_is_a_note_unless_it_is_required() {
    let scratch = Scratch::with_files(&[
        ("a.yaml", &read("envoy/embedded.yaml")),
        ("b.yaml", &read("envoy/native.yaml")),
    ]);
    let validate_with = |flag: &str| {
        Cli::new(&[
            "validate",
            "--json",
            flag,
            "a.yaml",
            "b.yaml",
            "--allow=scope-forgeable",
        ])
        .current_dir(scratch.path())
        .env("ENVOY_DYNAMIC_MODULES_SEARCH_PATH", "lib")
        .run()
    };

    // Each file has one note, which even `--strict` lets pass.
    let ended = validate_with("--strict").expect(0, "dist/idempotency.wasm does not exist");
    assert_eq!(
        (all(&ended, "findings").len(), all(&ended, "notes").len()),
        (0, 2)
    );

    validate_with("--require-module")
        .expect(exit::FINDINGS, "lib/libidempotency.so does not exist");

    scratch.put("dist/idempotency.wasm", "");
    scratch.put("lib/libidempotency.so", "");
    assert_eq!(
        all(&validate_with("--require-module").expect(0, ""), "notes"),
        Vec::<String>::new()
    );
}
