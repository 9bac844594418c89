//! `validate` checks files and folders as one set, and says what it left out.
//!
//! `filter()` is a `WasmPlugin` without findings, and `routes(name)` a `VirtualService` with unsafe
//! retries on line 7.

use std::os::unix::fs::symlink;

use serde_json::{Value, json};
use testkit::exit;
use testkit::files::files;
use testkit::findings;
use testkit::manifests::{HEAD_ONLY, edit, retrying_routes as routes, wasm_plugin as filter};

use crate::harness::{Check, Checked};
use crate::{Scratch, read};

/// The `findings` or the `notes` of all files, as `FILE:LINE SEVERITY/CODE`. The line is `null` for
/// a finding about a whole file.
fn all(checked: &Checked, member: &str) -> Vec<String> {
    findings::all(&checked.json(), member)
}

#[test]
fn lists_are_read_at_any_depth() {
    let route = json!({ "route": [{ "destination": { "host": "pay" } }], "retries": { "attempts": 2, "retryOn": "5xx" } });
    let service =
        json!({ "metadata": { "name": "pay", "namespace": "shop" }, "spec": { "http": [route] } });
    let list =
        json!({ "kind": "List", "items": [{ "kind": "VirtualServiceList", "items": [service] }] });
    let scratch =
        Scratch::with_files(&[("filter.yaml", &filter()), ("list.json", &list.to_string())]);

    Check::in_folder(scratch.path(), &["."]).run().expect(
        exit::FINDINGS,
        "error[route-retries] line 1, items[0]: items[0]: spec.http[0]",
    );
}

