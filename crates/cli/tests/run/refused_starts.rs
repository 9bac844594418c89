//! A start gives Envoy no change that lets retries run again, and no Redis that can lose records, until
//! the user accepts them.

use std::process::Command;

use testkit::cli::{Cli, Running, command, run_in, url};
use testkit::envoy::binary;
use testkit::process::STATE_HOME;
use testkit::scratch::Scratch;
use testkit::{FakeService, Postgres, Process, Redis, Request};

const REFUSED: Option<i32> = Some(4);
const BY_ACCOUNT: &str = "--scope header:x-account-id";
const BY_TENANT: &str = "--scope header:x-tenant";
const CHANGE: &str = "x-tenant in place of x-account-id";

/// A service, and the folder that has its gateway's settings and state.
pub(super) struct Gateway {
    pub service: FakeService,
    pub folder: Scratch,
}

impl Gateway {
    pub async fn new() -> Self {
        Self {
            service: FakeService::start().await,
            folder: Scratch::new(),
        }
    }

    pub fn command(&self, flags: &str) -> Command {
        let upstream = url(&self.service);
        let mut command = command(&["run", "--json", "--listen", "127.0.0.1:0"]);
        command
            .args(["--upstream", &upstream])
            .args(flags.split_whitespace())
            .current_dir(self.folder.path())
            .env("ENVOY_PATH", binary())
            .env(STATE_HOME, self.folder.path().join("state"));
        command
    }

    pub async fn start(&self, flags: &str) -> Running {
        Running::from_command(self.command(flags)).await
    }

    /// Returns the message of a start that must be refused.
    pub async fn refusal(&self, flags: &str) -> String {
        self.refusal_of(self.command(flags)).await
    }

    pub async fn refusal_of(&self, command: Command) -> String {
        let mut run = Process::start(command, self.folder.put("run.log", ""));
        assert_eq!(run.exit_code().await, REFUSED, "{}", run.output());
        run.output()
    }

    /// Starts with `flags`, which Envoy must not get. Returns the warning, once the payment `key` has
    /// been replayed under the earlier settings.
    async fn fallback(&self, flags: &str, key: &str) -> String {
        let running = self.start(flags).await;
        running
            .wait_output("the settings that were enforced last")
            .await;
        assert!(running.ask(&payment(key)).await.is_replay());
        assert_eq!(self.service.executions_of(key), 1);

        let said = running.output();
        stop(running).await;
        said
    }

    pub fn init(&self, options: &str) -> testkit::cli::Ended {
        let line = format!(
            "init --upstream {} {BY_ACCOUNT} {options}",
            url(&self.service)
        );
        Cli::new(&Vec::from_iter(line.split_whitespace()))
            .current_dir(self.folder.path())
            .env(STATE_HOME, self.folder.path().join("state"))
            .run()
    }
}

pub(super) fn payment(key: &str) -> Request {
    Request::post("/payments")
        .key(key)
        .header("x-tenant", "north")
        .body("amount=1")
}

pub(super) async fn stop(mut running: Running) {
    running.signal(libc::SIGTERM);
    assert_eq!(running.exit_code().await, Some(0), "{}", running.output());
}

