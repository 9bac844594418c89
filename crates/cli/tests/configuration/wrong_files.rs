//! If a command gets the wrong kind of file, its message says what the file is, and what to do.
//!
//! The file under test is named `given`.

use testkit::cli::{Ended, run_in};
use testkit::exit;
use testkit::scratch::Scratch;

const SHOP: &str = include_str!("into/shop.yaml");
const RULES: &str = "store: { shared_data: {} }\nrules: [{ name: all, scope: shared }]\n";
const INTO: &str = "envoy-snippet rules.yaml --module a.wasm --into given";
const EXPLAIN: &str = "explain given --path /payments -H idempotency-key:a";

/// Runs a command line in a folder whose file `given` has this text.
fn with_file(text: &str, line: &str) -> Ended {
    let scratch = Scratch::with_files(&[("rules.yaml", RULES), ("given", text)]);

    run_in(scratch.path(), &line.split(' ').collect::<Vec<_>>())
}

fn config_map(entry: &str) -> String {
    let indented = entry.replace('\n', "\n    ");

    format!("kind: ConfigMap\nmetadata: {{ name: a }}\ndata:\n  envoy.yaml: |\n    {indented}")
}

/// Returns a file for Envoy's dynamic configuration, with one resource of this type.
fn xds(kind: &str) -> String {
    format!("resources: [{{ '@type': type.googleapis.com/envoy.config.{kind}, name: a }}]")
}

fn with_first_filter(entry: &str) -> String {
    SHOP.replace(
        "http_filters:\n",
        &format!("http_filters:\n          - {entry}\n"),
    )
}

