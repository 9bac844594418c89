//! Logs why connections to Redis fail, at a limited rate.

use std::collections::HashMap;
use std::fmt::Arguments;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::lock;

/// The minimum interval between warnings on one topic.
const INTERVAL: Duration = Duration::from_secs(10);

/// Each topic has its own interval, so that an outage doesn't hide an error in the configuration.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Topic {
    Authentication,
    Tls,
    Roots,
    /// Too few replicas confirm writes.
    Replicas,
    /// Redis refuses `WAIT`.
    Wait,
    /// Any failed connection.
    Connection,
}

/// When each topic was last logged.
#[derive(Default)]
pub struct Warnings(Mutex<HashMap<Topic, Instant>>);

impl Warnings {
    /// Logs a warning, unless its topic was logged within `INTERVAL`.
    pub fn warn(&self, topic: Topic, text: Arguments<'_>) {
        let mut logged_at = lock(&self.0);
        if let Some(time) = logged_at.get(&topic)
            && time.elapsed() < INTERVAL
        {
            return;
        }

        log::warn!("Redis: {text}");
        logged_at.insert(topic, Instant::now());

        // The general warning would only repeat this one.
        if matches!(topic, Topic::Authentication | Topic::Tls) {
            logged_at.insert(Topic::Connection, Instant::now());
        }
    }
}
