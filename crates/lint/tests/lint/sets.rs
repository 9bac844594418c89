//! `validate` checks files, folders and standard input as one set, and says what it left out.

use std::os::unix::fs::symlink;

use serde_json::{Value, json};
use testkit::files::files;

use super::cases::{edit, plugin, resource};
use super::{Scratch, read};
use crate::records::command::{Ended, run_in, run_with};

const CONFIGURATION: &str = "{ store: { shared_data: {} }, rules: [{ name: p, scope: [{ header: a }], on_abandoned: retain, \
                             fingerprint: { body: false, headers: [content-digest] } }] }";

fn filter() -> String {
    plugin("WasmPlugin", "idempotency", "phase: STATS", CONFIGURATION)
}

/// Its retries are on line 7.
fn routes(name: &str) -> String {
    let http = "http:\n- route: [{ destination: { host: pay } }]\n  retries: { attempts: 2, retryOn: 5xx }";
    resource("VirtualService", name, http)
}

fn folder(files: &[(&str, &str)]) -> Scratch {
    let scratch = Scratch::new();
    for (name, text) in files {
        scratch.put(name, text);
    }
    scratch
}

fn validate(scratch: &Scratch, arguments: &str) -> Ended {
    run_in(scratch.path(), &[vec!["validate"], arguments.split(' ').collect()].concat())
}

/// Each entry of this member of all files, as `FILE:LINE SEVERITY/CODE`.
fn all(ended: &Ended, member: &str) -> Vec<String> {
    let (report, mut found) = (ended.json(), vec![]);
    for file in report["files"].as_array().unwrap() {
        found.extend(file[member].as_array().unwrap().iter().map(|it| {
            format!("{}:{} {}/{}", file["file"], it["line"], it["severity"], it["code"]).replace('"', "")
        }));
    }
    found
}

