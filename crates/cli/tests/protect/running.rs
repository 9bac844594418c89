//! `protect` also compares with the running Envoy and store service, because the last output may
//! never have been deployed.

use testkit::cli::Ended;
use testkit::merge::parse_yaml;
use testkit::{
    Envoy, FakeService, Port, Postgres, Protocol, Redis, Request, Response, ask, assert_replayed,
    eventually, exit, new_payment,
};

use super::{Folder, REDIS, SHOP, without_writing};

const SETTINGS: &str = "idempotency.yaml";
const ONLY_THE_OUTPUT: &str = "compared only with the previous protected.yaml";

/// A folder whose output is deployed, and a payment that has run there.
struct Deployment {
    folder: Folder,
    admin: Port,
    service: FakeService,
    envoy: Envoy,
    payment: Request,
    response: Response,
    _redis: Redis,
}

impl Deployment {
    async fn start() -> Self {
        let redis = Redis::start().await;
        let admin = Port::new();
        let folder = folder_with_admin(&format!("store: redis://{}", redis.addr()), &admin);
        folder.run("protect").expect(0, "this is a first run");

        let service = FakeService::start().await;
        let envoy = folder.start_envoy_at(&admin, &service).await;
        let (_, payment) = new_payment("/payments");
        let response = ask(&envoy, Protocol::Http1, &payment).await;
        assert!(response.ran(), "{response:?}");
        envoy.settled().await;

        Self {
            folder,
            admin,
            service,
            envoy,
            payment,
            response,
            _redis: redis,
        }
    }

    fn set_mode(&self, from: &str, to: &str) {
        let [from, to] = [from, to].map(|mode| format!("mode: {mode}"));
        self.folder.edit(SETTINGS, &from, &to);
    }

    fn change_scope(&self) {
        self.folder
            .edit(SETTINGS, "scope: shared", "scope: [{ constant: shop }]");
    }

    /// Runs `protect`, restarts Envoy if it succeeds, and asserts that a retry doesn't run again.
    async fn deploy(mut self) -> Ended {
        let ended = self.folder.run("protect");
        if ended.code == 0 {
            drop(self.envoy);
            self.envoy = self.folder.start_envoy_at(&self.admin, &self.service).await;
        }

        let Self { envoy, service, .. } = &self;
        assert_replayed(
            envoy,
            service,
            Protocol::Http1,
            &self.payment,
            &self.response,
        )
        .await;
        ended
    }
}

