//! Estimates how many new keys per second a store sustains, and warns if it holds less than
//! expected.

use envoy_templates::defaults::RATE;
use envoy_templates::quotas::{RESPONSE_BYTES, redis_mebibytes};
use idempotency::config::{Config, RecordFormat, RedisConfig};
use idempotency::quota::demand::COUNTED_LIFE;

const GIBIBYTE: f64 = 1024.0 * 1024.0 * 1024.0;
const SHARE: &str = ". A single caller can use three quarters of the quotas";

/// What has the records of a configuration with `store.redis`.
#[derive(Clone, Copy)]
pub enum Server {
    Redis {
        /// `None` if it has no limit, or that is not known.
        max_memory: Option<u64>,
    },
    Database {
        /// The option from which its quotas follow, unless the file has its own.
        limit_option: Option<&'static str>,
    },
}

/// Estimates the rate from the store's tightest limit and the longest `record_ttl`. Returns it with
/// a sentence about it. For a Redis without a known limit, there is only a sentence, which says how
/// much memory the default rate needs.
pub fn estimate(config: &Config, server: Server) -> (Option<f64>, Option<String>) {
    let Some(store) = config.redis() else {
        return estimate_embedded(config);
    };
    let Some(record_ttl) = config.active_rules().map(|rule| rule.record_ttl).max() else {
        return (None, None);
    };

    let rate_of = |records: f64| records / record_ttl.as_secs_f64();
    let record_bytes = redis_record_bytes(store.format);

    let (max_memory, limit_option) = match server {
        Server::Redis { max_memory } => (max_memory, None),
        Server::Database { limit_option } => (None, limit_option),
    };
    let by_maxmemory = max_memory.map(|bytes| bytes as f64 / record_bytes);
    let tightest = record_limits(store, by_maxmemory)
        .into_iter()
        .filter_map(|(records, note)| Some((rate_of(records?), note)))
        .min_by(|(a, _), (b, _)| a.total_cmp(b));
    if let Some((rate, note)) = tightest {
        let note = match limit_option {
            Some(option) => format!("with responses of 1 KiB (limited by {option})"),
            None => note.to_owned(),
        };
        let has_quota = store.max_bytes.is_some() || store.max_records.is_some();
        let share = if has_quota { SHARE } else { "" };
        return (Some(rate), Some(sentence(rate, &note) + share));
    }

    if matches!(server, Server::Database { .. }) {
        return (None, None);
    }
    let rate = f64::from(RATE);
    let needed_gib = rate / rate_of(GIBIBYTE / record_bytes);
    let note =
        format!("for each {needed_gib:.2} GiB of memory that Redis has, with responses of 1 KiB");
    (None, Some(sentence(rate, &note)))
}

/// Warns if the quotas of one Envoy can take more memory than Redis has.
pub fn memory_warning(config: &Config, server: Server) -> Option<String> {
    let Server::Redis {
        max_memory: Some(max_memory),
    } = server
    else {
        return None;
    };

    let needed = mebibytes_for_quotas(config)?;
    let available = max_memory >> 20;
    (available < needed).then(|| {
        format!(
            "Redis has {available} MiB, but the quotas of one Envoy allow {needed} MiB of records. Once Redis is full, \
             every new payment gets 503\n  -> raise Redis's maxmemory to {needed}mb for each Envoy, or lower the \
             quotas store.redis.max_records and max_bytes"
        )
    })
}

/// Warns if the quotas of one Envoy can take more than a database's `size_limit`.
pub fn size_limit_warning(config: &Config, size_limit: u64) -> Option<String> {
    let needed = mebibytes_for_quotas(config)?;
    let available = size_limit >> 20;

    (available < needed).then(|| {
        format!(
            "envoy.store_limit is {available} MiB, but the quotas of one Envoy allow {needed} MiB of records. So the \
             database fills up before the quotas are reached, and then every new payment gets 503\n  -> raise \
             envoy.store_limit, or remove store.redis.max_records and max_bytes, so that the quotas are derived from \
             envoy.store_limit"
        )
    })
}

fn mebibytes_for_quotas(config: &Config) -> Option<u64> {
    let store = config.redis()?;
    let records = store.max_records.unwrap_or_default().into();

    Some(redis_mebibytes(
        records,
        store.max_bytes.unwrap_or_default(),
    ))
}

/// Warns if the store sustains a lower rate with the `new` configuration than with the `old` one.
pub fn lower_rate_warning(old: &Config, new: &Config, server: Server) -> Option<String> {
    /// Leaves room for rounding.
    const NOTABLY_LESS: f64 = 0.99;

    let (old_rate, _) = estimate(old, server);
    let (new_rate, _) = estimate(new, server);
    let (old_rate, new_rate) = old_rate.zip(new_rate)?;

    (new_rate < old_rate * NOTABLY_LESS).then(|| {
        format!(
            "with this change, the store sustains {} new keys per second instead of {}. Above that rate, payments are \
             refused, or their responses are not stored for replay\n  -> if you need more, raise the store's limits, \
             or shorten record_ttl. To get the values, repeat your `idempotency init` with --rate and --record-ttl. \
             Without --force, it leaves the file as it is. See docs/deploy/sql.md#size-and-quotas",
            format_rate(new_rate),
            format_rate(old_rate)
        )
    })
}

fn estimate_embedded(config: &Config) -> (Option<f64>, Option<String>) {
    let rate = config
        .sustained_keys_per_100_seconds()
        .map(|keys| keys as f64 / 100.0);
    let sentence = rate
        .zip(config.capacity_note())
        .map(|(rate, note)| sentence(rate, &note));
    (rate, sentence)
}

/// What a record takes in Redis with a response of 1 KiB that doesn't compress: see
/// docs/reference/benchmarks.md.
const fn redis_record_bytes(format: RecordFormat) -> f64 {
    match format {
        RecordFormat::Hash => 2300.0,
        RecordFormat::Compact => 1450.0,
    }
}

/// How many records each limit of the store allows, if it is set, with the note that names it.
fn record_limits(
    store: &RedisConfig,
    by_maxmemory: Option<f64>,
) -> [(Option<f64>, &'static str); 3] {
    let by_max_bytes = store
        .max_bytes
        .map(|bytes| bytes as f64 / RESPONSE_BYTES as f64 / COUNTED_LIFE);
    let by_max_records = store
        .max_records
        .map(|records| f64::from(records) / COUNTED_LIFE);

    [
        (
            by_maxmemory,
            "with responses of 1 KiB (limited by maxmemory of Redis)",
        ),
        (
            by_max_bytes,
            "with responses of 1 KiB (limited by store.redis.max_bytes)",
        ),
        (by_max_records, "(limited by store.redis.max_records)"),
    ]
}

fn sentence(rate: f64, note: &str) -> String {
    let rate = format_rate(rate);
    format!("the store sustains {rate} new keys per second {note}")
}

pub fn format_rate(rate: f64) -> String {
    let digits = if rate < 0.1 { 3 } else { 1 };
    format!("{rate:.digits$}")
}
