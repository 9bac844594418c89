//! What all connections of the service share.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::admin::HealthSource;
use crate::metrics::Metrics;
use crate::settings::Settings;
use crate::store::Store;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub struct State {
    pub settings: Settings,
    pub store: Store,
    pub metrics: Metrics,
    pub commands: Budget,
    pub command_bytes: Budget,
    pub reply_bytes: Budget,
    pub has_reached_redis: AtomicBool,
    /// The store has once allowed everything that a filter needs.
    pub has_written: AtomicBool,
    pub is_stopping: AtomicBool,
}

/// A semaphore that bounds bytes or commands. What is taken from it returns when its permit is
/// dropped.
#[derive(Clone)]
pub struct Budget(Arc<Semaphore>);

pub type Permit = OwnedSemaphorePermit;

impl State {
    pub fn new(settings: Settings, store: Store) -> Self {
        Self {
            store,
            metrics: Metrics::new(),
            commands: Budget::new(settings.limits.commands),
            command_bytes: Budget::new(settings.limits.command_bytes),
            reply_bytes: Budget::new(settings.limits.reply_bytes),
            has_reached_redis: AtomicBool::new(false),
            has_written: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            settings,
        }
    }
}

impl HealthSource for State {
    /// Says why the instance is not ready: it is stopping, or the store has not accepted a write
    /// yet. A later outage of the store is no reason: it would take all instances away, and their
    /// return would prolong it.
    fn not_ready_reason(&self) -> Option<&'static str> {
        if self.is_stopping.load(Ordering::Relaxed) {
            Some("stopping")
        } else if self.has_written.load(Ordering::Relaxed) {
            None
        } else if matches!(self.store, Store::Database(_)) {
            Some("the database has not accepted a write yet: the log says why")
        } else if self.has_reached_redis.load(Ordering::Relaxed) {
            Some("Redis has not accepted a write yet: the log says why")
        } else {
            Some("Redis has not answered yet")
        }
    }

    fn metrics(&self) -> BoxFuture<'_, Option<(&'static str, String)>> {
        Box::pin(ready(Some((OPEN_METRICS, self.metrics.text()))))
    }
}

impl Budget {
    pub fn new(amount: usize) -> Self {
        Self(Arc::new(Semaphore::new(amount)))
    }

    /// Waits in line until `amount` is available, and takes it. Returns `None` if it exceeds `u32`.
    pub async fn take(&self, amount: usize) -> Option<Permit> {
        Arc::clone(&self.0)
            .acquire_many_owned(amount.try_into().ok()?)
            .await
            .ok()
    }

    pub fn try_take(&self, amount: usize) -> Option<Permit> {
        Arc::clone(&self.0)
            .try_acquire_many_owned(amount.try_into().ok()?)
            .ok()
    }
}
