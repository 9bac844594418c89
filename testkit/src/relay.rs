//! The network between Envoy and Redis: a TCP relay that a test can cut, silence, slow down, or lead to another server.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idempotency::store::redis::resp::{Value, decode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Road {
    To(SocketAddr),
    /// Requests arrive, and their replies are lost.
    Mute(SocketAddr),
    Cut,
}

/// One relay. It is gone, with its connections, when it is dropped.
pub struct Relay {
    addr: SocketAddr,
    road: watch::Sender<Road>,
    connections: Connections,
    counts: Arc<Counts>,
    accept: JoinHandle<()>,
}

/// Until when what is sent on each open connection waits.
type Connections = Arc<Mutex<Vec<watch::Sender<Instant>>>>;

#[derive(Default)]
struct Counts {
    late: AtomicUsize,
    /// What happens to the next reply.
    damage: Mutex<Option<Damage>>,
    damaged: AtomicUsize,
}

/// What can happen to a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// Only a half arrives, and then the connection ends.
    Torn,
    Dropped,
    Repeated,
    /// It arrives after the next one.
    Swapped,
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.accept.abort();
        self.cut();
    }
}

impl Relay {
    pub async fn to(target: SocketAddr) -> Relay {
        Relay::at(([127, 0, 0, 1], 0).into(), target).await
    }

    pub async fn at(addr: SocketAddr, target: SocketAddr) -> Relay {
        let listener = TcpListener::bind(addr).await.expect("a free port");
        let addr = listener.local_addr().unwrap();
        let road = watch::Sender::new(Road::To(target));
        let (connections, counts) = (Connections::default(), Arc::<Counts>::default());
        let (roads, opened, counted) = (road.subscribe(), Arc::clone(&connections), Arc::clone(&counts));
        let accept = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let held_until = watch::Sender::new(Instant::now());
                let gate = Gate { held_until: held_until.subscribe(), counts: Arc::clone(&counted) };
                opened.lock().unwrap().push(held_until);
                tokio::spawn(carry(client, roads.clone(), gate));
            }
        });
        Relay { addr, road, connections, counts, accept }
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Ends every connection; new ones end at once.
    pub fn cut(&self) {
        self.road.send_replace(Road::Cut);
    }

    /// Ends every connection; new ones lead to `target`.
    pub fn lead_to(&self, target: SocketAddr) {
        self.road.send_replace(Road::To(target));
    }

    /// Connections stay, and what is asked arrives at `target`; nothing comes back any more.
    pub fn mute(&self, target: SocketAddr) {
        self.road.send_replace(Road::Mute(target));
    }

    /// For so long nothing passes on the connections that are open now. What is sent arrives afterwards, even if its sender has closed
    /// the connection meanwhile. New connections are not delayed. Returns how many there are.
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

/// What holds the bytes of one connection.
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

    /// Carries requests. They are read at once: a reset would drop what waits in the socket.
    async fn carry_requests(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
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
                if to.write_all(&bytes).await.is_err() {
                    return;
                }
                self.counts.late.fetch_add(usize::from(queued.is_closed()), Ordering::Relaxed);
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
    let Ok(server) = TcpStream::connect(target).await else { return };
    let (_, _) = (client.set_nodelay(true), server.set_nodelay(true));
    let ((from_client, mut to_client), (mut from_server, to_server)) =
        (client.into_split(), server.into_split());
    let requests = gate.carry_requests(from_client, to_server);
    let replies_on = roads.clone();
    let replies = async {
        let mut overtaken = None;
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(length @ 1..) = from_server.read(&mut buffer).await {
            gate.pass().await;
            let mut bytes = buffer[..length].to_vec();
            // Whole replies only: no protocol notices bytes that change their place within one.
            let is_one = matches!(decode(&bytes), Ok((Value::Array(_), [])));
            if let Some(earlier) = overtaken.take() {
                gate.counts.damaged.fetch_add(usize::from(is_one), Ordering::Relaxed);
                bytes = if is_one { [bytes, earlier] } else { [earlier, bytes] }.concat();
            }
            let damage = gate.counts.damage.lock().unwrap().take_if(|_| is_one);
            let is_done = damage.is_some_and(|damage| damage != Damage::Swapped);
            gate.counts.damaged.fetch_add(usize::from(is_done), Ordering::Relaxed);
            match damage {
                None => {}
                Some(Damage::Torn) => return drop(to_client.write_all(&bytes[..length / 2]).await),
                Some(Damage::Dropped) => bytes.clear(),
                Some(Damage::Repeated) => bytes.extend_from_within(..),
                Some(Damage::Swapped) => overtaken = Some(std::mem::take(&mut bytes)),
            }
            if !matches!(*replies_on.borrow(), Road::Mute(_)) {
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
