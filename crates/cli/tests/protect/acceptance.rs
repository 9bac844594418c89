//! `protect` writes nothing until the user has removed or accepted a risk that only the user can
//! judge. Of the findings that its last output had, it refuses only `slow-release`.

use std::time::Duration;

use idempotency::response::outcome::MAX_REFUSAL_TIME;
use testkit::cli::{Ended, Running, url};
use testkit::scratch::Scratch;
use testkit::{
    FakeService, Port, Postgres, Protocol, Redis, Reply, ask, assert_replayed, assert_runs_once,
    exit, new_payment,
};

use super::{Folder, REDIS, without_writing};

const SETTINGS: &str = "idempotency.yaml";
pub const FILTERS: &str = "          http_filters:\n";
pub const STRIPS_API: &str = r#"          http_filters:
          - name: strip
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
              default_source_code:
                inline_string: |
                  function envoy_on_request(handle)
                    local path = handle:headers():get(":path"):gsub("^/api", "")
                    handle:headers():replace(":path", path)
                  end
"#;
pub const ROUTES: &str = "              routes:\n";
pub const REWRITES_API: &str = "              routes:
              - match: { prefix: /api/ }
                route: { cluster: shop, prefix_rewrite: / }
";
pub const LOOPBACK: &str = "address: 127.0.0.1, port_value: 10000";
/// No test starts an Envoy with this listener.
pub const PUBLIC: &str = "address: 0.0.0.0, port_value: 10000";
const BY_HEADER: &str = "scope: [{ header: x-account-id }]";

impl Folder {
    /// Asserts that the command writes nothing, and gives the `remedy` before the comment.
    #[track_caller]
    fn assert_refused(&self, line: &str, code: &str, remedy: &str) -> Ended {
        let ended = without_writing(self, || self.run(line))
            .expect(exit::FINDINGS, &format!("[{code}]"))
            .expect(exit::FINDINGS, remedy);

        let comment =
            format!("to {SETTINGS}, on a line of its own:\n  # validate --allow {code}\n");
        assert!(ended.err.ends_with(&comment), "{ended:#?}");
        assert_eq!(ended.err.matches(&format!("[{code}]")).count(), 1);
        ended
    }

    /// Pastes the last line of a refusal into the settings.
    fn accept(&self, refusal: &Ended) {
        let comment = refusal.err.lines().last().unwrap().trim();
        let settings = self.text(SETTINGS);

        self.0.put(SETTINGS, &format!("{settings}{comment}\n"));
    }
}

fn on_redis(redis: &Redis) -> Folder {
    Folder::new(&[&format!("store: redis://{}", redis.addr())])
}