fn folder_with_admin(store: &str, admin: &Port) -> Folder {
    Folder::new(&[store, &format!("admin: {}", admin.addr())])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_that_keeps_the_output_of_another_branch_hides_no_change() {
    let deployment = Deployment::start().await;

    // The other branch began in shadow mode, and has changed the scope there.
    let branch = Folder::new(&[]);
    deployment.change_scope();
    let merged_settings = deployment.folder.text(SETTINGS);
    branch.0.put(SETTINGS, &merged_settings);
    branch.edit(SETTINGS, "mode: enforce", "mode: shadow");
    branch.protect_offline().expect(0, "wrote protected.yaml");
    let output = branch.text("protected.yaml");
    deployment.folder.0.put("protected.yaml", &output);

    deployment
        .deploy()
        .await
        .expect(exit::FINDINGS, "compared with the Envoy that runs at")
        .expect(exit::FINDINGS, "[changed-scope]");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_that_was_never_deployed_hides_no_change() {
    let deployment = Deployment::start().await;
    deployment.set_mode("enforce", "shadow");
    let rollback = deployment.folder.run("protect --allow changed-coverage");
    rollback.expect(0, "wrote protected.yaml");

    deployment.set_mode("shadow", "enforce");
    deployment.change_scope();

    deployment
        .deploy()
        .await
        .expect(exit::FINDINGS, "[changed-scope]");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_harmless_change_gets_no_finding_and_the_address_to_drain() {
    let deployment = Deployment::start().await;
    let drain = format!(
        "idempotency drain http://{} --stop",
        deployment.admin.addr()
    );
    deployment
        .folder
        .edit("envoy.yaml", "prefix: /search", "prefix: /find");

    let ended = deployment.deploy().await.expect(0, &drain);

    for sign in ["[changed-", "[uncertain-change]"] {
        assert!(!ended.err.contains(sign), "{ended:?}");
    }
    assert!(!ended.err.contains(ONLY_THE_OUTPUT), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_run_says_whether_the_running_envoy_lacks_the_output() {
    const LACKS: &str = "doesn't have this configuration yet";
    let mut deployment = Deployment::start().await;

    for (file, old, new) in [
        ("envoy.yaml", "prefix: /search", "prefix: /find"),
        (
            SETTINGS,
            "mode: enforce",
            "mode: enforce\n  failed_ttl: 900h",
        ),
    ] {
        let unchanged = deployment.folder.run("protect").expect(0, "");
        assert!(!unchanged.out.contains(LACKS), "{unchanged:?}");

        deployment.folder.edit(file, old, new);
        for _ in 0..2 {
            let ended = deployment.folder.run("protect");
            ended.expect(0, LACKS).expect(0, "docker compose restart");
        }

        drop(deployment.envoy);
        let (admin, service) = (&deployment.admin, &deployment.service);
        deployment.envoy = deployment.folder.start_envoy_at(admin, service).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_service_that_still_serves_the_trial_database_keeps_the_rule_from_being_enforced() {
    let postgres = Postgres::start();
    let [trial, production] = ["trial", "production"].map(|name| postgres.create_database(name));
    let listen = Port::new();
    let folder = Folder::new(&[
        &format!("store: {trial}"),
        &format!("store_service: {}", listen.addr()),
    ]);
    folder.edit(SETTINGS, "mode: enforce", "mode: shadow");
    folder.run("protect").expect(0, "");
    let mut store_service = folder.serve_store().await;

    // Each run says to restart it, for as long as it serves the trial database.
    folder.edit(SETTINGS, &trial, &production);
    for _ in 0..2 {
        let ended = folder.run("protect");
        ended.expect(0, "\n  restart idempotency serve-store\n  envoy -c");
    }

    folder.edit(SETTINGS, "mode: shadow", "mode: enforce");
    let refused = without_writing(&folder, || folder.run("protect"))
        .expect(exit::FINDINGS, "serves a different store than envoy.store")
        .expect(exit::FINDINGS, "restart `idempotency run` or `serve-store`");
    assert!(!refused.err.contains(&trial), "{refused:?}");

    // Another address may be the same server, so the empty one needs the `rm` that the log gives.
    store_service.stop().await;
    for entry in std::fs::read_dir(folder.0.path()).unwrap().flatten() {
        if entry
            .file_name()
            .to_string_lossy()
            .starts_with(idempotency_sql_store::Marker::PREFIX)
        {
            std::fs::remove_file(entry.path()).unwrap();
        }
    }
    let mut store_service = folder.serve_store().await;
    folder.run("protect").expect(0, "wrote protected.yaml");
    let service = FakeService::start().await;
    let envoy = folder.start_envoy(&service).await;
    let (_, payment) = new_payment("/payments");
    let first = ask(&envoy, Protocol::Http1, &payment).await;
    assert!(first.ran(), "{first:?}");
    envoy.settled().await;

    // A later restart finds the payment's record.
    store_service.stop().await;
    let _store_service = folder.serve_store().await;
    let is_back = async || ask(&envoy, Protocol::Http1, &payment).await.status != 503;
    eventually("Envoy reaches the store service", is_back).await;
    assert_replayed(&envoy, &service, Protocol::Http1, &payment, &first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_envoy_of_another_environment_is_an_error_that_names_offline() {
    let staging = Deployment::start().await;
    let redis = Redis::start().await;
    let store = format!("store: redis://{}", redis.addr());
    let production = folder_with_admin(&store, &staging.admin);

    without_writing(&production, || production.run("protect"))
        .expect(exit::FINDINGS, "[changed-store]")
        .expect(exit::FINDINGS, "another environment's Envoy")
        .expect(exit::FINDINGS, "pass --offline");

    production
        .protect_offline()
        .expect(0, "wrote protected.yaml");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_envoy_without_the_filter_is_a_first_deployment() {
    let admin = Port::new();
    let _envoy = Envoy::shipped(parse_yaml(SHOP))
        .ports(0, admin.number())
        .start()
        .await;
    let folder = folder_with_admin("store: embedded", &admin);
    folder.run("protect").expect(0, "this is a first run");

    let ended = folder.run("protect").expect(0, "runs without the filter");

    for sign in ["[changed-", "[uncertain-change]"] {
        assert!(!ended.err.contains(sign), "{ended:?}");
    }
    assert!(!ended.err.contains(ONLY_THE_OUTPUT), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_of_the_running_configuration_is_printed_or_saved() {
    const SECRET: &str = "only-in-the-running-envoy";
    let admin = Port::new();
    let deployed = folder_with_admin("store: embedded", &admin);
    let scope = format!("scope: [{{ constant: {SECRET} }}]");
    deployed.edit(SETTINGS, "scope: shared", &scope);
    deployed.protect_offline().expect(0, "");
    let service = FakeService::start().await;
    let _envoy = deployed.start_envoy_at(&admin, &service).await;
    let folder = folder_with_admin("store: embedded", &admin);

    for command in ["protect", "protect --json"] {
        let ended = without_writing(&folder, || folder.run(command))
            .expect(exit::FINDINGS, "compared with the Envoy that runs at");

        assert!(!format!("{ended:?}").contains(SECRET), "{ended:?}");
    }
}

#[test]
fn one_line_says_that_only_the_last_output_was_compared() {
    let closed = Port::new();
    let with_admin = folder_with_admin("store: embedded", &closed);
    let without_admin = Folder::new(&["store: embedded"]);

    for (folder, command) in [
        (&with_admin, "protect"),
        (&with_admin, "protect --offline"),
        (&without_admin, "protect"),
    ] {
        folder.run(command).expect(0, "");

        let ended = folder.run(command).expect(0, "");
        assert_eq!(ended.err.matches(ONLY_THE_OUTPUT).count(), 1, "{ended:?}");
    }
}

#[test]
fn no_command_to_drain_is_advised_for_an_address_at_which_nothing_listens() {
    let closed = Port::new();
    let folder = folder_with_admin("store: embedded", &closed);
    folder.run("protect").expect(0, "");

    let ended = folder.run("protect").expect(0, "no Envoy answers at");
    assert!(!ended.out.contains("idempotency drain"), "{ended:?}");

    folder.protect_offline().expect(0, "idempotency drain");
}

#[tokio::test(flavor = "multi_thread")]
async fn shadow_passes_only_with_the_envoy_of_its_own_folder() {
    let redis = Redis::start().await;
    let store = format!("store: redis://{}", redis.addr());
    let admin = Port::new();
    let in_shadow_mode = |store: &str, scope: &str| {
        let folder = folder_with_admin(store, &admin);
        folder.edit(SETTINGS, "mode: enforce", "mode: shadow");
        folder.edit(SETTINGS, "scope: shared", &format!("scope: {scope}"));
        folder.protect_offline().expect(0, "");
        folder
    };

    let staging = in_shadow_mode(&store, "shared");
    let service = FakeService::start().await;
    let envoy = staging.start_envoy_at(&admin, &service).await;
    let (_, payment) = new_payment("/payments");
    assert!(ask(&envoy, Protocol::Http1, &payment).await.ran());
    let has_passed = async || staging.run("shadow").code == 0;
    eventually("staging passes", has_passed).await;

    for (production, difference) in [
        (in_shadow_mode(REDIS, "shared"), "different store"),
        (
            in_shadow_mode(&store, "[{ constant: a }]"),
            "different scope",
        ),
    ] {
        let ended = production.run("shadow").expect(exit::FINDINGS, difference);
        assert!(!ended.out.contains("PASS"), "{ended:?}");

        production.run("drain --dry-run").expect(0, "");
    }
}
