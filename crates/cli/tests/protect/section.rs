//! The settings under `envoy`: what they put into the output, and their errors.
//!
//! The user's bootstrap `SHOP` has the listener `ingress` and no admin interface. The settings
//! under `envoy` begin on line 3 of `idempotency.yaml`.

use serde_json::{Value, json};
use testkit::exit;
use testkit::merge::parse_yaml;

use super::{Folder, POSTGRES, REDIS, SHOP, without_writing};

/// An admin interface that the user's bootstrap already has.
const OWN_ADMIN: &str = "admin:
  address: { socket_address: { address: 127.0.0.1, port_value: 8001 } }
  allow_paths: [{ prefix: /stats }]
";

#[test]
fn a_wrong_setting_gets_its_line_and_a_remedy() {
    #[rustfmt::skip]
    let rows: [(&[&str], &str); 23] = [
        (&["admin_layer: true"], "envoy.store: missing: expected a URL with redis://"),
        (&[REDIS, "lisseners: [ingress]"], "line 4: envoy.lisseners: unknown field, did you mean listeners?"),
        (&[REDIS, "allow: [changed-scope]"], "envoy.allow: unknown field"),
        (&[REDIS, "seen_by_envoy: { modul: a.wasm }"], "envoy.seen_by_envoy.modul: unknown field, did you mean module?"),
        (&[REDIS, "admin: unix:envoy.yaml"], "envoy.admin: Envoy deletes any file at this path"),
        (&[REDIS, "admin: unix:@admin.sock"], "envoy.admin: every local user can reach an abstract socket"),
        (&[REDIS, "store_token_file: token"], "envoy.store_token_file: only for a store service"),
        (&[REDIS, "admin: localhost"], "line 4: envoy.admin: expected an IP address and a port"),
        (&["store: records.db"], "Only `idempotency run` can keep an SQLite file"),
        (&["store: redis://127.0.0.1:1/2"], "can only use database 0"),
        (&[REDIS, "store_limit: 1GiB"], "envoy.store_limit: not for Redis"),
        (&[REDIS, "redis_ca: ca.pem"], "envoy.redis_ca: only with a rediss:// store"),
        (&[REDIS, "redis_user: shop"], "specify that file as envoy.store_password_file"),
        (&[REDIS, "sentinel: main"], "add `store_service: 127.0.0.1:9000`"),
        (&[POSTGRES, "cluster: true"], "envoy.cluster: not for PostgreSQL"),
        (&[POSTGRES, "store_service: 0.0.0.0:9000"], "seen_by_envoy.address"),
        (&[POSTGRES, "seen_by_envoy: { store_password_file: password }"], "only to connect to Redis itself"),
        (&["store: embedded", "store_service: 127.0.0.1:9000"], "not for the embedded store"),
        (&["store: [redis://127.0.0.1:1, embedded]"], "only Redis can have several URLs"),
        (&[REDIS, "listeners: [egress]"], "the listeners for HTTP are ingress"),
        (&[REDIS, "output: protected"], "end the name with .yaml or .json"),
        (&[REDIS, "output: envoy.yaml"], "it would replace envoy.yaml"),
        (&[REDIS, "module: idempotency.yaml"], "it would replace idempotency.yaml"),
    ];

    for (settings, message) in rows {
        let folder = Folder::new(settings);

        without_writing(&folder, || folder.protect_offline()).expect(exit::USAGE, message);
    }
}

#[test]
fn a_password_in_a_url_is_refused_and_not_repeated() {
    for url in [
        "redis://shop:s3cret@127.0.0.1:1",
        "postgres://shop:s3cret@127.0.0.1:1/payments",
        "postgres://shop@127.0.0.1:1/payments?password=s3cret",
    ] {
        let folder = Folder::new(&[&format!("store: {url}")]);

        let ended = folder
            .protect_offline()
            .expect(exit::USAGE, "store_password_file");

        assert!(!ended.err.contains("s3cret"), "{ended:?}");
    }
}

#[test]
fn a_settings_file_is_for_either_run_or_protect_but_not_both() {
    // The file has only the section `envoy`.
    let folder = Folder::new(&[REDIS]);
    folder
        .run("run")
        .expect(exit::USAGE, "run `idempotency protect` first");

    // Now it has both sections.
    folder.edit(
        "idempotency.yaml",
        "rules:",
        "run: { upstream: http://127.0.0.1:1 }\nrules:",
    );
    folder
        .protect_offline()
        .expect(exit::USAGE, "the file has `run` too");
    folder
        .run("validate")
        .expect(exit::FINDINGS, "the file has `run` too");

    // Now it has only the section `run`.
    folder.edit(
        "idempotency.yaml",
        &format!("envoy:\n  file: envoy.yaml\n  {REDIS}\n"),
        "",
    );
    folder
        .protect_offline()
        .expect(exit::USAGE, "it is for `idempotency run`");
}

#[test]
fn a_missing_bootstrap_is_named_with_its_setting() {
    let folder = Folder::new(&[REDIS]);
    folder.edit("idempotency.yaml", "file: envoy.yaml", "file: proxy.yaml");

    folder
        .protect_offline()
        .expect(exit::USAGE, "envoy.file: proxy.yaml");
}

#[test]
fn the_module_gets_nothing_of_the_section() {
    let folder = Folder::protected(&[POSTGRES, "store_password_file: password"]);

    let settings = filter_settings(&folder);

    assert_eq!(settings.get("envoy"), None);
    // The filter knows only that it talks to a store service.
    assert_eq!(settings["store"]["redis"]["service"], json!({}));
    assert!(!settings.to_string().contains("postgres"), "{settings}");
}