async fn assert_a_changed_scope_is_refused_until_accepted(store: &str) {
    let gateway = Gateway::new().await;
    let (old, new) = (
        format!("{BY_ACCOUNT} {store}"),
        format!("{BY_TENANT} {store}"),
    );

    let running = gateway.start(&old).await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    // A refusal leaves no trace that would let the next start pass.
    for _ in 0..2 {
        let said = gateway.fallback(&new, "first").await;
        assert_eq!(said.matches(CHANGE).count(), 1, "{said}");
        assert!(!said.contains("namespace"), "{said}");
        assert!(said.contains("--allow changed-scope"), "{said}");
    }
    let running = gateway.start(&old).await;
    assert!(running.ask(&payment("first")).await.is_replay());
    assert_eq!(gateway.service.executions_of("first"), 1);
    stop(running).await;

    // The acceptance lasts although no payment has followed it.
    stop(gateway.start(&format!("{new} --allow changed-scope")).await).await;
    let running = gateway.start(&new).await;
    assert!(running.ask(&payment("second")).await.ran());
    running.wait_output(CHANGE).await;
    let said = running.output();
    assert!(
        !said.contains("slip") && said.matches(CHANGE).count() == 1,
        "{said}"
    );
    stop(running).await;

    // It covers neither a further change nor the way back.
    gateway
        .fallback(&format!("--scope shared {store}"), "second")
        .await;
    gateway.fallback(&old, "second").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_scope_is_refused_on_sqlite() {
    assert_a_changed_scope_is_refused_until_accepted("--store records.db").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_scope_is_refused_on_redis() {
    let redis = Redis::start().await;
    let store = format!("--store redis://{}", redis.addr());
    assert_a_changed_scope_is_refused_until_accepted(&store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_scope_is_refused_on_postgres() {
    let postgres = Postgres::start();
    assert_a_changed_scope_is_refused_until_accepted(&format!("--store {}", postgres.url())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_narrower_path_in_the_flags_keeps_the_earlier_rule() {
    let gateway = Gateway::new().await;
    let running = gateway.start(BY_ACCOUNT).await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    let said = gateway
        .fallback(&format!("{BY_ACCOUNT} --path /refunds"), "first")
        .await;
    assert!(said.contains("--allow changed-coverage"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_that_hides_records_waits_for_protect_but_the_off_switch_does_not() {
    let gateway = Gateway::new().await;
    let write = |setting: &str| {
        let rule = format!("{{ name: pay, scope: [{{ header: x-account-id }}], {setting} }}");
        let settings = format!("run: {{ store: records.db }}\nrules: [{rule}]");
        gateway.folder.put("idempotency.yaml", &settings);
    };
    write("mode: enforce");
    let running = gateway.start("").await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;

    for edit in [
        "namespace: other",
        "header: x-key",
        "match: { path: { prefix: /refunds } }",
    ] {
        write(edit);
        gateway.fallback("", "first").await;
    }

    write("mode: 'off'");
    let running = gateway.start("").await;
    assert!(running.ask(&payment("unprotected")).await.ran());
    assert!(running.ask(&payment("unprotected")).await.ran());
    stop(running).await;

    // The comparison is with the settings that were enforced, and not with those that were off.
    write("namespace: other");
    let running = gateway.start("").await;
    run_in(gateway.folder.path(), &["protect"]).expect(1, "--allow changed-namespace");
    assert!(running.ask(&payment("first")).await.is_replay());
    assert_eq!(gateway.service.executions_of("first"), 1);

    let accept = ["protect", "--allow", "changed-namespace"];
    run_in(gateway.folder.path(), &accept).expect(0, "the change is live");
    assert!(running.ask(&payment("second")).await.ran());
    stop(running).await;

    let running = gateway.start("").await;
    assert!(running.ask(&payment("second")).await.is_replay());
    assert_eq!(gateway.service.executions_of("second"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_note_that_cannot_be_read_refuses_no_start() {
    let redis = Redis::start().await;
    redis
        .ask(&["HSET", "idem:run-configurations", "note", "?"])
        .await;
    let gateway = Gateway::new().await;

    let running = gateway
        .start(&format!("{BY_ACCOUNT} --store redis://{}", redis.addr()))
        .await;
    running.wait_output("can't be noted in the store").await;
    assert!(running.ask(&payment("first")).await.ran());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_whose_user_lacks_info_starts_after_the_refusals_advice() {
    let redis = Redis::start_with(&["--appendonly", "yes"]).await;
    redis.ask(&["ACL", "SETUSER", "default", "-info"]).await;
    let gateway = Gateway::new().await;
    let flags = format!("{BY_ACCOUNT} --store redis://{}", redis.addr());

    let said = gateway.refusal(&flags).await;
    assert!(said.contains("+info"), "{said}");

    redis.ask(&["ACL", "SETUSER", "default", "+info"]).await;
    let running = gateway.start(&flags).await;
    assert!(running.ask(&payment("first")).await.ran());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_can_lose_records_is_refused_at_every_start_until_accepted() {
    let forgetful = "--appendonly no --maxmemory 1gb --maxmemory-policy volatile-lru";
    let redis = Redis::start_with(&Vec::from_iter(forgetful.split(' '))).await;
    let gateway = Gateway::new().await;
    let flags = format!("{BY_ACCOUNT} --store redis://{}", redis.addr());

    let said = gateway.refusal(&flags).await;
    assert!(said.contains("--allow store-eviction"), "{said}");
    assert!(said.contains("--allow store-persistence"), "{said}");
    let one = format!("{flags} --allow store-eviction");
    assert!(!gateway.refusal(&one).await.contains("store-eviction"));
    assert_eq!(gateway.service.executions_of("first"), 0);

    let running = gateway
        .start(&format!("{one} --allow store-persistence"))
        .await;
    assert!(running.ask(&payment("first")).await.ran());
    stop(running).await;
    gateway.refusal(&flags).await;

    // The comments that the refusal names accept it for good.
    let gateway = Gateway::new().await;
    let settings = "rules: [{ name: pay, scope: [{ header: x-account-id }] }]";
    gateway.folder.put("idempotency.yaml", settings);
    let store = format!("--store redis://{} --same-application", redis.addr());
    let said = gateway.refusal(&store).await;
    let lines = Vec::from_iter(
        said.split('`')
            .filter(|text| text.starts_with("# validate")),
    );
    assert_eq!(lines.len(), 2, "{said}");
    // So do their copies from a page, or from the end of a sentence.
    let copies = [
        lines[0].replace(' ', "\u{a0}").replacen('\u{a0}', " ", 1),
        format!("{}.", lines[1].replacen(' ', "", 1)),
    ];
    gateway.folder.put(
        "idempotency.yaml",
        &format!("{}\n{settings}", copies.join("\n")),
    );

    let running = gateway.start(&store).await;
    assert!(running.ask(&payment("second")).await.ran());
    assert!(running.ask(&payment("second")).await.is_replay());
    assert_eq!(gateway.service.executions_of("second"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scope_that_any_peer_can_forge_is_refused_beyond_loopback() {
    let gateway = Gateway::new().await;
    // No start gets as far as to listen there.
    let flags = format!(
        "run --upstream {} {BY_ACCOUNT} --store records.db --listen 0.0.0.0:0",
        url(&gateway.service)
    );
    let mut public = command(&Vec::from_iter(flags.split(' ')));
    public
        .current_dir(gateway.folder.path())
        .env("ENVOY_PATH", binary());

    let said = gateway.refusal_of(public).await;
    assert!(
        said.contains("--trusted-proxy") && said.contains("--allow scope-forgeable"),
        "{said}"
    );
    assert!(gateway.service.requests().is_empty());
}

async fn assert_an_acceptance_outlasts_the_off_switch(store: &str) {
    let gateway = Gateway::new().await;
    let write = |header: &str, mode: &str| {
        let rule = format!("{{ name: pay, scope: [{{ header: {header} }}], mode: '{mode}' }}");
        let settings = format!("run: {{ store: '{store}' }}\nrules: [{rule}]");
        gateway.folder.put("idempotency.yaml", &settings);
    };
    let protect = |line: &str| run_in(gateway.folder.path(), &Vec::from_iter(line.split(' ')));
    write("x-account-id", "enforce");
    let running = gateway.start("").await;
    assert!(running.ask(&payment("first")).await.ran());

    write("x-tenant", "enforce");
    protect("protect --allow changed-scope").expect(0, "live");
    assert!(running.ask(&payment("second")).await.ran());
    for mode in ["off", "enforce"] {
        write("x-tenant", mode);
        protect("protect --allow changed-coverage").expect(0, "");
    }
    assert!(running.ask(&payment("second")).await.is_replay());
    stop(running).await;

    write("x-tenant", "shadow");
    stop(gateway.start("").await).await;
    write("x-other", "enforce");
    gateway.fallback("", "second").await;

    write("x-tenant", "shadow");
    stop(gateway.start("").await).await;
    write("x-tenant", "enforce");
    let running = gateway.start("").await;
    assert!(running.ask(&payment("second")).await.is_replay());
    assert!(!running.output().contains("enforced last"));
    assert_eq!(gateway.service.executions_of("second"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acceptance_outlasts_the_off_switch() {
    let redis = Redis::start().await;
    let url = redis.blocking().url();
    tokio::join!(
        assert_an_acceptance_outlasts_the_off_switch("records.db"),
        assert_an_acceptance_outlasts_the_off_switch(&url),
    );
}
