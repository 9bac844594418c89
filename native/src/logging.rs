//! Logs through Envoy's `dynamic_modules` logger.

use log::{Level, LevelFilter, Log, Metadata, Record};

use crate::abi::{self, Buffer};

struct EnvoyLog;

/// `envoy_dynamic_module_type_log_level`.
const fn level(level: Level) -> u32 {
    match level {
        Level::Trace => 0,
        Level::Debug => 1,
        Level::Info => 2,
        Level::Warn => 3,
        Level::Error => 4,
    }
}

impl Log for EnvoyLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        abi::log_enabled(level(metadata.level()))
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            let text = record.args().to_string();
            abi::log(level(record.level()), Buffer::of(text.as_bytes()));
        }
    }

    fn flush(&self) {}
}

/// Sends what this module logs to Envoy.
pub fn start() {
    // A second call fails harmlessly.
    if log::set_logger(&EnvoyLog).is_ok() {
        log::set_max_level(LevelFilter::Info);
    }
}
