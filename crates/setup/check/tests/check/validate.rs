//! `validate` finds each thing that an operator must not forget, and nothing in the project's own
//! files.
//!
//! Most tests edit a file of `envoy/`. A file with only warnings passes.

use serde_json::Value;
use testkit::config_cases;
use testkit::exit;
use testkit::files::files;

use crate::harness::{Check, Checked};
use crate::{Scratch, read};

/// Returns the JSON report. The shipped files have no authentication, so that finding is allowed.
fn validate(text: &str) -> Checked {
    let scratch = Scratch::new();
    Check::new([scratch.put("file.yaml", text)])
        .allow("scope-forgeable")
        .run_json()
}

fn findings(ended: &Checked) -> Vec<Value> {
    ended.json()["files"][0]["findings"]
        .as_array()
        .unwrap()
        .clone()
}

/// The two fields `names` of each finding, joined by `between`.
fn fields(ended: &Checked, names: [&str; 2], between: &str) -> Vec<String> {
    findings(ended)
        .iter()
        .map(|one| names.map(|name| one[name].as_str().unwrap()).join(between))
        .collect()
}

fn has_finding(ended: &Checked, code: &str) -> bool {
    findings(ended)
        .iter()
        .any(|finding| finding["code"] == code)
}

/// The findings for this file, as `SEVERITY/CODE`.
fn codes(text: &str) -> Vec<String> {
    fields(&validate(text), ["severity", "code"], "/")
}

const NOTHING: [&str; 0] = [];

#[test]
fn each_shipped_bootstrap_passes_with_strict_and_so_does_their_folder() {
    let mut paths = files("envoy", "yaml");
    paths.retain(|path| path.parent().unwrap().ends_with("envoy"));
    assert!(paths.len() >= 10, "{paths:?}");
    for path in paths {
        let has_one_rule = ["grpc.yaml", "minimal.yaml"]
            .iter()
            .any(|name| path.ends_with(name));
        let rules = if has_one_rule {
            ": ok, rule payments"
        } else {
            ": ok, rules atomic"
        };
        let check = Check::new([path]).strict().allow("scope-forgeable");
        check.run().expect(0, rules);
    }
    Check::new(["envoy"])
        .allow("scope-forgeable")
        .run()
        .expect(0, "envoy/rds/routes.yaml: ok");
}

#[test]
fn a_link_to_redis_itself_needs_its_framing_filter() {
    // The link skips Envoy's Redis listener, which is no error.
    let direct = read("envoy/redis.yaml").replace(
        "envoy_internal_address: { server_listener_name: redis_proxy }",
        "socket_address: { address: 127.0.0.1, port_value: 6379 }",
    );
    let ended = validate(&direct).expect(0, "");
    assert!(
        findings(&ended)
            .iter()
            .all(|finding| finding["code"] == "config"),
        "{ended:?}"
    );

    // The framing filter is known by its name or its code, so both are changed.
    let ended = validate(
        &direct
            .replace("- name: framing", "- name: other")
            .replace("inline_bytes: \"AGFz", "inline_bytes: \"BGFz"),
    );
    assert!(has_finding(
        &ended.expect(exit::FINDINGS, ""),
        "redis-link-framing"
    ));
}

#[test]
fn a_plugin_configuration_gets_the_messages_of_the_filters_loader() {
    let scratch = Scratch::new();

    // These are invalid configurations from the filter's own tests, with the filter's messages.
    for name in [
        "all_at_once",
        "scope_empty",
        "document_not_json",
        "duplicate_spelling",
    ] {
        let ended = Check::new([scratch.put_case(name)])
            .run_json()
            .expect(exit::FINDINGS, "");
        let told = fields(&ended, ["path", "message"], ": ");
        assert_eq!(told, config_cases::named(name).messages, "{name}");
    }
}

const ROUTER: &str = "          - name: envoy.filters.http.router\n";

/// The text of a shipped bootstrap from the filter's entry up to the router.
fn filter_in(text: &str) -> &str {
    let start = text.find("          - name: idempotency\n").unwrap();
    let (filter, _) = text[start..].split_once(ROUTER).unwrap();
    filter
}

