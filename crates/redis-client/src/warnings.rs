//! Logs why connections to Redis fail, at a limited rate.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt::Arguments;
use std::time::Duration;

use tokio::time::Instant;

/// The minimum interval between warnings on one topic.
const INTERVAL: Duration = Duration::from_secs(10);

/// Each topic has its own interval, so that an outage doesn't hide a mistake in the configuration.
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

pub fn warn(topic: Topic, text: Arguments<'_>) {
    thread_local!(static LOGGED_AT: RefCell<HashMap<Topic, Instant>> = RefCell::default());
    LOGGED_AT.with_borrow_mut(|logged_at| {
        if logged_at.get(&topic).is_none_or(|time| time.elapsed() >= INTERVAL) {
            log::warn!("Redis: {text}");
            logged_at.insert(topic, Instant::now());
            // The general warning would only repeat this one.
            if matches!(topic, Topic::Authentication | Topic::Tls) {
                logged_at.insert(Topic::Connection, Instant::now());
            }
        }
    });
}
