//! Finds out whether Redis answers, and whether it allows what the filters need.

use std::sync::atomic::Ordering;
use std::time::Duration;

use idempotency::store::redis::resp::{Value, decode};
use idempotency::store::redis::{Cause, Fault};
use idempotency_redis_client::{Outcome, Redis};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::state::State;

pub const TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_secs(2);
pub const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The commands that only compact records need, with arguments that leave an absent key absent.
pub const COMPACT_PROBES: [(&str, &[&str]); 4] = [
    ("set", &["", "XX"]),
    ("getrange", &["0", "0"]),
    ("setrange", &["0", ""]),
    ("strlen", &[]),
];

const SCRIPT: &str = include_str!("probe.lua");
const NO_DIGEST: &str = "0000000000000000000000000000000000000000";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Works,
    Refuses(Cause),
    Silent,
}

/// Probes Redis for as long as the service runs. A refusal also makes the client connect again,
/// before a filter meets it.
pub async fn watch(state: &State, redis: &Redis, has_lost_redis: watch::Sender<bool>) {
    let mut logged = None;
    let mut key_number = 0_u64;

    loop {
        // It has the form of a record's name, which the user's key pattern may demand, but is no
        // request's hash.
        let key = format!("{}{key_number:064x}", state.settings.key_prefix);
        let probed = probe(state, redis, &key).await;
        if probed.is_err() {
            // In a cluster, another shard may work.
            key_number = key_number.wrapping_add(1);
        }

        let condition = match probed {
            Ok(()) => Condition::Works,
            // A shard that is down doesn't make the others unreachable.
            Err(cause) if redis.is_reachable(TIMEOUT).await => Condition::Refuses(cause),
            Err(_) => Condition::Silent,
        };

        let is_up = condition != Condition::Silent;
        has_lost_redis.send_replace(!is_up);
        state.metrics.redis_up.set(is_up.into());
        state.has_reached_redis.fetch_or(is_up, Ordering::Relaxed);
        let had_written = state
            .has_written
            .fetch_or(probed.is_ok(), Ordering::Relaxed);
        let is_ready = had_written || probed.is_ok();

        if logged != Some(condition) {
            logged = Some(condition);
            log(condition);
        }

        let pause = if is_up && is_ready {
            PAUSE
        } else {
            RETRY_PAUSE
        };
        sleep(pause).await;
    }
}

/// Runs the probe script on `key`, and returns why it has failed, if it has. Until the instance is
/// ready, it also tries EVALSHA, writes, and waits for the replicas.
async fn probe(state: &State, redis: &Redis, key: &str) -> Result<(), Cause> {
    if state.has_written.load(Ordering::Relaxed) {
        return ask(redis, &["EVAL", SCRIPT, "1", key]).await.map(drop);
    }

    // No script has this digest. The error NOSCRIPT shows that the user may call EVALSHA.
    ask(redis, &["EVALSHA", NO_DIGEST, "1", key]).await?;
    let reply = ask(redis, &["EVAL", SCRIPT, "1", key, "1"]).await?;
    if reply.ends_with(b"hashes\r\n") {
        let rights = COMPACT_PROBES.map(|(command, _)| format!("+{command}"));
        log::warn!(
            "Redis: this user can't write compact records. If the filters have store.redis.format: compact, \
             grant {} with ACL SETUSER",
            rights.join(" ")
        );
    }

    Ok(())
}

/// Sends a command, and returns the reply or the cause of its failure. The error NOSCRIPT counts as
/// a reply.
async fn ask(redis: &Redis, words: &[&str]) -> Result<Vec<u8>, Cause> {
    let Outcome::Reply(reply) = redis.probe(words, TIMEOUT).await else {
        return Err(Cause::NoAnswer);
    };
    let Ok((Value::Error(error), _)) = decode(&reply) else {
        return Ok(reply);
    };

    match Fault::from_error(error) {
        Fault::NoScript => Ok(reply),
        Fault::Unavailable(cause) => Err(cause),
        Fault::Unreadable => Err(Cause::UnexpectedReply),
    }
}

fn log(condition: Condition) {
    const ADVICE: [(Cause, &str); 3] = [
        (Cause::ReadOnly, ": this address leads to a replica"),
        (
            Cause::NoReplicas,
            ": it has fewer replicas than --min-replicas or min-replicas-to-write demands",
        ),
        (
            Cause::NotAllowed,
            ": this user lacks a permission that docs/deploy/redis.md lists, or access to --key-prefix",
        ),
    ];

    match condition {
        Condition::Works => log::info!("Redis answers"),
        Condition::Silent => {
            log::warn!("Redis runs no script: is it up, and may this user call EVAL?")
        }
        Condition::Refuses(cause) => {
            let advice = ADVICE
                .iter()
                .find(|(known, _)| *known == cause)
                .map_or("", |(_, advice)| advice);
            log::warn!("Redis accepts no write ({}){advice}", cause.as_str());
        }
    }
}