#[test]
fn retries_are_reported_in_their_own_file_however_the_files_are_given() {
    let scratch = folder(&[("m/filter.yaml", &filter()), ("m/sub/routes.yml", &routes("pay"))]);
    for paths in ["m", "m/filter.yaml m/sub/routes.yml", "m/sub m/filter.yaml", "m m/sub m/filter.yaml"] {
        let ended = validate(&scratch, &format!("--json {paths}")).expect(1, r#""path": "spec.http[0]""#);
        assert_eq!(all(&ended, "findings"), ["m/sub/routes.yml:7 error/route-retries"], "{paths}");
        assert_eq!(ended.json()["files"].as_array().unwrap().len(), 2, "{paths}");
    }
    let piped =
        run_with(&["validate", "--json", "m/filter.yaml", "-"], routes("pay").as_bytes(), |command| {
            command.current_dir(scratch.path());
        });
    assert_eq!(all(&piped, "findings"), ["-:7 error/route-retries"]);
    assert_eq!(piped.json()["files"][0]["filters"][0]["path"], "spec");
    assert!(!validate(&scratch, "m").expect(1, "m/filter.yaml: no findings here").out.contains(": ok"));
    assert_eq!(
        all(&validate(&scratch, "--json --separately m"), "findings"),
        ["m/sub/routes.yml:null error/no-filter"]
    );
}

#[test]
fn lists_are_read_at_any_depth() {
    let route = json!({ "route": [{ "destination": { "host": "pay" } }], "retries": { "attempts": 2, "retryOn": "5xx" } });
    let service = json!({ "metadata": { "name": "pay", "namespace": "shop" }, "spec": { "http": [route] } });
    let list = json!({ "kind": "List", "items": [{ "kind": "VirtualServiceList", "items": [service] }] });
    let scratch = folder(&[("filter.yaml", &filter()), ("list.json", &list.to_string())]);
    validate(&scratch, ".").expect(1, "error[route-retries] line 1, items[0]: items[0]: spec.http[0]");
}

#[test]
fn what_else_a_folder_has_is_listed_and_breaks_nothing() {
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
    let scratch = folder(&others);
    validate(&scratch, ".").expect(2, "no YAML or JSON file to check");
    scratch.put("filter.yaml", &filter());
    scratch
        .put("role.yaml", "apiVersion: rbac.authorization.k8s.io/v1\nkind: Role\nrules: [{ verbs: [get] }]");
    symlink(".", scratch.path().join("loop")).unwrap();
    let report = validate(&scratch, "--json --strict .").expect(0, "10 skipped paths").json();
    let names = |member: &str| -> Vec<Value> {
        report[member].as_array().unwrap().iter().map(|it| it["file"].clone()).collect()
    };
    assert_eq!(names("files"), ["./filter.yaml", "./role.yaml"]);
    assert!(["./.git", "./chart/templates", "./loop"].iter().all(|it| names("skipped").contains(&json!(it))));

    symlink("gone", scratch.path().join("link.yaml")).unwrap();
    assert_eq!(all(&validate(&scratch, "--json ."), "findings"), ["./link.yaml:null warning/unread-file"]);
    scratch.put("plugin.json", r#"{ "store": { "shared_data": {} }, "rules": [], }"#);
    validate(&scratch, ".").expect(1, "./plugin.json: 1 error");
    scratch.put("routes.yaml", "kind: VirtualService\nspec: [");
    validate(&scratch, ".").expect(2, "./routes.yaml");
}

#[test]
fn a_named_file_of_another_tool_is_an_error_only_alone() {
    let scratch = folder(&[("filter.yaml", &filter()), ("package.json", r#"{ "name": "shop" }"#)]);
    let ended = validate(&scratch, "--json filter.yaml package.json").expect(0, "");
    assert_eq!(all(&ended, "findings"), ["package.json:null warning/no-filter"]);
    validate(&scratch, "package.json").expect(1, "error[config]");
}

#[test]
fn the_files_of_unrelated_installations_have_together_the_findings_that_they_have_alone() {
    let scratch = Scratch::new();
    let paths = ["envoy/istio", "envoy/envoy-gateway"].map(|folder| files(folder, "yaml")).concat();
    for (number, path) in paths.iter().enumerate() {
        let own = format!("team{number}");
        let moved = ["istio-system", "istio-ingress", "default"].iter().fold(read(path), |text, name| {
            let text = text.replace(&format!("namespace: {name}"), &format!("namespace: {own}"));
            text.replace(&format!("{name}/"), &format!("{own}/"))
        });
        scratch.put(&format!("{own}.yaml"), &moved);
    }
    let alone = all(&validate(&scratch, "--json --separately .").expect(0, ""), "findings");
    assert_eq!(all(&validate(&scratch, "--json ."), "findings"), alone);
}

#[test]
fn a_named_configuration_or_bootstrap_keeps_its_error_beside_a_good_file() {
    for (name, text, error) in [
        ("a.json", "", "error[config]"),
        ("a.yaml", "", "error[config]"),
        ("a.json", "{}", "error[config]"),
        ("a.json", r#"{ "Store": {}, "rule": [] }"#, "error[config]"),
        ("a.json", r#"{ "config": { "store": {}, "rules": [] } }"#, "error[config]"),
        ("a.yaml", "static_resources: { listeners: [] }", "error[no-filter]"),
    ] {
        let scratch = folder(&[("filter.yaml", &filter()), (name, text)]);
        validate(&scratch, &format!("filter.yaml {name}")).expect(1, error);
    }
}

#[test]
fn alternatives_are_each_checked_with_the_other_files() {
    let other = edit(&filter(), "FAIL_RELOAD", "FAIL_OPEN");
    let scratch = folder(&[("a.yaml", &filter()), ("b.yaml", &other), ("c.yaml", &routes("pay"))]);
    let ended = validate(&scratch, "--json .");
    assert_eq!(all(&ended, "findings"), ["./b.yaml:6 error/fail-open", "./c.yaml:7 error/route-retries"]);
    assert_eq!(all(&ended, "notes"), ["./b.yaml:3 note/duplicate"]);
}

#[test]
fn a_bootstrap_has_no_neighbours_but_its_xds_files() {
    let scratch = folder(&[
        ("envoy/a.yaml", &read("envoy/detached-rds.yaml")),
        ("envoy/rds/routes.yaml", &edit(&read("envoy/rds/routes.yaml"), "connect-failure,", "5xx,")),
        ("envoy/x.yaml", &routes("pay")),
        ("envoy/y.yaml", "static_resources: {}"),
    ]);
    let line =
        read("envoy/rds/routes.yaml").lines().position(|it| it.contains("connect-failure,")).unwrap() + 1;
    let retries = format!("envoy/rds/routes.yaml:{line} error/route-retries");
    let mut found = all(&validate(&scratch, "--json envoy"), "findings");
    found.dedup();
    assert_eq!(
        found,
        [&retries, "envoy/x.yaml:null warning/no-filter", "envoy/y.yaml:null warning/no-filter"]
    );
}

#[test]
fn allow_names_one_place_and_says_what_it_did_not_find() {
    let scratch = folder(&[("f.yaml", &filter()), ("a.yaml", &routes("a")), ("b.yaml", &routes("b"))]);
    for place in
        ["a.yaml", "./a.yaml:7", "a.yaml:spec.http[0]", "VirtualService/a", "a.yaml:virtualservice/shop/a"]
    {
        let ended = validate(&scratch, &format!("--json . --allow route-retries@{place}"));
        assert_eq!(all(&ended, "findings"), ["./b.yaml:7 error/route-retries"], "{place}");
        assert_eq!(ended.json()["allow_mistakes"], json!([]), "{place}");
    }
    for place in ["a.yaml:8", "a.yaml:spec.ht", "VirtualService/other/a", "f.yaml", ""] {
        let ended = validate(&scratch, &format!(". --allow route-retries@{place}"));
        ended.expect(1, "matches no finding").expect(1, "2 errors");
    }
    validate(&scratch, ". --allow route-retry").expect(1, "no such code or setting");
    let ended = validate(&scratch, "--json . --allow route-retries --allow hedging --allow on_failure");
    assert_eq!(ended.expect(0, "").json()["allow_mistakes"], json!([]));
}

#[test]
fn a_comment_allows_a_warning_in_its_place_and_no_error() {
    let renamed = edit(&read("envoy/embedded.yaml"), r#""name": "atomic""#, r#""name": "orders""#);
    let hidden = format!("# validate --allow route-retries\n{}{}", filter(), routes("pay"));
    let scratch = folder(&[("renamed.yaml", &renamed), ("hidden.yaml", &hidden)]);
    validate(&scratch, "--strict renamed.yaml").expect(1, "on_failure");
    validate(&scratch, "hidden.yaml").expect(1, "error[route-retries]");
}

#[test]
fn a_missing_module_is_a_note_unless_it_is_required() {
    let scratch = folder(&[("a.yaml", &read("envoy/embedded.yaml")), ("b.yaml", &read("envoy/native.yaml"))]);
    let validate = |flag: &str| {
        run_with(&["validate", "--json", flag, "a.yaml", "b.yaml"], b"", |command| {
            command.current_dir(scratch.path()).env("ENVOY_DYNAMIC_MODULES_SEARCH_PATH", "lib");
        })
    };
    let ended = validate("--strict").expect(0, "dist/idempotency.wasm does not exist");
    assert_eq!((all(&ended, "findings").len(), all(&ended, "notes").len()), (0, 2));
    validate("--require-module").expect(1, "lib/libidempotency.so does not exist");
    scratch.put("dist/idempotency.wasm", "");
    scratch.put("lib/libidempotency.so", "");
    assert_eq!(all(&validate("--require-module").expect(0, ""), "notes"), [""; 0]);
}

#[test]
fn the_last_line_says_what_was_not_checked() {
    for (text, gap) in [
        (CONFIGURATION.to_owned(), "the Envoy around a bare plugin configuration"),
        (filter(), "retries, for lack of routes"),
        (read("envoy/remote-code.yaml"), "remote or inline code"),
    ] {
        let scratch = folder(&[("a.yaml", &text)]);
        let out = validate(&scratch, "a.yaml").out;
        let last = out.lines().last().unwrap();
        assert!(
            ["Checked 1 file, 1 filter", gap, "idempotency verify"].iter().all(|it| last.contains(it)),
            "{out}"
        );
        assert!(
            validate(&scratch, "--json a.yaml").json()["not_checked"]
                .as_array()
                .unwrap()
                .contains(&json!(gap))
        );
    }
}

#[test]
fn allow_knows_each_documented_code() {
    let page = read("docs/validate.md");
    let rows = page.split_once("## Codes").unwrap().1.lines().filter_map(|row| row.split('|').nth(1));
    let codes = rows.flat_map(|cell| cell.split('`').skip(1).step_by(2)).filter(|code| *code != "config");
    let allowed: Vec<String> = codes.map(|code| format!("--allow={code}")).collect();
    assert!(allowed.len() > 50, "{allowed:?}");
    let ended = validate(&folder(&[("a.yaml", &filter())]), &format!("--json a.yaml {}", allowed.join(" ")));
    assert_eq!(ended.json()["allow_mistakes"], json!([]));
}
