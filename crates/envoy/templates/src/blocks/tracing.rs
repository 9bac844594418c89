//! Keeps a detached request in its trace.
//!
//! Envoy's router adds the trace headers, and a detached request doesn't pass the router of the
//! listener that traces. But a call from Lua gets them too. So a script calls a listener that
//! echoes them, and puts each into a carrier header of our own, which leaves the request's
//! fingerprint as it is. The execution listener turns the carriers back into trace headers.

use std::fmt::{Display, Write as _};

use askama::Template;

use super::pinning::Pinning;

/// The filter that fetches the trace headers, for the requests that a rule may cover.
#[derive(Template)]
#[template(path = "blocks/tracing/fetch.yaml", escape = "none")]
pub struct Tracing {
    /// In upper case.
    pub methods: Vec<String>,
    /// How the covered paths begin, in lower case.
    pub path_prefixes: Vec<String>,
    /// Whether only a request with the ID of a route is detached.
    pub is_pinned: bool,
}

#[derive(Template)]
#[template(path = "blocks/tracing/remove.yaml", escape = "none")]
struct RemovingFilter;

#[derive(Template)]
#[template(path = "blocks/tracing/listener.yaml", escape = "none")]
struct EchoListener;

#[derive(Template)]
#[template(path = "blocks/tracing/cluster.yaml", escape = "none")]
struct EchoCluster;

impl Tracing {
    /// The script, without the constants at its top.
    pub const SCRIPT: &str = include_str!("../../templates/blocks/tracing/fetch.lua");
    /// The headers of OpenTelemetry and of Zipkin.
    pub const HEADERS: [&str; 6] = [
        "traceparent",
        "tracestate",
        "x-b3-traceid",
        "x-b3-spanid",
        "x-b3-parentspanid",
        "x-b3-sampled",
    ];
    /// A carrier's name is this, followed by that of its trace header.
    pub const CARRIER_PREFIX: &str = "x-idempotency-execution-";
    /// The name of the echoing listener and of its cluster.
    const ECHO: &str = "idempotency-trace";

    pub fn carriers() -> [String; 6] {
        Self::HEADERS.map(|name| format!("{}{name}", Self::CARRIER_PREFIX))
    }

    /// The filter behind the idempotency filter that removes the carriers from an inline request.
    pub fn removing_filter() -> impl Display {
        RemovingFilter
    }

    pub fn listener() -> impl Display {
        EchoListener
    }

    pub fn cluster() -> impl Display {
        EchoCluster
    }
}

/// Writes a list of strings in Lua.
fn lua_list(texts: &[impl AsRef<str>]) -> String {
    let strings: Vec<String> = texts.iter().map(|text| lua_string(text.as_ref())).collect();

    format!("{{ {} }}", strings.join(", "))
}

fn lua_string(text: &str) -> String {
    let mut quoted = String::from('"');

    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte) {
            quoted.push(char::from(byte));
        } else {
            let _ = write!(quoted, "\\{byte:03}");
        }
    }

    quoted + "\""
}
