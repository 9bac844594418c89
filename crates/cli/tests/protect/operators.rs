//! In the folder where `protect` ran, an operator's commands need no flags, because they read its
//! last output, `protected.yaml`.
//!
//! Nothing listens at `REDIS`.

use testkit::cli::run;
use testkit::{
    Envoy, FakeService, Protocol, Redis, RedisServer, Reply, ask, eventually, exit, new_payment,
};

use super::{Folder, POSTGRES, REDIS};

const UNAPPLIED: &str = "has not applied your edits to idempotency.yaml yet, so this command ignores them and uses protected.yaml";

#[test]
fn operator_commands_ask_to_run_protect_first() {
    let folder = Folder::new(&[REDIS]);

    for command in [
        "list",
        "inspect 0123456789abcdef",
        "forget 0123456789abcdef",
        "console",
        "serve-store",
        "shadow",
        "drain --dry-run",
        "verify --dry-run --curl 'curl http://127.0.0.1:1/payments -d a'",
    ] {
        folder
            .run(command)
            .expect(exit::USAGE, "run `idempotency protect` first");
    }
}

#[test]
fn before_the_first_run_validate_and_explain_use_the_rules_alone() {
    let folder = Folder::new(&[REDIS]);

    folder
        .run("validate")
        .expect(0, "only the rules are checked");
    folder
        .run("explain --path /payments --header 'idempotency-key: order-1'")
        .expect(0, "payments");
}

/// Only a dry run takes the admin address from the output.
#[test]
fn a_real_drain_needs_its_url() {
    let folder = Folder::protected(&[REDIS, "admin: 127.0.0.1:1"]);

    folder.run("drain --stop").expect(exit::USAGE, "<URL>");
    folder
        .run("drain --stop --dry-run")
        .expect(exit::UNREACHABLE, "127.0.0.1:1");
}

#[test]
fn shadow_says_how_to_add_a_missing_admin_interface() {
    let folder = Folder::protected(&[REDIS]);

    folder
        .run("shadow")
        .expect(exit::USAGE, "add `admin: unix:admin.sock` under `envoy`");
}

/// Both checks share one Redis.
#[test]
fn edits_that_nobody_has_applied_are_named_and_not_followed() {
    let redis = RedisServer::start();
    let store = format!("store: {}", redis.url());
    let applied = format!(
        "using Redis at {}, which protected.yaml names",
        redis.addr()
    );

    assert_list_uses_the_applied_store_after_each_edit(&store, &applied);
    assert_an_edited_bootstrap_gets_a_warning_but_a_comment_does_not(&store, &applied);
}

/// `store` is the setting that `protect` has applied, and `applied` the message that names its
/// Redis.
fn assert_list_uses_the_applied_store_after_each_edit(store: &str, applied: &str) {
    // The setting becomes another store, a typo, broken YAML, or the name of another output.
    for edited in [
        REDIS,
        "stoer: a typo",
        "store: [no YAML",
        "output: new.yaml",
    ] {
        let folder = Folder::protected(&[store]);
        folder.edit("idempotency.yaml", store, edited);

        folder.run("list").expect(0, UNAPPLIED).expect(0, applied);
    }
}

fn assert_an_edited_bootstrap_gets_a_warning_but_a_comment_does_not(store: &str, applied: &str) {
    let folder = Folder::protected(&[store]);
    folder.edit(
        "idempotency.yaml",
        "rules:",
        "# A comment is no edit.\nrules:",
    );
    let ended = folder.run("list").expect(0, applied);
    assert!(!ended.err.contains("warning"), "{ended:?}");

    folder.edit("envoy.yaml", "num_retries: 2", "num_retries: 3");
    folder
        .run("list")
        .expect(0, "has not applied your edits to envoy.yaml");
}

#[test]
fn other_line_ends_are_no_edit() {
    let folder = Folder::protected(&[REDIS]);
    for name in ["envoy.yaml", "idempotency.yaml"] {
        folder.0.put(name, &folder.text(name).replace('\n', "\r\n"));
    }

    let ended = folder.run("validate").expect(0, "");

    assert!(!ended.err.contains("has not applied"), "{ended:?}");
}

