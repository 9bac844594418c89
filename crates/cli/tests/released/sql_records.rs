//! The SQLite file and the PostgreSQL database that a released `idempotency run` left give the same
//! responses, and the same output of the command. The configuration is the one that the release's
//! `init` wrote.
//!
//! The lower bounds on the number of compared facts catch an incomplete fixture.

use std::net::SocketAddr;
use std::path::Path;

use testkit::cli::Running;
use testkit::files::read;
use testkit::*;

use crate::build::Build;
use crate::fixture::{Facts, assert_kept, command, fixture_file};
use crate::records::{EXACT, request};
use crate::{dump, serving};

/// Each is the path and the key of a request, and says what its record holds. These requests end.
const ENDED: [&str; 5] = ["completed", "large", "status", "resolved", "released"];
/// `run` is killed during this request.
const ABANDONED: &str = "abandoned";
/// Each release has more facts than this about its records. A fixture with fewer is incomplete.
const TOO_FEW_FACTS: usize = 100;

/// A body that the store gets in several writes, and that can't be compressed.
fn large_body() -> Vec<u8> {
    Rng::new(1).bytes(70_000)
}

async fn send(addr: SocketAddr, request: &Request) -> Response {
    send_once(addr, Protocol::Http1, request).await.unwrap()
}

/// A folder with the configuration of the release.
struct LegacySetup {
    folder: tempfile::TempDir,
    store: String,
}

impl LegacySetup {
    async fn new(version: &'static str, store: &str) -> Self {
        let init = async |build| {
            let line = "init --upstream http://127.0.0.1:3000 --scope header:x-account-id \
                        --labels method,path,key,caller,error -";
            let output = command(build, Path::new("/"), line);

            assert_eq!(output.code, 0, "{line}");
            output.text.into_bytes()
        };
        let config = read(fixture_file(version, "idempotency.yaml", init).await);
        let folder = tempfile::tempdir().unwrap();
        let with_short_lease = config.replace("\ndefaults:\n", "\ndefaults:\n  lock_ttl: 4s\n");
        std::fs::write(folder.path().join("idempotency.yaml"), with_short_lease).unwrap();
        Self {
            folder,
            store: store.to_owned(),
        }
    }

    async fn run(&self, build: Build, service: &FakeService) -> (Running, SocketAddr) {
        // The service has another port than when the records were made.
        let confirmation = if matches!(build, Build::Today) {
            " --same-application"
        } else {
            ""
        };
        let line = format!(
            "run --upstream http://{} --listen 127.0.0.1:0 --store {}{confirmation}",
            service.addr(),
            self.store
        );
        let run = serving::start_run(build, self.folder.path(), &line).await;
        let address = run.addr;
        (run, address)
    }

    fn command(&self, build: Build, line: &str) -> crate::fixture::Output {
        let scope = if line.contains("--key ") {
            "--scope x-account-id=alice"
        } else {
            ""
        };
        command(
            build,
            self.folder.path(),
            &format!("{line} {scope} --json --store {}", self.store),
        )
    }

    /// Sends each request to a release, which is killed during the last one.
    async fn record(&self, build: Build) {
        let service = FakeService::start().await;
        service.respond(
            "/completed",
            Reply::status(201)
                .header("location", "/pay/7")
                .chunk("paid"),
        );
        service
            .respond("/large", Reply::ok(large_body()))
            .respond("/released", Reply::status(503));
        service
            .respond("/status", Reply::status(500).chunk("no ledger"))
            .respond("/resolved", Reply::status(500));

        let (mut run, addr) = self.run(build, &service).await;
        for case in ENDED {
            send(addr, &request(case)).await;
        }
        // The replay shows that all parts of the large response are stored.
        assert!(send(addr, &request("large")).await.is_replay());
        assert_eq!(
            self.command(
                build,
                "resolve --key resolved --status 201 --note paid --by ada --yes"
            )
            .code,
            0
        );

        // The kill leaves this record in flight.
        let barrier = service.hold("/abandoned");
        let _pending = Client::connect(addr, Protocol::Http1)
            .await
            .start(&request(ABANDONED))
            .await
            .unwrap();
        barrier.wait_arrived(1, PATIENCE).await;
        run.process.kill();

        // The second start waits for the lease to end. Its orderly stop moves SQLite's log into the
        // file.
        let (mut run, addr) = self.run(build, &service).await;
        eventually("the lease ends", async || {
            send(addr, &request(ABANDONED)).await.status == 424
        })
        .await;
        serving::stop(&mut run.process, "run", &mut Facts::new()).await;
    }

