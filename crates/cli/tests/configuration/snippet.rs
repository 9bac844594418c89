//! What `envoy-snippet` prints passes `validate`, and a real Envoy loads it and serves a request.
//!
//! With `--whole` it prints a bootstrap, and otherwise only the parts to paste into one.

use std::process::Command;

use serde_json::json;
use testkit::cli::run;
use testkit::scratch::Scratch;

use testkit::envoy::binary;
use testkit::{
    FakeService, Port, Process, Protocol, Redis, Request, Wasm, exit, new_payment, send_once,
    unique_key,
};

/// The values of `detached`.
const DETACHED: bool = true;
const INLINE: bool = false;

/// Returns a configuration with the one rule `p`, for the store `embedded`, `redis`, `gateway`
/// (Redis over HTTP) or `service` (`serve-store`, here with a body reader).
fn plugin(store: &str, detached: bool) -> String {
    let has_reader = store == "service";
    let store = match store {
        "service" => json!({"redis": {"cluster": "the-store", "service": {}}}),
        "redis" => json!({"redis": {"cluster": "the-link", "timeout": "2s"}}),
        "gateway" => {
            json!({"redis": {"cluster": "rest", "gateway": {"dialect": "upstash_resp2", "authority": "rest"}}})
        }
        _ => json!({"shared_data": {}}),
    };

    let mut plugin = json!({
        "store": store,
        "rules": [{"name": "p", "scope": [{"header": "x-account-id"}], "trust_route_retries": true}],
    });
    if has_reader {
        plugin["body_from"] = json!("reader");
    }
    if detached {
        plugin["execute_cluster"] = json!("the-execution");
        plugin["rules"][0]["execution"] = json!("detached");
        plugin["rules"][0]["execute_timeout"] = json!("30s");
    }
    format!("{plugin:#}")
}

/// Prints a bootstrap for this plugin, asserts that `validate --strict` passes it, and returns the
/// path of its file.
fn validated_bootstrap(scratch: &Scratch, plugin: &str, more: &[&str]) -> String {
    let plugin = scratch.put("plugin.json", plugin);
    let module = Wasm::Dist.path();
    let command = [
        "envoy-snippet",
        &plugin,
        "--whole",
        "--module",
        module.to_str().unwrap(),
    ];
    let file = scratch.put(
        "envoy.yaml",
        &run(&[&command, more].concat()).expect(0, "").out,
    );

    let checked = run(&[
        "--json",
        "validate",
        "--strict",
        "--allow=scope-forgeable",
        &file,
    ])
    .expect(0, "")
    .json();
    assert_eq!(checked["files"][0]["filters"][0]["rules"], json!(["p"]));
    file
}

#[test]
fn a_rule_of_any_size_needs_no_larger_buffer() {
    let usual = plugin("embedded", INLINE);
    let mut any_size: serde_json::Value = serde_json::from_str(&usual).unwrap();
    any_size["rules"][0]["fingerprint"] = json!({"body": false, "headers": ["content-digest"]});
    any_size["rules"][0]["max_request_body_bytes"] = json!("unlimited");

    let file = std::fs::read_to_string(validated_bootstrap(
        &Scratch::new(),
        &any_size.to_string(),
        &[],
    ))
    .unwrap();

    // This is the usual limit of 2 MiB.
    assert!(
        file.contains("per_connection_buffer_limit_bytes: 2097152"),
        "{file}"
    );
}

/// `validated_bootstrap` asserts that the file passes `validate --strict`. Without
/// `trust_route_retries`, the route gets no retry policy.
#[test]
fn the_snippet_of_the_quick_start_has_no_findings() {
    let smallest = r#"{"store": {"shared_data": {}}, "rules": [{"name": "p", "scope": [{"header": "x-account-id"}]}]}"#;
    let scratch = Scratch::new();
    let file = validated_bootstrap(&scratch, smallest, &[]);
    assert!(
        !std::fs::read_to_string(file)
            .unwrap()
            .contains("retry_policy")
    );
}

