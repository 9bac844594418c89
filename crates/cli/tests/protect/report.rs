//! What `protect` prints.
//!
//! The routes of the user's `envoy.yaml` retry, and the one rule has `mode: enforce`.

use serde_json::json;
use testkit::cli::Ended;
use testkit::exit;

use super::{Folder, POSTGRES, REDIS};

/// The lines that say how the output differs from the user's bootstrap.
fn changes(ended: &Ended) -> Vec<&str> {
    let lines = ended.err.lines();
    lines
        .filter(|line| line.starts_with("in the result:"))
        .collect()
}

#[test]
fn a_later_run_prints_the_new_differences_and_all_warnings() {
    let folder = Folder::new(&[REDIS]);
    // A client could forge this header, so each run has a warning.
    folder.edit(
        "idempotency.yaml",
        "scope: shared",
        "scope: [{ header: x-account-id }]",
    );
    let first = folder.protect_offline().expect(0, "[scope-forgeable]");
    // The first run prints every difference. Their exact number doesn't matter here.
    assert!(changes(&first).len() > 3, "{first:?}");

    // Every line of the user's file moves, but that is no new difference.
    folder.edit(
        "envoy.yaml",
        "static_resources:",
        "# Ours.\nstatic_resources:",
    );
    let second = folder.protect_offline().expect(0, "[scope-forgeable]");
    assert_eq!(changes(&second), [""; 0]);

    // One new setting gives one new line.
    folder.edit(
        "idempotency.yaml",
        REDIS,
        &format!("{REDIS}\n  admin: 127.0.0.1:9901"),
    );
    let third = folder
        .protect_offline()
        .expect(0, "the admin interface is at");
    assert_eq!(changes(&third).len(), 1, "{third:?}");

    // On request, it prints the first run's lines again, and the new one.
    let asked = folder.run("protect --offline --all-changes").expect(0, "");
    assert_eq!(changes(&asked).len(), changes(&first).len() + 1);
}

#[test]
fn the_run_that_enforces_says_what_becomes_of_the_routers_retries() {
    let folder = Folder::new(&[REDIS]);
    folder.edit("idempotency.yaml", "mode: enforce", "mode: shadow");
    folder
        .protect_offline()
        .expect(0, "the router retries every request as before");

    folder.edit("idempotency.yaml", "mode: shadow", "mode: enforce");

    folder
        .protect_offline()
        .expect(0, "only if the request has not reached the service");
}

const KEYS_PER_SECOND: u64 = 10;
/// The estimate counts each record for a day and a tenth.
const SECONDS_KEPT: u64 = 24 * 60 * 60 * 11 / 10;
/// A response of 1 KiB and its headers.
const BYTES_PER_KEY: u64 = 1280;
/// The room that sustains exactly `KEYS_PER_SECOND`.
const BYTES: u64 = KEYS_PER_SECOND * SECONDS_KEPT * BYTES_PER_KEY;

#[test]
fn protect_prints_the_rate_that_redis_sustains() {
    let redis = Folder::new(&[REDIS]);
    let quota = format!("store: {{ redis: {{ max_bytes: {BYTES} }} }}\nrules:");
    redis.edit("idempotency.yaml", "rules:", &quota);
    redis.protect_offline().expect(
        0,
        "sustains 10.0 new keys per second with responses of 1 KiB (limited by store.redis.max_bytes)",
    );
}

#[test]
fn protect_prints_the_rate_that_postgres_sustains() {
    // Responses may fill a third of `store_limit`.
    let postgres = Folder::new(&[POSTGRES, &format!("store_limit: {}", 3 * BYTES)]);
    postgres.protect_offline().expect(
        0,
        "sustains 10.0 new keys per second with responses of 1 KiB (limited by envoy.store_limit)",
    );
}

#[test]
fn the_embedded_store_gets_a_warning_at_each_run() {
    let folder = Folder::protected(&["store: embedded"]);

    folder
        .run("protect")
        .expect(0, "warning: the embedded store forgets its records");
}

#[test]
fn list_refuses_the_embedded_store() {
    let folder = Folder::protected(&["store: embedded"]);

    folder.run("list").expect(
        exit::USAGE,
        "give envoy.store the URL of Redis or PostgreSQL",
    );
}

#[test]
fn a_store_service_that_is_added_later_is_among_the_next_steps_once() {
    let folder = Folder::protected(&[REDIS]);
    let service = "store_service: 0.0.0.0:9000\n  seen_by_envoy: { address: 127.0.0.2:9000 }";
    folder.edit("idempotency.yaml", REDIS, &format!("{REDIS}\n  {service}"));

    folder
        .protect_offline()
        .expect(0, "secret in IDEMPOTENCY_STORE_TOKEN\n")
        .expect(0, "\n  idempotency serve-store");

    let again = folder.protect_offline().expect(0, "");
    assert!(!again.out.contains("serve-store"), "{again:?}");
}

#[test]
fn the_step_that_drains_has_the_address_of_the_users_own_admin_interface() {
    let folder = Folder::new(&[REDIS]);
    let admin = "admin: { address: { socket_address: { address: 127.0.0.1, port_value: 1 } } }";
    let bootstrap = format!("{admin}\n{}", folder.text("envoy.yaml"));
    folder.0.put("envoy.yaml", &bootstrap);
    folder.protect_offline().expect(0, "");

    folder.edit("envoy.yaml", "prefix: /search", "prefix: /find");

    folder
        .protect_offline()
        .expect(0, "idempotency drain http://127.0.0.1:1 --stop");
}

