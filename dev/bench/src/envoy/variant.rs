//! What is compared: a filter, and the load that it gets.

use std::path::PathBuf;

use serde_json::Value;
use testkit::BodyWay;

use crate::load::{Content, Expected, Keys};
use crate::text;

/// A section that forwards over HTTP/2 adds this cluster.
pub const HTTP2_CLUSTER: &str = "origin-http2";

/// What a listener does with a request.
#[derive(Debug, Clone)]
pub enum Action {
    /// Forwards it to the service.
    Forward,
    /// Forwards it to the cluster [`HTTP2_CLUSTER`].
    ForwardHttp2,
    /// Forwards it to the service through the execution listener, as a detached execution does.
    ForwardTwice,
    /// Imitates the service with `direct_response`.
    Answer,
}

/// The filter that runs before the action.
#[derive(Debug, Clone)]
pub enum Filter {
    None,
    /// The idempotency filter and its configuration.
    Idempotency(Value),
    /// A minimal module in `target/bench` that measures the base cost of any filter.
    Floor(&'static str),
    /// A script for Envoy's Lua filter.
    Lua(String),
}

/// One listener, and the load that it gets.
#[derive(Debug, Clone)]
pub struct Variant {
    pub name: &'static str,
    /// The name of the baseline variant.
    pub against: &'static str,
    pub filter: Filter,
    pub action: Action,
    pub method: &'static str,
    pub path: &'static str,
    pub keys: Keys,
    pub content: Content,
    pub expected: Expected,
    /// A module to load instead of the current build.
    pub build: Option<PathBuf>,
    /// The native module in place of the Wasm module.
    pub is_native: bool,
    pub has_matcher: bool,
    /// The Lua filter that the Wasm module needs to replay a gRPC call.
    pub has_grpc_lua: bool,
    pub body_way: BodyWay,
    /// A module in `target/bench` that runs in front of the filter.
    pub floor_before: Option<&'static str>,
}

impl Variant {
    /// Envoy without the filter.
    pub fn plain() -> Self {
        Self {
            name: "plain",
            against: "plain",
            filter: Filter::None,
            action: Action::Forward,
            method: "POST",
            path: "/pay",
            keys: Keys::New,
            content: Content::Text,
            expected: Expected::Executions,
            build: None,
            is_native: false,
            has_matcher: false,
            has_grpc_lua: false,
            body_way: BodyWay::Envoy,
            floor_before: None,
        }
    }

    /// Switches to GET requests.
    pub fn get(mut self) -> Self {
        self.method = "GET";
        self
    }

    /// Sets the path, which chooses the service's response.
    pub fn at(mut self, path: &'static str) -> Self {
        self.path = path;
        self
    }

    /// Sets the request body.
    pub fn with_content(mut self, content: Content) -> Self {
        self.content = content;
        self
    }

    /// Returns a copy that uses another Wasm module, if `OLD` names one.
    pub fn old(&self, name: &'static str) -> Option<Self> {
        Some(Self {
            name,
            build: Some(text("OLD")?.into()),
            ..self.clone()
        })
    }

    /// Returns a copy that uses the native module.
    pub fn native(&self, name: &'static str) -> Self {
        Self {
            name,
            is_native: true,
            ..self.clone()
        }
    }

    /// A `direct_response` with the same bytes as a replay.
    pub fn direct() -> Self {
        Self {
            name: "direct_response",
            against: "direct_response",
            action: Action::Answer,
            expected: Expected::NoExecutions,
            ..Self::plain()
        }
    }

    /// First executions under this plugin configuration.
    pub fn first(name: &'static str, plugin: Value) -> Self {
        Self {
            name,
            filter: Filter::Idempotency(plugin),
            ..Self::plain()
        }
    }

    /// First executions behind a filter that does nothing, or only holds.
    pub fn floor(name: &'static str) -> Self {
        Self {
            name,
            filter: Filter::Floor(name),
            ..Self::plain()
        }
    }

    /// Replays under this plugin configuration.
    pub fn replay(name: &'static str, plugin: Value) -> Self {
        Self {
            name,
            against: "direct_response",
            keys: Keys::Executed,
            expected: Expected::NoExecutions,
            ..Self::first(name, plugin)
        }
    }

    /// Returns a copy behind the matcher of `envoy-snippet --skip-uncovered` for the prefix
    /// `/other`.
    pub fn matched(&self, name: &'static str) -> Self {
        Self {
            name,
            has_matcher: true,
            ..self.clone()
        }
    }

    /// Sets the baseline variant.
    pub fn against(mut self, name: &'static str) -> Self {
        self.against = name;
        self
    }
}
