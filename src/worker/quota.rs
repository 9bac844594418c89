//! Keeps callers and modes apart in the store: the counters that limit what this Envoy stores in
//! Redis, and the embedded tables of marks and of shadow mode.

use super::error::SetupError;
use super::host::Host;
use super::store::Backend;
use crate::clock::Timestamp;
use crate::config::{
    Config, MIN_BYTES_PER_RECORD, MarkKeys, Mode, RedisConfig, Rule, SharedDataConfig, StoreConfig,
};
use crate::exchange::Records;
use crate::quota::usage::{Usage, Witness};
use crate::store::Table;
use crate::store::tables::Tables;

/// Covers a mark, or a record of shadow mode, whose response is a status and a hash.
const BYTES_PER_SMALL_ENTRY: u64 = MIN_BYTES_PER_RECORD + 192;

/// Behind the store service, the labels of open records may take `max_bytes` divided by this.
const BYTES_PER_LABEL_BYTE: u64 = 8;

/// Opens the configured record and byte counters.
pub fn open_usage_counters<H: Host>(host: &H, redis: &RedisConfig, store_name: &str) -> Records {
    let shared = || Box::new(host.shared_data());
    let records = |unit| {
        redis
            .max_records
            .map(|limit| Usage::with_unit(unit, shared(), store_name, limit.into()))
    };
    let bytes = redis
        .max_bytes
        .map(|limit| Usage::new(shared(), store_name, limit));
    let labels = match redis.max_bytes {
        Some(limit) if redis.service.is_some() => {
            let limit = limit / BYTES_PER_LABEL_BYTE;
            Some(Usage::with_unit("labels", shared(), store_name, limit))
        }
        Some(_) | None => None,
    };

    Records::new(records("records"), records("shadow records"), bytes).with_labels(labels)
}

/// Shares the counts with the other workers, and checks that the store still has what they count.
pub fn follow_store(records: &mut Records, store: &mut Backend, now: Timestamp) {
    let Backend::Remote(remote) = store else {
        return;
    };

    records.flush(now);
    let lost = std::mem::take(&mut remote.lost_witnesses);
    for Witness { key, owner } in records.follow_store(&lost, now) {
        remote.look_for_witness(key, owner, now);
    }
}

/// Opens an embedded table, and one for its marks if any of its `rules` marks keys.
pub fn open_tables<'a, H: Host>(
    host: &H,
    name: &str,
    settings: &SharedDataConfig,
    mut rules: impl Iterator<Item = &'a Rule>,
) -> Result<Tables, SetupError> {
    let open = |name: &str, settings| -> Result<Box<dyn Table>, SetupError> {
        let table = host.open_table(name, settings).map_err(SetupError::Table)?;
        Ok(Box::new(table))
    };

    let records = open(name, settings)?;
    if rules.all(|rule| rule.mark_keys == MarkKeys::None) {
        return Ok(Tables::new(records, None));
    }

    // A mark may last a quarter longer than its record.
    let max_marks = settings
        .max_records
        .saturating_add(settings.max_records.div_ceil(4));
    let mark_settings = SharedDataConfig {
        max_records: max_marks,
        max_bytes: u64::from(max_marks) * BYTES_PER_SMALL_ENTRY,
        ..settings.clone()
    };
    let marks = open(&format!("{max_marks} marks of {name}"), &mark_settings)?;
    Ok(Tables::new(records, Some(marks)))
}

/// Opens embedded tables of their own with as many records, if rules are in shadow mode.
pub fn open_shadow_tables<H: Host>(
    host: &H,
    config: &Config,
    namespace: &str,
) -> Result<Option<Tables>, SetupError> {
    let StoreConfig::SharedData(settings) = &config.store else {
        return Ok(None);
    };
    if config.rules.iter().all(|rule| rule.mode != Mode::Shadow) {
        return Ok(None);
    }

    let name = format!("{} shadow records of {namespace}", settings.max_records);
    let shadow_settings = SharedDataConfig {
        max_bytes: u64::from(settings.max_records) * BYTES_PER_SMALL_ENTRY,
        ..settings.clone()
    };
    let rules = config
        .active_rules()
        .filter(|rule| rule.mode == Mode::Shadow);
    open_tables(host, &name, &shadow_settings, rules).map(Some)
}
