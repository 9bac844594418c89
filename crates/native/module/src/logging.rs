//! Logs through Envoy's `dynamic_modules` logger.

use log::{Level, LevelFilter, Log, Metadata, Record};

use crate::abi::{self, Buffer};

struct EnvoyLog;

/// Converts a line's level to Envoy's.
///
/// `envoy_dynamic_module_type_log_level` counts up from trace, and the `log` crate counts down. The
/// Redis client warns of every failed attempt, so the lines of other crates count as debug output.
fn level(metadata: &Metadata<'_>) -> u32 {
    let level = if metadata.target().starts_with("idempotency") {
        metadata.level()
    } else {
        Level::Debug
    };
    Level::Trace as u32 - level as u32
}

impl Log for EnvoyLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        abi::log_enabled(level(metadata))
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            let message = record.args().to_string();
            abi::log(level(record.metadata()), Buffer::from_bytes(&message));
        }
    }

    fn flush(&self) {}
}

/// Sends what this module logs to Envoy.
pub fn start() {
    // A second call fails harmlessly.
    let _ = log::set_logger(&EnvoyLog);
    log::set_max_level(LevelFilter::Info);
}
