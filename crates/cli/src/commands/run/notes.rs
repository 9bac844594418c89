//! What the start lines say about the store and the rules.

use envoy_config::defaults::RATE;
use idempotency::config::{Config, OnAbandoned, OnFailure, RecordFormat, RedisConfig, StoreConfig};
use idempotency_runner::{Database, Started};
use idempotency_sql_store::Location;

use crate::output::WARNING_LABEL;

const GIBIBYTE: f64 = 1024.0 * 1024.0 * 1024.0;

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
        size_limit,
        ..
    }) = started.database
    else {
        let line = "records are in memory, so a retry after a restart runs again; --store records.db keeps them";
        return ("embedded", line.to_owned());
    };

    let (name, container) = if matches!(location, Location::File(_)) {
        ("sqlite", "file")
    } else {
        ("postgres", "table")
    };
    let age = if *is_new { "a new" } else { "an existing" };
    let limit = size_limit
        .map(|bytes| format!(", up to {}", size(bytes)))
        .unwrap_or_default();
    (
        name,
        format!("records are in {location} ({age} {container}{limit})"),
    )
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
        for risk in &redis.risks {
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

/// What a record takes in Redis with a response of 1 KiB that doesn't compress: see
/// docs/reference/benchmarks.md.
const fn redis_record_bytes(format: RecordFormat) -> f64 {
    match format {
        RecordFormat::Hash => 2300.0,
        RecordFormat::Compact => 1450.0,
    }
}

/// Estimates how many new keys per second the store sustains, from its tightest limit and the
/// longest `record_ttl`. Returns the rate and a sentence about it. For a Redis without a known
/// limit, there is only a sentence, which says how much memory the default rate needs.
pub fn capacity(Started { redis, config, .. }: &Started<'_>) -> (Option<f64>, Option<String>) {
    let Some(store) = config.redis() else {
        return embedded_capacity(config);
    };
    let Some(record_ttl) = config.active_rules().map(|rule| rule.record_ttl).max() else {
        return (None, None);
    };

    let rate_of = |records: f64| records / record_ttl.as_secs_f64();
    let record_bytes = redis_record_bytes(store.format);

    let max_memory = redis.and_then(|redis| redis.max_bytes);
    let by_maxmemory = max_memory.map(|bytes| bytes as f64 / record_bytes);
    let tightest = record_limits(store, by_maxmemory)
        .into_iter()
        .filter_map(|(records, note)| Some((rate_of(records?), note)))
        .min_by(|(a, _), (b, _)| a.total_cmp(b));
    if let Some((rate, note)) = tightest {
        // The quotas of a database follow from its limit.
        let note = if redis.is_some() {
            note
        } else {
            "with responses of 1 KiB (--store-limit)"
        };
        return (Some(rate), Some(capacity_sentence(rate, note)));
    }

    if redis.is_none() {
        return (None, None);
    }
    let rate = f64::from(RATE);
    let needed_gib = rate / rate_of(GIBIBYTE / record_bytes);
    let note =
        format!("for each {needed_gib:.2} GiB of memory that Redis has, with responses of 1 KiB");
    (None, Some(capacity_sentence(rate, &note)))
}

/// [`capacity`] for the embedded store.
fn embedded_capacity(config: &Config) -> (Option<f64>, Option<String>) {
    let rate = config
        .sustained_keys_per_100_seconds()
        .map(|keys| keys as f64 / 100.0);
    let sentence = rate
        .zip(config.capacity_note())
        .map(|(rate, note)| capacity_sentence(rate, &note));
    (rate, sentence)
}

/// How many records each limit of the store allows, if it is set, with the note that names it.
fn record_limits(
    store: &RedisConfig,
    by_maxmemory: Option<f64>,
) -> [(Option<f64>, &'static str); 3] {
    let by_max_bytes = store.max_bytes.map(|bytes| bytes as f64 / 1024.0);
    let by_max_records = store.max_records.map(f64::from);
    [
        (by_maxmemory, "with responses of 1 KiB (maxmemory of Redis)"),
        (
            by_max_bytes,
            "with responses of 1 KiB (store.redis.max_bytes)",
        ),
        (by_max_records, "(store.redis.max_records)"),
    ]
}

fn capacity_sentence(rate: f64, note: &str) -> String {
    let digits = if rate < 0.1 { 3 } else { 1 };
    format!("the store sustains {rate:.digits$} new keys per second {note}")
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
        humantime::format_duration(lease)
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
