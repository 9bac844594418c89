//! The retry guard, which keeps Envoy's router from sending a claimed request twice.
//!
//! ```text
//! idempotency -> report script -> ending -> router -> bytes sent -> guard script -> codec
//!                '------ http_filters -----'          '------ upstream_http_filters ------'
//! ```
//!
//! Envoy adds up the bytes that it sends over all attempts of a request. A script can't read that
//! sum, so a header mutation hands it to each script in a header, which the script removes. The
//! guard script stops an attempt, and the report script tells the filter how all attempts ended.
//! They keep their notes in dynamic metadata: see [`idempotency::http::retry_guard`].

use std::fmt::Display;

use askama::Template;

/// The texts of the guard's filters.
pub struct RetryGuard;

/// A filter of the guard, or one that takes its place, as an item of a list without its dash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Template)]
#[template(path = "blocks/guard/filter.yaml", escape = "none")]
pub enum GuardFilter {
    /// Tells the idempotency filter how the attempts ended.
    ReportScript,
    /// Puts how the attempts ended into a header for the report script.
    Ending,
    /// Puts the number of bytes sent so far into a header for the guard script.
    BytesSent,
    /// Stops an attempt if an earlier one may have reached the service.
    GuardScript,
    /// In place of the guard, in a listener for clients: forbids every retry.
    SingleAttempt,
    /// In place of the guard, in an execution listener: reports that no earlier attempt has run.
    SafeRetries,
}

#[derive(Template)]
#[template(path = "blocks/guard/pair.yaml", escape = "none")]
struct Pair([GuardFilter; 2]);

impl RetryGuard {
    pub const BEFORE_ROUTER: [GuardFilter; 2] = [GuardFilter::ReportScript, GuardFilter::Ending];
    pub const IN_ROUTER: [GuardFilter; 2] = [GuardFilter::BytesSent, GuardFilter::GuardScript];

    /// `validate` recognises the guard in users' files by the code of these scripts, so an edit of
    /// more than a comment would make it refuse those files.
    pub const GUARD_SCRIPT: &str = include_str!("../../templates/blocks/guard/guard.lua");
    pub const REPORT_SCRIPT: &str = include_str!("../../templates/blocks/guard/report.lua");
    /// What the report script reads.
    pub const ENDING: &str = "%UPSTREAM_WIRE_BYTES_SENT% %RESPONSE_CODE_DETAILS% %COMMON_DURATION(US_TX_END:US_RX_BEG:ms)%";
    /// Those two as the files of 0.12.0 have them, without the service's time.
    pub const RELEASED_REPORT: [&str; 2] = [
        include_str!("../../templates/blocks/guard/report-0.12.0.lua"),
        "%UPSTREAM_WIRE_BYTES_SENT% %RESPONSE_CODE_DETAILS%",
    ];

    /// The flag in a route's metadata by which the guard lets the router retry a refused HTTP/2
    /// stream.
    pub const ONLY_SAFE_RESETS: &str = "only_safe_resets";

    /// The list of `http_filters` that stand right before the router.
    pub fn report_filters() -> impl Display {
        Pair(Self::BEFORE_ROUTER)
    }

    /// The list with which the router's `upstream_http_filters` begin.
    pub fn upstream_filters() -> impl Display {
        Pair(Self::IN_ROUTER)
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
