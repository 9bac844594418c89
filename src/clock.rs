//! Timestamps, which the host supplies to the core.

use std::time::Duration;

/// A moment on the store's own clock, in milliseconds.
///
/// For shared data it is the process's monotonic clock, for Redis it is Redis's `TIME`. Moments of
/// different stores are never compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Timestamp(u64);

impl Timestamp {
    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Milliseconds since the clock's zero.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// Adds `duration`, saturating at the largest timestamp.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        // `Duration::as_millis` needs 128 bits, which WebAssembly emulates.
        let seconds_as_millis = duration.as_secs().saturating_mul(1_000);
        Self(
            self.0
                .saturating_add(seconds_as_millis)
                .saturating_add(duration.subsec_millis().into()),
        )
    }

    /// How long ago `earlier` was; zero if it is in the future.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// A time of day, in milliseconds since 1970. Unlike a [`Timestamp`], it can be compared with the
/// clocks of other machines, and it can jump.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct UnixTime(u64);

impl UnixTime {
    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    #[must_use]
    pub const fn from_seconds(seconds: u64) -> Self {
        Self(seconds.saturating_mul(1_000))
    }

    /// Adds `duration`, saturating at the latest time.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(Timestamp(self.0).after(duration).0)
    }
}