#[test]
fn two_filters_on_one_prefix_and_a_loop_are_found() {
    // A copy of the filter in the same chain would share the records of the original.
    let redis = read("envoy/redis.yaml");
    let (before, after) = redis.split_once(ROUTER).unwrap();
    let doubled = [before, filter_in(&redis), ROUTER, after].concat();
    let ended = validate(&doubled).expect(exit::FINDINGS, "");
    assert!(has_finding(&ended, "same-prefix"), "{ended:?}");

    // The last router is the execution listener's. A copy there would send requests to itself.
    let detached = read("envoy/detached.yaml");
    let (before, after) = detached.rsplit_once(ROUTER).unwrap();
    let looping = [before, filter_in(&detached), ROUTER, after].concat();
    let ended = validate(&looping).expect(exit::FINDINGS, "");
    assert!(has_finding(&ended, "execute-loop"), "{ended:?}");
}

const RULES: &str = r#"store: { shared_data: {} }
      rules: [{ name: p, scope: [{ header: x-account-id }], on_abandoned: retain, BODY }]"#;

/// A `WasmPlugin` in this phase, whose rule has the settings `body`.
fn wasm_plugin(phase: &str, body: &str) -> String {
    format!(
        "apiVersion: extensions.istio.io/v1alpha1\nkind: WasmPlugin\nmetadata: {{ name: idem }}\nspec:\n  phase: {phase}\n  \
         failStrategy: FAIL_RELOAD\n  pluginConfig:\n      {}\n",
        RULES.replace("BODY", body)
    )
}

/// With this, the filter needs no body, which Istio's plugins alone can't hold.
const NO_BODY: &str = "fingerprint: { body: false, headers: [content-digest] }";

#[test]
fn the_resources_of_meshes_and_gateways_are_read() {
    a_wasm_plugin_of_istio_is_read();
    an_extension_policy_of_envoy_gateway_is_read();
}

fn a_wasm_plugin_of_istio_is_read() {
    assert_eq!(codes(&wasm_plugin("STATS", NO_BODY)), NOTHING);
    assert_eq!(
        codes(&wasm_plugin("STATS", "mode: enforce")),
        ["error/stop-iteration"]
    );
    assert_eq!(
        codes(&wasm_plugin("AUTHN", NO_BODY)),
        ["error/filter-order"]
    );
}

fn an_extension_policy_of_envoy_gateway_is_read() {
    let policy = |open: bool| {
        format!(
            "apiVersion: gateway.envoyproxy.io/v1alpha1\nkind: EnvoyExtensionPolicy\nmetadata: {{ name: idem }}\nspec:\n  wasm:\n  - name: idem\n    \
             failOpen: {open}\n    config:\n      {}\n",
            RULES.replace("BODY", NO_BODY)
        )
    };
    // A policy has no setting for the failure policy `FAIL_RELOAD`, and none for the buffer limit.
    assert_eq!(
        codes(&policy(false)),
        ["warning/failure-policy", "warning/buffer-limit"]
    );
    assert_eq!(
        codes(&policy(true)),
        ["error/fail-open", "warning/buffer-limit"]
    );
}

/// The name in a message such as "the VM has no environment variable NAME, so …".
fn variable_in(finding: &Value) -> String {
    let message = finding["message"].as_str().unwrap();
    let mut words = message
        .split([' ', ','])
        .skip_while(|word| *word != "variable");
    words.nth(1).unwrap().to_owned()
}

/// The variables that are reported as missing, once the file's VM has the further setting
/// `variables`.
fn missing(text: &str, variables: &str) -> Vec<String> {
    let text = text.replace(
        "runtime: envoy.wasm.runtime.v8",
        &format!("{variables}runtime: envoy.wasm.runtime.v8"),
    );
    findings(&validate(&text))
        .iter()
        .filter(|finding| finding["code"] == "environment")
        .map(variable_in)
        .collect()
}

