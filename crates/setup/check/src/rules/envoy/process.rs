//! Checks the limits that the filter shares with all else in the process: the overload manager,
//! and the circuit breakers of the service.

use std::collections::HashSet;

use envoy_model::envoy::{Cluster, ConnectionManager, Listener, OverloadManager, RouteTable};
use envoy_model::execution::ExecutionTarget;
use envoy_yaml::Manifest;
use idempotency::config::{Config, MIN_EXECUTION_BYTES, StoreConfig};

use crate::codes::Code;
use crate::report::Report;
use crate::rules::retry::describe_retries;

const MIB: u64 = 1 << 20;
/// The heap that Envoy and the module need beside a full embedded store.
const OTHER_HEAP_BYTES: u64 = 64 * MIB;
/// The part of a response that always counts towards `limits.detached_bytes`.
const USUAL_RESPONSE_BYTES: u64 = 32 << 10;

pub fn check(manifest: &Manifest, config: &Config, report: &mut Report) {
    for overload in OverloadManager::all(manifest) {
        check_heap(overload, config, report);
        check_router(overload, config, report);
    }

    for target in ExecutionTarget::all(config) {
        let Some(listener) = target.listener(manifest) else {
            continue;
        };
        let Some(manager) = ConnectionManager::from_listener(manifest, listener) else {
            continue;
        };

        check_bypass(manifest, listener, report);
        check_idle_timer(manifest, manager, config, report);
        if let Some(table) = manager.pinned_routes() {
            check_breakers(manifest, table, config, report);
        }
    }
}

/// Warns if a full embedded store keeps the overload manager shedding.
fn check_heap(overload: OverloadManager<'_>, config: &Config, report: &mut Report) {
    let StoreConfig::SharedData(store) = &config.store else {
        return;
    };
    let Some((limit, fraction)) = overload.heap_limit() else {
        return;
    };

    // The allocator rounds each response up.
    let store_bytes = store.max_bytes + store.max_bytes / 4;
    let needed_mib = (mib(store_bytes + OTHER_HEAP_BYTES) / fraction).ceil();
    if mib(limit.value) >= needed_mib {
        return;
    }

    report.warn(
        Code::OverloadManager,
        (overload.path(), limit.span),
        format!(
            "the embedded store may fill {:.0} MiB of the heap, and max_heap_size_bytes is {:.0} \
             MiB: with what Envoy needs itself, the overload manager can then refuse all traffic",
            mib(store.max_bytes),
            mib(limit.value)
        ),
        format!(
            "raise max_heap_size_bytes to at least {needed_mib} MiB, lower \
             store.shared_data.max_bytes, or keep the records in Redis"
        ),
    );
}

#[allow(clippy::cast_precision_loss, reason = "no heap has 2^53 bytes")]
fn mib(bytes: u64) -> f64 {
    bytes as f64 / MIB as f64
}

/// Warns for detached rules too, since their requests can fall back to inline execution.
fn check_router(overload: OverloadManager<'_>, config: &Config, report: &mut Report) {
    if let Some(span) = overload.router_shed_span()
        && config.enforced_rules().next().is_some()
    {
        report.warn(
            Code::OverloadManager,
            (overload.path(), span),
            "this point sheds in the router, behind the filter: it blocks the key of an inline \
             request that never ran",
            "shed at envoy.load_shed_points.http_connection_manager_decode_headers",
        );
    }
}

fn check_bypass(manifest: &Manifest, listener: Listener<'_>, report: &mut Report) {
    if OverloadManager::all(manifest).any(OverloadManager::sheds_load)
        && !listener.bypasses_overload_manager()
    {
        report.warn(
            Code::OverloadManager,
            (listener.path(), listener.span()),
            "the overload manager sheds claimed requests in the execution listener: their keys \
             are blocked, although they never ran",
            "set bypass_overload_manager: true in this listener, or generate it again",
        );
    }
}

fn check_idle_timer(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    config: &Config,
    report: &mut Report,
) {
    let idle = manager.stream_idle_seconds();

    if idle.value > 0.0
        && OverloadManager::all(manifest).any(OverloadManager::shortens_idle_streams)
    {
        report.warn(
            Code::OverloadManager,
            (manager.path(), idle.span),
            format!(
                "reduce_timeouts shortens the execution listener's stream_idle_timeout: it cancels \
                 running executions, and the retry of each {}",
                describe_retries(config.rules_through_listener())
            ),
            "set stream_idle_timeout: 0s here. execute_timeout still ends each execution",
        );
    }
}

/// Warns of each cluster whose own breakers the executions of a single worker can fill. The files
/// don't show how many workers there are.
fn check_breakers(
    manifest: &Manifest,
    table: RouteTable<'_>,
    config: &Config,
    report: &mut Report,
) {
    let executions = most_executions(config);
    let actions = table
        .virtual_hosts()
        .flat_map(|host| host.routes())
        .filter_map(|route| route.action());

    let mut seen = HashSet::new();
    for action in actions {
        for name in action.clusters() {
            if seen.insert((name, action.has_high_priority()))
                && let Some(cluster) = Cluster::named(manifest, name)
                && let Some(limit) = cluster.request_limit(action)
                && limit.value <= executions
            {
                report.warn(
                    Code::ExecuteCircuitBreakers,
                    (cluster.path(), limit.span),
                    format!(
                        "{} of {name} is {}, and each worker runs up to {executions} detached \
                         requests, also after their clients have left: one caller can make the \
                         requests of all others wait or fail",
                        limit.name, limit.value
                    ),
                    format!(
                        "raise max_connections and max_requests above {executions} for each \
                         worker, or lower limits.detached_bytes"
                    ),
                );
            }
        }
    }
}

/// An upper bound for the detached executions that one worker runs at once.
fn most_executions(config: &Config) -> u64 {
    let smallest = config
        .rules_through_listener()
        .map(|rule| rule.max_response_body_bytes)
        .fold(USUAL_RESPONSE_BYTES, u64::min);

    config.limits.detached_bytes / smallest.max(MIN_EXECUTION_BYTES)
}
