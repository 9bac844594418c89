//! `validate` reads a file as Envoy does.
//!
//! Envoy accepts many spellings of one value, such as `yes` for `true` or a number for an enum.
//! Each spelling must get the same findings as the normalized form in Envoy's `/config_dump`.

use std::process::{Command, Stdio};

use serde_json::{Value, json};
use testkit::cli::Cli;
use testkit::scratch::Scratch;
use testkit::{PATIENCE, exit, wait_until};

/// A case replaces one of the placeholders that `DEFAULTS` lists, and the others get their default.
const LISTENER: &str = r#"{
  "@type": type.googleapis.com/envoy.config.listener.v3.Listener, name: main,
  filter_chains: [{ filters: [{ name: manager, typed_config: {
    "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager,
    stat_prefix: main, MANAGER,
    route_config: { virtual_hosts: [{ name: all, domains: ["*"], ROUTES }] },
    http_filters: [{ name: idempotency, typed_config: {
      "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm,
      config: { name: idempotency, POLICY, STOP, configuration: {
        "@type": type.googleapis.com/google.protobuf.Struct,
        value: { store: { shared_data: {} }, rules: [{ name: a, scope: shared, trust_route_retries: true, match: { path: { prefix: /a } }, RULE }] }
      } }
    } }]
  } }] }]
}"#;

const DEFAULTS: [(&str, &str); 5] = [
    (
        "MANAGER",
        "normalize_path: true, merge_slashes: true, path_with_escaped_slashes_action: REJECT_REQUEST",
    ),
    // With two routes, the spelling of a path matters.
    (
        "ROUTES",
        "routes: [{ match: { prefix: /a }, route: { cluster: a } }, { match: { prefix: / }, route: { cluster: a } }]",
    ),
    ("POLICY", "failure_policy: FAIL_RELOAD"),
    ("STOP", "allow_on_headers_stop_iteration: true"),
    ("RULE", "record_ttl: 24h"),
];

/// Returns the listener on one line, with this text in place of the placeholder.
fn listener(placeholder: &str, text: &str) -> String {
    let listener = LISTENER.replace('\n', " ");
    DEFAULTS.iter().fold(listener, |all, (name, default)| {
        all.replace(name, if *name == placeholder { text } else { default })
    })
}

struct Case {
    listener: String,
    /// A part of a finding's code or message.
    finding: &'static str,
    /// Whether the listener has that finding.
    is_expected: bool,
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    let mut add = |placeholder, text: String, finding, is_expected| {
        cases.push(Case {
            listener: listener(placeholder, &text),
            finding,
            is_expected,
        });
    };

    // In this enum, 3 is `FAIL_OPEN`. Of two equal keys the later counts, unless it has `!ignore`.
    for (policy, is_open) in [
        ("fail_open", true),
        ("Fail_Open", true),
        ("3", true),
        ("'3'", true),
        ("2", false),
        ("1", false),
        ("fail_reload", false),
        ("null", false),
        ("FAIL_RELOAD, failure_policy: FAIL_OPEN", true),
        ("FAIL_OPEN, failure_policy: FAIL_RELOAD", false),
        ("FAIL_RELOAD, !ignore failure_policy: FAIL_OPEN", false),
    ] {
        add(
            "POLICY",
            format!("failure_policy: {policy}"),
            "fail-open",
            is_open,
        );
    }
    add(
        "POLICY",
        "!ignore policy: &open FAIL_OPEN, failurePolicy: *open".into(),
        "fail-open",
        true,
    );
    add("POLICY", "fail_open: 'true'".into(), "fail-open", true);

    // The finding appears if this flag is not set.
    for (flag, is_set) in [
        ("yes", true),
        ("'Yes'", true),
        ("'t'", true),
        ("'1'", true),
        ("{ value: on }", true),
        ("'no'", false),
        ("{}", false),
    ] {
        add(
            "STOP",
            format!("allowOnHeadersStopIteration: {flag}"),
            "stop-iteration",
            !is_set,
        );
    }

    // In this enum, 0 is the default and 1 is `KEEP_UNCHANGED`. Both leave escaped slashes in a
    // path.
    for (action, keeps) in [
        ("keep_unchanged", true),
        ("0", true),
        ("1", true),
        ("2", false),
        ("4", false),
    ] {
        let text = format!(
            "normalize_path: {{ value: true }}, merge_slashes: 'true', path_with_escaped_slashes_action: {action}"
        );
        add("MANAGER", text, "path-normalization", keeps);
    }

    // Envoy flattens a list in a list, and takes a single route for a list of one.
    let route = |policy: &str| {
        format!("{{ match: {{ prefix: / }}, route: {{ cluster: a, retry_policy: {policy} }} }}")
    };
    let retrying = route("{ retry_on: 5xx }");
    for (routes, retries) in [
        (format!("[[{retrying}]]"), true),
        (retrying, true),
        (route("~"), false),
        (route("{ retry_on: 5xx, num_retries: { value: 0 } }"), false),
        (route("{ retry_on: 5xx, num_retries: '0' }"), false),
    ] {
        add(
            "ROUTES",
            format!("routes: {routes}"),
            "route-retries",
            retries,
        );
    }

