//! A start gives Envoy no output that lets retries run again, and no store that can lose records,
//! until the user accepts them.

use std::fs;

use testkit::{Port, Postgres, Protocol, Redis, Request, eventually, send_once};

use super::{Shop, stop};

const SETTINGS: &str = "idempotency.yaml";
const OUTPUT: &str = "protected.yaml";
const SHARED: &str = "scope: shared";
const BY_ACCOUNT: &str = "scope: [ { header: x-account-id } ]";
const FALLBACK: &str = "the settings that were enforced last";

/// What Git has of a folder.
struct Commit([String; 2]);

impl Shop {
    fn commit(&self) -> Commit {
        Commit([SETTINGS, OUTPUT].map(|name| self.folder.text(name)))
    }

    fn check_out(&self, Commit([settings, output]): &Commit) {
        self.folder.0.put(SETTINGS, settings);
        self.folder.0.put(OUTPUT, output);
    }

    /// As CI does.
    fn accept_offline(&self, from: &str, to: &str, code: &str) {
        self.folder.edit(SETTINGS, from, to);
        let line = format!("protect --offline --allow {code}");
        self.folder.run(&line).expect(0, "wrote");
    }

    /// A pod has no lasting folder.
    fn forget_what_has_served(&self) {
        fs::remove_dir_all(self.folder.0.path().join(".last-served")).unwrap();
    }

    /// Starts, makes this payment, and stops. Returns the log.
    async fn pay_once(&self, arguments: &[&str], key: &str) -> String {
        let run = self.start(arguments).await;
        assert!(self.pay(key).await.ran(), "{}", run.output());
        stop(run).await
    }

    async fn assert_start_falls_back(&self, key: &str) {
        let run = self.start(&[]).await;
        assert!(run.output().contains(FALLBACK), "{}", run.output());
        self.assert_replays(key).await;
        stop(run).await;
    }
}

