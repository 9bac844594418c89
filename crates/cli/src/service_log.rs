//! Prints the log of the store service on standard error.

use std::io::{self, Write as _};

use log::{LevelFilter, Log, Metadata, Record};

pub fn start() {
    if log::set_logger(&StandardError).is_ok() {
        log::set_max_level(LevelFilter::Info);
    }
}

struct StandardError;

impl Log for StandardError {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Libraries may log what they were sent.
        metadata.target().starts_with("idempotency")
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            let time = jiff::Timestamp::now();
            let _ = writeln!(
                io::stderr().lock(),
                "{time:.3} {} {}",
                record.level(),
                record.args()
            );
        }
    }

    fn flush(&self) {}
}