/// A folder with nine files that belong to other tools.
fn folder_of_other_tools() -> Scratch {
    let others = [
        (".git/routes.yaml", &*routes("old")),
        ("chart/Chart.yaml", "apiVersion: v2\nname: shop"),
        ("chart/templates/a.yaml", "{{ include \"a\" . }}"),
        ("chart/values.yaml", "store: { redis: {} }\nrules: []"),
        ("empty.yaml", ""),
        ("job.yaml", "kind: Job\n{{- if .a }}\nspec: {}"),
        ("lint.json", r#"{ "rules": { "semi": 2 } }"#),
        ("package.json", r#"{ "name": "shop" }"#),
        ("tsconfig.json", "{ // comment\n}"),
    ];
    Scratch::with_files(&others)
}

/// That folder with two Kubernetes resources, and with a link to itself.
fn mixed_folder() -> Scratch {
    let scratch = folder_of_other_tools();
    scratch.put("filter.yaml", &filter());
    scratch.put(
        "role.yaml",
        "apiVersion: rbac.authorization.k8s.io/v1\nkind: Role\nrules: [{ verbs: [get] }]",
    );
    symlink(".", scratch.path().join("loop")).unwrap();
    scratch
}

/// The names in the report's list `files` or `skipped`.
fn names(report: &Value, list: &str) -> Vec<Value> {
    let entries = report[list].as_array().unwrap();
    entries.iter().map(|entry| entry["file"].clone()).collect()
}

#[test]
fn a_folder_with_only_files_of_other_tools_is_a_usage_error() {
    let scratch = folder_of_other_tools();

    Check::in_folder(scratch.path(), &["."])
        .run()
        .expect(exit::USAGE, "no YAML or JSON file to check");
}

#[test]
fn unrelated_files_in_a_folder_are_listed_as_skipped() {
    let scratch = mixed_folder();

    // The nine paths of other tools and the link are skipped.
    let report = Check::in_folder(scratch.path(), &["."])
        .strict()
        .run_json()
        .expect(0, "10 skipped paths")
        .json();

    assert_eq!(names(&report, "files"), ["./filter.yaml", "./role.yaml"]);
    for path in ["./.git", "./chart/templates", "./loop"] {
        assert!(names(&report, "skipped").contains(&json!(path)), "{path}");
    }
}

#[test]
fn a_broken_link_or_a_broken_file_that_looks_relevant_is_not_skipped() {
    let scratch = mixed_folder();
    let check = || Check::in_folder(scratch.path(), &["."]);

    symlink("gone", scratch.path().join("link.yaml")).unwrap();
    assert_eq!(
        all(&check().run_json(), "findings"),
        ["./link.yaml:null warning/unread-file"]
    );

    // The last comma makes this JSON invalid.
    scratch.put(
        "plugin.json",
        r#"{ "store": { "shared_data": {} }, "rules": [], }"#,
    );
    check()
        .run()
        .expect(exit::FINDINGS, "./plugin.json: 1 error");

    scratch.put("routes.yaml", "kind: VirtualService\nspec: [");
    check().run().expect(exit::USAGE, "./routes.yaml");
}

#[test]
fn a_file_of_another_tool_is_an_error_only_if_it_is_the_only_input() {
    let scratch = Scratch::with_files(&[
        ("filter.yaml", &filter()),
        ("package.json", r#"{ "name": "shop" }"#),
    ]);
    let ended = Check::in_folder(scratch.path(), &["filter.yaml", "package.json"])
        .run_json()
        .expect(0, "");
    assert_eq!(
        all(&ended, "findings"),
        ["package.json:null warning/no-filter"]
    );
    Check::in_folder(scratch.path(), &["package.json"])
        .run()
        .expect(exit::FINDINGS, "error[config]");
}

/// Moves the resources of a shipped file, and the references to them, to the namespace `own`.
fn moved_to(own: &str, mut text: String) -> String {
    for name in ["istio-system", "istio-ingress", "default"] {
        text = text
            .replace(&format!("namespace: {name}"), &format!("namespace: {own}"))
            .replace(&format!("{name}/"), &format!("{own}/"));
    }
    text
}

#[test]
fn unrelated_installations_have_the_same_findings_together_as_alone() {
    let scratch = Scratch::new();
    let paths = ["envoy/istio", "envoy/envoy-gateway"]
        .map(|folder| files(folder, "yaml"))
        .concat();
    for (number, path) in paths.iter().enumerate() {
        let own = format!("team{number}");
        scratch.put(&format!("{own}.yaml"), &moved_to(&own, read(path)));
    }
    let check = || Check::in_folder(scratch.path(), &["."]);

    let alone = check().separately().run_json().expect(0, "");
    let together = check().run_json();

    assert_eq!(all(&together, "findings"), all(&alone, "findings"));
}

#[test]
fn a_named_configuration_or_bootstrap_keeps_its_error_beside_a_good_file() {
    #[rustfmt::skip]
    let rows = [
        ("a.json", "", "error[config]"),
        ("a.yaml", "", "error[config]"),
        ("a.json", "{}", "error[config]"),
        ("a.json", r#"{ "Store": {}, "rule": [] }"#, "error[config]"),
        ("a.json", r#"{ "config": { "store": {}, "rules": [] } }"#, "error[config]"),
        ("a.yaml", "static_resources: { listeners: [] }", "error[no-filter]"),
    ];
    for (name, text, error) in rows {
        let scratch = Scratch::with_files(&[("filter.yaml", &filter()), (name, text)]);
        Check::in_folder(scratch.path(), &["filter.yaml", name])
            .run()
            .expect(exit::FINDINGS, error);
    }
}

/// Two files define the same resource, so they are alternatives.
#[test]
fn alternatives_are_each_checked_with_the_other_files() {
    let other = edit(&filter(), "FAIL_RELOAD", "FAIL_OPEN");
    let scratch = Scratch::with_files(&[
        ("a.yaml", &filter()),
        ("b.yaml", &other),
        ("c.yaml", &routes("pay")),
    ]);

    let ended = Check::in_folder(scratch.path(), &["."]).run_json();
    assert_eq!(
        all(&ended, "findings"),
        [
            "./b.yaml:6 error/fail-open",
            "./c.yaml:7 error/route-retries"
        ]
    );
    assert_eq!(all(&ended, "notes"), ["./b.yaml:3 note/duplicate"]);
}

#[test]
fn a_comment_allows_a_warning_in_its_place_and_no_error() {
    // The file's comment allows `on_failure` only for the rule `atomic`.
    let renamed = edit(
        &read("envoy/embedded.yaml"),
        r#""name": "atomic""#,
        r#""name": "orders""#,
    );
    let hidden = format!(
        "# validate --allow route-retries\n{}{}",
        filter(),
        routes("pay")
    );
    let scratch = Scratch::with_files(&[("renamed.yaml", &renamed), ("hidden.yaml", &hidden)]);

    Check::in_folder(scratch.path(), &["renamed.yaml"])
        .strict()
        .run()
        .expect(exit::FINDINGS, "on_failure");
    Check::in_folder(scratch.path(), &["hidden.yaml"])
        .run()
        .expect(exit::FINDINGS, "error[route-retries]");
}

#[test]
fn the_last_line_says_what_was_not_checked() {
    // Each row has a file, and what it doesn't show. The text and the JSON both name that.
    for (text, gap) in [
        (HEAD_ONLY.to_owned(), "the Envoy that loads these settings"),
        (filter(), "retries, for lack of routes"),
        (read("envoy/remote-code.yaml"), "remote or inline code"),
    ] {
        let scratch = Scratch::with_files(&[("a.yaml", &text)]);
        let out = Check::in_folder(scratch.path(), &["a.yaml"]).run().out;
        let last = out.lines().last().unwrap();
        for words in ["Checked 1 file, 1 filter", gap, "idempotency verify"] {
            assert!(last.contains(words), "{out}");
        }

        let report = Check::in_folder(scratch.path(), &["a.yaml"])
            .run_json()
            .json();
        let gaps = report["not_checked"].as_array().unwrap();
        assert!(gaps.contains(&json!(gap)));
    }
}
