//! The real clocks.

#![allow(
    clippy::disallowed_methods,
    reason = "those who read records run in real time"
)]

use std::time::{Instant, SystemTime};

use crate::time::millis;

pub fn now() -> Instant {
    Instant::now()
}

/// Milliseconds since 1970.
pub fn unix_ms() -> u64 {
    millis(
        SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default(),
    )
}
