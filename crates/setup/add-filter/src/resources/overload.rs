//! Keeps executions out of the limits that `bypass_overload_manager` doesn't lift.

use envoy_model::envoy::OverloadManager;
use envoy_yaml::Manifest;
use envoy_yaml::edit::{Document, EditError, Part};

use super::{MANAGER, runtime};
use crate::diagnostic::Diagnostic;
use crate::metadata::field_or_empty;
use crate::notices::Notices;
use crate::warnings::Harm;

const KEY: &str = "overload.global_downstream_max_connections";
const MONITOR: &str = "envoy.resource_monitors.global_downstream_max_connections";
const MONITOR_TYPE: &str = "type.googleapis.com/envoy.extensions.resource_monitors.\
                            downstream_connections.v3.DownstreamConnectionsConfig";

/// Turns off the timer by which `reduce_timeouts` would cancel running executions. The filter's
/// `execute_timeout` still ends each.
pub fn stop_idle_timers(manifest: &Manifest, listeners: &mut [Document]) -> Result<(), EditError> {
    if !OverloadManager::all(manifest).any(OverloadManager::shortens_idle_streams) {
        return Ok(());
    }

    for listener in listeners {
        if let Some(manager) = listener.root.find_mut(MANAGER) {
            manager.set("stream_idle_timeout", Part::parse("0s")?);
        }
    }
    Ok(())
}

/// The runtime's limit counts the connection of each execution, whatever its listener says. The
/// resource monitor doesn't, and overrides that limit, so this adds one with the same figure. It
/// only warns if the user may change the figure while Envoy runs.
pub fn count_only_clients(
    manifest: &Manifest,
    root: &mut Part,
    notices: &mut Notices,
) -> Result<(), EditError> {
    let Some(value) = runtime::static_value(manifest, KEY) else {
        return Ok(());
    };
    if OverloadManager::all(manifest).any(OverloadManager::limits_connections) {
        return Ok(());
    }

    let fits_monitor = |limit: &u64| i64::try_from(*limit).is_ok_and(|limit| limit > 0);
    let limit = value.integer().filter(fits_monitor);
    let Some(limit) = limit.filter(|_| runtime::is_static(manifest)) else {
        let message = format!(
            "{KEY} counts each detached request as a connection, even after its client has disconnected, so fewer \
             clients can connect\n  -> set the limit with {MONITOR} in overload_manager instead"
        );
        let warning = Diagnostic::at(value.line, message);
        notices.warnings.add(Harm::Failures, [warning]);
        return Ok(());
    };

    let monitor = Part::parse(&format!(
        "name: {MONITOR}\ntyped_config:\n  \"@type\": {MONITOR_TYPE}\n  \
         max_active_downstream_connections: {limit}"
    ))?;
    field_or_empty(root, "overload_manager")?.push("resource_monitors", monitor);

    let message = format!(
        "a resource monitor now enforces your limit of {limit} connections, because {KEY} would also count each \
         detached request as a connection"
    );
    notices
        .changes
        .push(Diagnostic::at(value.line, message).about(format!("connections {limit}")));
    Ok(())
}
