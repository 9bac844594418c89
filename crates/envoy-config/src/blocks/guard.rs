//! The retry guard, which keeps Envoy's router from sending a claimed request twice.
//!
//! ```text
//! idempotency -> report script -> ending -> router -> bytes sent -> guard script -> codec
//!                '------ http_filters -----'          '------ upstream_http_filters ------'
//! ```
//!
//! Envoy adds up the bytes that it sends over all attempts of a request. A script can't read that sum, so a header mutation hands it
//! to each script in a header, which the script removes. The guard script stops an attempt, and the report script tells the filter
//! how all attempts ended. They keep their notes in dynamic metadata: see [`idempotency::http::retry_guard`].

use std::fmt::Display;

use askama::Template;

/// The texts of the guard's filters.
pub struct RetryGuard;

#[derive(Template)]
#[template(path = "blocks/guard/report.yaml", escape = "none")]
struct ReportFilters;

#[derive(Template)]
#[template(path = "blocks/guard/router.yaml", escape = "none")]
struct UpstreamFilters;

impl RetryGuard {
    pub const GUARD_SCRIPT: &str = include_str!("../../templates/blocks/guard/guard.lua");
    pub const REPORT_SCRIPT: &str = include_str!("../../templates/blocks/guard/report.lua");

    /// The flag in a route's metadata by which the guard lets the router retry a refused HTTP/2 stream.
    pub const ONLY_SAFE_RESETS: &str = "only_safe_resets";

    /// The list of `http_filters` that stand right before the router.
    pub fn report_filters() -> impl Display {
        ReportFilters
    }

    /// The list with which the router's `upstream_http_filters` begin.
    pub fn upstream_filters() -> impl Display {
        UpstreamFilters
    }

    /// The filter with which that list must end.
    pub fn codec() -> &'static str {
        include_str!("../../templates/blocks/guard/codec.yaml").trim_end()
    }

    /// The list with the filter by which an execution listener marks each request as claimed.
    pub fn claimed_filter() -> &'static str {
        include_str!("../../templates/blocks/guard/claimed.yaml").trim_end()
    }
}
