//! The options by which the record commands reach Redis.

use std::time::Duration;

use idempotency::config::parse_duration;
use idempotency_records::session::{Session, Store};

use crate::exit::Failure;
use crate::redis_args::RedisArgs;

/// The way to Redis, and the patience with it.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Redis")]
#[group(skip)]
pub struct Args {
    #[command(flatten)]
    pub redis: RedisArgs,
    /// How long to wait for a connection, and for each answer.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_argument)]
    timeout: Duration,
}

/// Parses a duration in the format of the configuration.
pub fn parse_argument(text: &str) -> Result<Duration, String> {
    parse_duration(text)
        .filter(|duration| !duration.is_zero())
        .ok_or_else(|| "expected a number and a unit (ms, s, m, h or d), such as 60s".to_owned())
}

impl Args {
    /// The default timeout, for a subcommand that has options of its own.
    pub const fn new(redis: RedisArgs) -> Self {
        Self { redis, timeout: Duration::from_secs(5) }
    }

    pub fn store(&self) -> Result<Store, Failure> {
        Ok(Store {
            access: self.redis.access()?,
            timeout: self.timeout,
            cluster_option: self.redis.cluster_option(),
        })
    }

    pub fn open(&self) -> Result<Session, Failure> {
        Ok(Session::open(self.store()?)?)
    }
}