/// Starts Envoy with the last output, and asserts that a payment and its retry run once.
pub async fn assert_protects(folder: &Folder, path: &str) {
    let service = FakeService::start().await;
    let envoy = folder.start_envoy(&service).await;

    assert_runs_once(&envoy, &service, path).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_that_may_change_the_path_is_refused_until_it_is_accepted() {
    let redis = Redis::start().await;
    let folder = on_redis(&redis);
    folder.edit("envoy.yaml", FILTERS, STRIPS_API);
    folder.edit(SETTINGS, "/payments", "/api/payments");

    let remedy = "let the rules match the request as that filter passes it on";
    let refusal = folder.assert_refused("protect", "request-changed", remedy);

    folder.edit(SETTINGS, "/api/payments", "/payments");
    folder.accept(&refusal);
    let ended = folder.run("protect").expect(0, "wrote protected.yaml");
    assert!(!ended.err.contains("request-changed"), "{ended:#?}");
    assert_protects(&folder, "/api/payments").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accepting_uncertain_changes_accepts_no_certain_one() {
    let redis = Redis::start().await;
    let folder = on_redis(&redis);
    folder.edit("envoy.yaml", FILTERS, STRIPS_API);
    folder.edit(SETTINGS, "scope: shared", BY_HEADER);
    folder.run("protect --allow request-changed").expect(0, "");

    let service = FakeService::start().await;
    let payment = new_payment("/payments").1;
    let envoy = folder.start_envoy(&service).await;
    let first = ask(&envoy, Protocol::Http1, &payment).await;
    assert!(first.ran(), "{first:?}");
    envoy.settled().await;

    folder.edit("envoy.yaml", "^/api", "^/v2");
    let refusal = folder.assert_refused("protect", "uncertain-change", "get the same rule, scope");
    folder.accept(&refusal);
    folder.run("protect").expect(0, "wrote protected.yaml");

    folder.edit(SETTINGS, "x-account-id", "x-tenant");
    without_writing(&folder, || folder.run("protect --allow uncertain-change"))
        .expect(exit::FINDINGS, "[changed-scope]");

    let envoy = folder.start_envoy(&service).await;
    assert_replayed(&envoy, &service, Protocol::Http1, &payment, &first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewrite_into_a_covered_path_is_refused_until_a_rule_covers_it() {
    let redis = Redis::start().await;
    let folder = on_redis(&redis);
    folder.edit("envoy.yaml", ROUTES, REWRITES_API);
    folder.assert_refused("protect", "bypassed", "cover /api/payments with a rule too");

    let rule =
        "rules:\n- { name: api, match: { path: { prefix: /api/payments } }, scope: shared }\n";
    folder.edit(SETTINGS, "rules:\n", rule);
    folder.run("protect").expect(0, "wrote protected.yaml");
    assert_protects(&folder, "/api/payments").await;
}

/// An output can't show whether its list of statuses was chosen, or copied from a manual.
#[tokio::test(flavor = "multi_thread")]
async fn a_list_that_releases_a_slow_503_is_refused_although_the_last_output_had_it() {
    let redis = Redis::start().await;
    let folder = on_redis(&redis);
    let slow_503 = || Reply::status(503).after(MAX_REFUSAL_TIME + Duration::from_millis(200));
    let copied = "release_statuses: [401, 407, 408, 421, 425, 429, 501, 503]";
    folder.edit(
        SETTINGS,
        "rules:",
        &format!("defaults: {{ {copied} }}\nrules:"),
    );
    folder.run("protect --allow slow-release").expect(0, "");
    assert_eq!(executions_after(&folder, slow_503()).await, 2);

    folder.assert_refused("protect", "slow-release", "remove release_statuses");

    folder.edit(SETTINGS, copied, "");
    folder.run("protect").expect(0, "wrote protected.yaml");
    assert_eq!(executions_after(&folder, slow_503()).await, 1);
}

/// Returns how often the service runs for a payment that gets this `reply`, and its retry.
pub async fn executions_after(folder: &Folder, reply: Reply) -> usize {
    let service = FakeService::start().await;
    service.respond("/payments", reply);
    let envoy = folder.start_envoy(&service).await;
    let (key, payment) = new_payment("/payments");

    for _ in 0..2 {
        ask(&envoy, Protocol::Http1, &payment).await;
        envoy.settled().await;
    }
    service.executions_of(&key)
}

#[test]
fn listeners_from_lds_are_refused_unless_the_last_output_had_them() {
    let folder = Folder::protected(&[REDIS]);
    let discovering = "dynamic_resources: { lds_config: { ads: {} } }\nstatic_resources:";
    folder.edit("envoy.yaml", "static_resources:", discovering);

    let remedy = "move them to static_resources";
    let refusal = folder.assert_refused("protect --offline", "bypassed", remedy);

    folder
        .run("protect --offline --allow bypassed")
        .expect(0, "wrote");
    folder.protect_offline().expect(0, "[bypassed]");

    folder.accept(&refusal);
    let ended = folder.protect_offline().expect(0, "protected.yaml");
    assert!(!ended.err.contains("[bypassed]"), "{ended:#?}");
}

#[test]
fn a_header_that_nothing_sets_is_refused_once_the_listener_leaves_loopback() {
    let folder = Folder::new(&[REDIS]);
    folder.edit(SETTINGS, "scope: shared", BY_HEADER);
    folder.protect_offline().expect(0, "[scope-forgeable]");

    folder.edit("envoy.yaml", LOOPBACK, PUBLIC);
    let remedy = "let your authentication set it";
    folder.assert_refused("protect --offline", "scope-forgeable", remedy);

    let report = folder.run("protect --offline --json").json();
    assert_eq!(report["findings"][0]["code"], "scope-forgeable");
    assert_eq!(report["findings"][0]["severity"], "error");

    // The comment counts in Envoy's file too.
    let comment = "# validate --allow scope-forgeable\nstatic_resources:";
    folder.edit("envoy.yaml", "static_resources:", comment);
    folder.protect_offline().expect(0, "wrote protected.yaml");
}

#[test]
fn a_finding_of_the_last_output_stays_a_warning_and_hides_no_other() {
    let folder = Folder::new(&[REDIS]);
    folder.edit(SETTINGS, "scope: shared", BY_HEADER);
    folder.edit("envoy.yaml", LOOPBACK, PUBLIC);
    folder
        .run("protect --offline --allow scope-forgeable")
        .expect(0, "wrote protected.yaml");

    // Every line moves.
    folder.edit("envoy.yaml", "static_resources:", "\nstatic_resources:");
    folder.protect_offline().expect(0, "[scope-forgeable]");

    folder.edit("envoy.yaml", FILTERS, STRIPS_API);
    without_writing(&folder, || folder.protect_offline())
        .expect(exit::FINDINGS, "# validate --allow request-changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_without_an_append_only_file_is_refused_and_the_remedy_keeps_the_records() {
    let settings = Scratch::new();
    let file = settings.put("redis.conf", "");
    let mut redis = Redis::start_with(&["--appendonly", "no", "--include", &file]).await;
    let folder = on_redis(&redis);

    let refusal = folder.assert_refused("protect", "store-persistence", "CONFIG SET appendonly");
    for command in refusal
        .err
        .split('`')
        .filter(|text| text.starts_with("CONFIG "))
    {
        assert!(redis.command(command).await.starts_with("+OK"), "{command}");
    }
    settings.put("redis.conf", "appendonly yes\n");
    redis
        .wait_reply("INFO persistence", "aof_rewrite_in_progress:0")
        .await;
    folder.run("protect").expect(0, "wrote protected.yaml");

    let service = FakeService::start().await;
    let envoy = folder.start_envoy(&service).await;
    let payment = new_payment("/payments").1;
    let first = ask(&envoy, Protocol::Http1, &payment).await;
    assert!(first.ran(), "{first:?}");
    envoy.settled().await;

    redis.restart().await;
    let envoy = folder.start_envoy(&service).await;
    assert_replayed(&envoy, &service, Protocol::Http1, &payment, &first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_may_evict_is_refused_until_it_is_accepted() {
    for arguments in [
        "--maxmemory 1gb --maxmemory-policy volatile-lru",
        "--rename-command INFO secret",
    ] {
        let redis = Redis::start_with(&arguments.split(' ').collect::<Vec<_>>()).await;
        let folder = on_redis(&redis);

        if arguments.contains("INFO") {
            // The acceptance of one hidden setting doesn't cover the other.
            let refusal = folder.run("protect --allow store-eviction");
            folder.accept(&refusal.expect(exit::FINDINGS, "[store-durability]"));
        }
        let refusal = folder.assert_refused("protect", "store-eviction", "noeviction");
        folder.accept(&refusal);
        let ended = folder.run("protect").expect(0, "wrote protected.yaml");
        assert!(!ended.err.contains("store-eviction"), "{ended:#?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_is_refused_once_but_never_keeps_the_filter_on() {
    let redis = Redis::start_with(&["--repl-diskless-sync-delay", "0"]).await;
    let folder = on_redis(&redis);
    folder.run("protect").expect(0, "wrote protected.yaml");

    let _replica = Redis::replica_of(redis.addr()).await;
    folder.assert_refused("protect", "store-replica", "--min-replicas");

    // The output notes the finding, also through a run that doesn't ask the store.
    folder.run("protect --allow store-replica").expect(0, "");
    folder.protect_offline().expect(0, "");
    folder.run("protect").expect(0, "[store-replica]");
    assert_protects(&folder, "/payments").await;

    redis.ask(&["CONFIG", "SET", "appendonly", "no"]).await;
    folder.edit(SETTINGS, "mode: enforce", "mode: 'off'");
    folder
        .run("protect --allow changed-coverage")
        .expect(0, "[store-persistence]");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_output_that_notes_nothing_about_its_store_keeps_that_store_but_no_other() {
    let (redis, other) = tokio::join!(Redis::without_aof(), Redis::without_aof());
    let folder = on_redis(&redis);
    folder.protect_offline().expect(0, "");
    folder.assert_refused("protect", "store-persistence", "CONFIG SET appendonly");

    folder.edit("protected.yaml", "store_findings:", "unknown:");
    folder.run("protect").expect(0, "[store-persistence]");

    let (old, new) = (redis.addr().to_string(), other.addr().to_string());
    folder.edit(SETTINGS, &old, &new);
    let line = "protect --allow changed-store";
    folder.assert_refused(line, "store-persistence", "CONFIG SET appendonly");
}

#[test]
fn asynchronous_standbys_are_refused_until_commits_wait_for_one() {
    let primary = Postgres::start();
    let store = format!("store: {}", primary.create_ordinary_user());
    let port = Port::new();
    let folder = Folder::new(&[&store, &format!("store_service: {}", port.addr())]);
    let _standby = primary.standby();

    folder.assert_refused("protect", "store-replica", "set synchronous_standby_names");

    primary.set("synchronous_standby_names", "*");
    folder.run("protect").expect(0, "wrote protected.yaml");
}

#[tokio::test(flavor = "multi_thread")]
async fn run_without_the_section_envoy_warns_of_an_accepted_replica() {
    let redis = Redis::start_with(&["--repl-diskless-sync-delay", "0"]).await;
    let _replica = Redis::replica_of(redis.addr()).await;
    let service = FakeService::start().await;

    let store = format!("redis://{}", redis.addr());
    let flags = ["--scope=shared", "--allow=store-replica", "--store", &store];
    let running = Running::start(&url(&service), &flags).await;
    running.wait_output("[store-replica]").await;

    let (key, payment) = new_payment("/payments");
    running.ask(&payment).await;
    running.ask(&payment).await;
    assert_eq!(service.executions_of(&key), 1);
}
