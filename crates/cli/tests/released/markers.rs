//! What 0.12.0 was the first to store: the marker, a file which says that an address has had a store.
//!
//! Each test restores a release's marker without its store. Today's `run` must take that store for
//! lost, because retries would run again on an empty one.

use sha2::{Digest as _, Sha256};
use testkit::cli::database::ACCEPT_LOSS;
use testkit::cli::{Running, url};
use testkit::*;

use crate::build::{Build, VERSIONS};
use crate::fixture::{Facts, SINCE_0_12_0, fixture};
use crate::folder::Folder;
use crate::serving;

/// A marker's name is this, and the first digits of the SHA-256 of its store's address.
const PREFIX: &str = ".idempotency-store-";
const DIGITS: usize = 16;
/// Where `run` keeps its state, if `XDG_STATE_HOME` is the test's folder.
const STATE_FOLDER: &str = "idempotency";
const KEY: &str = "order-1";

/// A `run` that has a folder and a service of its own.
struct Setup {
    folder: Folder,
    service: FakeService,
    flags: String,
}

impl Setup {
    async fn new(flags: &str) -> Self {
        let (mut folder, service) = (Folder::new(), FakeService::start().await);
        folder.add_port("$SERVICE_PORT", service.addr().port());

        Self {
            folder,
            service,
            flags: flags.to_owned(),
        }
    }

    async fn with_settings(store: &str) -> Self {
        let setup = Self::new(&format!("--config plugin.json --store {store}")).await;
        let settings = r#"{"rules": [{"name": "pay", "scope": [{"header": "x-account-id"}]}]}"#;

        setup.folder.scratch.put("plugin.json", settings);
        setup
    }

    /// Lets the marker's name follow an address that differs in each test.
    fn name_marker_after(&mut self, address: &str) {
        let digest = hex::encode(Sha256::digest(address));
        self.folder
            .add_placeholder("$DIGEST_OF_ADDRESS", &digest[..DIGITS]);
    }

    async fn start(&self, build: Build) -> Running {
        let line = format!(
            "run --upstream {} --listen 127.0.0.1:0 {}",
            url(&self.service),
            self.flags
        );
        let mut command = serving::with_json(build, self.folder.path(), &line);
        command.env(process::STATE_HOME, self.folder.path());

        Running::spawn(command).await
    }

    /// Pays once, and saves the marker that this leaves in `subfolder`.
    async fn record(&self, build: Build, subfolder: &str) -> String {
        let mut run = self.start(build).await;
        assert!(run.ask(&payment()).await.ran());
        serving::stop(&mut run.process, "run", &mut Facts::new()).await;

        self.folder.save(&self.folder.files_in(subfolder, PREFIX))
    }

    /// Asserts that a payment doesn't run until the restored marker is removed.
    async fn assert_store_is_lost(&self, markers: &str) {
        let [marker] = &self.folder.restore(markers)[..] else {
            panic!("not one marker: {markers}")
        };

        let run = self.start(Build::Today).await;
        run.wait_output(ACCEPT_LOSS).await;
        assert_eq!(run.ask(&payment()).await.status, 503);
        assert_eq!(self.service.executions_of(KEY), 0);

        std::fs::remove_file(marker).unwrap();
        eventually("a new store takes the payment", async || {
            run.ask(&payment()).await.status != 503
        })
        .await;
        assert_eq!(self.service.executions_of(KEY), 1);
    }
}

fn payment() -> Request {
    Request::post("/pay").key(KEY).body("amount=1")
}

/// This marker's name has only the file's relative path, so it is the same in every folder.
#[tokio::test(flavor = "multi_thread")]
async fn the_released_marker_beside_the_settings_refuses_a_lost_file() {
    let new_setup = async || Setup::with_settings("records.db").await;
    let record = async |build| new_setup().await.record(build, "").await;

    for version in &VERSIONS[SINCE_0_12_0] {
        let markers = fixture(version, "marker-beside-settings", record).await;
        new_setup().await.assert_store_is_lost(&markers).await;
    }
}

/// It also shows that today's `run` chooses the same file for an upstream as the release.
#[tokio::test(flavor = "multi_thread")]
async fn the_released_marker_in_the_state_folder_refuses_a_lost_default_file() {
    let new_setup = async || {
        let mut setup = Setup::new("--scope header:x-account-id").await;
        let name = format!("records_127.0.0.1_{}.db", setup.service.addr().port());
        let file = setup.folder.path().join(STATE_FOLDER).join(name);

        setup.name_marker_after(file.to_str().unwrap());
        setup
    };
    let record = async |build| new_setup().await.record(build, STATE_FOLDER).await;

    for version in &VERSIONS[SINCE_0_12_0] {
        let markers = fixture(version, "marker-in-state-folder", record).await;
        new_setup().await.assert_store_is_lost(&markers).await;
    }
}

mod postgres {
    use super::*;

    async fn setup_on(server: &Postgres) -> Setup {
        let mut setup = Setup::with_settings(&server.url()).await;
        let port = server.addr().port();

        setup.folder.add_port("$POSTGRES_PORT", port);
        setup.name_marker_after(&format!("postgres://127.0.0.1:{port}/postgres"));
        setup
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_released_marker_refuses_a_lost_table() {
        let record = async |build| {
            let server = Postgres::start();
            setup_on(&server).await.record(build, "").await
        };

        for version in &VERSIONS[SINCE_0_12_0] {
            let markers = fixture(version, "marker-of-table", record).await;
            let server = Postgres::start();
            setup_on(&server).await.assert_store_is_lost(&markers).await;
        }
    }
}
