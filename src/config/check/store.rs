//! Checks the settings of a store, and builds its configuration.

use std::time::Duration;

use crate::config::capacity::MIN_BYTES_PER_RECORD;
use crate::config::checked::{
    Config, GatewayConfig, RedisConfig, ServerConfig, ServiceConfig, SharedDataConfig, StoreConfig,
};
use crate::config::reader::field::{Field, member_path};
use crate::config::reader::problem::Problems;
use crate::config::reader::text::Text;
use crate::config::reader::value::{Value, shown};
use crate::config::settings::{
    Dialect, GatewaySettings, InFlight, OnStoreError, RedisSettings, RuleSettings,
    SQL_STORE_TIMEOUT, ServiceSettings, SharedSettings, StoreSettings,
};

/// Builds the store's configuration. Returns `None` if a setting is missing or invalid, which has
/// been reported already.
pub(super) fn build_store(store: &StoreSettings) -> Option<StoreConfig> {
    if let Some(shared_data) = store.shared_data.get() {
        return Some(StoreConfig::SharedData(SharedDataConfig {
            namespace: shared_data.namespace.value(),
            max_records: shared_data.max_records.value()?,
            max_bytes: shared_data.max_bytes.value()?,
            when_full: shared_data.when_full.value()?,
        }));
    }

    build_redis(store.redis.get()?).map(StoreConfig::Redis)
}

fn build_redis(redis: &RedisSettings) -> Option<RedisConfig> {
    let urls = redis
        .urls
        .value()
        .or_else(|| redis.url.value().map(|url| vec![url]));
    let min_replicas = redis.min_replicas.value()?;
    let server = urls.map(|urls| ServerConfig {
        urls,
        sentinel: redis.sentinel.value(),
        password_env: redis.password_env.value(),
        min_replicas,
    });

    let service = if redis.service.is_absent() {
        None
    } else {
        Some(build_service(redis.service.get()?)?)
    };
    let gateway = if redis.gateway.is_absent() {
        None
    } else {
        Some(build_gateway(redis.gateway.get()?)?)
    };

    Some(RedisConfig {
        cluster: if server.is_some() {
            String::new()
        } else {
            redis.cluster.value()?
        },
        server,
        timeout: redis.timeout.value()?,
        key_prefix: redis.key_prefix.value()?,
        format: redis.format.value()?,
        max_records: redis.max_records.value(),
        max_bytes: redis.max_bytes.value(),
        streams: redis.streams.value()?,
        gateway,
        service,
    })
}

fn build_service(service: &ServiceSettings) -> Option<ServiceConfig> {
    Some(ServiceConfig {
        authority: service.authority.value()?,
        token_env: service.token_env.value(),
    })
}

fn build_gateway(gateway: &GatewaySettings) -> Option<GatewayConfig> {
    let dialect = gateway.dialect.value()?;
    // The default of `token_env` is Upstash's, so Webdis gets a token only if one is configured.
    let has_token = dialect != Dialect::Webdis || gateway.token_env.given().is_some();
    let token_env = if has_token {
        gateway.token_env.value()
    } else {
        None
    };

    Some(GatewayConfig {
        dialect,
        authority: gateway.authority.value()?,
        token_env,
    })
}

/// Compares the settings of a store with each other, and with the rules that use it.
pub(super) fn check_store(store: &StoreSettings, rules: &[RuleSettings], problems: &mut Problems) {
    if let Some(shared_data) = store.shared_data.get() {
        check_records_fit(&shared_data.max_records, &shared_data.max_bytes, problems);
    }

    if let Some((redis, at)) = store.redis.effective() {
        check_connection(redis, at.unwrap_or_default(), problems);
        for rule in rules {
            check_against_store_timeout(&rule.shared, redis, problems);
        }
    }
}

/// Checks that the settings name exactly one way to Redis.
fn check_connection(redis: &RedisSettings, path: &str, problems: &mut Problems) {
    let has_url = !redis.url.is_absent() || !redis.urls.is_absent();
    let has_cluster = !redis.cluster.is_absent();
    let has_gateway = !redis.gateway.is_absent();

    if !has_url && !has_cluster {
        let expected = String::expected(&Text::Cluster);
        let cluster = member_path(path, "cluster");
        problems.refuse_missing(&cluster, format!("missing, expected {expected}"));
    }

    let url_at = redis.url.given_at();
    let urls_at = redis.urls.given_at();
    if let Some(at) = urls_at.or(url_at)
        && (has_cluster || has_gateway || (url_at.is_some() && urls_at.is_some()))
    {
        problems.refuse(
            at,
            "given beside cluster, gateway or url, expected one way to Redis",
        );
    }

    if let Some(at) = redis.service.given_at()
        && (has_url || has_gateway)
    {
        problems.refuse(at, "given beside gateway or url, expected one way to Redis");
    }

    if let Some((1.., at)) = redis.min_replicas.given()
        && !has_url
    {
        problems.refuse(
            at,
            "given without url, expected the store service's --min-replicas in its place",
        );
    }
}

