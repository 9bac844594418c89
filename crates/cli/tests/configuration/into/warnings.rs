//! Which warnings `--into` prints and in which order, and what the remedy for a rate limit does on
//! a real Envoy.
//!
//! The guide is docs/deploy/envoy.md, and the rule is from docs/reference/keys.md. The guide's
//! bootstrap has no authentication, and the tests use the embedded store, so each file gets the two
//! warnings [`SCOPE`] and [`STORE`].

use serde_json::json;
use testkit::envoy::config::cluster;
use testkit::files::{payment_rules, sample_bootstrap};
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::{FakeService, new_payment};

use super::insert;
use super::protected::{DETACHED_RULE, Protected, detached_requests, send};

/// The guide's sample with path normalization and an `idle_timeout`.
const PREPARED: &str = include_str!("shops/prepared.yaml");
const ROUTER: &str = "          - name: envoy.filters.http.router";
/// The line of `PREPARED` in which its route names the cluster.
const ACTION: &str = "                  cluster: shop";

/// Runs `--into` with the payments rule and the embedded store, and returns the warnings. Asserts
/// that the text output has the same ones as `--json`, in the same order.
fn warnings(bootstrap: &str) -> Vec<String> {
    let store = "store: { shared_data: { max_records: 1152000, max_bytes: 1751121920 } }";
    let guide = payment_rules();

    // The rule is taken up to its setting `failed_ttl`.
    let (rule, _) = guide.split_once("  failed_ttl").unwrap();
    let rules = format!("{store}\nexecute_cluster: idempotency-execute\n{rule}");

    let json = insert(&rules, bootstrap, &["--json"]).expect(0, "").json();
    let text = insert(&rules, bootstrap, &[]).err;

    let messages: Vec<String> = json["warnings"]
        .as_array()
        .unwrap()
        .iter()
        .map(|warning| warning["message"].as_str().unwrap().to_owned())
        .collect();
    let positions = messages.iter().map(|message| text.find(message).unwrap());
    assert!(positions.is_sorted(), "{text}");
    assert_eq!(text.matches("warning: ").count(), messages.len(), "{text}");

    messages
}

/// Asserts that there is one warning for each of `parts`, in this order, and that it contains it.
#[track_caller]
fn assert_warnings(bootstrap: &str, parts: &[&str]) {
    let messages = warnings(bootstrap);

    assert_eq!(messages.len(), parts.len(), "{messages:#?}");
    for (message, part) in messages.iter().zip(parts) {
        assert!(message.contains(part), "{part}: {messages:#?}");
    }
}

const SCOPE: &str = "no filter sets x-account-id";
const STORE: &str = "the embedded store forgets";

#[test]
fn the_guides_file_needs_no_edit_but_an_idle_timeout() {
    assert_warnings(&sample_bootstrap(), &["[idle-connections]", SCOPE, STORE]);
    assert_warnings(PREPARED, &[SCOPE, STORE]);
}

#[test]
fn each_cause_gets_one_warning_and_the_most_harmful_is_printed_last() {
    // Undo the preparations, and add two settings that force inline, and a second route.
    let mut source = PREPARED.to_owned();
    for (from, to) in [
        ("normalize_path: true", "normalize_path: false"),
        ("merge_slashes: true", "merge_slashes: false"),
        ("idle_timeout: 4s", "idle_timeout: 0s"),
        (
            "    load_assignment:",
            "    lb_subset_config: {}\n    upstream_config: {}\n    load_assignment:",
        ),
        (
            "routes:\n",
            "routes:\n              - { match: { prefix: /payments/cards }, route: { cluster: shop } }\n",
        ),
    ] {
        source = edit(&source, from, to);
    }

    assert_warnings(
        &source,
        &[
            "normalize_path, merge_slashes are not turned on",
            "that no rule covers are no longer retried",
            "[idle-connections]",
            SCOPE,
            STORE,
            "runs inline because of `lb_subset_config` and `upstream_config`, as do the routes at line",
        ],
    );
}

#[test]
fn twelve_clusters_with_one_fault_get_one_warning_that_lists_them() {
    let mut bootstrap = parse_yaml(&sample_bootstrap());
    let names = Vec::from_iter((1..=12).map(|number| format!("service-{number}")));

    let (mut routes, mut clusters) = (Vec::new(), Vec::new());
    for name in &names {
        let prefix = format!("/payments/{name}/");
        routes.push(json!({"match": {"prefix": prefix}, "route": {"cluster": name}}));
        clusters.push(cluster(name, ([127, 0, 0, 1], 1).into(), false));
    }
    let resources = &mut bootstrap["static_resources"];
    let manager = &mut resources["listeners"][0]["filter_chains"][0]["filters"][0]["typed_config"];
    manager["route_config"]["virtual_hosts"][0]["routes"] = json!(routes);
    resources["clusters"] = json!(clusters);

    let messages = warnings(&format!("{bootstrap:#}"));

    let mut of_connections = messages.clone();
    of_connections.retain(|message| message.contains("[idle-connections]"));
    assert_eq!(of_connections.len(), 1, "{messages:#?}");
    for name in &names {
        assert!(of_connections[0].contains(name), "{name}: {messages:#?}");
    }
}

