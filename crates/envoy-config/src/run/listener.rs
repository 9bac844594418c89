//! The listeners of `run`. Their YAML is in `templates/blocks/listener.yaml` and `templates/blocks/execution/`.

use std::path::Path;

use super::Run;
use crate::blocks::{Execution, HttpFilter, Listener, LogFormat, LongestIdle, Routes, Scalar, Seconds};
use crate::limits::{buffer_limit, http2_window};

/// The names by which the listeners ask for their routes.
pub const INGRESS_ROUTES: &str = "ingress";
pub const EXECUTION_ROUTES: &str = "execution";

/// The listener for clients.
pub fn ingress(run: &Run) -> Listener {
    let mut filters = vec![HttpFilter::Stopping, HttpFilter::FromFile(Scalar::from_path(&run.paths.filter))];
    if run.config.protects_grpc() {
        filters.push(HttpFilter::GrpcLua);
    }
    Listener {
        address: run.listen.into(),
        is_exclusive: true,
        buffer_limit: buffer_limit(&run.config),
        http2_window: http2_window(&run.config),
        idle_timeout: Seconds::Millis(run.idle_timeout),
        longest_idle: LongestIdle::Detached,
        has_websockets: true,
        log_format: LogFormat::Json,
        filters,
        routes: routes_from_file(INGRESS_ROUTES, &run.paths.routes),
    }
}

/// The listener for detached requests. It is always there, because a change of the configuration may add a detached rule.
pub fn execution(run: &Run) -> Execution {
    Execution {
        idle_timeout: Seconds::Millis(run.idle_timeout),
        log_format: LogFormat::Json,
        routes: routes_from_file(EXECUTION_ROUTES, &run.paths.execution_routes),
        ..Execution::default()
    }
}

fn routes_from_file(name: &'static str, path: &Path) -> Routes {
    Routes::File { name, path: Scalar::from_path(path), names_api_version: false }
}
