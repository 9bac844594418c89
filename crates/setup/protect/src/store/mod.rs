//! Asks a store whether the filter can work with it, and whether it can lose records.

pub mod acl;
pub mod capacity;
pub mod findings;
mod probe;
mod redis;

use std::time::Duration;

use idempotency_check::Finding;
use idempotency_records::store::Store;
use idempotency_sql_store::{Inspection, Location};

pub use self::probe::Probe;
pub use self::redis::{Redis, RedisPrimaries, Uninspected};
pub(crate) use self::redis::{open_all, with_topology};
use crate::error::Error;

/// The ways in which a store can lose records.
pub fn risks(store: &Store, is_behind_service: bool) -> Result<Vec<Finding>, Uninspected> {
    match store {
        Store::Redis(redis) => {
            Ok(RedisPrimaries::ask((**redis).clone())?.all_findings(is_behind_service))
        }
        Store::Database { location, timeout } => Ok(risks_of_database(location, *timeout)?),
    }
}

fn risks_of_database(location: &Location, timeout: Duration) -> Result<Vec<Finding>, Error> {
    match location {
        Location::Postgres(server) => findings::of_postgres(&Inspection::open(server, timeout)?),
        Location::File(_) => Ok(Vec::new()),
    }
}
