//! Keeps a connection to a Redis or a cluster open, and replaces it when it fails.

use std::io;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::cluster::{Cluster, learn};
use super::connection::Connection;
use super::place::Place;
use super::warnings::{Topic, warn};
use super::{PATIENCE, PAUSE};

/// A connection that waits for its replacement is closed once commands of this total size have timed out on it. The cluster client
/// keeps them in memory while it waits for the slots.
const MAX_TIMED_OUT_BYTES: usize = 4 << 20;

/// The attempt number and the current connection.
type State = Option<(u64, Connection)>;

/// A handle to the task that maintains the connection. The task ends with the last handle.
#[derive(Clone)]
pub struct Line {
    state: watch::Receiver<State>,
    losses: UnboundedSender<(u64, Loss)>,
}

/// Why a connection must be replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The connection closed, or its server was replaced.
    Dead,
    /// A command of this size got no reply in time.
    TimedOut(usize),
    /// The server is a replica.
    ReadOnly,
    /// The server is a cluster node.
    Cluster,
}

impl Line {
    pub fn open(place: Place, cluster: watch::Sender<Cluster>) -> Self {
        let (publisher, state) = watch::channel(None);
        let (losses, reports) = unbounded_channel();
        tokio::spawn(maintain(place, cluster, publisher, reports));
        Self { state, losses }
    }

    /// Whether it has ever had a connection. Only for a handle that never calls [`Self::connection`].
    pub fn has_opened(&self) -> bool {
        self.state.has_changed().unwrap_or(false)
    }

    /// Waits for an open connection whose number is not `used`.
    pub async fn connection(&mut self, used: Option<u64>) -> State {
        let is_another = |state: &State| {
            state
                .as_ref()
                .is_some_and(|(number, connection)| Some(*number) != used && !connection.is_closed())
        };
        self.state.wait_for(is_another).await.ok()?.clone()
    }

    pub fn report(&self, number: u64, loss: Loss) {
        let _ = self.losses.send((number, loss));
    }
}

/// Maintains a connection, and reports whether the server is part of a cluster.
async fn maintain(
    mut place: Place,
    cluster: watch::Sender<Cluster>,
    state: watch::Sender<State>,
    mut losses: UnboundedReceiver<(u64, Loss)>,
) {
    let mut pace = interval(PAUSE);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut probe, mut timed_out) = (None::<JoinHandle<()>>, 0);
    for number in 0.. {
        pace.tick().await;
        // The cluster client waits for a hung node at each of its steps.
        let patience = if matches!(place, Place::Cluster(_)) { 4 * PATIENCE } else { PATIENCE };
        let primaries = cluster.borrow().primaries.clone();
        let made = tokio::select! {
            made = timeout(patience, place.connect(primaries)) => made,
            () = limit_timed_out(&state, &mut losses, &mut timed_out) => return,
        };
        let (connection, addresses) = match made.unwrap_or_else(|late| Err(io::Error::from(late).into())) {
            Ok(made) => made,
            Err(error) => {
                warn(Topic::Connection, format_args!("no connection: {error}"));
                if probe.as_ref().is_none_or(JoinHandle::is_finished) {
                    probe = Some(tokio::spawn(close_if_dead(state.clone())));
                }
                continue;
            }
        };
        if let Place::Cluster(seeds) = &place {
            tokio::spawn(learn(seeds.clone(), connection.clone(), cluster.clone()));
        }
        state.send_replace(Some((number, connection.clone())));
        timed_out = 0;
        let loss = loop {
            let report = tokio::select! {
                report = losses.recv() => report,
                () = connection.closed() => break Loss::Dead,
                () = place.moved_from(&addresses) => break Loss::Dead,
            };
            match report {
                Some((lost, loss)) if lost == number => break loss,
                Some(_) => {}
                None => return,
            }
        };
        match (&place, loss) {
            (Place::Server(info), Loss::Cluster) => place = Place::Cluster(vec![info.clone()]),
            (Place::Server(_) | Place::Primary(_), Loss::Dead | Loss::TimedOut(_)) => close(&state, number),
            // The connections to the other nodes of a cluster remain usable.
            _ => {}
        }
    }
}

/// Enforces [`MAX_TIMED_OUT_BYTES`]. Returns when the line has no handle left.
async fn limit_timed_out(
    state: &watch::Sender<State>,
    losses: &mut UnboundedReceiver<(u64, Loss)>,
    total: &mut usize,
) {
    while let Some((number, loss)) = losses.recv().await {
        if let Loss::TimedOut(size) = loss {
            *total = total.saturating_add(size);
            if *total > MAX_TIMED_OUT_BYTES {
                close(state, number);
            }
        }
    }
}

/// A cluster client that can't read the slots keeps every command in memory. One that still works must stay.
async fn close_if_dead(state: watch::Sender<State>) {
    let old = state.borrow().clone();
    if let Some((number, old)) = old
        && !old.is_alive().await
    {
        close(&state, number);
    }
}

fn close(state: &watch::Sender<State>, number: u64) {
    state.send_if_modified(|state| state.take_if(|(current, _)| *current == number).is_some());
}
