//! A TCP relay between Envoy and Redis that a test can cut, mute, delay or redirect.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idempotency::store::redis::resp::{Value, decode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::Server;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Road {
    To(SocketAddr),
    /// Requests arrive, and their replies are lost.
    Mute(SocketAddr),
    Cut,
}

/// Dropping the relay closes its connections.
pub struct Relay {
    server: Server,
    road: watch::Sender<Road>,
    connections: Connections,
    counts: Arc<Counts>,
}

/// The time until which each open connection is delayed.
type Connections = Arc<Mutex<Vec<watch::Sender<Instant>>>>;

#[derive(Default)]
struct Counts {
    late: AtomicUsize,
    /// What happens to the next reply.
    damage: Mutex<Option<Damage>>,
    damaged: AtomicUsize,
}

/// A fault injected into a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// The connection closes after half of the reply.
    Torn,
    Dropped,
    Repeated,
    /// It arrives after the next one.
    Swapped,
}

impl Relay {
    pub async fn to(target: SocketAddr) -> Relay {
        Relay::at(([127, 0, 0, 1], 0).into(), target).await
    }

    pub async fn at(addr: SocketAddr, target: SocketAddr) -> Relay {
        let listener = TcpListener::bind(addr).await.expect("a free port");
        let road = watch::Sender::new(Road::To(target));
        let (connections, counts) = (Connections::default(), Arc::<Counts>::default());

        let (roads, opened, counted) = (
            road.subscribe(),
            Arc::clone(&connections),
            Arc::clone(&counts),
        );
        let server = Server::start(listener, move |client| {
            let held_until = watch::Sender::new(Instant::now());
            let gate = Gate {
                held_until: held_until.subscribe(),
                counts: Arc::clone(&counted),
            };
            opened.lock().unwrap().push(held_until);
            carry(client, roads.clone(), gate)
        });

        Relay {
            server,
            road,
            connections,
            counts,
        }
    }

    pub fn addr(&self) -> SocketAddr {
        self.server.addr
    }

    /// Closes all current and new connections. Nothing that is sent afterwards gets through, in
    /// either direction.
    pub fn cut(&self) {
        self.road.send_replace(Road::Cut);
    }

    /// Closes all connections and forwards new ones to `target`.
    pub fn forward_to(&self, target: SocketAddr) {
        self.road.send_replace(Road::To(target));
    }

    /// Forwards new connections to `target`, and leaves the open ones alone, as a Kubernetes
    /// Service or a DNS name does.
    pub fn follow(&self, target: SocketAddr) {
        self.road.send_if_modified(|road| {
            *road = Road::To(target);
            false
        });
    }

    /// Keeps forwarding requests to `target`, but drops the replies.
    pub fn mute(&self, target: SocketAddr) {
        self.road.send_replace(Road::Mute(target));
    }

    /// Stalls the currently open connections for `time` and returns their count. Delayed data still
    /// arrives if its sender has disconnected.
    pub fn delay(&self, time: Duration) -> usize {
        let mut connections = self.connections.lock().unwrap();
        connections.retain(|held_until| !held_until.is_closed());
        for held_until in connections.iter() {
            held_until.send_replace(Instant::now() + time);
        }
        connections.len()
    }

    /// How often a delayed request arrived after its sender had closed the connection.
    pub fn late(&self) -> usize {
        self.counts.late.load(Ordering::Relaxed)
    }

    pub fn damage_next_reply(&self, damage: Option<Damage>) {
        *self.counts.damage.lock().unwrap() = damage;
    }

    /// How many replies were damaged.
    pub fn damaged(&self) -> usize {
        self.counts.damaged.load(Ordering::Relaxed)
    }
}

/// Delays the data of one connection.
#[derive(Clone)]
struct Gate {
    held_until: watch::Receiver<Instant>,
    counts: Arc<Counts>,
}

impl Gate {
    async fn pass(&self) {
        while *self.held_until.borrow() > Instant::now() {
            let until = *self.held_until.borrow();
            tokio::time::sleep_until(until).await;
        }
    }

