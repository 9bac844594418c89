//! A value of YAML is judged as the program that reads it would send it to the filter.
//!
//! `YAML` and `JSON` are the same valid configuration of one rule, with `namespace: 010`. `YAML`
//! has nine lines and ends inside the rule, so an appended setting is on line 10.

use testkit::exit;
use testkit::manifests::{PLUGIN_JSON as JSON, PLUGIN_YAML as YAML, indented};

use crate::Scratch;
use crate::harness::{Check, Checked};

fn validate(name: &str, text: impl AsRef<str>) -> Checked {
    Check::new([Scratch::new().put(name, text.as_ref())]).run()
}

/// An Envoy filter whose `configuration` has this Protobuf type and this value.
fn envoy_filter(kind: &str, value: &str) -> String {
    format!(
        "name: idempotency\ntyped_config:\n \"@type\": a/b.Wasm\n config:\n  configuration:\n   \
         \"@type\": a/b.{kind}\n   value: {}\n{}  name: idempotency\n  failure_policy: FAIL_RELOAD\n  \
         allow_on_headers_stop_iteration: yes\n",
        if kind == "Struct" { "" } else { "|" },
        indented(value)
    )
}

/// A plugin configuration whose one rule has these settings.
fn plugin(settings: &str) -> String {
    format!("store: {{ shared_data: {{}} }}\nrules:\n- {{ scope: [{{ header: a }}], {settings} }}")
}

/// Validates a rule with these settings in an Envoy filter, which Envoy reads.
fn in_envoy(settings: &str) -> Checked {
    validate("envoy.yaml", envoy_filter("Struct", &plugin(settings)))
}

/// Validates a rule with these settings in Istio's `WasmPlugin`, which kubectl reads.
fn in_istio(settings: &str) -> Checked {
    let plugin = indented(&plugin(&format!("fingerprint: {{ body: no }}, {settings}")));
    validate(
        "istio.yaml",
        format!("kind: WasmPlugin\nspec:\n  phase: STATS\n  pluginConfig:\n{plugin}"),
    )
}

/// Both read a bare `off`, `on` or `yes` as a boolean. `mode` takes `false` for `off`.
#[test]
fn yaml_for_the_filter_itself_is_judged_as_envoy_and_kubectl_send_it() {
    for read in [in_envoy, in_istio] {
        read("name: a, mode: off").expect(0, ", rule a");
        read("name: a, mode: on").expect(exit::FINDINGS, "YAML reads on and yes as true");
        read("name: off").expect(exit::FINDINGS, "put it in quotes");
        read("name: 'off', trust_route_retries: yes").expect(0, ", rule off");
    }
}

#[test]
fn only_kubectl_reads_an_exponent_as_a_number() {
    in_envoy("name: a, max_request_body_bytes: 1e6").expect(exit::FINDINGS, "got \"1e6\"");
    in_istio("name: a, max_request_body_bytes: 1e6").expect(0, "");
}

#[test]
fn a_string_value_and_a_json_file_must_be_json() {
    validate("envoy.yaml", envoy_filter("StringValue", YAML))
        .expect(exit::FINDINGS, "this is YAML");
    validate("plugin.json", YAML).expect(exit::FINDINGS, "this is YAML");
    validate("plugin.json", format!("# Payments\n{JSON}"))
        .expect(exit::FINDINGS, "expected value at line 1 column 1");
}

#[test]
fn a_not_before_in_the_future_is_reported() {
    for (year, is_reported) in [(2020, false), (2999, true)] {
        let key = format!("    key: {{ format: uuid7, not_before: {year}-01-10T09:00:00Z }}\n");
        let ended = validate("plugin.yaml", format!("{YAML}{key}")).expect(0, "");
        let has_warning = ended.out.contains("warning[rule-not-before] line 10");
        assert_eq!(has_warning, is_reported, "{ended:?}");
    }
}

#[test]
fn a_method_that_no_client_sends_is_reported() {
    for (method, is_reported) in [
        ("post", false),
        ("PURGE", false),
        ("POST.", true),
        ("psot", true),
        ("'*'", true),
    ] {
        let ended = validate(
            "plugin.yaml",
            format!("{YAML}    match: {{ methods: [{method}] }}\n"),
        )
        .expect(0, "");
        assert_eq!(
            ended.out.contains("warning[rule-method] line 10"),
            is_reported,
            "{ended:?}"
        );
    }
}

#[test]
fn the_own_members_of_a_plugin_configuration_win_over_merged_ones() {
    for (rule, name) in [
        ("{ <<: { name: merged, scope: shared } }", "merged"),
        ("{ name: own, <<: { name: merged, scope: shared } }", "own"),
        (
            "{ <<: [{ name: first }, { name: second, scope: shared }] }",
            "first",
        ),
    ] {
        let text = format!("store: {{ shared_data: {{}} }}\nrules:\n- {rule}\n");
        validate("plugin.yaml", text).expect(0, &format!("ok, rule {name}"));
    }
}

#[test]
fn a_repeated_member_without_a_merge_is_refused() {
    validate("plugin.yaml", format!("{YAML}    name: other\n"))
        .expect(exit::USAGE, "line 10: duplicated key");
}

/// `namespace` must be a string, so only `!!str` is valid for it.
#[test]
fn a_tagged_value_keeps_its_type() {
    for value in ["!!int 5", "!!bool true", "!!float 1.5"] {
        validate("plugin.yaml", YAML.replace("010", value))
            .expect(exit::FINDINGS, "rules[0].namespace");
    }
    validate("plugin.yaml", YAML.replace("010", "!!str 5")).expect(0, "ok");
}