#[test]
fn the_vm_gets_the_variables_that_the_plugin_names() {
    let plugin = json!({
        "store": {"shared_data": {}},
        "protect": {"keys": [{"id": "a", "env": "KEY_A"}], "seal_with": "a", "hash_key_env": "KEY_B"},
        "rules": [{"name": "p", "scope": [{"header": "x-account-id"}]}],
    });

    // `validated_bootstrap` validates the file, which fails if the VM lacks one of the variables.
    validated_bootstrap(&Scratch::new(), &plugin.to_string(), &[]);
}

#[test]
fn an_envoy_takes_every_topology() {
    let password = Scratch::new();
    let secret = password.put("password", "sesame");

    // The store, whether the rule is detached, and further flags.
    #[rustfmt::skip]
    let rows = [
        ("embedded", INLINE, &[][..]),
        ("embedded", DETACHED, &["--upstream", "payments.internal:80"]),
        ("gateway", DETACHED, &["--redis", "rest.internal:443", "--tls"]),
        ("service", INLINE, &["--store-service", "127.0.0.1:9000"]),
        ("redis", DETACHED, &["--redis", "10.0.0.1:6380"]),
        ("redis", INLINE, &["--topology", "redis-cluster", "--redis", "a.internal:6379", "--redis", "b.internal:6379"]),
        ("redis", INLINE, &["--redis", "redis.internal:6379", "--tls", "--password-file", &secret, "--user", "idem"]),
    ];
    for (store, detached, more) in rows {
        let scratch = Scratch::new();
        let file = validated_bootstrap(&scratch, &plugin(store, detached), more);

        assert_envoy_accepts(&file, &format!("{store} {more:?}"));
    }
}

/// Envoy's Redis proxy gets an `op_timeout` that is a fraction of the store's timeout. Envoy must
/// accept the way that fraction is written.
#[test]
fn an_envoy_takes_a_timeout_whose_share_is_no_round_number() {
    let scratch = Scratch::new();
    let plugin = plugin("redis", INLINE).replace("2s", "1500ms");

    let file = validated_bootstrap(&scratch, &plugin, &["--redis", "127.0.0.1:1"]);

    assert_envoy_accepts(&file, "op_timeout");
}

fn assert_envoy_accepts(file: &str, case: &str) {
    let output = Command::new(binary())
        .env("UPSTASH_REDIS_REST_TOKEN", "token")
        .args(["--mode", "validate", "-l", "error", "-c", file])
        .output()
        .unwrap();

    let said = String::from_utf8_lossy(&output.stdout).into_owned()
        + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{case}\n{said}");
}

#[test]
fn the_parts_are_one_document_and_the_whole_is_made_of_them() {
    let scratch = Scratch::new();
    let file = scratch.put("plugin.json", &plugin("redis", DETACHED));
    let parts = run(&["envoy-snippet", &file]).expect(0, "").out;
    let parts_file = scratch.put("parts.yaml", &parts);

    let checked = run(&["--json", "validate", &parts_file])
        .expect(0, "")
        .json();
    assert_eq!(checked["files"][0]["errors"], 0, "{checked:#}");
    for mark in [
        "http_filters:",
        "bootstrap_extensions:",
        "- name: redis_proxy",
        "- name: the-link",
        "- name: idempotency_execute",
        "- name: the-execution",
    ] {
        assert!(
            parts.lines().any(|line| line.trim_start() == mark),
            "{mark}\n{parts}"
        );
    }

    // Each line of the parts is in the whole, except comments, headings and the module's path.
    let whole = std::fs::read_to_string(validated_bootstrap(
        &scratch,
        &plugin("redis", DETACHED),
        &[],
    ))
    .unwrap();
    for line in parts
        .lines()
        .filter(|line| !line.trim_start().starts_with('#') && !line.contains("filename:"))
    {
        let line = line.trim();
        let is_heading = matches!(line, "http_filters:" | "listeners:" | "clusters:");
        assert!(
            is_heading || whole.lines().any(|other| other.trim() == line),
            "{line}"
        );
    }
}

