//! A primary whose replication a test can cut, and a failover that loses what the primary has
//! acknowledged since.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::{
    Envoy, FakeService, HeldRequest, Protocol, Redis, Relay, Request, Server, ask,
    ask_until_decided, first_payment, new_payment, refusal,
};

/// A primary and its replica, behind one address that leads to the current primary.
pub struct Replicated {
    pub primary: Redis,
    pub replica: Redis,
    pub replication: Relay,
    endpoint: Relay,
}

impl Replicated {
    /// `arguments` are those of the primary.
    pub async fn start(arguments: &[&str]) -> Replicated {
        let primary =
            Redis::start_with(&[&["--repl-diskless-sync-delay", "0"], arguments].concat()).await;
        let (replication, endpoint) = (
            Relay::to(primary.addr()).await,
            Relay::to(primary.addr()).await,
        );
        let replica = Redis::replica_of(replication.addr()).await;
        let replicated = Replicated {
            primary,
            replica,
            replication,
            endpoint,
        };
        replicated.catch_up().await;
        replicated
    }

    pub fn addr(&self) -> SocketAddr {
        self.endpoint.addr()
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.addr())
    }

    /// Waits until the replica has all that the primary has written.
    pub async fn catch_up(&self) {
        self.primary
            .wait_reply("PUBLISH mark 1\r\nWAIT 1 100", ":1\r\n+OK")
            .await;
    }

    pub async fn cut_replication(&self) {
        self.replication.cut();
        self.primary
            .wait_reply("INFO replication", "connected_slaves:0")
            .await;
    }

    pub async fn mend_replication(&self) {
        self.replication.forward_to(self.primary.addr());
        self.catch_up().await;
    }

    /// Kills the primary and promotes the replica, which gets a new replica.
    pub async fn fail_over(&mut self) {
        self.primary.kill();
        self.replica
            .ask(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])
            .await;
        self.replica.ask(&["REPLICAOF", "NO", "ONE"]).await;
        self.replication.forward_to(self.replica.addr());
        let replica = Redis::replica_of(self.replication.addr()).await;
        self.primary = std::mem::replace(&mut self.replica, replica);
        self.endpoint.forward_to(self.primary.addr());
        self.catch_up().await;
    }
}

/// A way to a server that is as slow as a distant network. Like a DNS name, it can change without
/// closing a connection.
pub struct Detour {
    server: Server,
    target: watch::Sender<SocketAddr>,
}

impl Detour {
    /// What a client sends takes at least `lag`.
    pub async fn to(target: SocketAddr, lag: Duration) -> Detour {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let (target, current) = watch::channel(target);
        let server = Server::start(listener, move |client| {
            Detour::carry(client, *current.borrow(), lag)
        });
        Detour { server, target }
    }

    pub fn addr(&self) -> SocketAddr {
        self.server.addr
    }

    pub fn lead_new_connections_to(&self, target: SocketAddr) {
        self.target.send_replace(target);
    }

    async fn carry(mut client: TcpStream, target: SocketAddr, lag: Duration) {
        let Ok(mut server) = TcpStream::connect(target).await else {
            return;
        };
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
            (client.split(), server.split());
        let requests = async {
            let mut buffer = vec![0; 64 * 1024];
            while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
                tokio::time::sleep(lag).await;
                let _ = to_server.write_all(&buffer[..length]).await;
            }
        };
        tokio::select! {
            () = requests => {}
            _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
        }
    }
}

/// What became of the payments of [`lose_writes_in_a_failover`].
#[derive(Debug, PartialEq, Eq)]
pub struct Losses {
    /// The first status of each payment that began while replication was cut.
    pub statuses_while_cut: Vec<u16>,
    /// How often the service ran each of them, after a retry.
    pub runs_begun_while_cut: Vec<usize>,
    /// The same for a payment that was claimed before the cut, and ended during it.
    pub runs_ended_while_cut: usize,
}

/// Cuts replication, pays through `envoy`, fails over, and retries every payment.
///
/// `envoy` must keep its records in `redis`, and have a rule for every POST. A lease of a few
/// seconds keeps the test short.
pub async fn lose_writes_in_a_failover(
    redis: &mut Replicated,
    envoy: &Envoy,
    service: &FakeService,
) -> Losses {
    first_payment(envoy).await;
    let running = HeldRequest::start(envoy, service, Protocol::Http1, "/held").await;
    redis.catch_up().await;
    redis.cut_replication().await;

    let (held_key, held, _) = running.finish().await;
    let payments: Vec<(String, Request)> = (0..3).map(|_| new_payment("/pay")).collect();
    let mut statuses_while_cut = Vec::new();
    for (key, request) in &payments {
        let answer = ask(envoy, Protocol::Http1, request).await;
        assert!(
            answer.ran() || answer.kind() == refusal(503, "store-unavailable"),
            "{answer:?}"
        );
        assert_eq!(service.executions_of(key), usize::from(answer.ran()));
        statuses_while_cut.push(answer.status);
    }

    redis.fail_over().await;
    first_payment(envoy).await;
    for request in payments.iter().map(|(_, request)| request).chain([&held]) {
        let (answer, _) = ask_until_decided(envoy, Protocol::Http1, request).await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }
    Losses {
        statuses_while_cut,
        runs_begun_while_cut: payments
            .iter()
            .map(|(key, _)| service.executions_of(key))
            .collect(),
        runs_ended_while_cut: service.executions_of(&held_key),
    }
}
