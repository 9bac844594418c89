//! A network path with a bandwidth and a delay, which all its connections share. It can stall, and
//! it loses nothing.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::Server;

/// Connections take turns with packets of at most this much sending time, and of at most
/// [`MAX_PACKET`] bytes.
const TURN: Duration = Duration::from_millis(2);
const MAX_PACKET: usize = 64 * 1024;
/// Timers fire late. The path makes up for this much, or it would be slower than its [`Speed`].
const CATCH_UP: Duration = Duration::from_millis(5);
/// Enough packets for the delay, and few enough that a receiver that doesn't read stops its sender.
const MAX_PACKETS_UNDER_WAY: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Speed {
    /// The bandwidth of each direction.
    pub megabits: u32,
    /// Each direction takes half of it.
    pub round_trip: Duration,
}

impl Speed {
    /// Faster than the processes at its ends.
    pub const UNLIMITED: Speed = Speed::new(1_000_000, 0);

    pub const fn new(megabits: u32, round_trip_millis: u64) -> Speed {
        Speed {
            megabits,
            round_trip: Duration::from_millis(round_trip_millis),
        }
    }

    pub fn time_for(self, bytes: usize) -> Duration {
        Duration::from_nanos(bytes as u64 * 8_000 / u64::from(self.megabits))
    }

    pub fn bytes_in(self, time: Duration) -> usize {
        time.as_micros() as usize * self.megabits as usize / 8
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    ToServer,
    ToClient,
}

/// Dropping the wire closes its ports and connections.
pub struct Wire {
    path: Arc<Path>,
    entrances: Vec<Server>,
    /// A thread of its own, so that a busy test adds no delay.
    runtime: Option<Runtime>,
}

struct Path {
    speed: Mutex<Speed>,
    is_stalled: watch::Sender<bool>,
    stalled_packets: AtomicU64,
    /// By [`Direction`]: when the last packet has been sent.
    free_at: [Mutex<Instant>; 2],
    carried: [AtomicU64; 2],
}

impl Wire {
    pub fn new(speed: Speed) -> Wire {
        let path = Path {
            speed: Mutex::new(speed),
            is_stalled: watch::Sender::new(false),
            stalled_packets: AtomicU64::new(0),
            free_at: [Instant::now(); 2].map(Mutex::new),
            carried: Default::default(),
        };
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a thread");
        Wire {
            path: Arc::new(path),
            entrances: Vec::new(),
            runtime: Some(runtime),
        }
    }

    /// Returns an address that leads to `server` over this wire.
    pub fn forward_to(&mut self, server: SocketAddr) -> SocketAddr {
        let _on_own_thread = self
            .runtime
            .as_ref()
            .expect("a runtime until the drop")
            .enter();
        let socket = small_socket().expect("a socket");
        socket
            .bind(([127, 0, 0, 1], 0).into())
            .expect("a free port");

        let path = Arc::clone(&self.path);
        let entrance = Server::start(socket.listen(1024).expect("a free port"), move |client| {
            Arc::clone(&path).connect(client, server)
        });
        let addr = entrance.addr;
        self.entrances.push(entrance);
        addr
    }

    pub fn set_speed(&self, speed: Speed) {
        *self.path.speed.lock().unwrap() = speed;
    }

    /// Delivers nothing until [`Wire::resume`]. New connections are accepted.
    pub fn stall(&self) {
        self.path.is_stalled.send_replace(true);
    }

    pub fn resume(&self) {
        self.path.is_stalled.send_replace(false);
    }

    /// How often a packet has waited for the end of a stall.
    pub fn stalled_packets(&self) -> u64 {
        self.path.stalled_packets.load(Ordering::Relaxed)
    }

    /// The bytes that have been delivered.
    pub fn carried(&self, direction: Direction) -> usize {
        self.path.carried[direction as usize].load(Ordering::Relaxed) as usize
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        // An ordinary drop blocks, which an async test must not.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Path {
    async fn connect(self: Arc<Path>, client: TcpStream, server: SocketAddr) -> io::Result<()> {
        let server = small_socket()?.connect(server).await?;
        server.set_nodelay(true)?;
        let ((from_client, to_client), (from_server, to_server)) =
            (client.into_split(), server.into_split());
        tokio::try_join!(
            self.carry(Direction::ToServer, from_client, to_server),
            self.carry(Direction::ToClient, from_server, to_client),
        )?;
        Ok(())
    }

    /// What a sender wrote before it closed the connection still takes its time, and arrives.
    async fn carry(
        &self,
        direction: Direction,
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
    ) -> io::Result<()> {
        let (under_way, mut arriving) = mpsc::channel(MAX_PACKETS_UNDER_WAY);
        let send = async move {
            let mut buffer = vec![0; MAX_PACKET];
            while let Ok(length @ 1..) = from.read(&mut buffer).await {
                let turn = self.speed().bytes_in(TURN).clamp(1, MAX_PACKET);
                for packet in buffer[..length].chunks(turn) {
                    self.pass_stall().await;
                    wait_for(self.reserve(direction, packet.len())).await;
                    let arrival = Instant::now() + self.speed().round_trip / 2;
                    under_way
                        .send((arrival, packet.to_vec()))
                        .await
                        .map_err(io::Error::other)?;
                }
            }
            Ok(())
        };

        let deliver = async {
            while let Some((arrival, packet)) = arriving.recv().await {
                wait_for(arrival).await;
                self.pass_stall().await;
                self.carried[direction as usize].fetch_add(packet.len() as u64, Ordering::Relaxed);
                to.write_all(&packet).await?;
            }
            to.shutdown().await
        };

        tokio::try_join!(send, deliver).map(|_| ())
    }

    fn speed(&self) -> Speed {
        *self.speed.lock().unwrap()
    }

    /// Returns when a packet has been sent, after those of all connections that came before it.
    fn reserve(&self, direction: Direction, bytes: usize) -> Instant {
        let mut free_at = self.free_at[direction as usize].lock().unwrap();
        *free_at = (*free_at).max(Instant::now() - CATCH_UP) + self.speed().time_for(bytes);
        *free_at
    }

    async fn pass_stall(&self) {
        if *self.is_stalled.borrow() {
            self.stalled_packets.fetch_add(1, Ordering::Relaxed);
            let mut is_stalled = self.is_stalled.subscribe();
            is_stalled
                .wait_for(|is_stalled| !is_stalled)
                .await
                .expect("the path holds the sender");
        }
    }
}

/// A timer would round a moment that has just passed up to the next millisecond.
async fn wait_for(moment: Instant) {
    if moment > Instant::now() {
        sleep_until(moment).await;
    }
}

/// With a small receive buffer, a backlog stays with its sender, as on a real path.
fn small_socket() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(2 * MAX_PACKET as u32)?;
    Ok(socket)
}