#[test]
fn explain_names_a_key_after_its_store() {
    for (store, label) in [(REDIS, "Redis key"), (POSTGRES, "database key")] {
        Folder::protected(&[store])
            .run("explain --path /payments --header 'idempotency-key: order-1'")
            .expect(0, label);
    }
}

#[test]
fn explain_reads_the_output_unless_the_settings_are_named() {
    let folder = Folder::protected(&[REDIS]);
    folder.edit(
        "idempotency.yaml",
        "scope: shared",
        "scope: [{ header: x-account-id }]",
    );
    let request = "--path /payments --header 'idempotency-key: order-1'";

    // The request has no `x-account-id`, which only the edited scope needs.
    folder
        .run(&format!("explain {request}"))
        .expect(0, UNAPPLIED);
    folder
        .run(&format!("explain idempotency.yaml {request}"))
        .expect(exit::FINDINGS, "invalid-scope");
}

#[test]
fn an_output_in_another_folder_leads_to_the_password_beside_the_settings() {
    let redis = RedisServer::start_with(&["--requirepass", "s3cret"]);
    let folder = Folder::new(&[
        &format!("store: {}", redis.url()),
        "store_password_file: password",
        "store_service: 127.0.0.1:9000",
        "output: generated/envoy.yaml",
    ]);
    folder.0.put("password", "s3cret");
    // This creates the folder `generated`. `protect` treats an empty output as a missing one.
    folder.0.put("generated/envoy.yaml", "");
    folder.run("protect").expect(0, "");

    folder
        .run("list --config generated/envoy.yaml")
        .expect(0, "0 of 0 records");
}

#[test]
fn validate_checks_the_output_and_the_settings_once_they_differ() {
    let folder = Folder::protected(&[REDIS]);

    // The user has one listener. `protect` adds one for the link to Redis, and one for detached
    // execution.
    folder
        .run("validate")
        .expect(0, "Checked 1 file, 1 filter, 3 listeners");

    folder.edit("idempotency.yaml", "scope:", "scoep:");
    folder
        .run("validate")
        .expect(exit::FINDINGS, UNAPPLIED)
        .expect(exit::FINDINGS, "scoep");
}

/// The check of `verify` at the end shares this Envoy and Redis.
#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_payment_is_found_and_resolved_without_flags() {
    let redis = Redis::start().await;
    let service = FakeService::start().await;
    service.respond("/payments/failing", Reply::status(500));

    let folder = Folder::new(&[&format!("store: redis://{}", redis.addr())]);
    folder.edit(
        "idempotency.yaml",
        "rules:",
        "store: { redis: { key_prefix: 'shop:' } }\nrules:",
    );
    folder.run("protect").expect(0, "");
    let envoy = folder.start_envoy(&service).await;

    // The service's 500 blocks the key.
    let (key, payment) = new_payment("/payments/failing");
    assert_eq!(ask(&envoy, Protocol::Http1, &payment).await.status, 500);
    let list = || folder.run("list --state failed").expect(0, "").out;
    eventually("the record has failed", async || list().contains("shop:")).await;
    assert_eq!(ask(&envoy, Protocol::Http1, &payment).await.status, 424);

    // The edit isn't applied. If the commands followed it, they would look for other records.
    folder.edit("idempotency.yaml", "'shop:'", "'other:'");
    let listed = list();
    let record = listed
        .split_whitespace()
        .find(|word| word.starts_with("shop:"))
        .unwrap();
    let settings = folder.0.path().join("idempotency.yaml");
    run(&["inspect", record, "--config", settings.to_str().unwrap()]).expect(0, "failed");
    folder
        .run(&format!("resolve {record} --status 201 --data paid --yes"))
        .expect(0, UNAPPLIED);

    let retry = ask(&envoy, Protocol::Http1, &payment).await;
    assert_eq!((retry.status, retry.text().as_str()), (201, "paid"));
    assert_eq!(service.executions_of(&key), 1);

    assert_verify_goes_by_the_output(&folder, &envoy);
}

/// The folder's settings must have an edit that `protect` has not applied.
fn assert_verify_goes_by_the_output(folder: &Folder, envoy: &Envoy) {
    let curl = format!("curl http://{}/payments -d amount=1", envoy.addr());
    folder
        .run(&format!("verify --dry-run --rule payments --curl '{curl}'"))
        .expect(0, UNAPPLIED);
}
