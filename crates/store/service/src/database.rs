//! Reports the database's health in the log, the readiness probe and a gauge.

use std::sync::atomic::Ordering;

use idempotency_sql_store::{Engine, ErrorKind};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::probe::RETRY_PAUSE;
use crate::state::State;

/// Polls the engine's health for as long as the service runs, and passes it on to the
/// readiness, the gauge and `has_lost_store`. It sends no probes, because the engine does.
pub async fn watch(state: &State, engine: &Engine, has_lost_store: watch::Sender<bool>) {
    loop {
        let has_written = engine.has_written();
        let is_lost = engine
            .trouble()
            .is_some_and(|error| matches!(error.kind, ErrorKind::Unavailable | ErrorKind::Invalid));

        has_lost_store.send_replace(is_lost);
        state.metrics.redis_up.set((has_written && !is_lost).into());
        state.has_written.store(has_written, Ordering::Relaxed);
        sleep(RETRY_PAUSE).await;
    }
}

/// Logs each change of the engine's health, and nothing before the first write or failure.
pub async fn log_health(engine: Engine) {
    let mut logged = None;
    loop {
        let trouble = engine.trouble();
        if (engine.has_written() || trouble.is_some()) && logged.as_ref() != Some(&trouble) {
            match &trouble {
                Some(why) => log::warn!("{why}"),
                None => log::info!("the database answers"),
            }
            logged = Some(trouble);
        }
        for risk in engine.take_new_risks() {
            log::warn!("the database: {risk}");
        }

        sleep(RETRY_PAUSE).await;
    }
}
