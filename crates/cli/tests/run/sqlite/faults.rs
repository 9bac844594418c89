//! Faults of the file and its disk, one after another under one `run`.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use testkit::cli::disk::{DAY, Disk, Knob, STALL};
use testkit::cli::{Running, url};
use testkit::{FakeService, PATIENCE, eventually, new_payment, poll_until};
use tokio::time::timeout;

use super::{Paid, kill};

/// Well below the store's timeout, after which the filter stops waiting.
const A_WHILE: Duration = Duration::from_millis(300);
const PAGE_BYTES: usize = 4096;

/// A `run` on a disk that can fail, and the payments whose records it must keep.
struct FaultyDiskFixture {
    running: Running,
    service: FakeService,
    disk: Disk,
    paid: Vec<Paid>,
}

impl FaultyDiskFixture {
    async fn start(service: FakeService, disk: Disk) -> Self {
        let options = [
            "--scope=shared",
            "--json",
            &format!("--store={}", disk.file().display()),
        ];
        let running = Running::start_with(&url(&service), &options, |command| {
            command.envs(disk.environment());
        })
        .await;

        let paid = vec![Paid::at(&running, "/pay").await];
        Self {
            running,
            service,
            disk,
            paid,
        }
    }

    async fn assert_all_kept(&self) {
        for paid in &self.paid {
            paid.assert_kept(&self.running, &self.service).await;
        }
    }

    /// Kills `run`, starts it again on the same disk, and retries each payment.
    async fn assert_all_survive_a_kill(self) {
        kill(self.running).await;
        let mut restarted = Self::start(self.service, self.disk).await;
        restarted.paid = self.paid;
        restarted.assert_all_kept().await;
    }

    /// Checks a fault that has begun, and the time after `end`.
    /// During it, a new key gets 503 and `run` warns once with `says`. After it, that key runs, and
    /// all earlier payments are kept.
    async fn outage(&mut self, says: &str, end: impl FnOnce(&Disk)) {
        let Self {
            running,
            service,
            disk,
            paid,
        } = self;
        let (key, request) = new_payment("/pay");
        // The warnings since the store last recovered.
        let warnings = || {
            let output = running.output();
            let since_recovery = output.rsplit("store_recovered").next().unwrap().lines();
            since_recovery
                .filter(|line| line.contains("get 503"))
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };

        let began = std::time::Instant::now();
        // The fault lasts for more than a second. The store tries again several times meanwhile,
        // and must still warn only once.
        eventually(says, async || {
            assert_eq!(running.ask(&request).await.status, 503, "{says}");
            tokio::time::sleep(A_WHILE / 3).await;
            !warnings().is_empty() && began.elapsed() > 4 * A_WHILE
        })
        .await;

        // An earlier payment is refused or replayed, but never runs again.
        let retry = running.ask(&paid[0].request).await;
        assert!(
            retry.status == 503 || retry.replays(&paid[0].response),
            "{says}: {retry:?}"
        );
        assert!(
            matches!(&*warnings(), [only] if only.contains(says)),
            "{says}: {:#?}",
            warnings()
        );
        assert_eq!(service.executions_of(&key), 0, "{says}");

        end(disk);
        let response = poll_until(PATIENCE, "the refused key runs", async || {
            Some(running.ask(&request).await)
                .filter(|response| ![409, 503].contains(&response.status))
        })
        .await;
        assert!(response.ran(), "{says}: {response:?}");
        eventually("`run` says that it works again", async || {
            warnings().is_empty()
        })
        .await;

        paid.push(Paid {
            key,
            request,
            response,
        });
        self.assert_all_kept().await;
    }

    /// The claim is flushed before the service runs, and the result before the client is answered.
    async fn assert_replies_follow_the_flush(&mut self) {
        let Self {
            running,
            service,
            disk,
            paid,
        } = self;
        let ((key, request), barrier) = (new_payment("/held"), service.hold("/held"));

        disk.stall(Knob::Flush);
        let response = {
            let mut answer = std::pin::pin!(running.ask(&request));
            let stalled = async || {
                disk.wait_stalled().await;
                tokio::time::sleep(A_WHILE).await;
            };

            // While the flush of the claim stalls, the service doesn't run.
            tokio::select! { early = &mut answer => panic!("{early:?}"), () = stalled() => {} }
            assert_eq!(service.executions_of(&key), 0);
            disk.set(Knob::Flush, 0);

            // While the flush of the result stalls, the client gets no response.
            barrier.wait_arrived(1, PATIENCE).await;
            disk.stall(Knob::Flush);
            barrier.open();
            disk.wait_stalled().await;
            assert!(
                timeout(A_WHILE, &mut answer).await.is_err(),
                "the response is ahead of its record"
            );

            disk.set(Knob::Flush, 0);
            answer.await
        };

        paid.push(Paid {
            key,
            request,
            response,
        });
    }
}

/// The faults share one `run`.
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_in_trouble_gives_503_and_loses_nothing() {
    let mut fixture = FaultyDiskFixture::start(FakeService::start().await, Disk::new()).await;
    fixture.assert_replies_follow_the_flush().await;

    for (knob, value, says) in [
        (Knob::Write, libc::ENOSPC, "its disk is full"),
        (
            Knob::Write,
            libc::EROFS,
            "its disk fails, or has become read-only",
        ),
        (Knob::Flush, libc::EIO, "its disk fails"),
        (Knob::Flush, STALL, "is a flush or a standby stalled?"),
    ] {
        assert_disk_fault_loses_nothing(&mut fixture, knob, value, says).await;
    }
    assert_jumps_of_the_clock_lose_nothing(&mut fixture).await;
    fixture.assert_all_survive_a_kill().await;
}

