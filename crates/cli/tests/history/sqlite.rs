//! The history check on an SQLite file, which a single `run` serves.

use super::clients::Clients;
use super::proxies::{Proxies, Way};
use super::store::{OVERLAP, Store};

/// In the order in which they begin: the earlier ones need a store that commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The proxy gets new rules.
    Reload,
    /// The clock jumps ahead by 400 days.
    Clock,
    /// SIGKILL, while a write hangs.
    KillInWrite,
    /// SIGKILL, while a flush hangs.
    KillInFlush,
    /// Another connection holds the database's lock.
    Locked,
    /// The disk is full.
    Full,
    /// A flush fails with an I/O error.
    FailedFlush,
    /// The file is renamed, and gets its name back at the end.
    Moved,
    /// A flush hangs.
    Stall,
    /// SIGTERM.
    Stop,
    /// SIGKILL.
    Kill,
}

use Fault::{
    Clock, FailedFlush, Full, Kill, KillInFlush, KillInWrite, Locked, Moved, Reload, Stall, Stop,
};
use testkit::cli::disk::{DAY, Disk, Knob};

impl Store for Disk {
    type Fault = Fault;
    const FAULTS: &[Fault] = &[
        Reload,
        Clock,
        KillInWrite,
        KillInFlush,
        Locked,
        Full,
        FailedFlush,
        Moved,
        Stall,
        Stop,
        Kill,
    ];
    const INSTANCES: usize = 1;

    fn options(&self) -> Vec<String> {
        vec![format!("--store={}", self.file().display())]
    }

    fn environment(&self) -> Vec<(&'static str, String)> {
        // `Disk` has a method of its own with this name, which Rust prefers to the trait's.
        Self::environment(self)
    }

    async fn strike(&mut self, pair: [Fault; 2], proxies: &mut Proxies, clients: &Clients) {
        let (mut lock, mut has_ended) = (None, false);
        for fault in Self::FAULTS.iter().filter(|fault| pair.contains(fault)) {
            match fault {
                Reload => proxies.reload().await,
                Clock => self.set(Knob::Seconds, 400 * DAY),
                Locked => lock = Some(self.lock()),
                Full => self.set(Knob::Write, libc::ENOSPC),
                FailedFlush => self.set(Knob::Flush, libc::EIO),
                Moved => std::fs::rename(self.file(), self.path("aside.db")).unwrap(),
                Stall => self.stall(Knob::Flush),
                // The one process can end only once.
                KillInWrite | KillInFlush | Stop | Kill if has_ended => {}
                KillInWrite | KillInFlush => {
                    has_ended = true;
                    self.stall(if *fault == KillInWrite {
                        Knob::Write
                    } else {
                        Knob::Flush
                    });
                    self.wait_stalled().await;
                    proxies.kill(0, clients).await;
                }
                Stop => {
                    has_ended = true;
                    proxies.stop(0);
                }
                Kill => {
                    has_ended = true;
                    proxies.kill(0, clients).await;
                }
            }
        }

        tokio::time::sleep(OVERLAP).await;

        if pair.contains(&Moved) {
            std::fs::rename(self.path("aside.db"), self.file()).unwrap();
        }
        drop(lock);
        for knob in [Knob::Write, Knob::Flush, Knob::Seconds] {
            self.set(knob, 0);
        }

        if has_ended {
            proxies.replace(0, self, clients).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn through_run() {
    let pairs = [
        [KillInWrite, Reload],
        [KillInFlush, Clock],
        [FailedFlush, Stop],
        [Full, Moved],
    ];
    super::check(Disk::new(), Way::Run, &pairs).await;
}
