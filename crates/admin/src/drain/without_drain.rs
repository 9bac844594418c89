//! What a caller who must stop Envoy can still do if it can't be drained.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::work::RELEASES;
use crate::address::Address;
use crate::client::Admin;
use crate::stats::Stats;

/// Short, because payments keep arriving, and there is only a moment between two of them.
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Returns at the first moment at which the filter has no claim and no pending write. At the
/// `deadline`, it fails if a result may be lost, with a clause that says why.
pub fn wait_for_filter(address: &Address, deadline: Instant) -> Result<(), String> {
    let admin = Admin::at(address)?;

    loop {
        let stats = admin.try_stats(r"idempotency\.(in_flight|outbox|outbox_releases)$");
        if Instant::now() >= deadline {
            let stats = stats?;
            return check_idle(&stats, stats.sum(RELEASES));
        }
        if stats.and_then(|stats| check_idle(&stats, 0)).is_ok() {
            return Ok(());
        }
        sleep(POLL_PAUSE);
    }
}

fn check_idle(stats: &Stats, harmless_writes: u64) -> Result<(), String> {
    for (gauge, allowed) in [
        ("idempotency.in_flight", 0),
        ("idempotency.outbox", harmless_writes),
    ] {
        if !stats.names().any(|name| name.ends_with(gauge)) {
            return Err(format!("Envoy's statistics don't include {gauge}"));
        }

        let count = stats.sum(gauge);
        if count > allowed {
            return Err(format!("{gauge} is {count}"));
        }
    }
    Ok(())
}
