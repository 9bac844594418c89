//! `run` makes the output again if its inputs have changed, and starts the last one in any doubt.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::time::SystemTime;

use testkit::envoy::binary;
use testkit::{Port, Redis};

use crate::protect::own_envoy::{Shop, payment, ready, stop, wait_for_output};

const SETTINGS: &str = "idempotency.yaml";
const ENVOY: &str = "envoy.yaml";
const KEPT: &str = "protected.yaml stays as it is";
const MADE: &str = "made protected.yaml again";
const OTHER_SCOPE: &str = "scope: [ { header: x-account-id } ]";
const SEARCH: &str = "- match: { prefix: /search }";
/// Envoy lets no route add this header.
const SEARCH_WITH_HOST: &str = "- match: { prefix: /search }
                request_headers_to_add: [ { header: { key: host, value: a } } ]";
/// Its check accepts every file.
const LENIENT_ENVOY: &str = "#!/bin/sh\n[ \"$1\" = --mode ] || exec \"$ENVOY\" \"$@\"\n";

/// Leaves the shop with an output in shadow mode, and with settings that enforce.
fn forget_protect(shop: &Shop) {
    fs::remove_file(shop.folder.0.path().join("protected.yaml")).unwrap();
    shop.folder.edit(SETTINGS, "mode: enforce", "mode: shadow");
    shop.protect();
    shop.folder.edit(SETTINGS, "mode: shadow", "mode: enforce");
}

