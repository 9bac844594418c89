//! The configurations that the manual recommends, as the commands read them: the output of
//! `envoy-snippet --into` for the manual's samples, and the files of `envoy/`.
//!
//! The sample bootstrap has one listener, `ingress` on port 10000, which retries on 5xx. The rule
//! for payments has the scope `x-account-id`, and one line of labels.

use serde_json::Value;
use testkit::cli::{run, run_in};
use testkit::files::{files, payment_rules, read, sample_bootstrap};
use testkit::scratch::Scratch;
use testkit::*;

const GUIDE: &str = "docs/reference/keys.md";

/// The rule for payments, on Redis.
fn settings() -> String {
    let store = "store: { redis: { cluster: redis-link, format: compact, timeout: 1s } }";

    format!(
        "{store}\nexecute_cluster: idempotency-execute\n{}",
        payment_rules()
    )
}

/// The output of `--into` for the guide's listener and a copy of it with this retry policy.
fn with_two_listeners(retries: &str) -> String {
    let source = sample_bootstrap();
    // The listener's text reaches up to the clusters.
    let first =
        &source[source.find("  - name: ingress").unwrap()..source.find("  clusters:").unwrap()];
    let second = first
        .replace("ingress", "second")
        .replace("10000", "10001")
        .replace("retry_on: 5xx", retries);
    let scratch = Scratch::with_files(&[
        (
            "envoy.yaml",
            &source.replace(first, &format!("{first}{second}")),
        ),
        ("idempotency.yaml", &settings()),
    ]);

    let line = "envoy-snippet idempotency.yaml --json --into envoy.yaml --module a.wasm --redis 127.0.0.1:6390 \
        --listener ingress --listener second";
    let arguments: Vec<&str> = line.split_whitespace().collect();
    let output = run_in(scratch.path(), &arguments).expect(0, "").json();
    output["yaml"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_generated_file_with_two_listeners_is_one_configuration() {
    let redis = Redis::start().await;
    let url = format!("redis://{}", redis.addr());
    let inspect = |text: &str| {
        let scratch = Scratch::new();
        let file = scratch.put("protected.yaml", text);
        let request = ["--scope", "x-account-id=alice", "--key", "order-1"];
        run(&[
            &["inspect", "--redis", &url, "--config", &file],
            &request[..],
        ]
        .concat())
    };

    // "no record" shows that the command has accepted the file, and has looked in Redis.
    let alike = with_two_listeners("retry_on: 5xx");
    inspect(&alike).expect(exit::FINDINGS, "no record");

    // Listeners with different routes each get an execution listener, but share the records.
    let apart = with_two_listeners("retry_on: connect-failure");
    assert_eq!(apart.matches("- name: idempotency-execute-").count(), 2);
    inspect(&apart).expect(exit::FINDINGS, "no record");

    // With another scope in one listener, the two have different store keys. The command can't
    // know which to compute, and refuses the file.
    inspect(&alike.replacen("\"x-account-id\"", "\"x-user\"", 1))
        .expect(exit::USAGE, "several filters");
}

/// The store key and the fingerprint of a payment under this configuration.
fn claim(text: &str) -> Value {
    let scratch = Scratch::new();
    let file = scratch.put("file.yaml", text);
    let curl = "curl http://payments.example.com/payments -H 'Idempotency-Key: order-1' -H 'x-account-id: alice' -d amount=1";
    let explained = run(&["explain", "--json", &file, "--curl", curl]);
    explained.expect(0, "").json()["claim"].clone()
}

/// The name and the text of the guide's rule, and of each shipped file that keeps its records in
/// Redis.
fn configurations_with_labels() -> Vec<(String, String)> {
    let mut labelled = vec![(GUIDE.to_owned(), settings())];
    for path in files("envoy", "yaml") {
        let text = read(&path);
        let has_redis = text.contains("\"redis\": {") || text.contains("format: compact");
        if has_redis && !path.starts_with("envoy/recipes") {
            labelled.push((path.display().to_string(), text));
        }
    }
    labelled
}

#[test]
fn the_labels_of_the_payment_rules_change_no_store_key_and_no_fingerprint() {
    let labelled = configurations_with_labels();
    // The lower bound shows that the search for files has worked.
    assert!(labelled.len() >= 9, "{}", labelled.len());

    // Each file must give the same claim with and without its line of labels.
    for (name, text) in labelled {
        let is_labels = |line: &&str| {
            let bare = line.replace([' ', '"'], "");
            bare.starts_with("labels:[method,path,key")
        };
        let (labels, others): (Vec<&str>, Vec<&str>) = text.lines().partition(is_labels);
        assert_eq!(labels.len(), 1, "{name}");

        let with_labels = claim(&text);
        assert!(with_labels["fingerprint"].is_string(), "{name}");
        assert_eq!(with_labels, claim(&others.join("\n")), "{name}");
    }
}