/// Checks that the index fits in `max_bytes`.
fn check_records_fit(max_records: &Field<u32>, max_bytes: &Field<u64>, problems: &mut Problems) {
    let Some((records, records_at)) = max_records.effective() else {
        return;
    };
    let Some((bytes, bytes_at)) = max_bytes.effective() else {
        return;
    };

    let needed = u64::from(*records).saturating_mul(MIN_BYTES_PER_RECORD);
    if *bytes >= needed {
        return;
    }

    let max_fitting_records = bytes / MIN_BYTES_PER_RECORD;
    if let Some(at) = bytes_at {
        problems.refuse(
            at,
            format!("got {bytes}, expected at least {needed} for max_records {records}, or max_records of at most {max_fitting_records}"),
        );
    } else if let Some(at) = records_at {
        problems.refuse(
            at,
            format!("got {records}, expected at most {max_fitting_records} for max_bytes {bytes}, or max_bytes of at least {needed}"),
        );
    }
}

/// A lease is renewed after a third of its TTL, and retried by two thirds. A timeout of a quarter
/// lets the retry finish before the lease expires.
const TIMEOUTS_IN_LEASE: u32 = 4;
/// An operation waits for its turn for this many timeouts.
pub const QUEUED_TIMEOUTS: u32 = 8;
/// That many of the timeouts for an SQL store would outlast a gateway's timeout, and a stop of
/// Envoy.
const SQL_QUEUE_TIME: Duration = Duration::from_secs(8);

/// The longest `store.redis.timeout` that the rules allow.
#[must_use]
pub fn longest_store_timeout(config: &Config) -> Duration {
    let mut longest = Duration::MAX;
    for rule in &config.rules {
        longest = longest.min(rule.lock_ttl / TIMEOUTS_IN_LEASE);
        if rule.in_flight == InFlight::Wait {
            longest = longest.min(rule.wait_timeout);
        }
    }
    longest
}

/// The `store.redis.timeout` that the command and the chart give an SQL store, in whole seconds.
/// `None` if the rules forbid even one second.
#[must_use]
pub fn sql_store_timeout(config: &Config) -> Option<Duration> {
    // With `allow`, each request of an outage waits for the whole timeout before it runs.
    let wanted = match config.on_store_error {
        OnStoreError::Allow => Duration::from_secs(1),
        OnStoreError::Deny => SQL_STORE_TIMEOUT,
    };
    let seconds = wanted.min(longest_store_timeout(config)).as_secs();

    (seconds > 0).then(|| Duration::from_secs(seconds))
}

/// How long an operation may wait for its turn while the store answers others.
#[must_use]
pub fn store_queue_time(config: &Config, redis: &RedisConfig) -> Duration {
    // The filter can't see who has written the timeout, so it goes by the value.
    let is_chosen_by_us =
        redis.service.is_some() && sql_store_timeout(config) == Some(redis.timeout);

    if is_chosen_by_us {
        SQL_QUEUE_TIME
    } else {
        redis.timeout.saturating_mul(QUEUED_TIMEOUTS)
    }
}

/// Refuses a `lock_ttl` or a `wait_timeout` that is too short for the store's timeout.
fn check_against_store_timeout(
    rule: &SharedSettings,
    redis: &RedisSettings,
    problems: &mut Problems,
) {
    // The error reads "expected at least …, four times the store.redis.timeout of …", or
    // "expected at most …, a quarter of the lock_ttl of …" if only the timeout is given.
    refuse_short(
        &rule.lock_ttl,
        &redis.timeout,
        TIMEOUTS_IN_LEASE,
        "four times the",
        "a quarter of the lock_ttl",
        problems,
    );

    // Every poll is a claim; a wait that ends before the first one is answered has no effect.
    if let Some(InFlight::Wait) = rule.in_flight.get() {
        refuse_short(
            &rule.wait_timeout,
            &redis.timeout,
            1,
            "the",
            "the wait_timeout",
            problems,
        );
    }
}

/// Refuses a duration below `times` the store timeout. `multiple` and `fraction` are phrases of the
/// error: the first stands before "store.redis.timeout" if the duration is given, and the second
/// names the longest timeout otherwise.
fn refuse_short(
    duration: &Field<Duration>,
    timeout: &Field<Duration>,
    times: u32,
    multiple: &str,
    fraction: &str,
    problems: &mut Problems,
) {
    let Some((duration, duration_at)) = duration.effective() else {
        return;
    };
    let Some((timeout, timeout_at)) = timeout.effective() else {
        return;
    };

    let min_duration = timeout.saturating_mul(times);
    if *duration >= min_duration {
        return;
    }

    let max_timeout = shown(duration.checked_div(times).unwrap_or(*duration));
    let min_duration = shown(min_duration);
    let duration = shown(*duration);
    let timeout = shown(*timeout);
    if let Some(at) = duration_at {
        problems.refuse(
            at,
            format!("got \"{duration}\", expected at least \"{min_duration}\", {multiple} store.redis.timeout of \"{timeout}\""),
        );
    } else if let Some(at) = timeout_at {
        problems.refuse(
            at,
            format!("got \"{timeout}\", expected at most \"{max_timeout}\", {fraction} of \"{duration}\""),
        );
    }
}