#[test]
fn json_says_what_was_written_or_why_not() {
    let folder = Folder::new(&[REDIS]);

    let first = folder.run("protect --offline --json").expect(0, "").json();
    assert_eq!(first["output"], "protected.yaml");
    assert_eq!(first["first_run"], json!(true));
    assert_eq!(first["new_module"], json!(true));

    // Shadow mode would end the protection, so this change is refused.
    folder.edit("idempotency.yaml", "mode: enforce", "mode: shadow");
    let refused = folder
        .run("protect --offline --json")
        .expect(exit::FINDINGS, "")
        .json();
    assert_eq!(refused["findings"][0]["code"], "changed-coverage");
    assert!(refused["error"].is_string() && refused.get("output").is_none());
}

/// Five listeners, each with its own cluster and two covered routes.
fn five_listeners() -> Folder {
    let manager = "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager";
    let names = ["a", "b", "c", "d", "e"];
    let mut listeners = Vec::new();
    let mut clusters = Vec::new();
    for (port, name) in (10_001..).zip(names) {
        let routes = ["/payments/cards", "/"]
            .map(|prefix| json!({"match": {"prefix": prefix}, "route": {"cluster": name}}));
        listeners.push(json!({
            "name": name,
            "address": {"socket_address": {"address": "127.0.0.1", "port_value": port}},
            "filter_chains": [{"filters": [{"name": "manager", "typed_config": {
                "@type": manager,
                "stat_prefix": name,
                "route_config": {"virtual_hosts": [{"name": name, "domains": ["*"], "routes": routes}]},
                "http_filters": [{"name": "envoy.filters.http.router"}],
            }}]}],
        }));
        clusters.push(
            json!({"name": name, "load_assignment": {"cluster_name": name, "endpoints": []}}),
        );
    }

    let folder = Folder::new(&[REDIS, &format!("listeners: {}", json!(names))]);
    let bootstrap = json!({"static_resources": {"listeners": listeners, "clusters": clusters}});
    folder.0.put("envoy.yaml", &format!("{bootstrap:#}"));
    folder
}

#[test]
fn equal_messages_are_grouped_in_text_but_not_in_json() {
    let folder = five_listeners();
    let detached = "a detached request keeps running";

    let first = folder
        .protect_offline()
        .expect(0, "\n  the same applies to 9 more places, such as line ")
        .expect(
            0,
            "\n  the same applies to 4 more places, such as b, c, d\n",
        );
    assert_eq!(first.err.matches(detached).count(), 1, "{first:?}");

    folder.edit(
        "idempotency.yaml",
        "scope: shared",
        "scope: [{ header: x-account-id }]",
    );
    let refused = folder
        .protect_offline()
        .expect(exit::FINDINGS, "the same applies to 4 more places\n");
    assert_eq!(
        refused.err.matches("[changed-scope]").count(),
        1,
        "{refused:?}"
    );

    let report = folder
        .run("protect --offline --json")
        .expect(exit::FINDINGS, "")
        .json();
    let count = |list: &str, text: &str| report[list].to_string().matches(text).count();
    assert_eq!(count("changes", detached), 10);
    assert_eq!(count("findings", "\"changed-scope\""), 5);
}

#[test]
fn validate_groups_equal_findings_in_text_but_not_in_json() {
    let folder = five_listeners();
    folder.protect_offline().expect(0, "");

    let checked = folder
        .run("validate protected.yaml")
        .expect(0, "found 5 filters: idempotency\n")
        .expect(0, "the same applies to 4 more places, such as b, c, d\n")
        .expect(0, "the same applies to 4 more places, such as line ");
    for code in ["[idle-connections]", "[path-normalization]"] {
        assert_eq!(checked.out.matches(code).count(), 1, "{checked:?}");
    }

    let report = folder.run("validate protected.yaml --json").json();
    let findings = report["files"][0]["findings"].to_string();
    assert_eq!(findings.matches("\"idle-connections\"").count(), 5);
}

#[test]
fn equal_refusals_are_grouped() {
    let folder = five_listeners();
    let mut by_header = folder.text("envoy.yaml");
    for name in ["a", "b", "c", "d", "e"] {
        let cluster = format!(r#""cluster": "{name}""#);
        by_header = by_header.replace(&cluster, r#""cluster_header": "x-to""#);
    }
    folder.0.put("envoy.yaml", &by_header);

    let refused = folder.protect_offline().expect(
        exit::REFUSED,
        "the same applies to 4 more places, such as line ",
    );
    assert_eq!(
        refused.err.matches("[cluster-header]").count(),
        1,
        "{refused:?}"
    );
}

#[test]
fn equal_findings_that_need_acceptance_are_grouped() {
    let folder = five_listeners();
    let script =
        "function envoy_on_request(handle) handle:headers():replace(':path', os.date()) end";
    let lua = json!({"name": "lua", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
        "default_source_code": {"inline_string": script},
    }});
    let bootstrap = folder.text("envoy.yaml");
    let with_lua = bootstrap.replace("\"http_filters\": [", &format!("\"http_filters\": [{lua},"));
    folder.0.put("envoy.yaml", &with_lua);

    let init = "init - --envoy envoy.yaml --store embedded --scope shared --path /payments \
        --listener a --listener b --listener c --listener d --listener e";
    for command in ["protect --offline", init] {
        let stopped = folder.run(command).expect(
            exit::FINDINGS,
            "the same applies to 4 more places, such as line ",
        );
        assert_eq!(
            stopped.err.matches("[request-changed]").count(),
            1,
            "{stopped:?}"
        );
    }
}