async fn assert_runs_once(shop: &Shop, key: &str) {
    let first = shop.pay(key).await;

    assert!(shop.pay(key).await.replays(&first));
    assert_eq!(shop.service.executions_of(key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_applies_a_forgotten_protect() {
    let redis = Redis::start().await;

    for store in [redis.blocking().url().as_str(), "embedded"] {
        let shop = Shop::on_redis(store).await;
        forget_protect(&shop);

        let run = shop.start(&[]).await;
        assert_runs_once(&shop, "order-1").await;
        let log = stop(run).await;
        assert!(log.contains(MADE), "{log}");

        // It has written what `protect` writes.
        let made = shop.folder.text("protected.yaml");
        shop.protect();
        assert_eq!(shop.folder.text("protected.yaml"), made);

        // Neither a comment nor a file's time is a change.
        shop.folder.edit(SETTINGS, "rules:", "# Ours.\nrules:");
        let output = fs::File::open(shop.folder.0.path().join("protected.yaml")).unwrap();
        output.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let log = stop(shop.start(&[]).await).await;
        assert!(!log.contains(MADE) && !log.contains(KEPT), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_replaces_the_module_of_another_version() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let path = shop.folder.0.path().join("idempotency.wasm");
    let module = fs::read(&path).unwrap();
    // Envoy can't load this one, so its check passes only with the new module.
    fs::write(&path, b"\0asm of an earlier version").unwrap();

    let run = shop.start(&[]).await;
    assert_runs_once(&shop, "order-1").await;

    let log = stop(run).await;
    assert!(log.contains("because the module has changed"), "{log}");
    assert!(fs::read(&path).unwrap() == module);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_doubtful_or_broken_edit_it_starts_the_last_output_and_says_why() {
    let redis = Redis::start().await;
    let url = redis.blocking().url();
    let shop = Shop::on_redis(&url).await;
    let output = shop.folder.text("protected.yaml");

    let staging = shop
        .folder
        .text(SETTINGS)
        .replace("envoy:\n", "envoy:\n  output: staged.yaml\n");
    shop.folder.0.put("staging.yaml", &staging);
    shop.folder
        .run("protect --offline staging.yaml")
        .expect(0, "wrote");

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = format!("port_value: {} }}", shop.ingress.number());
    let taken_port = format!("port_value: {} }}", taken.local_addr().unwrap().port());

    #[rustfmt::skip]
    let edits = [
        (SETTINGS, "scope: shared", OTHER_SCOPE, "[changed-scope]"),
        (SETTINGS, url.as_str(), "postgres://shop@127.0.0.1:1/payments", "[changed-store]"),
        (SETTINGS, "envoy:\n", "{\"envoy\":\n", KEPT),
        (SETTINGS, "envoy:\n", "envoi:\n", "has no section `envoy`"),
        (SETTINGS, "envoy:\n", "envoy:\n  output: other.yaml\n", "no earlier output"),
        (SETTINGS, "envoy:\n", "envoy:\n  output: envoy.yaml\n", "it would replace envoy.yaml"),
        (SETTINGS, "envoy:\n", "envoy:\n  output: staged.yaml\n", "wrote that file from staging.yaml"),
        (SETTINGS, "envoy:\n", "envoy:\n  module: missing/new.wasm\n", "no file can be created"),
        (ENVOY, "  clusters:", "  clusters: [", "neither JSON nor YAML"),
        (ENVOY, "num_retries: 2 }\n          http", "num_retries: 2 }\n                  hedge_policy: ${HEDGING}\n          http", "[unread-value]"),
        (ENVOY, "# Searches are", "- { match: { path: /a }, direct_response: { status: 200, body: { inline_string: '${NAME}' } } } #", "the variable ${NAME}"),
        (ENVOY, SEARCH, SEARCH_WITH_HOST, "Envoy rejects"),
        (ENVOY, port.as_str(), taken_port.as_str(), "is put back"),
    ];

    for (name, from, to, why) in edits {
        let before = shop.folder.text(name);
        shop.folder.edit(name, from, to);

        let run = shop.start(&[]).await;
        assert!(run.output().contains(why), "{to}: {}", run.output());
        // From the second start on, this is the retry of an earlier payment.
        assert_runs_once(&shop, "order-1").await;
        stop(run).await;

        assert_eq!(shop.folder.text("protected.yaml"), output, "{to}");
        shop.folder.0.put(name, &before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_output_that_only_the_starting_envoy_rejects_gives_way_to_the_last_one() {
    let shop = Shop::on_redis("embedded").await;
    let output = shop.folder.text("protected.yaml");
    shop.folder.edit(ENVOY, SEARCH, SEARCH_WITH_HOST);

    let envoy = shop.folder.0.put_program("envoy", LENIENT_ENVOY);
    // The second start needs this port again.
    let probes = Port::new();
    let mut command = shop.command(&[&format!("--admin-listen={}", probes.addr())]);
    command.env("ENVOY", binary()).env("ENVOY_PATH", envoy);
    let run = ready(shop.spawn(command)).await;

    assert_runs_once(&shop, "order-1").await;
    assert!(stop(run).await.contains("is put back"));
    assert_eq!(shop.folder.text("protected.yaml"), output);
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_cannot_be_parsed_still_lead_to_their_output() {
    let elsewhere = tempfile::tempdir().unwrap();
    let in_other_folder = format!("output: {}/p.yaml", elsewhere.path().display());

    for setting in ["module: idempotency.wasm", in_other_folder.as_str()] {
        let shop = Shop::on_redis("embedded").await;
        let folder = &shop.folder;
        fs::remove_file(folder.0.path().join("protected.yaml")).unwrap();
        folder.edit(SETTINGS, "envoy:\n", &format!("envoy:\n  {setting}\n"));
        folder.protect_offline().expect(0, "wrote");
        folder.edit(SETTINGS, "mode: enforce", "mode: [");

        let run = shop.start(&[]).await;
        assert_runs_once(&shop, "order-1").await;
        let log = stop(run).await;
        assert!(log.contains("stays as it is"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_applies_a_forgotten_protect_on_the_same_conditions() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    forget_protect(&shop);
    let enforcing = shop.folder.text(SETTINGS);
    shop.folder.edit(SETTINGS, "mode: enforce", "mode: shadow");
    let run = shop.start(&[]).await;

    shop.folder.0.put(SETTINGS, &enforcing);
    run.signal(libc::SIGHUP);
    wait_for_output(&run, "the filter enforces its rules").await;
    assert_runs_once(&shop, "order-1").await;

    shop.folder.edit(SETTINGS, "scope: shared", OTHER_SCOPE);
    run.signal(libc::SIGHUP);
    wait_for_output(&run, "[changed-scope]").await;
    assert!(shop.ask(&payment("order-1")).await.is_replay());
    assert_eq!(shop.service.executions_of("order-1"), 1);
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_output_of_protect_that_does_not_start_gives_way_to_the_last_one_that_served() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    forget_protect(&shop);
    shop.folder.edit(SETTINGS, "mode: enforce", "mode: shadow");

    // The copy must follow a reload.
    let run = shop.start(&[]).await;
    shop.folder.edit(SETTINGS, "mode: shadow", "mode: enforce");
    run.signal(libc::SIGHUP);
    wait_for_output(&run, "the filter enforces its rules").await;
    assert_runs_once(&shop, "order-1").await;
    stop(run).await;
    let copy = shop.folder.0.path().join(".last-served/protected.yaml");
    assert_eq!(
        fs::metadata(copy).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = format!("port_value: {} }}", shop.ingress.number());
    let taken_port = format!("port_value: {} }}", taken.local_addr().unwrap().port());

    for (from, to, why) in [
        (SEARCH, SEARCH_WITH_HOST, "Envoy rejects it: "),
        (port.as_str(), taken_port.as_str(), "already in use"),
    ] {
        let before = shop.folder.text(ENVOY);
        shop.folder.edit(ENVOY, from, to);
        shop.folder.protect_offline().expect(0, "wrote");

        let run = shop.start(&[]).await;
        assert!(shop.pay("order-1").await.is_replay());
        assert_eq!(shop.service.executions_of("order-1"), 1);
        let log = stop(run).await;
        assert!(
            log.contains("that has served") && log.contains(why),
            "{log}"
        );
        shop.folder.0.put(ENVOY, &before);
    }

    // The records may have been moved, so it never goes back to an earlier store.
    fs::remove_file(shop.folder.0.path().join("protected.yaml")).unwrap();
    shop.folder.edit(ENVOY, &port, &taken_port);
    shop.folder
        .edit(SETTINGS, &redis.blocking().url(), "embedded");
    shop.folder.protect_offline().expect(0, "wrote");
    shop.assert_refused(shop.command(&[]), "[changed-store]")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_refuses_an_output_that_was_compared_with_nothing() {
    for (now, older) in [
        ("scope: shared", OTHER_SCOPE),
        ("mode: enforce", "mode: shadow"),
    ] {
        let redis = Redis::start().await;
        let shop = Shop::on_redis(&redis.blocking().url()).await;
        let run = shop.start(&[]).await;
        assert_runs_once(&shop, "order-1").await;
        stop(run).await;

        fs::remove_file(shop.folder.0.path().join("protected.yaml")).unwrap();
        shop.folder.edit(SETTINGS, now, older);
        shop.folder.protect_offline().expect(0, "wrote");

        let run = shop.start(&[]).await;
        wait_for_output(&run, "live records of earlier settings").await;
        shop.assert_replays("order-1").await;
        stop(run).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_shadow_mode_neither_sighup_nor_a_start_enforces_another_scope() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let run = shop.start(&[]).await;
    let first = shop.pay("order-1").await;
    let enforcing = shop.folder.text(SETTINGS);

    shop.folder.edit(SETTINGS, "mode: enforce", "mode: shadow");
    shop.folder
        .run("protect --allow changed-coverage")
        .expect(0, "is live");
    let output = shop.folder.text("protected.yaml");
    shop.folder
        .0
        .put(SETTINGS, &enforcing.replace("scope: shared", OTHER_SCOPE));

    run.signal(libc::SIGHUP);
    wait_for_output(&run, KEPT).await;
    stop(run).await;
    let run = shop.start(&[]).await;
    assert!(run.output().contains("[changed-scope]"), "{}", run.output());
    assert_eq!(shop.folder.text("protected.yaml"), output);

    shop.folder.0.put(SETTINGS, &enforcing);
    shop.folder.run("protect").expect(0, "is live");
    assert!(shop.pay("order-1").await.replays(&first));
    assert_eq!(shop.service.executions_of("order-1"), 1);
    stop(run).await;
}
