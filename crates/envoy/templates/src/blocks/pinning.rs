//! The context of a detached request: the route and the cluster that Envoy has chosen for it, and
//! its client's address.
//!
//! A filter in front of the idempotency filter writes the context into headers. The execution
//! listener has a pinned copy of each detached route, which matches by these headers and not by the
//! route's own conditions. So the route is chosen once.
//!
//! An execution listener that chooses the route again gets only the ID of the whole route table.
//! Both kinds refuse an ID that they don't know, which an update of the listeners leaves on open
//! connections.

use std::fmt::Display;

use askama::Template;
use idempotency::config::Condition;
use idempotency::http::header_names::{ROUTE_CLUSTER_HEADER, ROUTE_HEADER, ROUTE_ID_HEADER};

/// The names by which the two listeners share the context.
pub struct Pinning;

/// A header of the context, and the format string of its value.
pub struct ContextHeader {
    pub name: &'static str,
    pub format: &'static str,
}

#[derive(Template)]
#[template(path = "blocks/pinning/context.yaml", escape = "none")]
struct ContextFilter {
    suppresses_envoy_headers: bool,
}

/// The filters that carry the ID of a route table, each as an item of `http_filters`.
#[derive(Template)]
#[template(path = "blocks/pinning/table-id.yaml", escape = "none")]
pub enum TableIdFilter<'a> {
    /// In front of the idempotency filter.
    Write(&'a str),
    /// In the execution listener.
    Require(&'a str),
    /// Behind the idempotency filter, and behind `Require`.
    Remove,
}

/// The mapper of `local_reply_config` by which a pinned execution listener answers an unknown ID.
#[derive(Template)]
#[template(path = "blocks/pinning/unknown-id.yaml", escape = "none")]
pub struct UnknownIdMapper {
    /// The native module also sends the requests that have no route at all. They keep their 404.
    pub is_native: bool,
}

impl Pinning {
    /// The namespace in the metadata of routes and of the execution listener.
    pub const NAMESPACE: &str = "idempotency_execution";
    /// The execution listener's list of the names for which the user has vouched.
    pub const VOUCHED: &str = "vouched_for";

    /// The name of a route table whose routes are all pinned.
    pub const TABLE_NAME: &str = "idempotency_pinned";

    /// The settings of a route that depend on how it has matched the path.
    pub const PATH_REWRITES: [[&str; 2]; 3] = [
        ["route", "prefix_rewrite"],
        ["route", "path_rewrite_policy"],
        ["redirect", "prefix_rewrite"],
    ];

    pub const ROUTE_ID_HEADER: &str = ROUTE_ID_HEADER;
    pub const CLUSTER_HEADER: &str = ROUTE_CLUSTER_HEADER;
    pub const CLIENT_HEADER: &str = "x-idempotency-execution-client";
    pub const INTERNAL_HEADER: &str = "x-idempotency-execution-internal";
    /// Holds the request's `:scheme`.
    pub const SCHEME_HEADER: &str = "x-idempotency-execution-scheme";
    /// Holds `x-forwarded-proto` while the execution listener derives `:scheme`.
    pub const PROTO_HEADER: &str = "x-idempotency-execution-proto";

    pub const CONTEXT: [ContextHeader; 4] = [
        ContextHeader {
            name: Self::ROUTE_ID_HEADER,
            format: "%METADATA(ROUTE:idempotency_execution:route_id)%",
        },
        ContextHeader {
            name: Self::CLUSTER_HEADER,
            format: "%UPSTREAM_CLUSTER_RAW%",
        },
        ContextHeader {
            name: Self::CLIENT_HEADER,
            format: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
        },
        ContextHeader {
            name: Self::INTERNAL_HEADER,
            format: "%REQ(x-envoy-internal)%",
        },
    ];

    /// The filter that writes the context into the request. The argument is the router's setting.
    /// It needs a gate, which makes Envoy choose anew a route that an earlier filter has cleared.
    pub fn context_filter(suppresses_envoy_headers: bool) -> impl Display {
        ContextFilter {
            suppresses_envoy_headers,
        }
    }

    /// The headers that must not reach the service: those of the context, and the one that the
    /// module adds under `execute_if`.
    pub fn private_headers() -> impl Iterator<Item = &'static str> {
        Self::CONTEXT
            .iter()
            .map(|header| header.name)
            .chain([Self::SCHEME_HEADER, ROUTE_HEADER])
    }

    /// The metadata of a detached route, in YAML.
    pub fn mark(route_id: &str) -> String {
        format!("{{ execution: detached, route_id: {route_id} }}")
    }

    /// The condition of `execute_if` by which a request on any other route runs inline.
    pub fn condition() -> Condition {
        let property = [
            "xds",
            "route_metadata",
            "filter_metadata",
            Self::NAMESPACE,
            "execution",
        ];

        Condition {
            property: property.map(str::to_owned).to_vec(),
            equals: "detached".to_owned(),
        }
    }
}
