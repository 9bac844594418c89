//! Replaces the link's connection to a server that refuses the filter's commands, such as a primary
//! that has become a replica.
//!
//! `redis_proxy` keeps that connection when the filter closes its stream, and ends it only if a
//! reply takes longer than `op_timeout`. The link holds back commands below
//! `max_buffer_size_before_flush`, and all scripts are longer. So one short command that nothing
//! follows gets no reply, and the proxy connects again. A link without `redis_proxy` does so when
//! its streams are closed.

use std::time::Duration;

use crate::clock::Timestamp;

/// A read of a key that no record has, in case the link passes it on.
pub(super) const SHORT_COMMAND: &[u8] = b"*3\r\n$4\r\nHGET\r\n$1\r\n-\r\n$1\r\n-\r\n";
/// A reconnect silences the link for up to one attempt's timeout, once in this many.
const ATTEMPTS_PER_PERIOD: u32 = 4;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reconnect {
    #[default]
    NotNeeded,
    /// From this time on, nothing is sent, and the short command follows the last reply.
    DueAt(Timestamp),
    /// The short command waits for its error, at most until this time.
    SilentUntil(Timestamp),
}

impl Reconnect {
    /// Schedules a reconnect for the next multiple of the period. The configurations of a worker
    /// share the proxy's connection, so they must all fall silent at the same time.
    pub fn after(now: Timestamp, attempt_timeout: Duration) -> Self {
        let period = attempt_timeout
            .saturating_mul(ATTEMPTS_PER_PERIOD)
            .as_millis();
        let period = u64::try_from(period).unwrap_or(u64::MAX);

        let due = now
            .as_millis()
            .saturating_add(1)
            .checked_next_multiple_of(period);
        Self::DueAt(due.map_or(now, Timestamp::from_millis))
    }
}
