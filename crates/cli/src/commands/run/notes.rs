//! What the start lines say about the store and the rules.

use idempotency::config::{Config, OnAbandoned, OnFailure, StoreConfig};
use idempotency_protect::store::capacity::{self, Server};
use idempotency_protect::store::findings;
use idempotency_run::Database;
use idempotency_run::Started;
use idempotency_sql_store::{Location, NEW_STORE_RISK};

use crate::output::WARNING_LABEL;

/// Returns the store's name for the JSON output, and the line that says where the records are.
pub fn store(started: &Started<'_>) -> (&'static str, String) {
    if let Some(redis) = started.redis {
        let kind = if redis.is_cluster {
            "the Redis Cluster"
        } else {
            "Redis"
        };
        return (
            "redis",
            format!("records are in {kind} at {}", redis.address),
        );
    }
    let Some(Database {
        location,
        is_new,
        is_lost,
        size_limit,
        ..
    }) = started.database
    else {
        let line = "records are in memory, so a retry after a restart runs again; --store records.db keeps them";
        return ("embedded", line.to_owned());
    };

    let (name, container) = match location {
        Location::File(_) => ("sqlite", "file"),
        Location::Postgres(_) => ("postgres", "table"),
    };
    let limit = size_limit
        .map(|bytes| format!(", up to {}", size(bytes)))
        .unwrap_or_default();
    let line = if *is_lost {
        format!("records were in {location}, but that {container} is gone, so payments get 503")
    } else if *is_new {
        format!("records are in {location} (a new {container}{limit}). {NEW_STORE_RISK}")
    } else {
        format!("records are in {location} (an existing {container}{limit})")
    };
    (name, line)
}

fn size(bytes: u64) -> String {
    if bytes.is_multiple_of(1 << 30) {
        format!("{} GiB", bytes >> 30)
    } else {
        format!("{} MiB", bytes >> 20)
    }
}

/// The ways in which the store can lose records.
pub fn risks(started: &Started<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(redis) = started.redis {
        let replica = redis.primaries.has_replica.then(findings::replica);
        for finding in redis.primaries.findings.iter().chain(&replica) {
            lines.push(format!("{WARNING_LABEL} {}", finding.describe()));
        }

        for risk in &redis.primaries.risks {
            lines.push(format!("{WARNING_LABEL} Redis: {risk}"));
        }
    }
    if let Some(database) = started.database {
        for risk in &database.risks {
            lines.push(format!("{WARNING_LABEL} the store: {risk}"));
        }
    }
    lines
}

/// How many new keys per second the store sustains, and a sentence about it.
pub fn capacity(started: &Started<'_>) -> (Option<f64>, Option<String>) {
    let server = match started.redis {
        Some(redis) => Server::Redis {
            max_memory: redis.primaries.max_bytes,
        },
        None => Server::Database {
            limit_option: Some("--store-limit"),
        },
    };

    capacity::estimate(started.config, server)
}

/// Returns the note on what a retry gets after Envoy has crashed, unless no rule is enforced.
pub fn after_a_crash(config: &Config) -> Option<String> {
    let taking_over = || {
        config
            .enforced_rules()
            .filter(|rule| rule.on_abandoned == OnAbandoned::Takeover)
    };
    let failure = match config.store {
        StoreConfig::Redis(_) => {
            "Envoy crashes during a request, or loses the store for longer than lock_ttl"
        }
        StoreConfig::SharedData(_) => "Envoy crashes during a request",
    };

    let Some(lease) = taking_over().map(|rule| rule.lock_ttl).min() else {
        let note = format!(
            "on_abandoned is retain: if {failure}, its retries get 424 while its record is kept"
        );
        let has_enforced_rules = config.enforced_rules().next().is_some();
        return has_enforced_rules.then_some(note);
    };

    // A rule for webhooks wants another run after any unknown outcome, and would lose events with
    // `retain`.
    let is_wanted = taking_over().all(|rule| rule.on_unknown == OnFailure::Release);
    let advice = if is_wanted {
        ""
    } else {
        "; with retain (--on-abandoned retain) it gets 424"
    };
    let names: Vec<&str> = taking_over().map(|rule| rule.name.as_str()).collect();
    let rules = if names.len() == config.enforced_rules().count() {
        String::new()
    } else {
        format!(" ({})", names.join(", "))
    };

    Some(format!(
        "on_abandoned is takeover{rules}: if {failure}, a retry after {} runs it again{advice}",
        idempotency::config::shown(lease)
    ))
}

/// Returns the note that a client's timeout cancels its request, if an enforced rule is inline.
pub fn after_a_disconnect(config: &Config) -> Option<String> {
    let inline: Vec<&str> = config
        .enforced_rules()
        .filter(|rule| rule.execute_timeout().is_none())
        .map(|rule| rule.name.as_str())
        .collect();
    if inline.is_empty() {
        return None;
    }

    Some(format!(
        "execution is inline ({}): a client that times out cancels its request, and only `execution: detached` gives its \
         retry the response",
        inline.join(", ")
    ))
}
