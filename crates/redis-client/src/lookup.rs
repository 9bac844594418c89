//! Resolves host names for the Redis thread.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use crate::endpoint::{Endpoint, endpoint_of};
use redis::ConnectionInfo;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::PATIENCE;

pub type Addresses = BTreeSet<SocketAddr>;
type Lookup = watch::Receiver<Option<Result<Addresses, String>>>;

pub async fn addresses_of(info: &ConnectionInfo) -> io::Result<Addresses> {
    match endpoint_of(info) {
        Some(endpoint) => look_up(endpoint).await,
        None => Ok(Addresses::new()),
    }
}

/// Resolves a name. A lookup may take longer than a connection attempt, so later attempts share it. Its result is kept for as long as
/// it took, at most [`PATIENCE`].
async fn look_up(endpoint: Endpoint) -> io::Result<Addresses> {
    thread_local!(static LOOKUPS: RefCell<HashMap<Endpoint, Lookup>> = RefCell::default());
    let start = |endpoint: &Endpoint| {
        let (endpoint, began, (result, lookup)) = (endpoint.clone(), Instant::now(), watch::channel(None));
        tokio::spawn(async move {
            let found = tokio::net::lookup_host(&endpoint).await.map(Iterator::collect);
            let life = if found.is_ok() { began.elapsed().min(PATIENCE) } else { Duration::ZERO };
            result.send_replace(Some(found.map_err(|error| error.to_string())));
            sleep(life).await;
            LOOKUPS.with_borrow_mut(|all| all.remove(&endpoint));
        });
        lookup
    };
    let mut lookup = LOOKUPS.with_borrow_mut(|all| all.entry(endpoint).or_insert_with_key(start).clone());
    let found = lookup.wait_for(Option::is_some).await.map_err(io::Error::other)?;
    found.clone().transpose().map(Option::unwrap_or_default).map_err(io::Error::other)
}
