//! Settings for several environments in one folder must not share an output, and so a store.

use std::fs;

use testkit::{Port, Postgres, RedisServer, StoreService, cli, exit};

use super::{Folder, REDIS, without_writing};

const SHARED_OUTPUT: &str = "`protect` wrote that file from idempotency.yaml";

#[test]
fn each_file_of_init_gets_its_own_output_and_store() {
    let folder = Folder::new(&[]);
    fs::remove_file(folder.0.path().join("idempotency.yaml")).unwrap();
    let environments = ["production", "staging"].map(|name| (name, RedisServer::start()));

    for (name, redis) in &environments {
        let options = format!("--store {} --scope shared --path /payments", redis.url());
        let init = format!("init {name}.yaml --envoy envoy.yaml {options}");
        folder.run(&init).expect(0, "");
    }
    for (name, _) in &environments {
        let protect = format!("protect {name}.yaml --offline");
        folder.run(&protect).expect(0, "this is a first run");
    }

    for (name, redis) in &environments {
        let used = format!("using Redis at {}", redis.addr());
        folder
            .run(&format!("list --config {name}.yaml"))
            .expect(0, &used);
    }
}

#[test]
fn a_second_settings_file_is_refused_until_it_names_a_separate_output() {
    for store in [REDIS, "store: embedded"] {
        let folder = Folder::protected(&[store]);
        folder
            .0
            .put("staging.yaml", &folder.text("idempotency.yaml"));

        for command in [
            "protect staging.yaml --offline",
            "list --config staging.yaml",
            "forget 0123456789abcdef --config staging.yaml",
        ] {
            without_writing(&folder, || folder.run(command)).expect(exit::USAGE, SHARED_OUTPUT);
        }

        let own_output = format!("{store}\n  output: staging-protected.yaml");
        folder.edit("staging.yaml", store, &own_output);
        folder
            .run("protect staging.yaml --offline")
            .expect(0, "wrote staging-protected.yaml");
    }
}

#[test]
fn settings_that_were_renamed_keep_their_output() {
    let folder = Folder::protected(&[REDIS]);
    let path = |name| folder.0.path().join(name);
    fs::rename(path("idempotency.yaml"), path("production.yaml")).unwrap();

    let ended = folder
        .run("protect production.yaml --offline")
        .expect(0, "");

    assert!(!ended.err.contains("first run"), "{ended:?}");
}

/// If it refused to start, a restart would stop all payments.
#[tokio::test]
async fn the_store_service_only_warns_of_a_shared_output() {
    let postgres = Postgres::start();
    let listen = Port::new();
    let folder = Folder::protected(&[
        &format!("store: {}", postgres.url()),
        &format!("store_service: {}", listen.addr()),
    ]);
    folder
        .0
        .put("staging.yaml", &folder.text("idempotency.yaml"));

    let mut command = cli::command(&["serve-store", "--config=staging.yaml"]);
    command.arg("--admin-listen=127.0.0.1:0");
    command.current_dir(folder.0.path());
    let store_service = StoreService::ready(command).await;

    let log = store_service.log_text();
    assert!(log.contains(SHARED_OUTPUT), "{log}");
}

#[test]
fn settings_in_a_subfolder_read_the_bootstrap_of_their_own_checkout() {
    let first = Folder::new(&[]);
    fs::create_dir(first.0.path().join("production")).unwrap();
    let options = "--store redis://127.0.0.1:1 --scope shared --path /payments";
    let init = format!("init production/idempotency.yaml --envoy envoy.yaml {options}");
    first.run(&init).expect(0, "");

    let second = Folder::new(&[]);
    let settings = first.text("production/idempotency.yaml");
    second.0.put("production/idempotency.yaml", &settings);
    second.edit("envoy.yaml", "prefix: /search", "prefix: /second-checkout");
    second
        .run("protect production/idempotency.yaml --offline")
        .expect(0, "");

    let output = second.text("production/protected.yaml");
    assert!(output.contains("/second-checkout"), "{settings}");
}

#[test]
fn environments_in_their_own_folders_write_their_own_outputs_into_one_folder() {
    let folder = Folder::new(&[REDIS]);
    let template = folder.text("idempotency.yaml");
    fs::remove_file(folder.0.path().join("idempotency.yaml")).unwrap();
    fs::create_dir(folder.0.path().join("out")).unwrap();

    for name in ["staging", "production"] {
        let paths = format!("file: ../../envoy.yaml\n  output: ../../out/{name}.yaml");
        let settings = template.replace("file: envoy.yaml", &paths);
        fs::create_dir_all(folder.0.path().join(name).join("eu")).unwrap();
        folder
            .0
            .put(&format!("{name}/eu/idempotency.yaml"), &settings);

        folder
            .run(&format!("protect {name}/eu/idempotency.yaml --offline"))
            .expect(0, "this is a first run");
    }

    // A new name for its own output is still no first run, even if a backup names the old one.
    let settings = "production/eu/idempotency.yaml";
    fs::create_dir(folder.0.path().join("production/backup")).unwrap();
    folder
        .0
        .put("production/backup/idempotency.yaml", &folder.text(settings));
    folder.edit(settings, "out/production.yaml", "out/live.yaml");
    let refused = folder
        .run(&format!("protect {settings} --offline"))
        .expect(exit::FINDINGS, "out/production.yaml was generated");
    assert!(!refused.err.contains("staging"), "{refused:?}");
}

#[test]
fn a_variable_in_envoys_address_of_the_store_is_an_error_about_that_setting() {
    let folder = Folder::new(&[REDIS, "seen_by_envoy: { address: '${HOST}:6379' }"]);

    let refused = without_writing(&folder, || folder.protect_offline())
        .expect(exit::USAGE, "idempotency.yaml")
        .expect(exit::USAGE, "envoy.seen_by_envoy.address");
    assert!(!refused.err.contains("envoy.yaml"), "{refused:?}");

    folder.edit("idempotency.yaml", "${HOST}", "localhost");
    folder.protect_offline().expect(0, "wrote protected.yaml");
}

#[test]
fn a_variable_in_a_setting_of_the_store_is_no_mistake_of_the_bootstrap() {
    for settings in [
        &[REDIS, "store_password_file: ${PASSWORD_FILE}"][..],
        &["store: postgres://shop@${HOST}:1/payments"],
    ] {
        Folder::new(settings)
            .protect_offline()
            .expect(0, "wrote protected.yaml");
    }
}
