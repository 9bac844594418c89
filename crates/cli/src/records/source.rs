//! The options by which the record commands reach Redis.

use std::time::Duration;

use idempotency_records::session::{Session, Store};

use super::duration::parse_duration;
use crate::args::redis::RedisArgs;
use crate::exit::Failure;

/// The way to Redis, and how long to wait for it.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Redis")]
#[group(skip)]
pub struct Args {
    #[command(flatten)]
    pub redis: RedisArgs,
    /// How long to wait for a connection, and for each answer.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    timeout: Duration,
}

impl Args {
    pub fn store(&self) -> Result<Store, Failure> {
        self.redis.store(self.timeout)
    }

    pub fn open(&self) -> Result<Session, Failure> {
        Ok(Session::open(self.store()?)?)
    }
}
