//! The start of `run` compares its configuration with the earlier ones on a shared store.
//!
//! `run` keeps a note in the store, which lists the configurations whose records may still exist.
//! After a breaking change, here another scope, retries would no longer find those records.

use std::process::Command;

use serde_json::{Value, json};
use testkit::cli::{Cli, Running, command, url};
use testkit::envoy::binary;
use testkit::scratch::Scratch;
use testkit::{FakeService, Postgres, Redis, RedisCluster, new_payment};

const WARNING: &str = "may have live records of an earlier configuration";
const NOT_NOTED: &str = "the configuration can't be noted in the store";
/// The narrowest user in docs/deploy/redis.md, for records that are hashes.
const FILTER_RIGHTS: &str =
    "-@all ~idem:* +eval +evalsha +time +hmget +hget +exists +hset +hdel +del +pexpire";
/// Both the password of the Redis user `shop`, and a constant in the scope that the note must not
/// show.
const SECRET: &str = "s3cret";

/// A service, with the folder of its configuration.
struct Service {
    service: FakeService,
    folder: Scratch,
    store: String,
}

impl Service {
    async fn new(store: &str) -> Self {
        Self {
            service: FakeService::start().await,
            folder: Scratch::new(),
            store: store.to_owned(),
        }
    }

    /// Writes the configuration, with these settings in its rule and in `store.redis`.
    fn write(&self, rule: &Value, redis: &Value) {
        let mut config = json!({
            "run": { "upstream": url(&self.service), "listen": "127.0.0.1:0", "store": self.store },
            "store": { "redis": redis },
            "defaults": { "scope": [{ "header": "x-account-id" }, { "constant": SECRET }] },
            "rules": [rule],
        });
        config["rules"][0]["name"] = json!("pay");
        self.folder.put("idempotency.yaml", &config.to_string());
    }

    fn command(&self) -> Command {
        // A user with only the filter's rights can't see how Redis keeps records, and a cluster has replicas.
        let mut command = command(&["run", "--json", "--allow", "store-eviction"]);
        command.args(["--allow=store-durability", "--allow=store-replica"]);
        self.prepare(&mut command);
        command
    }

    fn prepare(&self, command: &mut Command) {
        command
            .current_dir(self.folder.path())
            .env("ENVOY_PATH", binary());
        if self.store.starts_with("redis://shop@") {
            command.env("REDIS_PASSWORD", SECRET);
        }
    }

    async fn start_accepting(&self, codes: &[&str]) -> Running {
        let mut command = self.command();
        command.args(codes.iter().flat_map(|code| ["--allow", code]));
        Running::from_command(command).await
    }

    /// Starts `run` with these settings in its rule, and with records that are hashes.
    async fn start(&self, rule: &Value) -> Running {
        self.write(rule, &json!({ "format": "hash" }));
        Running::from_command(self.command()).await
    }
}

/// Stops it, and returns its warnings about the note and about earlier configurations.
async fn warnings_at_stop(mut running: Running) -> String {
    running.signal(libc::SIGTERM);
    assert_eq!(running.exit_code().await, Some(0));

    let output = running.output();
    let lines = output
        .lines()
        .filter(|line| line.contains(WARNING) || line.contains(NOT_NOTED));
    lines.collect()
}

