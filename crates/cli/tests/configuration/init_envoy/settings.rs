//! What `init --envoy` writes into `idempotency.yaml`, and that `protect` and Envoy take it.
//!
//! `SHOP` is a bootstrap with the listener `ingress`, a service on port 3000, and no admin
//! interface.

use idempotency::config::{Config, Mode, load};
use serde_json::{Value, json};
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::process;

use super::{Folder, PAYMENTS, POSTGRES, REDIS, SHOP, plugin_of, with_second_listener};
use crate::configuration::envoy_on;

fn config_of(bootstrap: &Value) -> Config {
    load(plugin_of(bootstrap).to_string().as_bytes()).unwrap()
}

#[test]
fn envoy_accepts_the_output_for_each_store_and_only_the_mode_must_change_to_enforce() {
    for store in [REDIS, POSTGRES, "--store embedded"] {
        let folder = Folder::with(SHOP);
        folder.settings(&format!("{store} {PAYMENTS} --mode shadow"));

        let shadowing = config_of(&folder.protect());
        folder.enforce();
        let enforcing = config_of(&folder.protect());

        assert_eq!(shadowing.rules[0].mode, Mode::Shadow, "{store}");
        assert_eq!(enforcing.rules[0].mode, Mode::Enforce, "{store}");
        assert_eq!(folder.text("envoy.yaml"), SHOP);

        let mut envoy = envoy_on("protected.yaml");
        process::run(
            envoy
                .args(["--mode", "validate"])
                .env("IDEMPOTENCY_STORE_TOKEN", "unused")
                .current_dir(folder.0.path()),
        );
    }
}

#[test]
fn init_writes_a_rule_with_the_settings_for_payments() {
    let options = format!("{REDIS} --scope header:x-account-id --path /payments");

    let settings = Folder::with(SHOP).settings(&options);

    let defaults = "
        scope: [{ header: x-account-id }]
        fingerprint: { authority: host, body: { as: value } }
        execution: detached
        respond_timeout: 30s
        execute_timeout: 2m
        wait_for_service: 10s
        in_flight: wait
        wait_timeout: 30s
        on_abandoned: retain
        record_ttl: 24h
        failed_ttl: 168h
        labels: [method, path, key]";
    let rules =
        "[{ name: payments, match: { methods: [POST, PATCH], path: { prefix: /payments } } },
          { name: payments.put-delete, match: { methods: [PUT, DELETE], path: { prefix: /payments } }, missing_key: pass }]";
    assert_eq!(settings["defaults"], parse_yaml(defaults));
    assert_eq!(settings["rules"], parse_yaml(rules));
}

#[test]
fn each_recipe_can_begin_in_shadow_mode_and_one_mode_change_enforces_them_all() {
    let recipes: Vec<String> = envoy_templates::recipe::all()
        .map(|recipe| format!("--recipe {}", recipe.name))
        .collect();

    for (options, count) in [
        (
            format!("--scope jwt:sub {}", recipes.join(" ")),
            recipes.len(),
        ),
        ("--recipe stripe".to_owned(), 1),
    ] {
        let folder = Folder::with(SHOP);
        folder.settings(&format!("{REDIS} {options} --mode shadow"));
        let modes = || {
            Vec::from_iter(
                config_of(&folder.protect())
                    .rules
                    .iter()
                    .map(|rule| rule.mode),
            )
        };

        assert_eq!(modes(), vec![Mode::Shadow; count]);
        folder.enforce();
        assert_eq!(modes(), vec![Mode::Enforce; count]);
    }
}

#[test]
fn the_quotas_hold_the_rate_for_one_caller_with_responses_of_a_kibibyte() {
    const DAY: f64 = 86_400.0;
    /// One caller may fill this part of a quota.
    const CALLERS_SHARE: f64 = 0.75;
    /// A record counts against the quota for a tenth longer than it lives.
    const COUNTED_LIFETIMES: f64 = 1.1;
    const USABLE: f64 = CALLERS_SHARE / COUNTED_LIFETIMES;
    /// The bytes of a record with a body of 1 KiB.
    const RESPONSE_WITH_HEADERS: u64 = 1250;

    // The store, the options, the keys per second, and the days for which a record lives.
    for (store, options, rate, days) in [
        (REDIS, "", 10.0, 1.0),
        (REDIS, "--rate 3 --record-ttl 2d", 3.0, 2.0),
        (REDIS, "--rate 2000", 2000.0, 1.0),
        (POSTGRES, "--rate 3 --record-ttl 2d", 3.0, 2.0),
        (POSTGRES, "--rate 2000", 2000.0, 1.0),
    ] {
        let live_keys = rate * days * DAY;
        let folder = Folder::with(SHOP);
        folder.settings(&format!("{store} {PAYMENTS} {options}"));

        let config = config_of(&folder.protect());

        let redis = config.redis().unwrap();
        let responses = redis.max_bytes.unwrap() / RESPONSE_WITH_HEADERS;
        let records = responses.min(redis.max_records.unwrap().into());

        // The tighter of the two quotas holds the live keys, and less than a tenth more. The
        // lower bound is just below 1 to allow for rounding.
        let ratio = records as f64 * USABLE / live_keys;
        assert!((0.9999..1.1).contains(&ratio), "{store} {options}: {ratio}");
    }
}

