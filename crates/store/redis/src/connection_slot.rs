//! Keeps a connection to a Redis or a cluster open, and replaces it when it fails.
//!
//! A connection slot is the place of the current connection, and has nothing to do with a cluster's
//! hash slots. Connections are numbered, so that a late complaint about one can't replace its
//! successor.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::cluster::{Cluster, fetch_and_publish_slots};
use crate::connection::Connection;
use crate::context::Context;
use crate::lookup::Addresses;
use crate::topology::Topology;
use crate::warnings::Topic;
use crate::{CONNECT_TIMEOUT, POLL_INTERVAL, RETRY_INTERVAL};

/// A connection that waits for its replacement is closed once commands of this total size have
/// timed out on it. The cluster client keeps them in memory while it waits for the slots.
const MAX_TIMED_OUT_BYTES: usize = 4 << 20;

/// The current connection and its number, or `None` while there is none.
type State = Option<(u64, Connection)>;

/// A handle to the task that maintains the connection. The task ends with the last handle.
#[derive(Clone)]
pub struct ConnectionSlot {
    state: watch::Receiver<State>,
    disconnects: UnboundedSender<(u64, DisconnectReason)>,
}

/// Why a connection must be replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DisconnectReason {
    /// The connection closed, or its server was replaced.
    Dead,
    /// A command of this size got no reply in time.
    TimedOut(usize),
    /// The server is a replica.
    ReadOnly,
    /// The server refuses commands, and may be a former primary or have had an older password.
    Refused,
    /// The server is a cluster node.
    Cluster,
}

impl ConnectionSlot {
    /// Spawns the task that connects, and returns its handle at once.
    pub fn open(
        context: &Arc<Context>,
        topology: Topology,
        cluster: watch::Sender<Cluster>,
    ) -> Self {
        let (publisher, state) = watch::channel(None);
        let (disconnects, reports) = unbounded_channel();
        tokio::spawn(maintain(
            Arc::clone(context),
            topology,
            cluster,
            publisher,
            reports,
        ));
        Self { state, disconnects }
    }

    /// Whether the slot has ever had a connection. Only for a handle that never calls
    /// `wait_for_connection`, which marks the change as seen.
    pub fn has_opened(&self) -> bool {
        self.state.has_changed().unwrap_or(false)
    }

    /// Waits for an open connection whose number is not `used`.
    pub async fn wait_for_connection(&mut self, used: Option<u64>) -> State {
        let is_another = |state: &State| {
            state.as_ref().is_some_and(|(number, connection)| {
                Some(*number) != used && !connection.is_closed()
            })
        };
        self.state.wait_for(is_another).await.ok()?.clone()
    }

    /// Asks for the connection with this `number` to be replaced.
    pub fn ask_to_replace(&self, number: u64, reason: DisconnectReason) {
        let _ = self.disconnects.send((number, reason));
    }
}

/// Connects, publishes the connection in `state`, and connects again whenever it must be replaced.
/// Switches to cluster mode if the server turns out to be a cluster node. Ends when the slot has no
/// handle left.
async fn maintain(
    context: Arc<Context>,
    mut topology: Topology,
    cluster: watch::Sender<Cluster>,
    state: watch::Sender<State>,
    mut disconnects: UnboundedReceiver<(u64, DisconnectReason)>,
) {
    let mut pace = interval(RETRY_INTERVAL);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut probe: Option<JoinHandle<()>> = None;
    let mut timed_out_bytes = 0;

    for number in 0.. {
        pace.tick().await;

        let time_limit = connect_timeout(&topology);
        let primaries = cluster.borrow().primaries.clone();
        let connected = tokio::select! {
            connected = timeout(time_limit, topology.connect(&context, primaries)) => connected,
            () = cap_timed_out_bytes(&state, &mut disconnects, &mut timed_out_bytes) => return,
        };
        let connected = connected.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed).into()));
        let (connection, addresses) = match connected {
            Ok(connected) => connected,
            Err(error) => {
                context
                    .warnings
                    .warn(Topic::Connection, format_args!("no connection: {error}"));
                if probe.as_ref().is_none_or(JoinHandle::is_finished) {
                    probe = Some(tokio::spawn(close_if_dead(state.clone())));
                }
                continue;
            }
        };

        if let Topology::Cluster(seeds) = &topology {
            tokio::spawn(fetch_and_publish_slots(
                seeds.clone(),
                connection.clone(),
                cluster.clone(),
            ));
        }
        state.send_replace(Some((number, connection.clone())));
        timed_out_bytes = 0;

        let disconnect = wait_for_disconnect(
            &context,
            &mut topology,
            number,
            &connection,
            &addresses,
            &mut disconnects,
        );
        let Some(reason) = disconnect.await else {
            return;
        };

        if reason == DisconnectReason::Cluster
            && let Topology::Server(info) = &topology
        {
            topology = Topology::Cluster(vec![info.clone()]);
        } else if is_unusable(&topology, reason) {
            withdraw(&state, number);
        }
    }
}

