//! The README's table "What a retry gets", row by row, on a real Envoy: behind `idempotency run`
//! with the file of `init` and each store, and after `envoy-snippet --into`.
//!
//! `SHORT_TIMES` are three rules that shorten the table's minutes to seconds.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

use std::net::TcpStream;

use tempfile::TempDir;
use testkit::cli::{Running, command};
use testkit::merge::parse_yaml;
use testkit::process::run;
use testkit::scratch::Scratch;
use testkit::table::{SHORT_TIMES, Table};
use testkit::{
    Envoy, FakeService, Port, Redis, Wasm, envoy, eventually, move_cluster, new_payment,
};

/// A user's bootstrap with the routes `/search` and `/`, which both retry a 5xx twice.
const RETRYING_SHOP: &str = include_str!("configuration/into/shops/retrying.yaml");

#[tokio::test(flavor = "multi_thread")]
async fn the_table_holds_on_shared_data_until_a_restart() {
    // Without a `store`, the records are in Envoy's memory.
    let (mut fixture, table, fake_service) = RunFixture::open("").await;
    table.assert_rows_without_a_crash(&fake_service).await;

    let (key, request) = new_payment("/pay");
    assert!(table.ask(&request).await.ran());
    fixture.crash().await;
    // The crash loses the record, so the payment runs again. The README names this limit.
    assert!(table.ask(&request).await.ran());
    assert_eq!(fake_service.executions_of(&key), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_table_holds_on_redis() {
    let redis = Redis::start().await;
    let (mut fixture, table, fake_service) =
        RunFixture::open(&format!("store: redis://{}", redis.addr())).await;
    table.assert_rows_without_a_crash(&fake_service).await;
    table
        .assert_crash_runs_nothing_again(&fake_service, async || fixture.crash().await)
        .await;

    assert_a_payment_runs_only_after_redis_resumes(&redis, &table, &fake_service).await;
}

async fn assert_a_payment_runs_only_after_redis_resumes(
    redis: &Redis,
    table: &Table,
    fake_service: &FakeService,
) {
    let (key, request) = new_payment("/pay");
    redis.pause();
    assert_eq!(
        (
            table.ask(&request).await.status,
            fake_service.executions_of(&key)
        ),
        (503, 0)
    );

    redis.resume();
    // The retry may be refused at first, while the filter recovers from the pause.
    assert!(table.ask_while(&request, &[409, 503]).await.ran());
    assert_eq!(fake_service.executions_of(&key), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_table_holds_on_sqlite() {
    let (mut fixture, table, fake_service) = RunFixture::open("store: records.db").await;
    table.assert_rows_without_a_crash(&fake_service).await;
    table
        .assert_crash_runs_nothing_again(&fake_service, async || fixture.crash().await)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_table_holds_in_a_users_own_envoy() {
    let service = Port::new();
    let defaults = "{ scope: [{ header: x-account-id }], execution: detached, in_flight: wait, wait_timeout: 30s }";
    let rules = format!(
        "defaults: {defaults}\nrules:\n- {}\n- {{ name: all }}\n",
        SHORT_TIMES.join("\n- ")
    );
    let scratch =
        Scratch::with_files(&[("idempotency.yaml", &rules), ("envoy.yaml", RETRYING_SHOP)]);

    let mut into = command(&[
        "envoy-snippet",
        "idempotency.yaml",
        "--into",
        "envoy.yaml",
        "--module",
    ]);
    let mut protected = parse_yaml(&run(into
        .arg(Wasm::Dist.path())
        .current_dir(scratch.path())));
    move_cluster(&mut protected, "shop", service.addr());
    let envoy = Envoy::shipped(protected).native(false).start().await;

    let table = Table::new(&[envoy.addr()]);
    let fake_service = table.start_service(service.addr()).await;
    table.assert_rows_without_a_crash(&fake_service).await;
}

/// `idempotency run`, in a folder with the `idempotency.yaml` that `init` has written.
struct RunFixture {
    running: Running,
    port: Port,
    folder: TempDir,
}

impl RunFixture {
    /// Starts the command and the service. `store` replaces the line `store:` of the file.
    async fn open(store: &str) -> (Self, Table, FakeService) {
        let (folder, port, service) = (tempfile::tempdir().unwrap(), Port::new(), Port::new());
        let mut init = command(&[
            "init",
            "--scope",
            "header:x-account-id",
            "--listen",
            &port.addr().to_string(),
        ]);
        run(init
            .args(["--upstream", &format!("http://{}", service.addr())])
            .current_dir(&folder));

        let file = folder.path().join("idempotency.yaml");
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains("store: \"records.db\""), "{text}");
        let rules = format!("rules:\n- {}\n", SHORT_TIMES.join("\n- "));
        std::fs::write(
            file,
            text.replace("store: \"records.db\"", store)
                .replace("rules:\n", &rules),
        )
        .unwrap();

        let fixture = Self {
            running: start(&folder).await,
            port,
            folder,
        };
        let table = Table::new(&[fixture.port.addr()]);
        let fake_service = table.start_service(service.addr()).await;
        (fixture, table, fake_service)
    }

    /// Kills the command, waits until its Envoy has ended too, and starts it again.
    async fn crash(&mut self) {
        self.running.process.kill();
        eventually("Envoy ends", async || {
            TcpStream::connect(self.port.addr()).is_err()
        })
        .await;
        self.running = start(&self.folder).await;
    }
}

async fn start(folder: &TempDir) -> Running {
    let mut command = command(&["run", "--json"]);
    command
        .current_dir(folder)
        .env_clear()
        .env("ENVOY_PATH", envoy::binary());
    Running::from_command(command).await
}
