//! The requests that a drain sends to the admin interface.

use std::fmt;

use reqwest::Method;

use crate::client::stats_path;

const GAUGES_AND_COUNTERS: &str = r"downstream_(cx|pre_cx|rq|cx_upgrades)_(active|total|completed)$|idempotency\.(in_flight$|waiting_for_service$|outbox|retained\.|released\.)";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    ServerInfo,
    ConfigDump,
    Clusters,
    Stats,
    StartUpTime,
    Runtime,
    FailHealthCheck,
    /// Makes Envoy close each connection after its next response.
    DrainConnections,
    ClosePorts,
    Quit,
}

impl Call {
    pub const fn method(self) -> Method {
        match self {
            Self::ServerInfo
            | Self::ConfigDump
            | Self::Clusters
            | Self::Stats
            | Self::StartUpTime
            | Self::Runtime => Method::GET,
            Self::FailHealthCheck | Self::DrainConnections | Self::ClosePorts | Self::Quit => {
                Method::POST
            }
        }
    }

    /// Without the query.
    pub const fn path(self) -> &'static str {
        match self {
            Self::ServerInfo => "/server_info",
            Self::ConfigDump => "/config_dump",
            Self::Clusters => "/clusters",
            Self::Stats | Self::StartUpTime => "/stats",
            Self::Runtime => "/runtime",
            Self::FailHealthCheck => "/healthcheck/fail",
            Self::DrainConnections | Self::ClosePorts => "/drain_listeners",
            Self::Quit => "/quitquitquit",
        }
    }

    /// The entry of `allow_paths` that lets the call pass.
    pub fn allow_paths_entry(self) -> String {
        // As a prefix, `/runtime` would also open `/runtime_modify`.
        let kind = if matches!(self, Self::Runtime) {
            "exact"
        } else {
            "prefix"
        };
        format!("{kind}: {}", self.path())
    }

    pub fn path_and_query(self) -> String {
        let path = self.path();

        match self {
            Self::Clusters => format!("{path}?format=json"),
            Self::Stats => stats_path(GAUGES_AND_COUNTERS),
            Self::StartUpTime => stats_path("^server.initialization_time_ms$"),
            Self::DrainConnections => format!("{path}?inboundonly&graceful"),
            Self::ClosePorts => format!("{path}?inboundonly"),
            Self::ServerInfo
            | Self::ConfigDump
            | Self::Runtime
            | Self::FailHealthCheck
            | Self::Quit => path.to_owned(),
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method(), self.path())
    }
}
