//! The history check on PostgreSQL with a synchronous standby.

use testkit::{Postgres, Relay};

use self::Fault::{Crash, Failover, Kill, Lock, ReadOnly, Stall, StalledStandby, Stop};
use super::check;
use super::clients::Clients;
use super::proxies::{Proxies, Way};
use super::store::{OVERLAP, Store};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The primary refuses writes.
    ReadOnly,
    /// Another session holds the locks of the records' rows.
    Lock,
    /// The standby hangs, so no commit is acknowledged.
    StalledStandby,
    /// The primary hangs.
    Stall,
    /// The primary is killed, and starts again.
    Crash,
    /// The primary is killed, and the standby takes its place.
    Failover,
    /// Proxy 0 gets SIGTERM.
    Stop,
    /// Proxy 1 gets SIGKILL.
    Kill,
}

/// Two servers behind one address that follows the primary.
struct Servers {
    primary: Postgres,
    standby: Postgres,
    endpoint: Relay,
}

/// Returns a new synchronous standby.
fn standby_of(primary: &Postgres) -> Postgres {
    let standby = primary.standby();
    primary.set("synchronous_standby_names", "*");
    primary.wait_for(
        "EXISTS (SELECT FROM pg_stat_replication WHERE sync_state = 'sync' AND state = 'streaming')",
    );
    standby
}

impl Servers {
    async fn start() -> Self {
        let primary = Postgres::start_with(&["wal_keep_size=64MB"]);
        Self {
            standby: standby_of(&primary),
            endpoint: Relay::to(primary.addr()).await,
            primary,
        }
    }

    /// Ends the database's faults of this pair.
    fn end(&mut self, pair: [Fault; 2]) {
        if pair.contains(&StalledStandby) {
            self.standby.resume();
        }
        // A failover also ends a crash or a stall, and a restart ends a stall.
        if pair.contains(&Failover) {
            self.standby.sql("SELECT pg_promote()");
            std::mem::swap(&mut self.primary, &mut self.standby);
            self.standby = standby_of(&self.primary);
            self.endpoint.forward_to(self.primary.addr());
        } else if pair.contains(&Crash) {
            self.primary.restart();
        } else if pair.contains(&Stall) {
            self.primary.resume();
        }
        if pair.contains(&Lock) {
            self.primary.release();
        }
        if pair.contains(&ReadOnly) {
            self.primary.set("default_transaction_read_only", "off");
        }
    }
}

impl Store for Servers {
    type Fault = Fault;
    /// In the order in which they begin: the earlier ones need a server that answers.
    const FAULTS: &[Fault] = &[
        Lock,
        ReadOnly,
        StalledStandby,
        Stall,
        Crash,
        Failover,
        Stop,
        Kill,
    ];
    const TIMEOUT: &str = "1s";

    fn options(&self) -> Vec<String> {
        vec![format!(
            "--store=postgres://postgres@{}/postgres",
            self.endpoint.addr()
        )]
    }

    async fn strike(&mut self, pair: [Fault; 2], proxies: &mut Proxies, clients: &Clients) {
        let mut holder = None;
        for fault in Self::FAULTS.iter().filter(|fault| pair.contains(fault)) {
            match fault {
                Lock => {
                    holder = Some(self.primary.hold(
                        "SELECT FROM idempotency_v1.records ORDER BY key FOR UPDATE SKIP LOCKED",
                    ))
                }
                ReadOnly => self.primary.set("default_transaction_read_only", "on"),
                StalledStandby => self.standby.pause(),
                Stall => self.primary.pause(),
                Crash | Failover => self.primary.kill(),
                Stop => proxies.stop(0),
                Kill => proxies.kill(1, clients).await,
            }
        }

        tokio::time::sleep(OVERLAP).await;
        self.end(pair);
        drop(holder);

        // The stopped or killed proxies are replaced once the database works again.
        for (fault, number) in [(Kill, 1), (Stop, 0)] {
            if pair.contains(&fault) {
                proxies.replace(number, self, clients).await;
            }
        }
    }
}

/// `make test-rest` leaves these tests to `make test-repeats`, because they take longest.
mod longest {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn through_two_instances_of_run() {
        let pairs = [
            [Crash, Kill],
            [StalledStandby, Failover],
            [Lock, Stop],
            [ReadOnly, Stall],
        ];
        check(Servers::start().await, Way::Run, &pairs).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn through_two_store_services() {
        check(
            Servers::start().await,
            Way::Service,
            &[[StalledStandby, Crash], [Failover, Kill]],
        )
        .await;
    }
}