#[test]
fn postgresql_gets_no_limit_unless_the_user_asks_for_one() {
    let folder = Folder::with(SHOP);

    folder
        .init(&format!("{POSTGRES} {PAYMENTS}"))
        .expect(0, "`store_limit: 10GiB` to the section `envoy`")
        .expect(0, "also one such as /payments-webhook");

    assert!(!folder.text("idempotency.yaml").contains("store_limit"));
    let config = config_of(&folder.protect());
    let store = config.redis().unwrap();
    assert_eq!((store.max_records, store.max_bytes), (None, None));

    let settings = folder.text("idempotency.yaml");
    let as_advised = edit(&settings, "\nenvoy:\n", "\nenvoy:\n  store_limit: 10GiB\n");
    folder.0.put("idempotency.yaml", &as_advised);
    let config = config_of(&folder.protect());
    assert!(config.redis().unwrap().max_bytes.is_some());
}

#[test]
fn the_admin_settings_fill_only_what_is_missing_and_safe() {
    const LAYER: &str = "layered_runtime: { layers: [{ name: own, admin_layer: {} }] }";
    let admin_on = |host: &str| {
        format!(
            "admin: {{ address: {{ socket_address: {{ address: '{host}', port_value: 9000 }} }} }}"
        )
    };
    let default_address = json!("unix:admin.sock");

    // What the bootstrap has, the admin address that `init` adds, and whether it adds an admin
    // layer.
    for (top, admin, has_layer) in [
        (String::new(), &default_address, true),
        (
            "admin: { profile_path: profile }".to_owned(),
            &default_address,
            true,
        ),
        (LAYER.to_owned(), &default_address, false),
        (admin_on("127.0.0.1"), &Value::Null, true),
        (admin_on("::1"), &Value::Null, true),
        (
            "admin: { address: { pipe: { path: admin.sock } } }".to_owned(),
            &Value::Null,
            true,
        ),
        // Anyone could reach this interface, so it must not get a layer that changes Envoy's
        // runtime.
        (admin_on("0.0.0.0"), &Value::Null, false),
    ] {
        let settings =
            Folder::with(&format!("{top}\n{SHOP}")).settings(&format!("{REDIS} {PAYMENTS}"));

        assert_eq!(&settings["envoy"]["admin"], admin, "{top}");
        assert_eq!(settings["envoy"]["admin_layer"] == true, has_layer, "{top}");
    }
}

#[test]
fn init_says_why_it_leaves_the_pause_off() {
    for (host, is_told) in [("0.0.0.0", true), ("127.0.0.1", false)] {
        let address = format!("{{ address: {host}, port_value: 9901 }}");
        let admin = format!("admin: {{ address: {{ socket_address: {address} }} }}");
        let folder = Folder::with(&format!("{admin}\n{SHOP}"));

        let ended = folder.init(&format!("{REDIS} {PAYMENTS}")).expect(0, "");

        let warning = "you can't pause payments";
        assert_eq!(ended.err.contains(warning), is_told, "{ended:?}");
    }
}

#[test]
fn new_ports_do_not_collide_with_a_listener_or_a_service() {
    // The store service defaults to port 9000, to which this edit moves the shop's service.
    let folder = Folder::with(&edit(&with_second_listener(), "3000", "9000"));

    let settings = folder.settings(&format!(
        "{POSTGRES} {PAYMENTS} --listener ingress --listener 9901"
    ));

    assert_eq!(settings["envoy"]["store_service"], "127.0.0.1:9001");
    assert_eq!(settings["envoy"]["listeners"], json!(["ingress", "9901"]));
    folder.protect();
}

#[test]
fn the_options_of_the_store_become_settings() {
    for (options, expected) in [
        (
            "--store rediss://127.0.0.1:1 --store-password-file secret --redis-user shop --redis-ca ca.pem --cluster",
            "{ store: 'rediss://127.0.0.1:1', store_password_file: secret, redis_user: shop, redis_ca: ca.pem, cluster: true }",
        ),
        (
            "--redis 127.0.0.1:1,127.0.0.1:2 --sentinel main --redis-password-file secret",
            "{ store: ['redis://127.0.0.1:1', 'redis://127.0.0.1:2'], sentinel: main, store_password_file: secret, store_service: '127.0.0.1:9000', store_token_file: store-token }",
        ),
        (
            &format!("{POSTGRES} --store-limit 2GiB"),
            "{ store_limit: 2GiB }",
        ),
        (
            &format!("{POSTGRES} --store-limit 1TiB"),
            "{ store_limit: 1TiB }",
        ),
    ] {
        let settings = Folder::with(SHOP).settings(&format!("{options} {PAYMENTS}"));

        for (name, value) in parse_yaml(expected).as_object().unwrap() {
            assert_eq!(&settings["envoy"][name], value, "{options}");
        }
    }
}

#[test]
fn a_file_in_another_folder_finds_a_bootstrap_in_json() {
    let folder = Folder::with(SHOP);
    folder.0.put("envoy.json", &parse_yaml(SHOP).to_string());
    std::fs::create_dir(folder.0.path().join("other")).unwrap();

    folder
        .run(&format!(
            "init other/rules.yaml --envoy envoy.json {REDIS} {PAYMENTS}"
        ))
        .expect(0, "next: idempotency protect other/rules.yaml");
    folder
        .run("protect other/rules.yaml --offline")
        .expect(0, "");

    let output: Value = serde_json::from_str(&folder.text("other/protected.json")).unwrap();
    assert_eq!(plugin_of(&output)["rules"][0]["name"], "payments");
}