async fn earlier_settings(probes: &Port) -> bool {
    let metrics = send_once(probes.addr(), Protocol::Http1, &Request::get("/metrics")).await;
    let text = metrics.unwrap().text();

    assert!(
        text.contains("\nidempotency_run_earlier_settings "),
        "{text}"
    );
    text.contains("\nidempotency_run_earlier_settings 1\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn another_namespace_waits_for_a_start_that_accepts_it() {
    let postgres = Postgres::start();
    let shop = Shop::behind_store_service(&postgres.url()).await;
    let probes = Port::new();
    let with_probes = format!("--admin-listen={}", probes.addr());
    shop.pay_once(&[], "first").await;

    shop.folder
        .edit(SETTINGS, SHARED, &format!("{SHARED}\n  namespace: other"));
    let run = shop.start(&[&with_probes]).await;
    shop.assert_replays("first").await;
    assert!(earlier_settings(&probes).await);
    stop(run).await;

    let run = shop
        .start(&[&with_probes, "--allow=changed-namespace"])
        .await;
    assert!(shop.pay("second").await.ran());
    assert!(!earlier_settings(&probes).await);
    stop(run).await;

    // The acceptance needs neither the flag again, nor this machine's folder.
    shop.forget_what_has_served();
    let run = shop.start(&[]).await;
    shop.assert_replays("second").await;
    assert!(!stop(run).await.contains(FALLBACK));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_commit_gives_way_to_the_settings_that_were_enforced_last() {
    let mut redis = Redis::start_with(&["--appendonly", "yes"]).await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let older = shop.commit();
    shop.pay_once(&[], "first").await;

    // Neither of these two is deployed before the next.
    shop.accept_offline(SHARED, "scope: [ { header: x-tenant } ]", "changed-scope");
    shop.accept_offline("x-tenant", "x-account-id", "changed-scope");
    assert!(!shop.pay_once(&[], "second").await.contains(FALLBACK));

    shop.check_out(&older);
    shop.assert_start_falls_back("second").await;

    // Without the store, the copy tells.
    redis.kill();
    let run = shop.start(&[]).await;
    assert!(run.output().contains(FALLBACK), "{}", run.output());
    redis.restart().await;
    shop.assert_replays("second").await;
    stop(run).await;

    // Without the copy, the note does.
    shop.forget_what_has_served();
    shop.assert_start_falls_back("second").await;

    // With neither, the note tells once the store is back, and still does at the next start.
    shop.forget_what_has_served();
    redis.kill();
    let run = shop.start(&[]).await;
    redis.restart().await;
    eventually("the fallback", async || run.output().contains(FALLBACK)).await;
    shop.assert_replays("second").await;
    stop(run).await;
    shop.forget_what_has_served();
    shop.assert_start_falls_back("second").await;

    // The older output is no proof for `protect` either.
    shop.folder.run("protect").expect(1, "[changed-scope]");
    shop.folder
        .run("protect --allow changed-scope")
        .expect(0, "wrote");
    assert!(!shop.pay_once(&[], "third").await.contains(FALLBACK));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_commit_in_shadow_mode_gives_way_but_an_accepted_switch_does_not() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    fs::remove_file(shop.folder.0.path().join(OUTPUT)).unwrap();
    shop.folder.edit(SETTINGS, "mode: enforce", "mode: shadow");
    shop.protect();
    let older = shop.commit();

    shop.folder.edit(SETTINGS, "mode: shadow", "mode: enforce");
    shop.protect();
    let enforcing = shop.commit();
    shop.pay_once(&[], "first").await;

    shop.check_out(&older);
    shop.assert_start_falls_back("first").await;

    shop.check_out(&enforcing);
    shop.accept_offline("mode: enforce", "mode: shadow", "changed-coverage");
    assert!(
        shop.pay_once(&[], "second")
            .await
            .contains("no rule is enforced")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_an_accepted_change_has_not_reached_can_restart() {
    let redis = Redis::start().await;
    let url = redis.blocking().url();
    let (first, second) = (Shop::on_redis(&url).await, Shop::on_redis(&url).await);
    first.pay_once(&[], "first").await;
    second.pay_once(&[], "second").await;

    first.accept_offline(SHARED, BY_ACCOUNT, "changed-scope");
    assert!(!first.pay_once(&[], "third").await.contains(FALLBACK));

    let run = second.start(&[]).await;
    second.assert_replays("second").await;
    assert!(!stop(run).await.contains(FALLBACK));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_start_refuses_a_store_that_protect_has_not_seen() {
    let mut redis = Redis::start_with(&["--appendonly", "yes", "--appendfsync", "everysec"]).await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;

    let mut refused = shop.spawn(shop.command(&[]));
    assert_eq!(refused.exit_code().await, Some(4), "{}", refused.output());
    assert!(refused.output().contains("appendfsync everysec"));
    shop.folder.run("protect").expect(1, "[store-durability]");
    shop.pay_once(&["--allow=store-durability"], "first").await;

    // That is also the state at an upgrade.
    shop.folder.run("protect").expect(0, "[store-durability]");
    redis.ask(&["CONFIG", "SET", "appendfsync", "always"]).await;
    redis.ask(&["SET", "flushes", "the file"]).await;
    redis.kill();
    let run = shop.start(&[]).await;
    redis.restart().await;
    shop.assert_replays("first").await;
    stop(run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_gives_up_on_a_cluster_that_never_gets_warm() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    shop.pay_once(&[], "first").await;

    // The port takes connections, and never answers the health check.
    let silent = Port::new().listen();
    let cold = format!(
        "  clusters:
  - name: cold
    health_checks: [ {{ timeout: 600s, interval: 1s, unhealthy_threshold: 1, healthy_threshold: 1, http_health_check: {{ path: / }} }} ]
    load_assignment:
      cluster_name: cold
      endpoints: [ {{ lb_endpoints: [ {{ endpoint: {{ address: {{ socket_address: {{ address: 127.0.0.1, port_value: {} }} }} }} }} ] }} ]",
        silent.local_addr().unwrap().port()
    );
    shop.folder.edit("envoy.yaml", "  clusters:", &cold);

    let run = shop.start(&[]).await;
    shop.assert_replays("first").await;
    assert!(
        stop(run)
            .await
            .contains("still waits for a cluster's hosts")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_key_for_encryption_is_named_at_a_reload_and_at_a_start() {
    const ENCRYPTION: &str = "protect: { keys: [ { id: a, env: SHOP_SEAL_KEY } ], seal_with: a, hash_key_env: SHOP_HASH_KEY }\nrules:";
    const MESSAGE: &str =
        "lacks SHOP_SEAL_KEY, which has a key for encryption. Set that variable, and then restart";
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    let run = shop.start(&[]).await;
    assert!(shop.pay("first").await.ran());

    shop.folder.edit(SETTINGS, "rules:", ENCRYPTION);
    shop.folder
        .run("protect --allow changed-protect")
        .expect(0, MESSAGE);
    stop(run).await;

    let run = shop.start(&[]).await;
    shop.assert_replays("first").await;
    assert!(stop(run).await.contains(MESSAGE));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fresh_checkout_with_another_key_prefix_gives_way() {
    let redis = Redis::start().await;
    let shop = Shop::on_redis(&redis.blocking().url()).await;
    shop.pay_once(&[], "first").await;

    shop.forget_what_has_served();
    fs::remove_file(shop.folder.0.path().join(OUTPUT)).unwrap();
    shop.folder.edit(
        SETTINGS,
        "rules:",
        "store: { redis: { key_prefix: 'other:' } }\nrules:",
    );
    shop.protect();
    shop.assert_start_falls_back("first").await;
}
