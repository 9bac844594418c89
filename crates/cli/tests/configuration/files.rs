//! The command and the filter read files as people write them, or name the cause and the line.
//!
//! `JSON` and `YAML` are the same configuration, with one rule. Its name `no` and its namespace
//! `010` must stay texts. The rule is on line 4 of `JSON`, and on lines 5 to 9 of `YAML`, where the
//! namespace is on line 8.

use serde_json::{Value, json};
use testkit::cli::{Cli, Ended, run};
use testkit::files::read;
use testkit::manifests::{PLUGIN_JSON as JSON, PLUGIN_YAML as YAML, indented};
use testkit::scratch::Scratch;
use testkit::{Envoy, FakeService, Protocol, Request, ask, exit, unique_key};

/// Runs the command with a file of this name and content as its last argument.
fn on_file(command: &[&str], name: &str, content: impl AsRef<[u8]>) -> Ended {
    let scratch = Scratch::new();
    let file = scratch.put(name, "");
    std::fs::write(&file, content).unwrap();
    run(&[command, &[&file]].concat())
}

fn validate(name: &str, content: impl AsRef<[u8]>) -> Ended {
    on_file(&["validate"], name, content)
}

/// Returns a `ConfigMap` whose entry has this text, from line 5 on. Another entry only looks like
/// rules.
fn config_map(entry: &str, text: &str) -> String {
    format!(
        "kind: ConfigMap\ndata:\n  alerts: 'rules: []'\n  {entry}: |\n{}",
        indented(text)
    )
}

/// Checks that the file is valid, and returns the settings that `envoy-snippet` prints for it.
fn given_to_the_filter(name: &str, text: &str) -> Value {
    validate(name, text).expect(0, "ok, rule no");
    let snippet = on_file(&["envoy-snippet"], name, text).expect(0, "").out;

    // The snippet has the settings as JSON after `value: |`, and more YAML after that.
    let json = &snippet[snippet.find("value: |").unwrap() + "value: |".len()..];
    let mut plugin = serde_json::Deserializer::from_str(json)
        .into_iter::<Value>()
        .next()
        .unwrap()
        .unwrap();
    plugin.as_object_mut().unwrap().remove("$schema");
    plugin
}

#[test]
fn every_form_of_a_configuration_gives_the_filter_the_same_settings() {
    let expected: Value = serde_json::from_str(JSON).unwrap();
    #[rustfmt::skip]
    let rows = [
        ("plugin.json", format!("\u{feff}{}", JSON.replace('\n', "\r\n"))),
        ("plugin.json", JSON.replacen('{', "{ \"$schema\": \"schema.json\",", 1)),
        ("plugin.json", JSON.replace("  ", "\t")),
        ("plugin.yaml", YAML.to_owned()),
        ("plugin", format!("\u{feff}---\n{YAML}---\n").replace('\n', "\r\n")),
        ("plugin.yml", YAML.replace(": ", ":\t")),
        ("flow.yaml", JSON.replace('"', "")),
        ("map.yaml", config_map("plugin.json", JSON)),
        ("map.yaml", config_map("plugin.yaml", YAML)),
        ("map.json", json!({"kind": "ConfigMap", "data": {"plugin.json": format!("\u{feff}{JSON}")}}).to_string()),
        ("list.yaml", format!("kind: List\nitems:\n  -\n{}", indented(&config_map("plugin.yaml", YAML)))),
    ];
    for (name, text) in rows {
        assert_eq!(given_to_the_filter(name, &text), expected, "{text}");
    }
}

#[test]
fn a_mistake_has_its_line_in_every_form() {
    // The mistake is `1M`, which could mean minutes or months. It takes the place of the namespace:
    // line 8 of `YAML`, and line 4 of `JSON`. A `ConfigMap` puts four lines before those.
    let yaml = YAML.replace("namespace: 010", "lock_ttl: 1M");
    let json = JSON.replace("\"namespace\": \"010\"", "\"lock_ttl\": \"1M\"");
    let on_one_line = format!("kind: ConfigMap\ndata:\n  plugin.json: {}\n", json!(json));
    for (text, line) in [
        (&yaml, 8),
        (&config_map("a", &yaml), 12),
        (&config_map("a", &json), 8),
        (&on_one_line, 3),
    ] {
        validate("file.yaml", text)
            .expect(exit::FINDINGS, &format!("line {line}, "))
            .expect(exit::FINDINGS, "minutes or months");
        on_file(&["envoy-snippet"], "file.yaml", text)
            .expect(exit::USAGE, &format!("line {line}: rules[0].lock_ttl"));
    }
}

