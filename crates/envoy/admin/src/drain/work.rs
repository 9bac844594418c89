//! Reads from Envoy's statistics what a drain has to wait for.

use std::collections::BTreeSet;
use std::fmt;

use super::plan::{Plan, Scopes};
use crate::stats::Stats;

const IN_LISTENER_FILTERS: &str = "downstream_pre_cx_active";
const REQUESTS: &str = "downstream_rq_active";
const UPGRADES: &str = "downstream_cx_upgrades_active";
pub const CLAIMS: &str = "idempotency.in_flight";
pub const WRITES: &str = "idempotency.outbox";
pub const RELEASES: &str = "idempotency.outbox_releases";
pub const WAITING: &str = "idempotency.waiting_for_service";
const ADMIN_SCOPES: [&str; 2] = ["listener.admin", "http.admin"];

/// The name of a statistic that Envoy lacks.
pub struct Missing(pub String);

/// The work of the closed listeners, and that of the filter.
#[derive(Clone, Copy)]
pub struct Work {
    pub connections: u64,
    /// Without the upgraded ones.
    pub requests: u64,
    /// WebSockets and tunnels. They have no end and no claim, so they count as idle.
    pub upgraded: u64,
    /// A detached one outlives its client's request.
    pub executions: u64,
    /// The writes that the store has not accepted yet.
    writes: u64,
    /// Those of the writes that only release a key, and hold no result.
    pub releases: u64,
    /// The payments that wait for their service, without a claim. `None` if Envoy doesn't tell.
    waiting: Option<u64>,
    /// The connections and requests so far. It shows those that came and went between two polls.
    pub arrivals: u64,
}

impl Work {
    /// Fails if Envoy lacks one of the statistics, which is never taken for 0.
    pub(super) fn read(stats: &Stats, plan: &Plan) -> Result<Self, Missing> {
        let of_filter = |name| {
            if plan.has_filter {
                filter_gauge(stats, name)
            } else {
                Ok(stats.sum(name))
            }
        };

        let scopes = watched_scopes(stats, plan);
        let of_connections = |name| sum(stats, &scopes.of_connections, name);
        let connections = of_connections("downstream_cx_active")?
            .saturating_add(of_connections(IN_LISTENER_FILTERS)?);

        // A listener that stays open may share these statistics, but a request needs a connection.
        let of_requests = |name| {
            sum(stats, &scopes.of_requests, name)
                .map(|count| if connections > 0 { count } else { 0 })
        };

        let waiting = of_filter(WAITING).ok();

        // Without their gauge, they pass for requests, which the drain waits for.
        let upgraded = of_requests(UPGRADES).unwrap_or(0);

        Ok(Self {
            connections,
            requests: of_requests(REQUESTS)?.saturating_sub(upgraded),
            upgraded,
            executions: of_filter(CLAIMS)?,
            writes: of_filter(WRITES)?,
            releases: stats.sum(RELEASES),
            waiting: waiting.filter(|_| plan.has_filter),
            arrivals: of_connections("downstream_cx_total")?
                .saturating_add(of_requests("downstream_rq_total")?),
        })
    }

    pub const fn is_running(&self) -> bool {
        self.requests > 0 || self.executions > 0 || self.writes > 0
    }

    /// The results that the store has not accepted yet.
    pub const fn unstored(&self) -> u64 {
        self.writes.saturating_sub(self.releases)
    }

    /// Whether a payment may run, or wait for its service or for the store.
    pub(super) const fn may_have_payments(&self) -> bool {
        self.executions > 0 || self.unstored() > 0 || !matches!(self.waiting, Some(0))
    }

    pub(super) const fn has_requests(&self) -> bool {
        self.requests > 0
    }

    pub(super) const fn has_unstored_results(&self) -> bool {
        self.writes > 0
    }

    /// What to do if this is left when the time is over.
    pub const fn advice(&self) -> &'static str {
        if self.has_unstored_results() {
            "check that the store is reachable, and drain again. If you stop Envoy now, the unstored \
             results are lost"
        } else if self.executions > 0 {
            "drain again. If you stop Envoy now, the outcome of the running payments will be unknown. If \
             your service is in fact idle, the count is left over from a crash of the filter's VM, so \
             follow docs/runbooks/filter-failed.md"
        } else if self.requests > 0 {
            "drain again. If these requests are streams that never end, such as server-sent events, you can \
             stop Envoy instead. None of them has claimed an idempotency key"
        } else {
            "drain again, or make the clients close their connections"
        }
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            (self.connections, "open connection"),
            (self.requests, "unanswered request"),
            (self.executions, "running execution"),
            (self.writes, "unstored result"),
        ];

        let mut parts = Vec::new();
        for (count, noun) in counts {
            match count {
                0 => {}
                1 => parts.push(format!("1 {noun}")),
                _ => parts.push(format!("{count} {noun}s")),
            }
        }

        if parts.is_empty() {
            return f.write_str("requests that keep arriving");
        }
        f.write_str(&parts.join(", "))
    }
}

/// The scopes of the closed listeners, and those of no present listener. One that LDS has replaced
/// still serves its connections.
fn watched_scopes(stats: &Stats, plan: &Plan) -> Scopes {
    let with_former = |closed: &BTreeSet<String>, kind: &str, statistic: &str| {
        stats
            .names()
            .filter(|name| name.starts_with(kind))
            .filter_map(|name| name.strip_suffix(statistic)?.strip_suffix('.'))
            .filter(|scope| !plan.open_scopes.contains(scope) && !ADMIN_SCOPES.contains(scope))
            .map(str::to_owned)
            .chain(closed.iter().cloned())
            .collect()
    };

    let closed = &plan.closed_scopes;
    Scopes {
        of_connections: with_former(&closed.of_connections, "listener.", IN_LISTENER_FILTERS),
        of_requests: with_former(&closed.of_requests, "http.", REQUESTS),
    }
}

/// Reads a gauge of the filter, whose prefix depends on the build.
pub fn filter_gauge(stats: &Stats, name: &str) -> Result<u64, Missing> {
    if stats.names().any(|other| other.ends_with(name)) {
        Ok(stats.sum(name))
    } else {
        Err(Missing(name.to_owned()))
    }
}

/// The requests that run in these connection managers, without the upgraded ones.
pub fn running_requests(stats: &Stats, scopes: &Scopes) -> Result<u64, Missing> {
    let upgraded = sum(stats, &scopes.of_requests, UPGRADES).unwrap_or(0);
    Ok(sum(stats, &scopes.of_requests, REQUESTS)?.saturating_sub(upgraded))
}

pub fn sum(stats: &Stats, scopes: &BTreeSet<String>, statistic: &str) -> Result<u64, Missing> {
    let mut total: u64 = 0;
    for scope in scopes {
        let name = format!("{scope}.{statistic}");
        total = total.saturating_add(stats.get(&name).ok_or(Missing(name))?);
    }
    Ok(total)
}
