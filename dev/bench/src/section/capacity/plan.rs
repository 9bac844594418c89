//! The size of a run, which environment variables can scale down.

use std::path::PathBuf;
use std::time::Duration;

use testkit::envoy::config::repository;

use crate::{Fallible, number, text};

pub struct Plan {
    pub command: PathBuf,
    pub stores: Vec<String>,
    pub duration: Duration,
    /// A store has at least this many records at the start.
    pub records: u64,
    /// The wanted payments per second.
    pub rate: u32,
}

impl Plan {
    pub fn from_environment() -> Fallible<Self> {
        let command = match text("NEW_COMMAND") {
            // The command runs in another folder.
            Some(path) => std::path::absolute(path)?,
            None => repository().join("dist/idempotency"),
        };
        let stores = text("CAPACITY_STORES").unwrap_or_else(|| "postgres,redis".to_owned());

        let plan = Self {
            command,
            stores: stores.split(',').map(str::to_owned).collect(),
            duration: Duration::from_secs(number("CAPACITY_SECONDS", 600)?.into()),
            records: number("CAPACITY_RECORDS", 5_000_000)?.into(),
            rate: number("CAPACITY_RATE", 2_000)?,
        };
        if plan.payments_at(plan.rate) == 0 {
            return Err("CAPACITY_SECONDS and CAPACITY_RATE must be above 0".into());
        }
        Ok(plan)
    }

    pub fn payments_at(&self, rate: u32) -> u64 {
        self.duration.as_secs() * u64::from(rate)
    }

    pub fn warm_up(&self) -> Duration {
        (self.duration / 10).min(Duration::from_secs(15))
    }

    /// The wanted rate, or two thirds of the machine's maximum if that is lower than wanted.
    pub fn sustainable_rate(&self, max_rate: u32) -> u32 {
        if max_rate >= self.rate {
            self.rate
        } else {
            (max_rate * 2 / 3).max(1)
        }
    }
}