/// A changed scope is refused as a reload, and once accepted is named at each start until it is undone. Another
/// service on the store neither gets that warning nor takes it away.
async fn assert_a_breaking_change_is_reported(store: &str) -> Service {
    let (shop, other) = (Service::new(store).await, Service::new(store).await);
    let (key, payment) = new_payment("/pay");
    let new_scope = json!({ "scope": [{ "header": "x-account-id" }] });

    // As a reload, the change is refused.
    let running = shop.start(&json!({})).await;
    let first = running.ask(&payment).await;
    shop.write(&new_scope, &json!({ "format": "hash" }));
    running.wait_output("reload_failed").await;
    assert_eq!(warnings_at_stop(running).await, "");

    // A start of the other service gets no warning.
    let neighbour = other.start(&json!({ "namespace": "other" })).await;
    assert_eq!(warnings_at_stop(neighbour).await, "");

    // A start that accepts the change gets the warning, and so does the next one.
    for flags in [&["--allow", "changed-scope"][..], &[]] {
        let mut command = shop.command();
        command.args(flags);
        let said = warnings_at_stop(Running::from_command(command).await).await;
        assert!(
            said.contains("(x-account-id in place of x-account-id + a constant), so retries of earlier requests would run again"),
            "{said}"
        );
        assert_eq!(said.matches(WARNING).count(), 1, "{said}");
    }

    // With the change undone, the record is found again.
    let running = shop.start(&json!({})).await;
    assert!(first.ran() && running.ask(&payment).await.replays(&first));
    assert_eq!(shop.service.executions_of(&key), 1);
    assert_eq!(warnings_at_stop(running).await, "");
    shop
}

/// `list` shows the payment, and doesn't take the note for a record.
fn assert_lists_one_record(shop: &Service) {
    let listed = Cli::new(&["list"])
        .with(|command| shop.prepare(command))
        .run()
        .expect(0, "completed");
    let names = listed.out.lines().filter(|line| line.starts_with("idem:"));
    assert_eq!(names.count(), 1, "{listed:?}");
}

