//! What a caller who must stop Envoy can still do if it can't be drained.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::address::Address;
use crate::client::Admin;
use crate::stats::Stats;

/// Short, because payments keep arriving, and there is only a moment between two of them.
const POLL_PAUSE: Duration = Duration::from_millis(20);
const GAUGES: [&str; 2] = ["idempotency.in_flight", "idempotency.outbox"];

/// Returns at the first moment at which the filter has no claim and no pending write. At the
/// `deadline`, it fails with a clause that says what it has waited for.
pub fn wait_for_filter(address: &Address, deadline: Instant) -> Result<(), String> {
    let admin = Admin::at(address)?;

    loop {
        let stats = admin.try_stats(r"idempotency\.(in_flight|outbox)$");
        let rest = stats.and_then(|stats| check_idle(&stats));
        if rest.is_ok() || Instant::now() >= deadline {
            return rest.map_err(|why| format!("the time for the drain is over, and {why}"));
        }
        sleep(POLL_PAUSE);
    }
}

fn check_idle(stats: &Stats) -> Result<(), String> {
    for gauge in GAUGES {
        if !stats.names().any(|name| name.ends_with(gauge)) {
            return Err(format!("Envoy's statistics don't include {gauge}"));
        }
        match stats.sum(gauge) {
            0 => {}
            count => return Err(format!("{gauge} is {count}")),
        }
    }
    Ok(())
}