/// How long one attempt to connect may take.
fn connect_timeout(topology: &Topology) -> Duration {
    // The cluster client waits for a hung node at each of its steps.
    if matches!(topology, Topology::Cluster(_)) {
        4 * CONNECT_TIMEOUT
    } else {
        CONNECT_TIMEOUT
    }
}

/// Whether a connection must get no more commands while it waits for its replacement.
const fn is_unusable(topology: &Topology, reason: DisconnectReason) -> bool {
    let is_broken = matches!(
        reason,
        DisconnectReason::Dead | DisconnectReason::TimedOut(_)
    );
    // The connections to the other nodes of a cluster remain usable.
    is_broken && matches!(topology, Topology::Server(_) | Topology::Sentinels(_))
}

/// Waits until the connection with this `number` must be replaced. Returns `None` when the slot has
/// no handle left.
async fn wait_for_disconnect(
    context: &Arc<Context>,
    topology: &mut Topology,
    number: u64,
    connection: &Connection,
    addresses: &Addresses,
    disconnects: &mut UnboundedReceiver<(u64, DisconnectReason)>,
) -> Option<DisconnectReason> {
    let opened_at = Instant::now();

    loop {
        let (reported_number, reason) = tokio::select! {
            report = disconnects.recv() => report?,
            () = connection.closed() => return Some(DisconnectReason::Dead),
            () = topology.wait_until_moved(context, addresses) => return Some(DisconnectReason::Dead),
        };

        // A refusal can last, so it replaces a connection at most once per `POLL_INTERVAL`. It
        // never does in a cluster, whose nodes redirect to a new primary.
        let is_ignored = reason == DisconnectReason::Refused
            && (opened_at.elapsed() < POLL_INTERVAL || matches!(topology, Topology::Cluster(_)));
        if reported_number == number && !is_ignored {
            return Some(reason);
        }
    }
}

/// Sums the sizes of the commands that time out while a new connection is being opened, and closes
/// the old one beyond `MAX_TIMED_OUT_BYTES`. Returns when the slot has no handle left.
async fn cap_timed_out_bytes(
    state: &watch::Sender<State>,
    disconnects: &mut UnboundedReceiver<(u64, DisconnectReason)>,
    timed_out_bytes: &mut usize,
) {
    while let Some((number, reason)) = disconnects.recv().await {
        if let DisconnectReason::TimedOut(command_bytes) = reason {
            *timed_out_bytes = timed_out_bytes.saturating_add(command_bytes);
            if *timed_out_bytes > MAX_TIMED_OUT_BYTES {
                withdraw(state, number);
            }
        }
    }
}

/// Closes the current connection if it fails a probe. A cluster client that can't read the slots
/// keeps every command in memory. One that still works must stay.
async fn close_if_dead(state: watch::Sender<State>) {
    let old = state.borrow().clone();
    if let Some((number, old)) = old
        && !old.is_alive().await
    {
        withdraw(&state, number);
    }
}

/// Withdraws the current connection, if it is the one with this `number`.
fn withdraw(state: &watch::Sender<State>, number: u64) {
    state.send_if_modified(|state| state.take_if(|(current, _)| *current == number).is_some());
}
