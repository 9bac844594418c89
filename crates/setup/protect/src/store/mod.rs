//! Asks a store whether the filter can work with it, and whether it can lose records.

pub mod acl;
pub mod capacity;
pub mod findings;
mod probe;
mod redis;

use std::time::Duration;

use idempotency_check::Finding;
use idempotency_records::session::Session;
use idempotency_settings::Store;

pub use self::probe::Probe;
pub use self::redis::{Redis, RedisPrimaries};
pub(crate) use self::redis::{is_in_cluster, with_topology};

/// The store need not exist yet, so nobody waits long for it.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// The ways in which a store can lose records, or `None` if it can't be asked.
pub fn risks(store: &Store, is_behind_service: bool) -> Option<Vec<Finding>> {
    match store {
        Store::Unnamed => None,
        Store::Redis(redis) => {
            let session = Session::open(redis.session(STORE_TIMEOUT).ok()?).ok()?;
            let primaries = RedisPrimaries::inspect(session).ok()?;
            Some(primaries.all_findings(is_behind_service))
        }
        Store::Database(database) => findings::of_database(&database.location, STORE_TIMEOUT).ok(),
    }
}