#[test]
fn a_file_that_is_no_bootstrap_is_named() {
    let deployment = "kind: Deployment\nmetadata: { name: a }\n";

    // The file, what the message calls it, and the advice.
    #[rustfmt::skip]
    let rows = [
        (config_map(SHOP), "in its entry envoy.yaml", "save that entry"),
        (format!("{deployment}---\n{}", config_map(SHOP)), "a ConfigMap", "save that entry"),
        (config_map("static_resources:\n  {{ .Values.a }}\n  b: c"), "placeholders", "fill them in"),
        (xds("listener.v3.Listener"), "(LDS)", "move the listener to static_resources"),
        (xds("route.v3.RouteConfiguration"), "(RDS)", "starts from"),
        (xds("cluster.v3.Cluster"), "(CDS)", "starts from"),
        (r#"{"configs": [{"@type": "a.BootstrapConfigDump"}]}"#.to_owned(), "/config_dump", "starts from"),
        ("kind: VirtualService\napiVersion: networking.istio.io/v1".to_owned(), "(VirtualService)", "Helm chart"),
        ("kind: EnvoyProxy\napiVersion: gateway.envoyproxy.io/v1alpha1".to_owned(), "(EnvoyProxy)", "Helm chart"),
        ("kind: Secret\napiVersion: v1".to_owned(), "Secret", "decode"),
        (deployment.to_owned(), "(Deployment)", "with -c"),
        ("services: { envoy: {} }".to_owned(), "without static_resources", "with -c"),
    ];
    for (text, kind, advice) in rows {
        with_file(&text, INTO)
            .expect(exit::REFUSED, kind)
            .expect(exit::REFUSED, advice);
        with_file(&text, EXPLAIN).expect(exit::USAGE, kind);
    }
}

#[test]
fn the_rules_and_the_bootstrap_in_each_others_place_are_told_apart() {
    const ORDER: &str = "envoy-snippet RULES --into BOOTSTRAP";

    with_file(RULES, INTO).expect(exit::REFUSED, ORDER);
    with_file(SHOP, "envoy-snippet given --into rules.yaml").expect(exit::USAGE, ORDER);
    with_file(SHOP, "validate given").expect(exit::FINDINGS, ORDER);
}

#[test]
fn a_template_is_named_with_its_line() {
    // Each text has its placeholder on line 2. The second column is the exit code of `validate`,
    // which reports the template either as a usage error or as a finding.
    for (text, validate_code) in [
        ("# Helm\nstatic_resources: {{ .Values.a }}", exit::USAGE),
        (
            "\n{{- if .Values.a }}\nstatic_resources: {}\n{{- end }}",
            exit::FINDINGS,
        ),
        (
            "static_resources:\n{% if a %}\n  clusters: []\n{% endif %}",
            exit::USAGE,
        ),
        ("admin: {}\n<% if a %>\nstatic_resources: {}", exit::USAGE),
        (
            "static_resources:\n  clusters: [{ name: ${NAME} }]",
            exit::USAGE,
        ),
        (
            "{\"static_resources\":\n  {\"clusters\": ${CLUSTERS}}}",
            exit::FINDINGS,
        ),
    ] {
        with_file(text, INTO).expect(exit::USAGE, "line 2: this is a template");
        with_file(text, EXPLAIN).expect(exit::USAGE, "this is a template");
        with_file(text, "validate given").expect(validate_code, "this is a template");
    }
}

/// Its code stands in comments, so such a template is valid YAML with other values.
#[test]
fn a_template_of_ytt_is_refused() {
    let with_value = SHOP.replace("domains: [\"*\"]", "domains: #@ data.values.hosts");
    let with_loop = SHOP.replace("- name: shop\n", "#@ for/end host in hosts:\n");
    let with_load = format!("#@ load(\"@ytt:data\", \"data\")\n{SHOP}");

    for template in [with_value, with_loop, with_load] {
        with_file(&template, INTO).expect(exit::USAGE, "this is a template of ytt");
    }

    let with_comment = format!("#@alice: please review\n{SHOP}");
    with_file(&with_comment, INTO).expect(0, "");
}

#[test]
fn a_placeholder_is_not_blamed_for_another_error() {
    // The error is the `[}` at the end. The placeholders are far from it, quoted, or in a comment.
    for text in [
        "a: ${HOST}\nb: 1\nc: 1\nd: 1\ne: [}",
        "a: '{{ b }}' # {{ c }}\ne: [}",
    ] {
        with_file(text, INTO).expect(exit::USAGE, "neither JSON nor YAML");
    }
}

#[test]
fn a_syntax_error_has_its_line_and_column() {
    with_file(
        "admin:\u{a0} a\n\n# Next.\nstatic_resources:\n  clusters: []",
        INTO,
    )
    .expect(
        exit::USAGE,
        "line 4: did not find expected <document start> (column 1)",
    );
}

#[test]
fn a_json_file_with_a_mistake_gets_its_line_and_column() {
    for (text, cause) in [
        ("{\"static_resources\": {},}", "at line 1 column 25"),
        ("// Envoy\n{}", "expected value at line 1 column 1"),
        ("```json\n{}\n```", "expected value at line 1 column 1"),
    ] {
        let scratch = Scratch::with_files(&[("rules.yaml", RULES), ("envoy.json", text)]);
        let arguments = ["envoy-snippet", "rules.yaml", "--into", "envoy.json"];

        run_in(scratch.path(), &arguments).expect(exit::USAGE, cause);
    }
}

#[test]
fn an_obsolete_filter_is_named() {
    for (entry, says) in [
        ("name: envoy.router", "envoy.router is an obsolete name"),
        (
            "name: envoy.cors",
            "write envoy.filters.http.cors, with a typed_config",
        ),
        ("name: envoy.gzip", "write envoy.filters.http.compressor"),
        (
            "{ name: envoy.lua, config: { inline_code: a } }",
            "the v2 API",
        ),
    ] {
        with_file(&with_first_filter(entry), INTO).expect(exit::REFUSED, says);
    }
}

#[test]
fn a_connection_manager_of_the_v2_api_is_named() {
    let of_v2 = SHOP.replace(
        "extensions.filters.network.http_connection_manager.v3",
        "config.filter.network.http_connection_manager.v2",
    );
    with_file(&of_v2, INTO).expect(exit::REFUSED, "the v2 API");
}

#[test]
fn an_obsolete_name_that_envoy_loads_is_accepted() {
    let with_type = SHOP.replace("name: envoy.filters.http.router", "name: envoy.router");
    with_file(&with_type, INTO).expect(0, "");

    let optional = with_first_filter("{ name: envoy.squash, is_optional: true }");
    with_file(&optional, INTO).expect(0, "");
}

#[test]
fn rules_without_a_store_are_sent_to_a_flag_that_works() {
    let rules = "rules: [{ name: all, scope: shared }]";

    for (line, code) in [
        ("validate given", exit::FINDINGS),
        (EXPLAIN, exit::USAGE),
        ("envoy-snippet given", exit::USAGE),
    ] {
        with_file(rules, line).expect(code, "add --redis HOST:PORT");
        with_file(rules, &format!("{line} --redis 127.0.0.1:6390")).expect(0, "");
    }
}

#[test]
fn verify_accepts_rules_without_a_store() {
    let rules = "rules: [{ name: all, scope: shared }]";
    let scratch = Scratch::with_files(&[("rules.yaml", rules)]);
    let request = "curl http://127.0.0.1:1/payments -d amount=1";
    let arguments = [
        "verify",
        "--dry-run",
        "--config",
        "rules.yaml",
        "--curl",
        request,
    ];
    run_in(scratch.path(), &arguments).expect(0, "");
}
