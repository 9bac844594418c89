//! Which outputs can be split, and which changes need a restart.

use std::path::Path;

use idempotency_protect::split::{Change, PartKind, Split};
use serde_json::Value;
use testkit::files::{project, read};
use testkit::manifests::edit;

use super::super::{Folder, POSTGRES, SHOP};
use super::{ENVOY, SETTINGS, cluster, fresh_output, split, swap_to};

const PRIVATE: &str = "/private";

fn started() -> (Folder, Split) {
    let folder = Folder::new(&[POSTGRES, "admin: 127.0.0.1:1"]);
    let running = split(&folder, Path::new(PRIVATE));

    (folder, running)
}

/// Each virtual host of the execution listener as "domains: routes", with a route's cluster for it.
fn execution_hosts(split: &Split) -> Vec<String> {
    let mut parts = split.parts.iter();
    let part = parts.find(|part| part.kind == PartKind::ExecutionRoutes);
    let file: Value = serde_json::from_str(&part.unwrap().content(0)).unwrap();

    let hosts = file["resources"][0]["virtual_hosts"].as_array().unwrap();
    let describe = |host: &Value| {
        let routes = host["routes"].as_array().unwrap().iter();
        let names: Vec<&str> = routes
            .map(|route| {
                let pause = &route["match"]["runtime_fraction"]["runtime_key"];
                let name = route["route"]["cluster"].as_str().or(pause.as_str());
                name.unwrap().trim_start_matches("idempotency.")
            })
            .collect();
        format!(
            "{}: {}",
            host["domains"][0].as_str().unwrap(),
            names.join(" ")
        )
    };
    hosts.iter().map(describe).collect()
}

#[test]
fn the_outputs_of_the_samples_can_be_split_and_equal_themselves() {
    let shops = [
        "answering",
        "falling-back",
        "logging",
        "mixed",
        "prepared",
        "retrying",
        "tracing",
    ];
    let shops = shops.map(|name| format!("crates/cli/tests/configuration/into/shops/{name}.yaml"));
    let others = [
        "examples/compose/envoy/envoy.yaml",
        "crates/cli/tests/configuration/into/shop.yaml",
        "crates/cli/tests/released/0.12.0/into-source.yaml",
        "crates/cli/tests/transitions/shop.yaml",
    ];

    for path in shops.iter().map(String::as_str).chain(others) {
        let folder = Folder::new(&[POSTGRES]);
        folder.0.put(ENVOY, &read(project(path)));
        let output = fresh_output(&folder);

        let split = Split::new(&output, Path::new(PRIVATE), &[]);
        let split = split.unwrap_or_else(|why| panic!("{path}: {why}"));
        for moved in ["vm_config", "virtual_hosts", "default_config"] {
            assert!(!split.bootstrap.contains(moved), "{path}: {moved}");
        }
        assert!(matches!(split.change_to(&output), Change::None), "{path}");
    }
}

#[test]
fn an_output_that_would_change_its_meaning_stays_in_one_piece() {
    let output = Folder::protected(&[POSTGRES]).text("protected.yaml");
    let manager = "stat_prefix: ingress\n";
    let with_user_agent = edit(
        &output,
        manager,
        &format!("{manager}          add_user_agent: true\n"),
    );
    let refusal = |output: &str, arguments: &[&str]| {
        let arguments: Vec<_> = arguments.iter().map(Into::into).collect();
        Split::new(output.as_bytes(), Path::new(PRIVATE), &arguments).err()
    };

    for (output, reason) in [
        (
            format!("{output}dynamic_resources: {{ lds_config: {{ path: lds.yaml }} }}\n"),
            "dynamic_resources",
        ),
        (
            format!("{output}stats_config: {{ stats_matcher: {{ reject_all: true }} }}\n"),
            "stats_matcher",
        ),
        (
            edit(&output, manager, &format!("{manager}          <<: {{}}\n")),
            "YAML",
        ),
        (output.replacen("route_config:", "rds:", 1), "routes by xDS"),
        (with_user_agent.clone(), "add_user_agent"),
    ] {
        let why = refusal(&output, &[]).unwrap().to_string();
        assert!(why.contains(reason), "{reason}: {why}");
    }

    let names = ["--service-node", "a", "--service-cluster", "b"];
    assert_eq!(refusal(&with_user_agent, &names), None);
}

#[test]
fn a_change_that_needs_a_restart_has_its_reason() {
    let (folder, running) = started();
    let settings = folder.text(SETTINGS);
    let flush = "stats_flush_interval: 1s\nstatic_resources:";

    for (file, from, to, reason) in [
        (ENVOY, "10000", "10001", "the listener ingress has changed"),
        (ENVOY, "3000", "3001", "the cluster shop has changed"),
        (
            ENVOY,
            "static_resources:",
            flush,
            "Envoy's setting stats_flush_interval has changed",
        ),
        (
            SETTINGS,
            "admin: 127.0.0.1:1",
            "admin: 127.0.0.1:2",
            "the admin interface has changed",
        ),
        (SETTINGS, "1/payments", "1/orders", "the store has changed"),
        (
            SETTINGS,
            POSTGRES,
            "store: embedded",
            "the store has changed",
        ),
        (
            SETTINGS,
            POSTGRES,
            &format!("{POSTGRES}\n  module: other.wasm"),
            "the module",
        ),
    ] {
        folder.0.put(ENVOY, SHOP);
        folder.0.put(SETTINGS, &settings);
        folder.edit(file, from, to);

        let Change::Restart(why) = running.change_to(&fresh_output(&folder)) else {
            panic!("{to} needs no restart");
        };
        assert!(why.to_string().starts_with(reason), "{why}");
    }
}

