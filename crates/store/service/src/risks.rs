//! Says in the log and in gauges whether Redis can lose records, with the filter's own check.

use std::sync::atomic::Ordering;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::store::redis::eviction::{self, ServerInfo, WITHOUT_AOF, WITHOUT_AOF_REMEDY};
use idempotency::store::redis::resp::{Value, decode};
use idempotency::store::redis::version::TOO_OLD;
use idempotency::store::redis::{Eviction, EvictionWatch};
use idempotency_redis_client::{Outcome, Redis};
use tokio::time::{Instant, sleep};

use crate::metrics::Metrics;
use crate::probe::{RETRY_PAUSE, TIMEOUT};
use crate::state::State;

const PAUSE: Duration = Duration::from_secs(600);

/// Asks the servers every `PAUSE` whether they can lose records, once Redis has been reached. It
/// logs what changes, and sets the gauges.
pub async fn watch(state: &State, redis: &Redis) {
    let mut servers = EvictionWatch::new(PAUSE);
    let start = Instant::now();
    let now = || Timestamp::default().after(start.elapsed());
    let mut has_warned_too_old = false;

    loop {
        if state.has_reached_redis.load(Ordering::Relaxed) {
            servers.begin(now());
        }

        // `asking` gives the range of cluster slots that is to be checked next, until `on_answer`
        // has had them all.
        while let Some(range) = servers.asking() {
            let was_without_aof = servers.is_without_aof();
            let report = check_eviction(state, redis, range).await;

            if let Some(report) = &report
                && report.ignores_min_replicas
                && !has_warned_too_old
            {
                has_warned_too_old = true;
                log::warn!("Redis: {TOO_OLD}");
            }
            match servers.on_answer(report, now()) {
                Some(found @ Eviction::Keeps) => log::info!("Redis: {found}"),
                Some(found) => log::warn!("Redis: {found}"),
                None => {}
            }
            if servers.is_without_aof() && !was_without_aof {
                log::warn!("Redis: {WITHOUT_AOF}: {WITHOUT_AOF_REMEDY}");
            }

            set_gauges(&state.metrics, &servers);
        }

        sleep(RETRY_PAUSE).await;
    }
}

fn set_gauges(metrics: &Metrics, servers: &EvictionWatch) {
    metrics.redis_evicting.set(servers.is_evicting().into());
    metrics
        .redis_eviction_unknown
        .set(servers.is_eviction_unknown().into());
    metrics
        .redis_without_aof
        .set(servers.is_without_aof().into());
}

/// Runs the filter's eviction check for one range of slots. Returns `None` without a valid reply.
async fn check_eviction(state: &State, redis: &Redis, range: usize) -> Option<ServerInfo> {
    let command = eviction::argv(&state.settings.key_prefix, range, 1);
    let Outcome::Reply(reply) = redis.probe(&command, TIMEOUT).await else {
        return None;
    };
    let (Value::Array(words), _) = decode(&reply).ok()? else {
        return None;
    };

    // The nonce and the time come first.
    eviction::read(words.get(2..)?)
}