#[test]
fn a_store_service_that_other_machines_reach_gets_a_token_by_the_name_of_its_variable() {
    let folder = Folder::new(&[
        POSTGRES,
        "store_service: 0.0.0.0:9000",
        "seen_by_envoy: { address: 127.0.0.2:9000 }",
    ]);

    folder
        .protect_offline()
        .expect(0, "the same secret in IDEMPOTENCY_STORE_TOKEN");

    let service = &filter_settings(&folder)["store"]["redis"]["service"];
    assert_eq!(*service, json!({ "token_env": "IDEMPOTENCY_STORE_TOKEN" }));
    assert!(folder.text("protected.yaml").contains("127.0.0.2"));
    folder.run("serve-store").expect(
        exit::USAGE,
        "is no loopback address: set IDEMPOTENCY_STORE_TOKEN",
    );
}

/// `seen_by_envoy` is for an Envoy in a container, which has other paths than the commands.
#[test]
fn the_output_uses_the_paths_and_the_address_of_seen_by_envoy() {
    let folder = Folder::protected(&[
        "store: rediss://shop@127.0.0.1:1",
        "store_password_file: password",
        "seen_by_envoy:",
        "  module: /etc/envoy/filter.wasm",
        "  store_password_file: /run/secrets/redis",
        "  redis_ca: /etc/envoy/ca.pem",
        "  address: 127.0.0.2:6380",
    ]);

    // The last cluster's metadata tells the commands how they reach the store. `take` moves it out
    // of the output, so that only Envoy's part is left.
    let mut output = folder.output();
    let clusters = output["static_resources"]["clusters"]
        .as_array_mut()
        .unwrap();
    let for_commands = clusters.last_mut().unwrap()["metadata"].take().to_string();
    let for_envoy = output.to_string();

    for seen in [
        "/etc/envoy/filter.wasm",
        "/run/secrets/redis",
        "/etc/envoy/ca.pem",
        "127.0.0.2",
        "6380",
    ] {
        assert!(
            for_envoy.contains(seen) && !for_commands.contains(seen),
            "{seen}"
        );
    }
    assert!(
        for_commands.contains("rediss://shop@127.0.0.1:1"),
        "{for_commands}"
    );
    // The module is still written into this folder.
    assert!(folder.0.path().join("idempotency.wasm").is_file());
}

#[test]
fn the_admin_interface_and_its_layer_come_only_by_their_settings() {
    let plain = Folder::protected(&[REDIS]).output();
    assert_eq!(plain.get("admin"), None);
    assert!(!plain.to_string().contains("admin_layer"));

    for store in [REDIS, POSTGRES, "store: embedded"] {
        let output =
            Folder::protected(&[store, "admin: 127.0.0.1:9901", "admin_layer: true"]).output();

        let socket = &output["admin"]["address"]["socket_address"];
        assert_eq!(
            *socket,
            json!({ "address": "127.0.0.1", "port_value": 9901 })
        );
        let layers = output["layered_runtime"]["layers"].as_array().unwrap();
        assert_eq!(layers.last().unwrap()["admin_layer"], json!({}), "{store}");
    }
}

#[test]
fn an_admin_interface_of_the_user_stays_as_it_is() {
    let folder = Folder::new(&[REDIS, "admin: 127.0.0.1:9901"]);
    folder.0.put("envoy.yaml", &format!("{OWN_ADMIN}{SHOP}"));

    folder
        .protect_offline()
        .expect(0, "envoy.admin has no effect");

    assert_eq!(folder.output()["admin"], parse_yaml(OWN_ADMIN)["admin"]);
}

#[test]
fn an_admin_layer_of_the_user_is_not_doubled_and_no_name_is_taken_twice() {
    // Each row has the user's runtime layer, and the names of all layers in the output. `protect`
    // always adds the layer "idempotency".
    for (layer, expected) in [
        // The user has an admin layer, so `protect` adds none.
        (
            "{ name: mine, admin_layer: {} }",
            vec!["idempotency", "mine"],
        ),
        // A layer of another kind is called "admin", so the new admin layer gets another name.
        (
            "{ name: admin, static_layer: {} }",
            vec!["idempotency", "admin", "admin-layer"],
        ),
    ] {
        let folder = Folder::new(&[REDIS, "admin_layer: true"]);
        let runtime = format!("layered_runtime:\n  layers:\n  - {layer}\n");
        folder
            .0
            .put("envoy.yaml", &format!("{OWN_ADMIN}{runtime}{SHOP}"));

        folder.protect_offline().expect(0, "");

        let output = folder.output();
        let layers = output["layered_runtime"]["layers"].as_array().unwrap();
        let names: Vec<&Value> = layers.iter().map(|layer| &layer["name"]).collect();
        assert_eq!(names, expected);
    }
}

#[test]
fn more_power_for_an_admin_interface_that_others_reach_gets_a_warning() {
    let folder = Folder::new(&[REDIS, "admin_layer: true"]);
    let open_admin = OWN_ADMIN.replace("127.0.0.1", "0.0.0.0");
    folder.0.put("envoy.yaml", &format!("{open_admin}{SHOP}"));

    folder
        .protect_offline()
        .expect(0, "other machines may reach the admin interface");
}

/// The configuration that the module gets.
fn filter_settings(folder: &Folder) -> Value {
    let file = envoy_yaml::File::read(&folder.0.path().join("protected.yaml")).unwrap();

    serde_json::from_slice(&file.plugin(None).unwrap().json).unwrap()
}