#[test]
fn a_topology_that_contradicts_the_store_is_refused() {
    let scratch = Scratch::new();
    let file = scratch.put("plugin.json", &plugin("redis", DETACHED));

    run(&["envoy-snippet", &file, "--topology", "embedded"]).expect(exit::USAGE, "store is redis");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_goes_through_the_snippet_and_its_record_has_the_explained_key() {
    let (redis, service) = (Redis::start().await, FakeService::start().await);
    let scratch = Scratch::new();
    let (port, admin) = (Port::new(), Port::new());
    let (redis_addr, upstream) = (redis.addr().to_string(), service.addr().to_string());
    let (port_text, admin_text) = (port.number().to_string(), admin.number().to_string());
    let places = [
        "--redis",
        &redis_addr,
        "--upstream",
        &upstream,
        "--port",
        &port_text,
        "--admin-port",
        &admin_text,
    ];
    let file = validated_bootstrap(&scratch, &plugin("redis", DETACHED), &places);

    let (envoy, log) = (port.addr(), scratch.0.path().join("log"));
    let _envoy = Process::serving(super::envoy_on(&file), &log, envoy)
        .await
        .unwrap();

    let (key, request) = new_payment("/pay?b=2&a=1");
    let first = send_once(envoy, Protocol::Http1, &request).await.unwrap();
    let retry = send_once(envoy, Protocol::Http1, &request).await.unwrap();
    assert_eq!(
        (first.status, retry.status),
        (200, 200),
        "{first:?}\n{}",
        std::fs::read_to_string(log).unwrap()
    );
    assert_eq!(retry.header("idempotent-replayed"), Some("true"));
    assert_eq!(service.executions_of(&key), 1);

    // Describe the same request to `explain`.
    let seen = &service.requests()[0];
    let authority = seen
        .header("host")
        .or(seen.header(":authority"))
        .map(str::to_owned)
        .unwrap_or_else(|| envoy.to_string());
    let key_line = format!("Idempotency-Key: {key}");
    let plugin_file = scratch.put("explained.json", &plugin("redis", DETACHED));
    let request_flags = [
        "--path",
        "/pay?b=2&a=1",
        "--authority",
        &authority,
        "-H",
        &key_line,
        "-H",
        "x-account-id: alice",
        "--data",
        "amount=1",
    ];

    // From the configuration and from the bootstrap, it computes the key and fingerprint that Redis
    // has.
    for source in [&plugin_file, &file] {
        let told = run(&[&["--json", "explain", source], &request_flags[..]].concat())
            .expect(0, "")
            .json();
        let record = told["claim"]["redis_key"].as_str().unwrap();
        let kept = redis
            .command(&format!("HMGET {record} state fingerprint"))
            .await;
        let fingerprint = told["claim"]["fingerprint"].as_str().unwrap();
        assert!(
            kept.contains("completed") && kept.contains(fingerprint),
            "{kept:?} is not {told:#}"
        );
    }

    // Redis has no other record. `:1` is the number 1 in its protocol.
    assert!(redis.command("DBSIZE").await.starts_with(":1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn localhost_leads_to_servers_that_listen_on_ipv4_alone() {
    let redis = Redis::start().await;
    let service = FakeService::start().await;
    let scratch = Scratch::new();
    let port = Port::new();
    let admin = Port::new();
    let places = [
        "--redis",
        &format!("localhost:{}", redis.addr().port()),
        "--upstream",
        &format!("localhost:{}", service.addr().port()),
        "--port",
        &port.number().to_string(),
        "--admin-port",
        &admin.number().to_string(),
    ];
    let file = validated_bootstrap(&scratch, &plugin("redis", INLINE), &places);

    let mut command = Command::new(binary());
    command.args(["--disable-hot-restart", "--concurrency", "1", "-c", &file]);
    let log = scratch.path().join("log");
    let _envoy = Process::serving(command, &log, port.addr()).await.unwrap();

    let (key, request) = new_payment("/pay");
    let first = send_once(port.addr(), Protocol::Http1, &request)
        .await
        .unwrap();
    let retry = send_once(port.addr(), Protocol::Http1, &request)
        .await
        .unwrap();
    assert!(
        first.ran() && retry.replays(&first),
        "{first:?}, then {retry:?}"
    );
    assert_eq!(service.executions_of(&key), 1);
}

#[test]
fn each_store_on_localhost_is_tried_in_both_address_families() {
    let scratch = Scratch::new();

    for (store, option) in [
        ("redis", "--redis"),
        ("gateway", "--redis"),
        ("service", "--store-service"),
    ] {
        for (address, tries_both) in [("localhost:9000", true), ("store.test:9000", false)] {
            let file = validated_bootstrap(&scratch, &plugin(store, INLINE), &[option, address]);
            let text = std::fs::read_to_string(file).unwrap();

            assert_eq!(text.contains("type: LOGICAL_DNS"), tries_both, "{text}");
            assert_eq!(
                text.contains("dns_lookup_family: ALL"),
                tries_both,
                "{text}"
            );
        }
    }
}

struct PathCase {
    path: &'static str,
    /// How often the service runs two requests with one key.
    executions: usize,
    /// Whether the request skips the filter.
    skips: bool,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_path_skips_the_filter_only_if_it_cannot_normalize_to_a_covered_path() {
    const MARK: &str = "x-idempotency-attempt";
    let service = FakeService::start().await;
    let scratch = Scratch::new();
    let (port, admin) = (Port::new(), Port::new());
    let (upstream, port_text, admin_text) = (
        service.addr().to_string(),
        port.number().to_string(),
        admin.number().to_string(),
    );

    let plugin = r#"{"store": {"shared_data": {}}, "rules": [
        {"name": "p", "scope": [{"header": "x-account-id"}], "match": {"path": {"prefix": "/pay/"}}}]}"#;
    let places = [
        "--skip-uncovered",
        "--upstream",
        &upstream,
        "--port",
        &port_text,
        "--admin-port",
        &admin_text,
    ];
    let file = validated_bootstrap(&scratch, plugin, &places);

    let (envoy, log) = (port.addr(), scratch.0.path().join("log"));
    let _envoy = Process::serving(super::envoy_on(&file), &log, envoy)
        .await
        .unwrap();

    #[rustfmt::skip]
    let cases = [
        PathCase { path: "/other", executions: 2, skips: true },
        PathCase { path: "/other/a.b?c=%2F", executions: 2, skips: true },
        // The matcher can't rule this one out, so it reaches the filter, where no rule covers it.
        PathCase { path: "/other;a", executions: 2, skips: false },
        PathCase { path: "/PAY", executions: 1, skips: false },
        PathCase { path: "/pay/1?a", executions: 1, skips: false },
        PathCase { path: "/x;/..;/pay", executions: 1, skips: false },
        PathCase { path: "/%70ay", executions: 1, skips: false },
    ];
    for PathCase {
        path,
        executions,
        skips,
    } in cases
    {
        let key = unique_key();
        for _ in 0..2 {
            let request = Request::post(path).key(&key);
            assert_eq!(
                send_once(envoy, Protocol::Http1, &request)
                    .await
                    .unwrap()
                    .status,
                200,
                "{path}"
            );
        }

        // The filter removes `MARK` from each request that it sees, so a request that reaches the
        // service with it has skipped the filter.
        let keyless = Request::post(path).header(MARK, path);
        send_once(envoy, Protocol::Http1, &keyless).await.unwrap();
        let has_skipped = service.executions(|seen| seen.header(MARK) == Some(path)) == 1;
        assert_eq!(
            (service.executions_of(&key), has_skipped),
            (executions, skips),
            "{path}"
        );
    }
}
