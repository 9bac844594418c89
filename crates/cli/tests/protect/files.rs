//! The two files that `protect` writes, `protected.yaml` and the module: both, or neither.
//!
//! `\0asm` begins every Wasm module.

use testkit::cli::run;
use testkit::exit;
use testkit::merge::parse_yaml;

use super::{Folder, POSTGRES, REDIS, SHOP, without_writing};

#[test]
fn one_file_that_cannot_be_written_keeps_the_other_from_being_written() {
    for (setting, message) in [
        (
            "output: nowhere/protected.yaml",
            "envoy.output: nowhere/protected.yaml",
        ),
        (
            "module: nowhere/filter.wasm",
            "envoy.module: nowhere/filter.wasm",
        ),
        ("module: notes.txt", "it exists and is not a Wasm module"),
    ] {
        let folder = Folder::new(&[REDIS, setting]);
        folder.0.put("notes.txt", "mine");

        without_writing(&folder, || folder.protect_offline()).expect(exit::USAGE, message);
    }
}

#[test]
fn a_module_of_the_user_is_not_replaced() {
    let folder = Folder::new(&[REDIS, "module: auth.wasm"]);
    folder.0.put("auth.wasm", "\0asm of their own");
    // Any mention of the file in the user's bootstrap counts, even in a comment.
    folder.edit(
        "envoy.yaml",
        "# Searches",
        "# A filter loads auth.wasm. Searches",
    );

    without_writing(&folder, || folder.protect_offline())
        .expect(exit::USAGE, "which envoy.yaml needs");
}

#[test]
fn an_output_that_cannot_be_compared_is_not_replaced() {
    // A bootstrap without the filter, broken YAML, and no bootstrap at all.
    for content in [SHOP, "static_resources: [", "rules: []"] {
        let folder = Folder::new(&[REDIS]);
        folder.0.put("protected.yaml", content);

        without_writing(&folder, || folder.protect_offline())
            .expect(exit::USAGE, "Restore the file that Envoy runs with");
    }
}

#[test]
fn a_module_of_another_version_is_replaced_and_the_store_service_must_go_first() {
    assert_an_old_module_is_replaced(REDIS, Advice::None);
    // Only PostgreSQL is behind a store service.
    assert_an_old_module_is_replaced(POSTGRES, Advice::UpgradeTheStoreService);
}

/// What `protect` tells the user to do when it has replaced the module.
#[derive(Clone, Copy, PartialEq)]
enum Advice {
    None,
    UpgradeTheStoreService,
}

fn assert_an_old_module_is_replaced(store: &str, advice: Advice) {
    let folder = Folder::protected(&[store]);
    let current_files = folder.snapshot();
    folder
        .0
        .put("idempotency.wasm", "\0asm of an older version");

    let upgrade = folder
        .protect_offline()
        .expect(0, "wrote idempotency.wasm: a new module");
    let next = folder.protect_offline().expect(0, "");

    // The module is the current one again, and only the run that replaced it says so.
    assert!(folder.snapshot() == current_files);
    assert_eq!(
        upgrade
            .err
            .contains("upgrade and restart every `serve-store`"),
        advice == Advice::UpgradeTheStoreService
    );
    assert!(!next.out.contains("idempotency.wasm") && !next.err.contains("upgrade"));
}

#[test]
fn the_output_is_the_same_from_any_folder() {
    let folder = Folder::protected(&[REDIS, "store_password_file: password"]);
    let settings = folder.0.path().join("idempotency.yaml");

    // This run starts in another folder, and writes the same bytes again.
    without_writing(&folder, || {
        run(&["protect", "--offline", settings.to_str().unwrap()])
    })
    .expect(0, "wrote");
}

#[test]
fn a_bootstrap_in_json_gives_json_that_is_compared_as_well() {
    let folder = Folder::new(&[POSTGRES, "admin: 127.0.0.1:9901", "admin_layer: true"]);
    folder
        .0
        .put("envoy.json", &format!("{:#}", parse_yaml(SHOP)));
    folder.edit("idempotency.yaml", "envoy.yaml", "envoy.json");

    folder.protect_offline().expect(0, "wrote protected.json");

    serde_json::from_str::<serde_json::Value>(&folder.text("protected.json")).unwrap();

    // Another database is noticed in the comparison with that JSON.
    folder.edit("idempotency.yaml", "1/payments", "1/other");
    folder
        .protect_offline()
        .expect(exit::FINDINGS, "[changed-store]");
}
