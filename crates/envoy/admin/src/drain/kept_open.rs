//! Tells whether a listener of `--keep-open` takes requests that no running request has caused.

use super::plan::{Plan, Scopes};
use super::work::{self, Missing};
use crate::stats::Stats;

/// The labels of those that run a request `now`, or have had one `since`. A listener whose
/// statistics are hidden counts as busy.
pub fn busy_listeners(plan: &Plan, since: &Stats, now: &Stats) -> Vec<String> {
    plan.kept_open
        .iter()
        .filter(|(_, scopes)| is_busy(scopes, since, now).unwrap_or(true))
        .map(|(label, _)| label.clone())
        .collect()
}

fn is_busy(scopes: &Scopes, since: &Stats, now: &Stats) -> Result<bool, Missing> {
    // Another listener may share the gauge of requests, but a request needs a connection.
    let connections = work::sum(now, &scopes.of_connections, "downstream_cx_active")?;
    let runs_request = connections > 0 && work::running_requests(now, scopes)? > 0;

    Ok(runs_request || arrivals(scopes, now)? > arrivals(scopes, since)?)
}

/// The connections and the answered requests so far, from counters that no other listener shares.
fn arrivals(scopes: &Scopes, stats: &Stats) -> Result<u64, Missing> {
    let mut total = work::sum(stats, &scopes.of_connections, "downstream_cx_total")?;

    for manager in &scopes.of_requests {
        let counter = format!("{manager}.downstream_rq_completed");
        total = total.saturating_add(work::sum(stats, &scopes.of_connections, &counter)?);
    }

    Ok(total)
}
