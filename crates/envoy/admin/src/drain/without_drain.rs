//! What a caller who must stop Envoy can still do if it can't be drained.

#![allow(clippy::disallowed_methods, reason = "a drain waits in real time")]

use std::thread::sleep;
use std::time::{Duration, Instant};

use envoy_model::envoy::Bootstrap;
use envoy_yaml::{File, Node};
use reqwest::Method;

use super::call::Call;
use super::wait::GRACE;
use super::work::{CLAIMS, Missing, RELEASES, WAITING, WRITES, filter_gauge};
use crate::address::Address;
use crate::client::Admin;
use crate::error::Error;
use crate::stats::Stats;

/// Short, because payments keep arriving, and there is only a moment between two of them.
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Fails if Envoy's `file` hides from every stop whether a payment runs.
pub fn check_filter_is_visible(file: &File) -> Result<(), Error> {
    let documents = Node::parse_all(&file.lossy_text()).unwrap_or_default();
    let Some(bootstrap) = documents.first().map(Bootstrap::from) else {
        return Ok(());
    };
    let refuse = |cause: &str, remedy: &str| {
        Err(Error::usage(format!(
            "{}: {cause}, so a stop can't tell whether a payment is running, and would cut it off\n  -> \
             {remedy} in your Envoy's file, and run `idempotency protect`",
            file.name
        )))
    };

    if bootstrap.allows_admin_path(&Call::Stats.path_and_query()) == Some(false) {
        return refuse(
            "the admin interface doesn't allow /stats",
            "add `prefix: /stats` to allow_paths",
        );
    }

    // The names of the native module's statistics depend on its settings.
    let is_wasm = || {
        file.manifest()
            .is_ok_and(|manifest| manifest.filters.iter().all(|filter| !filter.is_native))
    };
    for gauge in [CLAIMS, WRITES] {
        let name = format!("wasmcustom.{gauge}");
        let is_kept = bootstrap
            .stats_matcher()
            .and_then(|matcher| matcher.kept().contains(&name));
        if is_kept == Some(false) && is_wasm() {
            return refuse(
                &format!("the stats_matcher hides {name}"),
                "keep all statistics whose names contain `downstream_` or `idempotency`",
            );
        }
    }
    Ok(())
}

/// Sets the runtime key by which this Envoy refuses new payments, and returns whether it has.
pub fn refuse_payments(address: &Address, key: &str) -> bool {
    let path = format!("/runtime_modify?{key}=100");
    Admin::at(address).is_ok_and(|admin| admin.call(Method::POST, &path).is_ok())
}

/// Gives the requests that have passed before the refusal the time for their claim, and the last
/// responses that to reach their clients. No gauge of the filter shows either.
pub fn wait_for_passed_requests(address: &Address, deadline: Instant) {
    if wait_for_filter(address, deadline).is_ok() {
        sleep(GRACE.min(deadline.saturating_duration_since(Instant::now())));
    }
}

/// Returns at the first moment at which the filter has no payment and no pending write. At the
/// `deadline`, it fails if a result may be lost, with a clause that says why.
pub fn wait_for_filter(address: &Address, deadline: Instant) -> Result<(), Error> {
    let admin = Admin::at(address)?;

    loop {
        let stats = admin
            .try_stats(r"idempotency\.(in_flight|outbox|outbox_releases|waiting_for_service)$");
        if Instant::now() >= deadline {
            let stats = stats?;
            return check_idle(&stats, stats.sum(RELEASES));
        }
        if stats.is_ok_and(|stats| check_idle(&stats, 0).is_ok() && stats.sum(WAITING) == 0) {
            return Ok(());
        }
        sleep(POLL_PAUSE);
    }
}

fn check_idle(stats: &Stats, harmless_writes: u64) -> Result<(), Error> {
    for (gauge, allowed) in [(CLAIMS, 0), (WRITES, harmless_writes)] {
        let count = filter_gauge(stats, gauge).map_err(|Missing(name)| {
            Error::unfinished(format!("Envoy's statistics don't include {name}"))
        })?;
        if count > allowed {
            return Err(Error::unfinished(format!("{gauge} is {count}")));
        }
    }
    Ok(())
}