#[test]
fn an_ambiguous_number_is_an_error_in_yaml_and_a_warning_in_json() {
    // A person could mean one or a thousand by `1.000`. JSON defines it as one.
    let grouped = YAML.replace("namespace: 010", "max_request_body_bytes: 1.000");
    validate("file.yaml", grouped).expect(exit::FINDINGS, "a fraction or thousands");
    let grouped = JSON.replace(
        "\"namespace\": \"010\"",
        "\"max_request_body_bytes\": 1.000",
    );
    validate("file.json", grouped).expect(0, "warning[ambiguous-number] line 4");
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Turns each x into an ä in Latin-1, which is invalid UTF-8. The first x is in `x-account-id`.
fn latin1(text: &str) -> Vec<u8> {
    text.bytes()
        .map(|byte| if byte == b'x' { 0xe4 } else { byte })
        .collect()
}

#[test]
fn a_syntax_error_names_its_cause_and_its_line() {
    // The file's name and content, the line at which the parser stops, and a part of the message.
    #[rustfmt::skip]
    let rows = [
        ("a.json", format!("// Payments\n{JSON}").into_bytes(), 1, "expected value at line 1 column 1"),
        ("a.json", format!("/* Pay\nments */\n{JSON}").into(), 1, "expected value at line 1 column 1"),
        ("a.json", JSON.replace("true", "True").into(), 4, "expected value at line 4 column"),
        ("a.json", JSON.replace("\"store\"", "“store”").into(), 2, "key must be a string at line 2 column 3"),
        ("a.json", JSON.replace("\"store\"", "store").into(), 2, "key must be a string at line 2 column 3"),
        ("a.json", JSON.replace("  \"rules", "\u{a0}\"rules").into(), 3, "key must be a string at line 3 column 1"),
        ("a.json", format!("```json\n{JSON}```").into(), 1, "unexpected character"),
        ("a.json", JSON.replace("true", "NaN").into(), 4, "expected value at line 4 column"),
        ("a.json", JSON.replace("\"no\"", r#""\\\ud83d\ude00""#).into(), 4, "rules[0].name"),
        ("a.json", latin1(JSON), 4, "as UTF-8"),
        ("a.json", utf16(JSON), 1, "as UTF-8"),
        ("a.yaml", utf16(YAML), 1, "as UTF-8"),
        ("a.yaml", latin1(YAML), 7, "as UTF-8"),
        ("a.yaml", YAML.replace('#', "//").into(), 2, "not allowed in this context (column 6)"),
        ("a.yaml", YAML.replace("  shared", "\tshared").into(), 3, "tabs disallowed"),
        ("a.yaml", YAML.replace("    scope", "\tscope").into(), 5, "a tab"),
        ("a.yaml", YAML.replace("    namespace", "  \tnamespace").into(), 7, "a tab"),
        // The repair of the first tab must not hide the second.
        ("a.yaml", YAML.replace("  shared", "\tshared").replace("# Payments", "role:\tfilter").into(), 3, "tabs disallowed"),
        ("a.yaml", YAML.replace("  shared", "\u{a0}\u{a0}shared").into(), 3, "no-break space"),
        ("a.yaml", YAML.replace("- header", "-\u{a0}header").into(), 7, "no-break space"),
        ("a.yaml", YAML.replace("namespace: ", "namespace:\u{a0}").into(), 9, "simple key expect"),
    ];
    for (name, content, line, cause) in rows {
        for command in ["validate", "envoy-snippet"] {
            let ended = on_file(&[command], name, &content);
            let said = format!("{}{}", ended.out, ended.err);

            let has_line = [':', ',']
                .iter()
                .any(|end| said.contains(&format!("line {line}{end}")));
            assert!(
                ended.code != 0 && has_line && said.contains(cause),
                "{line}, {cause}: {said}"
            );
        }
    }
}

/// Validates a shipped bootstrap in this folder, with `source` as the source of Redis's password.
fn validate_with_password(scratch: &Scratch, source: &str) -> Ended {
    let text = read("envoy/redis-tls.yaml").replace("environment_variable: REDIS_PASSWORD", source);
    run(&["validate", &scratch.put("envoy.yaml", &text)])
}

#[test]
fn a_password_that_envoy_would_send_with_a_newline_is_an_error() {
    let scratch = Scratch::new();

    // The content of the password file, the exit code, and a part of the output.
    for (content, code, says) in [
        ("hunter2", 0, ""),
        (
            "hunter2\n",
            exit::FINDINGS,
            "password.txt ends with a newline",
        ),
        ("hunter2\r\n", exit::FINDINGS, "error[redis-password]"),
        ("\u{feff}hunter2", exit::FINDINGS, "byte order mark"),
    ] {
        scratch.put("password.txt", content);
        assert!(
            !validate_with_password(&scratch, "filename: password.txt")
                .expect(code, says)
                .out
                .contains("hunter2")
        );
    }

    // This is `hunter2` with a newline, in base64.
    validate_with_password(&scratch, "inline_bytes: aHVudGVyMgo=")
        .expect(exit::FINDINGS, "the value ends with a newline");
}

#[test]
fn a_password_file_that_is_not_on_this_machine_is_no_error() {
    let scratch = Scratch::new();

    validate_with_password(&scratch, "filename: in-the-container.txt").expect(0, "");
}

#[test]
fn a_newline_in_the_password_variable_is_reported_but_is_no_error() {
    // Envoy may run with another value than this machine has.
    let validated = Cli::new(&["validate", "-"])
        .input(read("envoy/redis-tls.yaml").as_bytes())
        .env("REDIS_PASSWORD", "hunter2\n")
        .run();
    assert!(
        !validated
            .expect(0, "REDIS_PASSWORD ends with a newline")
            .out
            .contains("hunter2")
    );
}

/// The spellings are sizes with units, durations in several parts, a status as a text, a method in
/// lower case, and the `false` that YAML makes of `off`. The checks share one Envoy.
#[tokio::test(flavor = "multi_thread")]
async fn the_filter_loads_these_spellings_from_a_struct_and_its_config_dump_is_read() {
    let plugin = json!({
        "$schema": "schema.json",
        "store": {"shared_data": {"max_bytes": "64MiB"}},
        "defaults": {"scope": "shared", "record_ttl": "1d", "failed_ttl": "24h0m0s", "lock_ttl": "1m 30s"},
        "statuses": {"mismatch": "412"},
        "rules": [
            {"name": "health", "match": {"path": {"exact": "/health"}}, "mode": false},
            {"name": "payments", "match": {"methods": ["post"]}, "max_request_body_bytes": "1KB"},
        ],
    });
    let route = |prefix: &str, metadata: Value| json!({"match": {"prefix": prefix}, "route": {"cluster": "origin"}, "metadata": {"filter_metadata": metadata}});

    // kubectl reads `off` as a boolean, so it turns `{ off: true }` into `{"false": true}`.
    let routes = vec![
        route("/open", json!({"idempotency": {"false": true}})),
        route("/", json!({})),
    ];
    let builder = Envoy::builder().plugin(plugin).routes(routes);
    let (envoy, service) = builder
        .main(|main| main.filter_mut().plugin_as_struct = true)
        .with_service()
        .await;

    assert_only_payments_are_protected(&envoy, &service).await;
    assert_the_body_limit_and_the_mismatch_status_apply(&envoy, &service).await;
    assert_the_command_reads_the_config_dump(&envoy).await;
}

/// Sends a POST, and returns its status.
async fn post(envoy: &Envoy, path: &str, key: &str, body: &str) -> u16 {
    let request = Request::post(path).key(key).body(body);
    ask(envoy, Protocol::Http1, &request).await.status
}

async fn assert_only_payments_are_protected(envoy: &Envoy, service: &FakeService) {
    // Each payment is sent twice. The filter is off for `/health` by its rule, and for `/open` by
    // its route.
    for (path, runs) in [("/payments", 1), ("/health", 2), ("/open", 2)] {
        let key = unique_key();
        assert_eq!(
            [
                post(envoy, path, &key, "a").await,
                post(envoy, path, &key, "a").await
            ],
            [200; 2],
            "{path}"
        );
        assert_eq!(service.executions_of(&key), runs, "{path}");
    }
}

async fn assert_the_body_limit_and_the_mismatch_status_apply(envoy: &Envoy, service: &FakeService) {
    // The limit of 1KB is 1,000 bytes.
    let key = unique_key();
    assert_eq!(post(envoy, "/payments", &key, &"a".repeat(1001)).await, 413);
    assert_eq!(post(envoy, "/payments", &key, &"a".repeat(1000)).await, 200);

    // Another body gets the configured status for a mismatch.
    assert_eq!(
        (
            post(envoy, "/payments", &key, "b").await,
            service.executions_of(&key)
        ),
        (412, 1)
    );
}

async fn assert_the_command_reads_the_config_dump(envoy: &Envoy) {
    let dump = envoy.admin_get("/config_dump").await;
    validate("dump.json", &dump)
        .expect(0, "found 1 filter")
        .expect(0, "rules health, payments");
    on_file(
        &["explain", "--path", "/p", "-H", "idempotency-key: a"],
        "dump.json",
        &dump,
    )
    .expect(0, "payments");
}
