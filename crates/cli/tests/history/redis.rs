//! The faults that the history check applies to Redis, and the primary and replica that most
//! affect.

use testkit::scratch::Scratch;
use testkit::{Redis, Relay};

use super::clients::Clients;
use super::proxies::Proxies;
use super::store::{OVERLAP, Store};

const USER: &str = "idempotency";

/// In the order in which they begin: the earlier ones need a Redis and proxies that answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A new password is added, and the old one is withdrawn at the end.
    Password,
    /// The replica becomes the primary, and the address follows only at the end.
    Failover,
    /// The primary is out of memory.
    Full,
    /// The primary refuses writes, because it wants more replicas than it has.
    ReadOnly,
    /// The proxies get new rules.
    Reload,
    /// The primary hangs.
    Stall,
    /// The primary is killed, and starts again from its file.
    Crash,
    /// Proxy 0 gets SIGTERM.
    Stop,
    /// Proxy 1 gets SIGKILL.
    Kill,
}

impl Fault {
    const ALL: [Self; 9] = [
        Self::Password,
        Self::Failover,
        Self::Full,
        Self::ReadOnly,
        Self::Reload,
        Self::Stall,
        Self::Crash,
        Self::Stop,
        Self::Kill,
    ];

    /// The order in which they end. Redis recovers first, because a proxy needs it to stop and to
    /// start.
    const ENDS: [Self; 8] = [
        Self::Crash,
        Self::Stall,
        Self::Failover,
        Self::Full,
        Self::ReadOnly,
        Self::Kill,
        Self::Stop,
        Self::Password,
    ];
}

/// Two servers behind one address that follows the primary and leaves open connections alone.
pub struct Servers {
    primary: Redis,
    replica: Redis,
    endpoint: Relay,
    /// The passwords that Redis accepts. The last is in the file.
    passwords: Vec<String>,
    scratch: Scratch,
}

impl Servers {
    pub async fn start() -> Self {
        // Each write is on disk before it is acknowledged, so a crash loses none.
        let arguments = [
            "--appendonly",
            "yes",
            "--appendfsync",
            "always",
            "--repl-diskless-sync-delay",
            "0",
        ];

        let (primary, replica) =
            tokio::join!(Redis::start_with(&arguments), Redis::start_with(&arguments));
        replica
            .ask(&["REPLICAOF", "127.0.0.1", &primary.addr().port().to_string()])
            .await;
        let endpoint = Relay::to(primary.addr()).await;

        let servers = Self {
            primary,
            replica,
            endpoint,
            passwords: vec!["p".to_owned()],
            scratch: Scratch::new(),
        };
        servers.set_passwords().await;
        servers
    }

    /// Writes the current password, and returns the file's path.
    fn password_file(&self) -> String {
        self.scratch.put("password", self.passwords.last().unwrap())
    }

    /// Makes both servers accept exactly `passwords` for the proxies' user.
    async fn set_passwords(&self) {
        let passwords: Vec<String> = self
            .passwords
            .iter()
            .map(|password| format!(">{password}"))
            .collect();
        for server in [&self.primary, &self.replica] {
            let command = format!(
                "ACL SETUSER {USER} on resetpass {} ~idem:* +@all",
                passwords.join(" ")
            );
            server.wait_reply(&command, "+OK\r\n+OK").await;
        }
    }

    async fn set(&self, name: &str, value: &str) {
        self.primary.ask(&["CONFIG", "SET", name, value]).await;
    }
}

impl Store for Servers {
    type Fault = Fault;
    const FAULTS: &[Fault] = &Fault::ALL;

    fn options(&self) -> Vec<String> {
        let url = format!("--redis=redis://{USER}@{}", self.endpoint.addr());
        vec![
            url,
            format!("--redis-password-file={}", self.password_file()),
        ]
    }

    async fn strike(&mut self, pair: [Fault; 2], proxies: &mut Proxies, clients: &Clients) {
        strike(pair, self, proxies, clients).await;
    }
}

/// Begins both faults, lets them last together, and ends them.
async fn strike(pair: [Fault; 2], servers: &mut Servers, proxies: &mut Proxies, clients: &Clients) {
    for fault in Fault::ALL.into_iter().filter(|fault| pair.contains(fault)) {
        match fault {
            Fault::Password => {
                servers.passwords.push(testkit::unique_key());
                servers.set_passwords().await;
                // This writes the new password to the file.
                servers.password_file();
            }
            Fault::Failover => {
                // The replica must have copied the data and written it to disk, or a crash after
                // the failover would lose records.
                servers
                    .replica
                    .wait_reply("INFO replication", "master_link_status:up")
                    .await;
                for field in ["aof_rewrite_scheduled:0", "aof_rewrite_in_progress:0"] {
                    servers.replica.wait_reply("INFO persistence", field).await;
                }
                servers.primary.fail_over_to(&servers.replica).await;
                std::mem::swap(&mut servers.primary, &mut servers.replica);
            }
            Fault::Full => servers.set("maxmemory", "1").await,
            Fault::ReadOnly => servers.set("min-replicas-to-write", "5").await,
            Fault::Reload => proxies.reload().await,
            Fault::Stall => servers.primary.pause(),
            Fault::Crash => servers.primary.kill(),
            Fault::Stop => proxies.stop(0),
            Fault::Kill => proxies.kill(1, clients).await,
        }
    }

    tokio::time::sleep(OVERLAP).await;

    for fault in Fault::ENDS.into_iter().filter(|fault| pair.contains(fault)) {
        match fault {
            Fault::Crash => {
                servers.primary.restart().await;
                // A restart forgets the user.
                servers.set_passwords().await;
            }
            Fault::Stall => servers.primary.resume(),
            Fault::Failover => servers.endpoint.follow(servers.primary.addr()),
            Fault::Full => servers.set("maxmemory", "0").await,
            Fault::ReadOnly => servers.set("min-replicas-to-write", "0").await,
            Fault::Kill => proxies.replace(1, servers, clients).await,
            Fault::Stop => proxies.replace(0, servers, clients).await,
            Fault::Password => {
                proxies.take_new_password(servers, clients).await;
                // The old password ends, and so do the connections that have used it.
                servers.passwords.remove(0);
                servers.set_passwords().await;
                servers.primary.ask(&["CLIENT", "KILL", "USER", USER]).await;
            }
            Fault::Reload => {}
        }
    }
}