/// Creates the Redis user `shop`, or changes its rights.
async fn set_rights(redis: &Redis, rights: &str) {
    let password = format!(">{SECRET}");
    let user = ["ACL", "SETUSER", "shop", "on", &password, "resetkeys"];
    let command: Vec<&str> = user.into_iter().chain(rights.split(' ')).collect();
    assert_eq!(redis.ask(&command).await, "OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_breaking_change_is_reported_on_redis_with_only_the_filters_permissions() {
    let redis = Redis::start().await;
    set_rights(&redis, FILTER_RIGHTS).await;
    let shop =
        assert_a_breaking_change_is_reported(&format!("redis://shop@{}", redis.addr())).await;

    let note = redis.command("HGET idem:run-configurations note").await;
    assert!(note.contains("x-account-id") && !note.contains(SECRET));
    // Records live for 24 hours by default.
    let seconds = redis.ask(&["TTL", "idem:run-configurations"]).await;
    let hours = seconds.parse::<u64>().unwrap() / 3600;
    assert_eq!(
        hours, 24,
        "the note should live about as long as the records"
    );

    // `list` needs more rights than the filter.
    set_rights(&redis, "+@all ~idem:*").await;
    assert_lists_one_record(&shop);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_breaking_change_is_reported_on_postgres_with_a_role_that_may_create_nothing() {
    let postgres = Postgres::start();
    postgres.sql(idempotency_sql_store::POSTGRES_SCHEMA);
    postgres.sql(
        "CREATE USER shop; GRANT USAGE ON SCHEMA idempotency_v1 TO shop;
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA idempotency_v1 TO shop",
    );
    let store = format!("postgres://shop@{}/postgres", postgres.addr());
    let shop = assert_a_breaking_change_is_reported(&store).await;
    assert_lists_one_record(&shop);

    // A role that can't write the note still reads it, and gets both warnings.
    postgres.sql("REVOKE INSERT, UPDATE ON idempotency_v1.records FROM shop");
    shop.write(&json!({ "namespace": "new" }), &json!({ "format": "hash" }));
    let said = warnings_at_stop(shop.start_accepting(&["changed-namespace"]).await).await;
    assert!(
        said.contains(NOT_NOTED) && said.contains("another namespace"),
        "{said}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_cluster_the_note_follows_a_reload_and_outlasts_a_kill_and_its_prefix() {
    let cluster = RedisCluster::start(&[]).await;
    let shop = Service::new(&format!("redis://{}", cluster.addrs()[0])).await;
    let prefix = json!({ "key_prefix": "shop:" });

    // The rule starts in shadow mode, and a reload enforces it. `run` is then killed, so only the
    // reload can have written the enforced rule into the note.
    shop.write(&json!({ "mode": "shadow" }), &prefix);
    let mut running = Running::from_command(shop.command()).await;
    shop.write(&json!({}), &prefix);
    running.wait_output("reloaded").await;
    assert!(running.ask(&new_payment("/pay").1).await.ran());
    running.signal(libc::SIGKILL);
    assert_eq!(running.exit_code().await, None);

    // The next start changes two things, and is warned of each.
    let fingerprint = json!({ "fingerprint": { "headers": ["x-a"] } });
    shop.write(&fingerprint, &json!({ "key_prefix": "moved:" }));
    let running = shop
        .start_accepting(&["changed-store", "changed-fingerprint"])
        .await;

    let said = warnings_at_stop(running).await;
    for effect in [
        "another store.redis.key_prefix would lose the records",
        "retries of earlier requests get 422",
    ] {
        assert_eq!(said.matches(effect).count(), 1, "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_warnings_are_grouped_in_the_text_and_not_in_json() {
    let shop = Service::new("records.db").await;
    let running = shop.start(&json!({})).await;
    assert!(running.ask(&new_payment("/pay").1).await.ran());
    assert_eq!(warnings_at_stop(running).await, "");

    // Five rules with another fingerprint take requests from the earlier one.
    let file = shop.folder.path().join("idempotency.yaml");
    let mut config: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    for number in 0..5 {
        let rule = json!({
            "name": format!("part-{number}"),
            "match": { "path": { "prefix": format!("/{number}") } },
            "fingerprint": { "headers": ["x-a"] },
        });
        config["rules"].as_array_mut().unwrap().insert(number, rule);
    }
    shop.folder.put("idempotency.yaml", &config.to_string());

    let mut as_text = command(&["run", "--allow", "changed-fingerprint"]);
    shop.prepare(&mut as_text);
    let running = Running::spawn(as_text).await;
    running
        .wait_output("the same applies to 4 more places, such as rule part-1")
        .await;
    let said = warnings_at_stop(running).await;
    assert_eq!(said.matches("another fingerprint").count(), 1, "{said}");

    let said = warnings_at_stop(Running::from_command(shop.command()).await).await;
    assert_eq!(said.matches("another fingerprint").count(), 5, "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_refuses_the_note_only_causes_a_warning() {
    let redis = Redis::start().await;
    // The user may access only keys that end in a hexadecimal digit: the records, but not the note.
    set_rights(&redis, "+@all ~idem:*[0-9a-f]").await;
    let shop = Service::new(&format!("redis://shop@{}", redis.addr())).await;

    let running = shop.start(&json!({})).await;
    let (key, payment) = new_payment("/pay");
    let first = running.ask(&payment).await;
    assert!(first.ran() && running.ask(&payment).await.replays(&first));
    assert_eq!(shop.service.executions_of(&key), 1);
    assert_eq!(
        warnings_at_stop(running).await.matches(NOT_NOTED).count(),
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_that_was_off_at_the_start_is_compared_when_a_reload_enforces_it() {
    let shop = Service::new("records.db").await;
    let running = shop.start(&json!({})).await;
    assert!(running.ask(&new_payment("/pay").1).await.ran());
    assert_eq!(warnings_at_stop(running).await, "");

    // The second start has the rule off. A reload enforces it with another namespace than that of
    // the first start, whose record is still there.
    let running = shop.start(&json!({ "mode": "off" })).await;
    running.wait_output("no longer enforced").await;
    shop.write(&json!({ "namespace": "new" }), &json!({ "format": "hash" }));
    running.wait_output("reload_failed").await;
    assert!(running.output().contains("another namespace"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_cannot_enforce_a_scope_that_a_start_would_refuse() {
    let shop = Service::new("records.db").await;
    let running = shop.start(&json!({})).await;
    assert!(running.ask(&new_payment("/pay").1).await.ran());
    assert_eq!(warnings_at_stop(running).await, "");

    let running = shop.start(&json!({ "mode": "off" })).await;
    shop.write(&json!({ "scope": "shared" }), &json!({ "format": "hash" }));
    running.wait_output("reload_failed").await;
    assert!(running.output().contains("[changed-scope]"));
}