/// The fault begins while a payment runs. Its result must be stored once the fault has ended.
async fn assert_disk_fault_loses_nothing(
    fixture: &mut FaultyDiskFixture,
    knob: Knob,
    value: i32,
    says: &str,
) {
    let path = format!("/running/{value}/");
    let ((key, request), barrier) = (new_payment(&path), fixture.service.hold(&path));
    let pending = fixture.running.begin(&fixture.service, &request).await;

    fixture.disk.set(knob, value);
    barrier.open();
    let response = pending.finish().await.unwrap();
    fixture.outage(says, |disk| disk.set(knob, 0)).await;

    eventually("the result is stored", async || {
        fixture.running.ask(&request).await.is_replay()
    })
    .await;
    fixture.paid.push(Paid {
        key,
        request,
        response,
    });
}

/// The clock jumps ahead, back, and to the right time.
async fn assert_jumps_of_the_clock_lose_nothing(fixture: &mut FaultyDiskFixture) {
    for days in [400, -400, 0] {
        fixture.disk.set(Knob::Seconds, days * DAY);
        fixture.assert_all_kept().await;
        fixture.paid.push(Paid::at(&fixture.running, "/pay").await);
    }
}

/// The faults share one `run`.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_in_trouble_gives_503_and_loses_nothing() {
    let mut fixture = FaultyDiskFixture::start(FakeService::start().await, Disk::new()).await;
    // This backup lacks all payments but the first.
    let backup = fixture.disk.path("backup.db");
    fixture
        .disk
        .connect()
        .execute("VACUUM INTO ?", [backup.to_str()])
        .unwrap();

    another_program_locks_the_file(&mut fixture).await;
    the_file_is_moved_away(&mut fixture).await;
    a_backup_is_renamed_over_the_file(&mut fixture, &backup).await;
    the_file_is_emptied_or_overwritten(&mut fixture, &backup).await;
    pages_of_the_file_are_zeroed(&mut fixture).await;
    the_log_is_deleted(&mut fixture).await;
    fixture.assert_all_survive_a_kill().await;
}

/// A lock stops new keys, but not replays.
async fn another_program_locks_the_file(fixture: &mut FaultyDiskFixture) {
    let lock = fixture.disk.lock();
    fixture.assert_all_kept().await;
    fixture
        .outage("another program has locked it", |_| drop(lock))
        .await;
}

/// `run` must not create a new, empty file in its place.
async fn the_file_is_moved_away(fixture: &mut FaultyDiskFixture) {
    let [file, aside] = ["records.db", "aside.db"].map(|name| fixture.disk.path(name));
    fs::rename(&file, &aside).unwrap();
    fixture
        .outage("it was deleted or moved", |_| {
            assert!(!file.exists());
            fs::rename(&aside, &file).unwrap();
        })
        .await;
}

/// `run` must not write to the backup.
async fn a_backup_is_renamed_over_the_file(fixture: &mut FaultyDiskFixture, backup: &Path) {
    let [file, aside] = ["records.db", "aside.db"].map(|name| fixture.disk.path(name));
    fs::hard_link(&file, &aside).unwrap();
    fs::copy(backup, fixture.disk.path("copy.db")).unwrap();
    fs::rename(fixture.disk.path("copy.db"), &file).unwrap();
    fixture
        .outage("another file has taken its place", |_| {
            assert!(fs::read(&file).unwrap() == fs::read(backup).unwrap());
            fs::rename(&aside, &file).unwrap();
        })
        .await;
}

/// `run` must leave the foreign content as it is.
async fn the_file_is_emptied_or_overwritten(fixture: &mut FaultyDiskFixture, backup: &Path) {
    let file = fixture.disk.path("records.db");
    for other in [Vec::new(), fs::read(backup).unwrap()] {
        let whole = fs::read(&file).unwrap();
        fs::write(&file, &other).unwrap();
        fixture
            .outage("it was overwritten or damaged", |_| {
                assert!(fs::read(&file).unwrap() == other);
                overwrite(&file, &whole);
            })
            .await;
    }
}

async fn pages_of_the_file_are_zeroed(fixture: &mut FaultyDiskFixture) {
    let file = fixture.disk.path("records.db");
    // A checkpoint empties SQLite's log, whose copies of the pages would hide the damage.
    fixture
        .disk
        .connect()
        .execute_batch("PRAGMA wal_checkpoint(TRUNCATE)")
        .unwrap();
    let whole = fs::read(&file).unwrap();
    let mut damaged = whole.clone();
    damaged[PAGE_BYTES..3 * PAGE_BYTES].fill(0);
    overwrite(&file, &damaged);

    // A write from another connection makes `run` drop its cached pages.
    fixture
        .disk
        .connect()
        .execute_batch("UPDATE clock SET wall = wall + 1")
        .unwrap();
    fixture
        .outage("it is damaged", |_| overwrite(&file, &whole))
        .await;
}

/// A payment after the deletion of SQLite's log joins those that must survive the kill.
async fn the_log_is_deleted(fixture: &mut FaultyDiskFixture) {
    fs::remove_file(fixture.disk.path("records.db-wal")).unwrap();
    let (key, request) = new_payment("/pay");
    let runs = async || Some(fixture.running.ask(&request).await).filter(testkit::Response::ran);
    let response = poll_until(PATIENCE, "a new key runs", runs).await;
    fixture.paid.push(Paid {
        key,
        request,
        response,
    });
}

/// Writes the first page last, so that `run` doesn't accept the file while it is half written.
fn overwrite(file: &Path, bytes: &[u8]) {
    let file = fs::File::options().write(true).open(file).unwrap();
    let (first, rest) = bytes.split_at(PAGE_BYTES);
    file.write_all_at(rest, PAGE_BYTES as u64).unwrap();
    file.write_all_at(first, 0).unwrap();
}