    /// Describes what retries get from the records, and what the commands print of them.
    async fn observe(&self, build: Build) -> Facts {
        let service = FakeService::start().await;
        let (mut run, addr) = self.run(build, &service).await;
        let mut facts = Facts::new();
        describe_retries(addr, &service, &mut facts).await;

        // In a file from another boot, the commands' clock may lag a second behind that of `run`.
        eventually("the commands see that the lease has ended", async || {
            let inspected = self.command(build, "inspect --key abandoned");
            let record: serde_json::Value = serde_json::from_str(&inspected.text).unwrap();
            record["state"] == "abandoned"
        })
        .await;

        for line in [
            "inspect --key completed --show-body --reveal",
            "inspect --key resolved",
            "inspect --find key=status",
            "inspect --find key=abandoned",
            "list --state failed",
            "list --find caller=alice --state abandoned",
            "list --summary",
            "resolve --key status --status 201 --yes",
            "forget --key abandoned --yes",
        ] {
            self.command(build, line).describe(line, &EXACT, &mut facts);
        }
        serving::stop(&mut run.process, "run", &mut facts).await;
        facts
    }
}

/// Adds what a retry of each case gets, and what a request with its key and another body gets.
async fn describe_retries(addr: SocketAddr, service: &FakeService, facts: &mut Facts) {
    for case in ENDED.into_iter().chain([ABANDONED]) {
        let retry = poll_until(PATIENCE, "an answer other than 409", async || {
            Some(send(addr, &request(case)).await).filter(|retry| retry.status != 409)
        })
        .await;
        let other = send(addr, &request(case).body("amount=2")).await;
        // Only the released key has no record, so only its retry runs.
        assert_eq!(
            service.executions_of(case),
            usize::from(case == "released"),
            "{case}: {retry:?}"
        );

        facts.insert(format!(
            "{case}: a retry gets {:?}, and another request {:?}",
            retry.kind(),
            other.kind()
        ));

        match case {
            "completed" => {
                assert_eq!(
                    (&*retry.text(), retry.header("location")),
                    ("paid", Some("/pay/7"))
                )
            }
            "large" => assert!(retry.body == large_body()),
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_0_4_0_is_read_as_in_that_release() {
    assert_file_opens("0.4.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_0_5_0_is_read_as_in_that_release() {
    assert_file_opens("0.5.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_0_6_0_is_read_as_in_that_release() {
    assert_file_opens("0.6.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_0_7_0_is_read_as_in_that_release() {
    assert_file_opens("0.7.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_0_8_0_is_read_as_in_that_release() {
    assert_file_opens("0.8.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_0_9_0_is_read_as_in_that_release() {
    assert_file_opens("0.9.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_0_10_0_is_read_as_in_that_release() {
    assert_file_opens("0.10.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_0_11_0_is_read_as_in_that_release() {
    assert_file_opens("0.11.0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_of_0_12_0_is_read_as_in_that_release() {
    assert_file_opens("0.12.0").await;
}

async fn assert_file_opens(version: &'static str) {
    const FILE: &str = "records.db";
    let record = async |build| {
        let setup = LegacySetup::new(version, FILE).await;
        setup.record(build).await;
        std::fs::read(setup.folder.path().join(FILE)).unwrap()
    };
    let legacy = fixture_file(version, "records.sqlite", record).await;
    let observe = async |build| {
        let setup = LegacySetup::new(version, FILE).await;
        dump::restore_sqlite(&legacy, &setup.folder.path().join(FILE));
        setup.observe(build).await
    };
    assert!(assert_kept(version, "sqlite-read", observe).await > TOO_FEW_FACTS);
}

mod postgres {
    use super::*;

    /// Moves the lives of the records to the present.
    const REVIVE: &str = "UPDATE idempotency_v1.records SET expires = extract(epoch FROM now() + '1h') * 1000 WHERE head <> ''";

    #[tokio::test(flavor = "multi_thread")]
    async fn the_dump_of_0_4_0_is_read_as_in_that_release() {
        assert_dump_opens("0.4.0").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_dump_of_0_5_0_is_read_as_in_that_release() {
        assert_dump_opens("0.5.0").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_dump_of_0_6_0_is_read_as_in_that_release() {
        assert_dump_opens("0.6.0").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_dump_of_0_7_0_is_read_as_in_that_release() {
        assert_dump_opens("0.7.0").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_dump_of_0_8_0_is_read_as_in_that_release() {
        assert_dump_opens("0.8.0").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_dump_of_0_9_0_is_read_as_in_that_release() {
        assert_dump_opens("0.9.0").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_dump_of_0_10_0_is_read_as_in_that_release() {
        assert_dump_opens("0.10.0").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_dump_of_0_11_0_is_read_as_in_that_release() {
        assert_dump_opens("0.11.0").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_dump_of_0_12_0_is_read_as_in_that_release() {
        assert_dump_opens("0.12.0").await;
    }

    async fn assert_dump_opens(version: &'static str) {
        let record = async |build| {
            let server = Postgres::start();
            LegacySetup::new(version, &server.url())
                .await
                .record(build)
                .await;
            server.dump().into_bytes()
        };
        let dump = read(fixture_file(version, "postgres.sql", record).await);
        let observe = async |build| {
            let server = Postgres::start();
            server.restore(&dump);
            server.sql(REVIVE);
            LegacySetup::new(version, &server.url())
                .await
                .observe(build)
                .await
        };
        assert!(assert_kept(version, "postgres-read", observe).await > TOO_FEW_FACTS);
    }

    /// Since 0.10.0, the row of a released key has a negative expiry. `postgres.sql` lacks that
    /// row, because it is swept within a second. The store's probe leaves such a row too.
    const HAS_RELEASED_ROW: &str =
        "EXISTS (SELECT FROM idempotency_v1.records WHERE expires < 0 AND key <> 'probe')";
    /// Makes each `DELETE` skip its rows.
    const STOP_SWEEPS: &str = "
        CREATE FUNCTION keep_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER keep_rows BEFORE DELETE ON idempotency_v1.records FOR EACH ROW EXECUTE FUNCTION keep_row()";
    const ALLOW_SWEEPS: &str = "DROP FUNCTION keep_row CASCADE";

    #[tokio::test(flavor = "multi_thread")]
    async fn a_key_that_0_10_0_released_runs_once_more_or_is_swept() {
        let record = async |build| dump_with_released_key("0.10.0", build).await;
        let dump = read(fixture_file("0.10.0", "released-key.sql", record).await);

        assert_released_key_runs_once("0.10.0", &dump).await;
        assert_released_key_is_swept("0.10.0", &dump).await;
    }

    async fn dump_with_released_key(version: &'static str, build: Build) -> Vec<u8> {
        let server = Postgres::start();
        let service = FakeService::start().await;
        service.respond("/released", Reply::status(503));
        let setup = LegacySetup::new(version, &server.url()).await;
        let (mut run, addr) = setup.run(build, &service).await;

        server.sql(STOP_SWEEPS);
        send(addr, &request("released")).await;
        server.wait_for(HAS_RELEASED_ROW);
        serving::stop(&mut run.process, "run", &mut Facts::new()).await;

        server.sql(ALLOW_SWEEPS);
        server.dump().into_bytes()
    }

    fn restore_released_key(dump: &str) -> Postgres {
        let server = Postgres::start();
        server.restore(dump);
        assert_eq!(server.sql(&format!("SELECT {HAS_RELEASED_ROW}")), "t");
        server
    }

    async fn assert_released_key_runs_once(version: &'static str, dump: &str) {
        let server = restore_released_key(dump);
        server.sql(STOP_SWEEPS);
        let service = FakeService::start().await;
        let setup = LegacySetup::new(version, &server.url()).await;
        let (_run, addr) = setup.run(Build::Today, &service).await;

        eventually("a retry is replayed", async || {
            send(addr, &request("released")).await.is_replay()
        })
        .await;

        assert_eq!(service.executions_of("released"), 1);
        // Nothing was swept, so the new record has replaced that very row.
        assert_eq!(server.sql(&format!("SELECT {HAS_RELEASED_ROW}")), "f");
    }

    async fn assert_released_key_is_swept(version: &'static str, dump: &str) {
        let server = restore_released_key(dump);
        let service = FakeService::start().await;
        let setup = LegacySetup::new(version, &server.url()).await;

        let _run = setup.run(Build::Today, &service).await;

        server.wait_for(&format!("NOT {HAS_RELEASED_ROW}"));
    }
}
