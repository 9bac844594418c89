//! Resolves host names for the Redis thread.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::ConnectionInfo;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::endpoint::{Endpoint, endpoint_of};
use crate::{CONNECT_TIMEOUT, lock};

pub type Addresses = BTreeSet<SocketAddr>;
type Lookup = watch::Receiver<Option<Result<Addresses, String>>>;

/// The lookups that are running, or whose results are still kept.
#[derive(Default)]
pub struct Resolver(Arc<Mutex<HashMap<Endpoint, Lookup>>>);

impl Resolver {
    /// Resolves a server's name. A lookup may take longer than a connection attempt, so later
    /// attempts share it.
    pub async fn resolve(&self, info: &ConnectionInfo) -> io::Result<Addresses> {
        let Some(endpoint) = endpoint_of(info) else {
            return Ok(Addresses::new());
        };

        let mut lookup = lock(&self.0)
            .entry(endpoint)
            .or_insert_with_key(|endpoint| self.start(endpoint.clone()))
            .clone();
        let found = lookup
            .wait_for(Option::is_some)
            .await
            .map_err(io::Error::other)?;

        match found.clone() {
            Some(result) => result.map_err(io::Error::other),
            None => Ok(Addresses::new()),
        }
    }

    /// Starts a lookup in a task of its own. A successful result is kept for as long as the lookup
    /// took, at most `CONNECT_TIMEOUT`.
    fn start(&self, endpoint: Endpoint) -> Lookup {
        let lookups = Arc::clone(&self.0);
        let began = Instant::now();
        let (result, lookup) = watch::channel(None);

        tokio::spawn(async move {
            let found = tokio::net::lookup_host(&endpoint)
                .await
                .map(Iterator::collect);
            let ttl = if found.is_ok() {
                began.elapsed().min(CONNECT_TIMEOUT)
            } else {
                Duration::ZERO
            };
            result.send_replace(Some(found.map_err(|error| error.to_string())));

            sleep(ttl).await;
            lock(&lookups).remove(&endpoint);
        });

        lookup
    }
}