/// Returns `PREPARED` with these lines of YAML added to its route's action.
fn with_route_settings(lines: &str) -> String {
    let next_line = "\n                  ";
    let action = format!("{ACTION}{next_line}{}", lines.replace('\n', next_line));

    edit(PREPARED, ACTION, &action)
}

#[test]
fn a_route_without_a_time_limit_is_warned_of_unless_another_limit_is_short() {
    let unlimited = with_route_settings("timeout: 0s");
    let limited =
        with_route_settings("timeout: 0s\nmax_stream_duration: { max_stream_duration: 30s }");

    // The 2 minutes are the rule's `execute_timeout`.
    assert_warnings(&unlimited, &["now fails after 2m", SCOPE, STORE]);
    assert_warnings(&limited, &[SCOPE, STORE]);
    insert(DETACHED_RULE, &limited, &[])
        .expect(0, "the route's timeout (none) and its max_stream_duration");
}

#[test]
fn the_warning_about_a_route_in_shadow_mode_names_its_cause_and_can_be_accepted() {
    let rules = "rules: [{ name: payments, scope: shared, mode: shadow }]\n";
    let source = edit(PREPARED, "num_retries: 2", "per_try_timeout: 2s");
    insert(rules, &source, &[]).expect(0, "(per_try_timeout) [route-retries]");

    let accepting = format!("# validate --allow route-retries\n{rules}");
    let ended = insert(&accepting, &source, &[]).expect(0, "");
    assert!(!ended.err.contains("[route-retries]"), "{ended:?}");
}

#[test]
fn a_cluster_without_idle_http1_connections_needs_no_idle_timeout() {
    let start = PREPARED
        .find("    typed_extension_protocol_options:")
        .unwrap();
    let options = &PREPARED[start..PREPARED.find("    load_assignment:").unwrap()];

    for setting in [
        "http2_protocol_options: {}",
        "common_http_protocol_options: { max_requests_per_connection: 1 }",
    ] {
        let cluster = format!("    {setting}\n");
        assert_warnings(&edit(PREPARED, options, &cluster), &[SCOPE, STORE]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_that_the_user_vouches_for_counts_new_keys_and_no_replays() {
    let limit = "          - name: limit
            typed_config:
              '@type': type.googleapis.com/envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit
              stat_prefix: limit
              token_bucket: { max_tokens: 2, fill_interval: 3600s }
              filter_enabled: { default_value: { numerator: 100 } }
              filter_enforced: { default_value: { numerator: 100 } }";
    let source = edit(PREPARED, ROUTER, &format!("{limit}\n{ROUTER}"));
    Protected::new(DETACHED_RULE, &source, &[]).assert_says("--vouch-for 'limit'");

    let service = FakeService::start().await;
    let protected = Protected::new(DETACHED_RULE, &source, &["--vouch-for", "limit"]);
    let envoy = protected.start(&service).await;

    // The bucket's two tokens are enough for two payments, however often they are replayed.
    for _ in 0..2 {
        let (key, payment) = new_payment("/payments");
        let first = send(&envoy, &payment).await;
        for _ in 0..3 {
            assert!(send(&envoy, &payment).await.replays(&first), "{first:?}");
        }
        assert_eq!(service.executions_of(&key), 1);
    }

    // A third payment is refused by the limit. That refusal is not stored, so its retry reaches the
    // limit too.
    let (key, payment) = new_payment("/payments");
    for _ in 0..2 {
        let refused = send(&envoy, &payment).await;
        assert!(refused.status == 429 && !refused.is_replay(), "{refused:?}");
    }
    assert_eq!(service.executions_of(&key), 0);

    // Two payments and two refused tries have reached the execution listener, where the limit is.
    assert_eq!(detached_requests(&envoy).await, 4);
}

#[test]
fn a_comment_beside_the_rules_accepts_a_warning() {
    let rules = "rules: [{ name: payments, scope: [{ header: x-caller }] }]\n";
    let accepting = format!("# validate --allow scope-forgeable\n{rules}");

    for (rules, is_warned) in [(rules, true), (accepting.as_str(), false)] {
        let ended = insert(rules, super::SHOP, &[]);

        assert_eq!(ended.code, 0, "{ended:#?}");
        assert_eq!(ended.err.contains("[scope-forgeable]"), is_warned);
    }
}