    // Each value is wrong for these settings, so the error quotes it after "got". The quotation
    // shows whether `validate` has read the same value as Envoy.
    for value in [
        "0X1f",
        "-0x1F",
        "0o17",
        "-017",
        "089",
        "1_000",
        "1.0",
        "0xFFFFFFFFF",
        "!!str 5",
        "!a '5'",
        "! 5",
        "!!str y",
    ] {
        add(
            "RULE",
            format!("lock_ttl: [{value}], fingerprint: {{ body: {value} }}, mode: {value}"),
            "got ",
            true,
        );
    }
    add(
        "RULE",
        "<<: { record_ttl: 24h }".into(),
        "unknown field",
        true,
    );

    cases
}

/// Returns each listener as Envoy's `/config_dump` shows it. They are given to Envoy as a cluster's
/// typed metadata, which it parses and prints, but doesn't run.
async fn as_envoy_reads(messages: &[String]) -> Vec<Value> {
    let scratch = Scratch::new();
    let metadata: String = messages
        .iter()
        .zip(0..)
        .map(|(text, n)| format!("        m{n}: {text}\n"))
        .collect();
    let bootstrap = format!(
        "admin: {{ address: {{ socket_address: {{ address: 127.0.0.1, port_value: 0 }} }} }}\n\
         static_resources:\n  clusters:\n  - name: a\n    metadata:\n      typed_filter_metadata:\n{metadata}"
    );

    let address_file = scratch.put("admin", "");
    let mut envoy = tokio::process::Command::from(envoy(&scratch.put("envoy.yaml", &bootstrap)));
    let mut envoy = envoy
        .args(["--admin-address-path", &address_file])
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let address = wait_until(PATIENCE, "Envoy's admin address", || {
        assert_eq!(envoy.try_wait().unwrap(), None, "Envoy refuses a case");
        std::fs::read_to_string(&address_file)
            .ok()?
            .parse::<std::net::SocketAddr>()
            .ok()
    });

    idempotency_transport::tls::install_provider();
    let client = reqwest::Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .build()
        .unwrap();
    let dump = client
        .get(format!("http://{address}/config_dump"))
        .send()
        .await
        .unwrap()
        .text()
        .await;
    envoy.kill().await.unwrap();

    let dump: Value = serde_json::from_str(&dump.unwrap()).unwrap();
    let read = &dump["configs"][0]["bootstrap"]["static_resources"]["clusters"][0]["metadata"]["typed_filter_metadata"];
    (0..messages.len())
        .map(|n| read[format!("m{n}")].clone())
        .collect()
}

fn envoy(file: &str) -> Command {
    let mut command = Command::new(testkit::envoy::binary());
    command
        .args([
            "--disable-hot-restart",
            "--concurrency",
            "1",
            "-l",
            "critical",
            "-c",
            file,
        ])
        .stdout(Stdio::null());
    command
}

/// The codes and messages of the findings, in the order of the alphabet.
fn findings(listener: &str) -> Vec<String> {
    let report = Cli::new(&["validate", "--json", "-"])
        .input(listener.as_bytes())
        .run()
        .json();
    let found = report["files"][0]["findings"]
        .as_array()
        .unwrap_or_else(|| panic!("{report}: {listener}"));
    let notes = report["files"][0]["notes"].as_array().unwrap();
    let mut found: Vec<String> = found
        .iter()
        .chain(notes)
        .map(|finding| format!("{} {}", finding["code"], finding["message"]))
        .collect();
    found.sort();
    found
}

#[tokio::test]
async fn every_spelling_gets_the_findings_of_what_envoy_reads() {
    let cases = cases();
    let normalized_listeners = as_envoy_reads(
        &cases
            .iter()
            .map(|case| case.listener.clone())
            .collect::<Vec<_>>(),
    )
    .await;

    for (case, normalized) in cases.iter().zip(normalized_listeners) {
        let text = &case.listener;
        let found = findings(&format!("resources:\n- {text}"));
        assert_eq!(
            found,
            findings(&json!({"resources": [normalized]}).to_string()),
            "{text}"
        );
        assert_eq!(
            found.iter().any(|line| line.contains(case.finding)),
            case.is_expected,
            "{text}: {found:?}"
        );
    }
}

#[test]
fn a_merge_key_is_refused_as_envoy_refuses_it() {
    let text =
        "static_resources:\n  clusters:\n  - &first { name: a }\n  - <<: *first\n    name: b\n";

    let scratch = Scratch::new();
    let verdict = envoy(&scratch.put("envoy.yaml", text))
        .args(["--mode", "validate"])
        .output()
        .unwrap();
    assert!(
        !verdict.status.success() && String::from_utf8_lossy(&verdict.stderr).contains("'<<'"),
        "{verdict:?}"
    );

    Cli::new(&["validate", "-"])
        .input(text.as_bytes())
        .run()
        .expect(exit::USAGE, "line 4: Envoy has no merge keys");
}

#[test]
fn a_field_in_both_spellings_is_refused() {
    let text = format!(
        "resources:\n- {}",
        listener(
            "POLICY",
            "failure_policy: FAIL_RELOAD, failurePolicy: FAIL_OPEN"
        )
    );
    Cli::new(&["validate", "-"])
        .input(text.as_bytes())
        .run()
        .expect(
            exit::USAGE,
            "failure_policy and failurePolicy are one field",
        );
}