    /// Forwards requests. Reads eagerly, because a reset would discard unread data.
    async fn carry_requests(
        &self,
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        road: watch::Receiver<Road>,
    ) {
        let (queue, mut queued) = mpsc::unbounded_channel();
        let read = async move {
            let mut buffer = vec![0; 64 * 1024];
            while let Ok(length @ 1..) = from.read(&mut buffer).await {
                let _ = queue.send(buffer[..length].to_vec());
            }
        };

        let write = async {
            while let Some(bytes) = queued.recv().await {
                self.pass().await;
                // The connection's task may see a request before it sees the cut.
                let is_cut = *road.borrow() == Road::Cut;
                if is_cut || to.write_all(&bytes).await.is_err() {
                    return;
                }
                self.counts
                    .late
                    .fetch_add(usize::from(queued.is_closed()), Ordering::Relaxed);
            }
        };

        tokio::join!(read, write);
    }
}

async fn carry(client: TcpStream, mut roads: watch::Receiver<Road>, gate: Gate) {
    let target = match *roads.borrow_and_update() {
        Road::To(target) | Road::Mute(target) => target,
        Road::Cut => return,
    };
    let Ok(server) = TcpStream::connect(target).await else {
        return;
    };
    let _ = server.set_nodelay(true);
    let ((from_client, mut to_client), (mut from_server, to_server)) =
        (client.into_split(), server.into_split());

    let requests = gate.carry_requests(from_client, to_server, roads.clone());
    let replies_on = roads.clone();
    let replies = async {
        let mut overtaken = None;
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(length @ 1..) = from_server.read(&mut buffer).await {
            gate.pass().await;
            let mut bytes = buffer[..length].to_vec();
            // Reorder only whole replies, since no protocol detects reordering within one.
            let is_one = matches!(decode(&bytes), Ok((Value::Array(_), [])));
            if let Some(earlier) = overtaken.take() {
                gate.counts
                    .damaged
                    .fetch_add(usize::from(is_one), Ordering::Relaxed);
                bytes = if is_one {
                    [bytes, earlier]
                } else {
                    [earlier, bytes]
                }
                .concat();
            }

            let damage = gate.counts.damage.lock().unwrap().take_if(|_| is_one);
            let is_done = damage.is_some_and(|damage| damage != Damage::Swapped);
            gate.counts
                .damaged
                .fetch_add(usize::from(is_done), Ordering::Relaxed);
            match damage {
                None => {}
                Some(Damage::Torn) => return drop(to_client.write_all(&bytes[..length / 2]).await),
                Some(Damage::Dropped) => bytes.clear(),
                Some(Damage::Repeated) => bytes.extend_from_within(..),
                Some(Damage::Swapped) => overtaken = Some(std::mem::take(&mut bytes)),
            }

            if matches!(*replies_on.borrow(), Road::To(_)) {
                // Requests are still forwarded after their sender has disconnected.
                let _ = to_client.write_all(&bytes).await;
            }
        }
    };

    let led_elsewhere =
        roads.wait_for(|road| !matches!(road, Road::To(to) | Road::Mute(to) if *to == target));
    tokio::select! {
        () = requests => {}
        () = replies => {}
        _ = led_elsewhere => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On one thread, the connection's task finds the data and the cut at once. It picks one of
    /// them at random, hence the rounds.
    #[tokio::test]
    async fn nothing_that_is_sent_after_a_cut_arrives_in_either_direction() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();

        for round in 0..64 {
            let relay = Relay::to(listener.local_addr().unwrap()).await;
            let client = TcpStream::connect(relay.addr()).await.unwrap();
            let (server, _) = listener.accept().await.unwrap();
            let (mut sender, mut receiver) = if round % 2 == 0 {
                (client, server)
            } else {
                (server, client)
            };
            sender.set_nodelay(true).unwrap();
            sender.write_all(b"1").await.unwrap();
            assert_eq!(receiver.read_u8().await.unwrap(), b'1');

            sender.write_all(b"2").await.unwrap();
            tokio::task::yield_now().await;
            relay.cut();
            sender.write_all(b"3").await.unwrap();

            let mut arrived = Vec::new();
            // The connection may end with a reset.
            let _ = receiver.read_to_end(&mut arrived).await;
            assert!(!arrived.contains(&b'3'), "round {round}");
        }
    }
}