/// Envoy loads such a configuration, and the filter refuses it.
#[test]
fn a_key_that_the_vm_does_not_get_is_found() {
    let protect = r#""protect": { "keys": [{ "id": "a", "env": "IDEM_KEY" }], "hash_key_env": "IDEM_HASH" }, "store":"#;

    let text = read("envoy/embedded.yaml").replace("\"store\":", protect);
    let listed = |variables: &str| {
        missing(
            &text,
            &format!("environment_variables: {{ {variables} }}\n                  "),
        )
    };
    assert_eq!(missing(&text, ""), ["IDEM_KEY", "IDEM_HASH"]);
    // `IDEM_KEYS` is a misspelling.
    assert_eq!(
        listed("host_env_keys: [IDEM_KEYS, IDEM_HASH]"),
        ["IDEM_KEY"]
    );
    assert_eq!(
        listed("host_env_keys: [IDEM_KEY], key_values: { IDEM_HASH: 00 }"),
        NOTHING
    );
}

#[test]
fn a_key_that_istios_vm_config_does_not_list_is_found() {
    let istio = wasm_plugin("STATS", NO_BODY).replace(
        "store:",
        "protect: { keys: [{ id: a, env: IDEM_KEY }], hash_key_env: IDEM_HASH }\n      store:",
    );
    let env = "spec:\n  vmConfig: { env: [{ name: IDEM_KEY, valueFrom: HOST }, { name: IDEM_HASH, value: a }] }";
    assert_eq!(missing(&istio, ""), ["IDEM_KEY", "IDEM_HASH"]);
    assert_eq!(missing(&istio.replace("spec:", env), ""), NOTHING);
}

#[test]
fn large_hash_records_are_only_a_note_with_a_store_service() {
    let checked = |store: &str, size: &str| {
        let text = format!(
            "store: {{ redis: {{ cluster: a, {store} }} }}\n\
             rules: [{{ name: p, scope: [{{ header: a }}], max_response_body_bytes: {size} }}]\n"
        );
        let scratch = Scratch::new();
        let check = Check::new([scratch.put("a.yaml", &text)]);
        check.run().expect(0, "").out
    };

    assert!(checked("", "2MiB").contains("warning[record-format]"));
    assert!(checked("service: {}", "2MiB").contains("note[record-format]"));
    assert!(!checked("", "1MiB").contains("record-format"));
    assert!(!checked("format: compact", "2MiB").contains("record-format"));
}

/// Returns the filter of envoy/redis.yaml, indented for embedding.
fn filter_at(depth: usize) -> String {
    // The lines have 12 columns of indentation in the file, including the dash of the entry.
    let text = read("envoy/redis.yaml");
    let line = |line: &str| {
        format!(
            "{}{}\n",
            " ".repeat(depth),
            line.get(12..).unwrap_or_default()
        )
    };
    filter_in(&text).lines().map(line).collect()
}

#[test]
fn a_patch_and_a_config_map_are_read_and_what_is_elsewhere_is_a_warning() {
    a_patch_is_read_and_its_missing_cluster_is_a_warning();
    a_mistake_in_a_config_map_is_reported_at_its_line_of_the_outer_file();
}

fn a_patch_is_read_and_its_missing_cluster_is_a_warning() {
    let patch = |operation: &str| {
        format!(
            "apiVersion: networking.istio.io/v1alpha3\nkind: EnvoyFilter\nmetadata: {{ name: idem }}\nspec:\n  configPatches:\n  - applyTo: \
             HTTP_FILTER\n    patch:\n      operation: {operation}\n      value:\n{}",
            filter_at(8)
        )
    };

    // The patch lacks the cluster of Redis, which fails only a strict run.
    let ended = validate(&patch("INSERT_BEFORE")).expect(0, "");
    let missing = findings(&ended)
        .into_iter()
        .find(|finding| finding["code"] == "redis-cluster")
        .unwrap();
    assert_eq!(missing["severity"], "warning");
    assert!(missing["message"].as_str().unwrap().contains("elsewhere"));
    Check::new([Scratch::new().put("file.yaml", &patch("INSERT_BEFORE"))])
        .strict()
        .run_json()
        .expect(exit::FINDINGS, "");
    validate(&patch("INSERT_FIRST")).expect(exit::FINDINGS, "filter-order");
}

