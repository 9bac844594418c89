//! `envoy-snippet` and `validate` for the native module.
//!
//! The native module is the filter as a shared library. It connects to Redis itself, by `url`,
//! while the Wasm module needs a `cluster`. `envoy/native.yaml` is its shipped bootstrap, without
//! errors.

use serde_json::{Value, json};
use testkit::cli::run;
use testkit::files::read;
use testkit::scratch::Scratch;

use testkit::{
    FakeService, Port, Process, Protocol, Redis, Request, exit, native, send_once, unique_key,
};

/// Returns a configuration with one detached rule, and these settings for Redis.
fn detached_on(redis: Value) -> String {
    let rule = json!({"name": "p", "scope": [{"header": "x-account-id"}], "execution": "detached", "execute_timeout": "30s"});
    json!({"store": {"redis": redis}, "execute_cluster": "execution", "rules": [rule]}).to_string()
}

/// The codes of the errors in this Envoy file.
fn errors(text: &str) -> Vec<String> {
    let scratch = Scratch::new();
    let checked = run(&["--json", "validate", &scratch.put("envoy.yaml", text)]).json();
    let findings = checked["files"][0]["findings"].as_array().unwrap().iter();
    let errors = findings.filter(|finding| finding["severity"] == "error");
    let mut codes: Vec<_> = errors
        .map(|finding| finding["code"].as_str().unwrap().to_owned())
        .collect();
    codes.dedup();
    codes
}

#[test]
fn each_module_gets_a_snippet_for_its_own_way_to_redis_only() {
    let scratch = Scratch::new();
    let by_url = scratch.put("url.json", &detached_on(json!({"url": "redis://10.0.0.1"})));
    let by_cluster = scratch.put("cluster.json", &detached_on(json!({"cluster": "link"})));
    run(&["envoy-snippet", &by_url, "--host", "wasm"])
        .expect(exit::USAGE, "is for the native module");
    run(&["envoy-snippet", &by_cluster, "--host", "native"])
        .expect(exit::USAGE, "is for the Wasm module");
}

#[test]
fn a_url_chooses_the_native_module_which_needs_an_execution_socket() {
    let scratch = Scratch::new();
    let by_url = scratch.put("url.json", &detached_on(json!({"url": "redis://10.0.0.1"})));

    let whole = run(&["envoy-snippet", &by_url, "--whole"])
        .expect(0, "")
        .out;
    assert!(
        whole.contains("DynamicModuleFilter") && errors(&whole).is_empty(),
        "{whole}"
    );

    // The last `pipe:` is the Unix socket in the cluster that leads to the execution listener. The
    // native module can't use an internal address in its place.
    let socket = whole
        .lines()
        .rfind(|line| line.contains("pipe:"))
        .unwrap()
        .trim();
    let internal = whole.replace(
        socket,
        "envoy_internal_address: { server_listener_name: idempotency_execute }",
    );
    assert!(
        errors(&internal).contains(&"execute-socket".to_owned()),
        "{internal}"
    );
}

#[test]
fn what_the_native_module_cannot_do_is_found() {
    let shipped = read("envoy/native.yaml");
    let embedded_store = shipped
        .lines()
        .find(|line| line.contains("\"shared_data\""))
        .unwrap()
        .trim();

    // A text of the shipped file, its replacement, and the error.
    #[rustfmt::skip]
    let rows = [
        (embedded_store, r#""redis": { "cluster": "link" }"#, "redis-url"),
        (r#""header": "x-account-id""#, r#""property": ["destination", "port"]"#, "native-attribute"),
        (r#""lock_ttl": "60s""#, r#""key": { "from": [{ "property": ["metadata", "id"] }] }"#, "native-attribute"),
        ("  name: idempotency\n", "  module: { remote: { sha256: a } }\n", "remote-module"),
    ];
    for (from, to, code) in rows {
        assert_eq!(errors(&shipped.replacen(from, to, 1)), [code], "{to}");
    }
}

/// The native module can't read the metadata of `jwt_authn`, so a filter must copy the claims for
/// it.
#[test]
fn claims_have_to_be_copied_after_they_are_verified() {
    let by_claim = read("envoy/native.yaml").replace(
        r#""header": "x-account-id""#,
        r#""jwt_claim": "sub", "metadata_key": "payload""#,
    );
    let verify = json!({"name": "jwt", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication",
        "providers": {"issuer": {"payload_in_metadata": "payload"}},
    }});
    let copy = native::claims_filter();

    // Returns the errors of the file with these filters in front of the module.
    let behind = |filters: &[&Value]| {
        let lines: String = filters
            .iter()
            .map(|filter| format!("\n          - {filter}"))
            .collect();
        errors(&by_claim.replacen("http_filters:", &format!("http_filters:{lines}"), 1))
    };

    assert_eq!(behind(&[&verify]), ["native-claims"]);
    assert_eq!(behind(&[&copy, &verify]), ["native-claims"]);
    assert_eq!(behind(&[&verify, &copy]), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_runs_once_through_the_native_snippet() {
    let (redis, service, scratch) = (
        Redis::start().await,
        FakeService::start().await,
        Scratch::new(),
    );
    let plugin = json!({
        "store": {"redis": {"url": format!("redis://{}", redis.addr()), "timeout": "8s"}},
        "rules": [{"name": "p", "scope": [{"header": "x-account-id"}]}],
    });

    let (port, admin) = (Port::new(), Port::new());
    let printed = run(&[
        "envoy-snippet",
        &scratch.put("plugin.json", &plugin.to_string()),
        "--host=native",
        "--whole",
        &format!("--module={}/libidempotency.so", native::folder().display()),
        &format!("--upstream={}", service.addr()),
        &format!("--port={}", port.number()),
        &format!("--admin-port={}", admin.number()),
    ]);
    let file = scratch.put("envoy.yaml", &printed.expect(0, "").out);

    let _envoy = Process::serving(
        super::envoy_on(&file),
        scratch.0.path().join("log"),
        port.addr(),
    )
    .await
    .unwrap();

    let key = unique_key();
    for is_replay in [false, true] {
        let answer = send_once(port.addr(), Protocol::Http1, &Request::payment(&key))
            .await
            .unwrap();
        assert_eq!(
            (
                answer.status,
                answer.is_replay(),
                service.executions_of(&key)
            ),
            (200, is_replay, 1)
        );
    }
}