#[test]
fn the_off_switch_hides_no_other_change_and_a_start_with_it_has_no_way_back() {
    let (folder, running) = started();
    let reason = |running: &Split| match running.change_to(&fresh_output(&folder)) {
        Change::Restart(why) => why.to_string(),
        Change::None | Change::Swap(_) => String::new(),
    };
    folder.edit(SETTINGS, "mode: enforce", "mode: 'off'");
    let settings = folder.text(SETTINGS);
    let started_off = split(&folder, Path::new(PRIVATE));

    for (file, from, to) in [
        (ENVOY, "prefix: /search", "prefix: /find"),
        (SETTINGS, "admin: 127.0.0.1:1", "admin: 127.0.0.1:2"),
        (SETTINGS, "1/payments", "1/orders"),
        (SETTINGS, "envoy:\n", "envoy:\n  module: other.wasm\n"),
    ] {
        folder.edit(file, from, to);
        assert_ne!(reason(&running), "", "{to}");
        folder.0.put(ENVOY, SHOP);
        folder.0.put(SETTINGS, &settings);
    }

    folder.edit(SETTINGS, "mode: 'off'", "mode: enforce");
    assert!(reason(&started_off).contains("started without an active detached rule"));
}

#[test]
fn a_route_of_high_priority_keeps_the_default_breaker() {
    let (folder, running) = started();
    let high = "cluster: shop\n                  priority: HIGH";
    folder.edit(ENVOY, "cluster: shop", high);

    let output = fresh_output(&folder);

    let change = running.change_to(&output);
    assert!(matches!(change, Change::Restart(why) if why.to_string().contains("circuit breaker")));
    let restarted = Split::new(&output, Path::new(PRIVATE), &[]).unwrap();
    assert!(!restarted.bootstrap.contains("track_remaining"));
}

#[test]
fn less_coverage_needs_a_restart_only_together_with_other_routes() {
    let (folder, running) = started();

    folder.edit(SETTINGS, "mode: enforce", "mode: shadow");
    swap_to(&running, &fresh_output(&folder));

    folder.edit(ENVOY, "prefix: /search", "prefix: /find");
    let change = running.change_to(&fresh_output(&folder));
    assert!(matches!(change, Change::Restart(why) if why.to_string().contains("cover less")));
}

#[test]
fn the_context_is_written_for_both_rules_while_the_filter_changes() {
    let (folder, running) = started();
    folder.edit(SETTINGS, "prefix: /payments", "prefix: /orders");

    let swap = swap_to(&running, &fresh_output(&folder));

    let filters = swap
        .parts
        .iter()
        .filter(|part| part.kind == PartKind::Filter);
    let steps: Vec<_> = filters
        .map(|part| {
            let covers = |path| part.content(0).contains(&format!(r#""prefix": "{path}"#));
            let name = part.stats.split('.').nth(2).unwrap();
            (name, covers("/payments"), covers("/orders"))
        })
        .collect();
    let expected = [
        ("idempotency_context", true, true),
        ("idempotency", false, true),
        ("idempotency_context", false, true),
    ];
    assert_eq!(steps, expected);
    assert!(swap.parts.is_sorted_by_key(|part| part.kind));
}

#[test]
fn earlier_routes_stay_behind_the_pause_routes_of_the_new_output() {
    let (folder, running) = started();
    let moved = SHOP.replace("cluster: shop", "cluster: till");
    let moved = moved.split("  - name: shop\n    load").next().unwrap();
    folder
        .0
        .put(ENVOY, &format!("{moved}{}", cluster("till", 3001)));
    let output = fresh_output(&folder);

    let swap = swap_to(&running, &output);

    assert_eq!(swap.parts[0].kind, PartKind::Clusters);
    assert_eq!(execution_hosts(&swap.next), ["*: pause.till till shop"]);
    assert!(matches!(swap.next.change_to(&output), Change::None));

    let later = swap.next.without_earlier_routes();
    assert_eq!(later.parts.len(), 1);
    assert_eq!(execution_hosts(&later.next), ["*: pause.till till"]);

    // Envoy still has the removed cluster.
    folder.0.put(ENVOY, &SHOP.replace("3000", "3002"));
    let change = later.next.change_to(&fresh_output(&folder));
    assert!(
        matches!(change, Change::Restart(why) if why.to_string() == "the cluster shop has changed")
    );
}

#[test]
fn earlier_routes_are_found_when_the_virtual_hosts_change() {
    let (folder, one_host) = started();
    let host = "            - name: shop\n              domains: [\"*\"]\n";
    let two_hosts = "            - name: till\n              domains: [till.test]\n              \
        routes: [{ match: { prefix: / }, route: { cluster: shop } }]\n            \
        - name: shop\n              domains: [shop.test]\n";
    folder.edit(ENVOY, host, two_hosts);
    let output = fresh_output(&folder);

    let next = swap_to(&one_host, &output).next;

    let expected = [
        "till.test: pause.shop shop shop",
        "shop.test: pause.shop shop shop",
        "*: pause.shop shop",
    ];
    assert_eq!(execution_hosts(&next), expected);
    assert!(matches!(next.change_to(&output), Change::None));

    let tenant = "domains: [till.test]\n              request_headers_to_remove: [x-tenant]\n";
    folder.edit(ENVOY, "domains: [till.test]\n", tenant);
    let two_hosts = split(&folder, Path::new(PRIVATE));
    folder.0.put(ENVOY, SHOP);
    let change = two_hosts.change_to(&fresh_output(&folder));
    assert!(
        matches!(change, Change::Restart(why) if why.to_string().contains("virtual host till"))
    );
}