fn a_mistake_in_a_config_map_is_reported_at_its_line_of_the_outer_file() {
    let bad = read("envoy/embedded.yaml").replace("\"lock_ttl\": \"60s\"", "\"lock_ttl\": 60");
    let indented: String = bad.lines().map(|line| format!("    {line}\n")).collect();
    let map = format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{ name: envoy }}\ndata:\n  envoy.yaml: |\n{indented}"
    );
    let ended = validate(&map).expect(exit::FINDINGS, "write \\\"60s\\\" for seconds");
    let line = findings(&ended)[0]["line"].as_u64().unwrap() as usize;
    assert!(
        map.lines()
            .nth(line - 1)
            .unwrap()
            .contains("\"lock_ttl\": 60"),
        "{line}"
    );
}

/// The route's limit overrides the listener's limit and the stream window.
#[test]
fn a_routes_own_buffer_limit_is_the_one_that_counts() {
    let text = read("envoy/embedded.yaml")
        .replace(
            "per_connection_buffer_limit_bytes: 2097152",
            "per_connection_buffer_limit_bytes: 65536",
        )
        .replace(
            "- match: { prefix: \"/\" }",
            "- match: { prefix: \"/\" }\n                request_body_buffer_limit: 2097152",
        );
    let ended = validate(&text);
    assert!(!has_finding(&ended, "buffer-limit"), "{:#}", ended.json());
}

#[test]
fn a_backend_of_envoy_gateway_needs_an_http_gateway_and_the_generated_name() {
    let cluster = "envoyextensionpolicy/default/idempotency/backend/records/gateway/default/eg/0";
    let shipped = read("envoy/envoy-gateway/backends.yaml");
    let line = shipped
        .lines()
        .position(|line| line.contains(cluster))
        .unwrap()
        + 1;

    // Each row has a text, its replacement, and words of the error on the cluster's line.
    for (right, wrong, says) in [
        (cluster, "records", cluster),
        ("- name: records", "- name: redis", "/backend/redis/"),
        ("name: eg }", "name: public }", "/gateway/default/public/0"),
        ("gateway: { dialect", "# gateway: { dialect", "needs TCP"),
    ] {
        let found = findings(&validate(&shipped.replace(right, wrong)).expect(exit::FINDINGS, ""));
        let finding = found
            .iter()
            .find(|finding| finding["code"] == "redis-cluster")
            .expect(wrong);
        assert!(
            finding["line"] == line && finding["message"].as_str().unwrap().contains(says),
            "{finding}"
        );
    }
}

#[test]
fn an_http_gateway_needs_an_http_cluster_and_not_the_link() {
    for (cluster, code, says) in [
        ("payments", 0, ""),
        ("redis-link", exit::FINDINGS, "leads to a Redis listener"),
    ] {
        let store = format!(
            r#""cluster": "{cluster}", "gateway": {{"dialect": "webdis", "authority": "webdis"}}"#
        );
        let text = read("envoy/redis.yaml").replace(r#""cluster": "redis-link""#, &store);
        validate(&text).expect(code, says);
    }
}

#[test]
fn metadata_that_the_filter_does_not_read_is_an_error() {
    let lean = read("envoy/embedded.yaml")
        .replace(r#""rules": ["#, r#""route_metadata": false, "rules": ["#);
    validate(&lean).expect(0, "");

    // This turns the file's commented example of a route's metadata on.
    let chosen = lean
        .replace("#   metadata:", "metadata:")
        .replace("or { off: true }", "");
    let found = findings(&validate(&chosen).expect(exit::FINDINGS, ""));
    assert!(
        found.iter().any(|finding| finding["code"] == "route-rule"),
        "{found:?}"
    );
}

#[test]
fn a_missing_capability_is_an_error_under_either_execution() {
    let scratch = Scratch::new();
    let findings = |text: &str| {
        let report = Check::new([scratch.put("envoy.yaml", text)])
            .run_json()
            .json();
        let all = report["files"][0]["findings"].as_array().unwrap().iter();
        let own = all.filter(|finding| finding["code"] == "capabilities");
        own.map(|finding| finding["severity"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    let detached = read("envoy/least-privilege.yaml").replace(" proxy_on_done: {},", "");
    let inline = detached
        .replace(r#""execute_cluster": "idempotency-execute","#, "")
        .replace("\"detached\"", "\"inline\"");
    assert_eq!(findings(&inline), ["error"]);
    assert_eq!(findings(&detached), ["error"]);
}
