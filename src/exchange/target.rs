//! Where a detached execution goes, and what the response from there says about it.

use std::time::Duration;

use crate::config::{Condition, Config, Execution, Rule};
use crate::encoding::digits::parse_decimal;
use crate::http::header_names::{
    ATTEMPTS_HEADER, DETAILS_HEADER, MAX_REPORTED_PATH_BYTES, NO_BYTES_SENT, REDIRECTED_HEADER,
    ROUTE_ID_HEADER, SERVICE_MILLIS_PREFIX, SERVICE_TIME_HEADER, TARGET_PREFIX,
};
use crate::http::headers::{HeaderBlock, RequestHead};
use crate::http::portable::is_portable;
use crate::request::policy::takes_detour;
use crate::response::outcome::{VIA_UPSTREAM, is_doubted};
use crate::response::reply::fit_a_reply;
use crate::response::request_checksums::SentTarget;

/// The receiver of a detached execution's callout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// An execution listener.
    Listener {
        /// Its cluster from `execute_else`, or `None` for `execute_cluster`.
        cluster: Option<String>,
        /// With `execute_if`, the listener learns the name of the request's route.
        route: Option<String>,
        /// Whether the request has [`ROUTE_ID_HEADER`], which the listener may not know.
        has_route_id: bool,
    },
    /// The cluster that Envoy chose for the request's route.
    Cluster(String),
}

impl Target {
    /// Chooses where the request's detached execution goes. Returns `None` if it has to run inline.
    pub(super) fn for_request(
        rule: &Rule,
        config: &Config,
        head: &RequestHead<'_>,
    ) -> Option<Self> {
        if rule.execution == Execution::Inline || !fits_a_callout(head.headers) {
            return None;
        }
        // Such a path may get any route, which may need the client's connection or the metadata of
        // earlier filters. Only the rule's own routes are checked for that.
        if takes_detour(rule, head) {
            return None;
        }
        if !rule.is_direct {
            return Self::listener(config, head);
        }

        // Without a cluster, Envoy answers by itself: with a redirect, a direct response or an
        // error.
        let name = head
            .attributes
            .attribute(&["xds", "cluster_name"])
            .filter(|name| !name.is_empty())?;
        String::from_utf8(name).ok().map(Self::Cluster)
    }

    /// Returns the first execution listener whose conditions hold, if it would accept the headers.
    fn listener(config: &Config, head: &RequestHead<'_>) -> Option<Self> {
        if !is_portable(head.headers) {
            return None;
        }
        let has_route_id = head.headers.first(ROUTE_ID_HEADER).is_some();
        if config.execute_if.is_empty() {
            return Some(Self::Listener {
                cluster: None,
                route: None,
                has_route_id,
            });
        }

        let cluster = if all_hold(&config.execute_if, head) {
            None
        } else {
            let mut alternatives = config.execute_else.iter();
            let chosen =
                alternatives.find(|alternative| all_hold(&alternative.execute_if, head))?;
            Some(chosen.execute_cluster.clone())
        };

        let name = head
            .attributes
            .attribute(&["xds", "route_name"])
            .unwrap_or_default();
        let route = String::from_utf8(name).ok()?;
        Some(Self::Listener {
            cluster,
            route: Some(route),
            has_route_id,
        })
    }

    pub(super) const fn has_route_id(&self) -> bool {
        matches!(
            self,
            Self::Listener {
                has_route_id: true,
                ..
            }
        )
    }
}

fn all_hold(conditions: &[Condition], head: &RequestHead<'_>) -> bool {
    conditions.iter().all(|condition| holds(condition, head))
}

fn holds(condition: &Condition, head: &RequestHead<'_>) -> bool {
    let path: Vec<_> = condition.property.iter().map(String::as_str).collect();
    head.attributes
        .attribute(&path)
        .is_some_and(|value| value == condition.equals.as_bytes())
}

/// Whether the headers are UTF-8 and within the host's limits.
fn fits_a_callout(headers: &HeaderBlock) -> bool {
    headers
        .iter()
        .all(|(_, value)| std::str::from_utf8(value).is_ok())
        && fit_a_reply(headers.iter())
}

/// How an execution ended, according to the router that tried the service. A response of the
/// callout's own router has none.
#[derive(Debug, Clone, Copy)]
pub(super) struct ExecutionReport<'a> {
    pub code_details: &'a [u8],
    pub attempts: Option<u64>,
}

impl<'a> ExecutionReport<'a> {
    /// Reads the report from a response's headers, or infers it under a direct rule. Returns `None`
    /// if they have none.
    pub fn from_headers(rule: &Rule, headers: &'a HeaderBlock) -> Option<Self> {
        if rule.is_direct {
            // No listener has removed what the service sends under the names of the report, so
            // those headers prove nothing.
            headers.first(SERVICE_TIME_HEADER)?;
            return Some(Self {
                code_details: VIA_UPSTREAM,
                attempts: Some(1),
            });
        }

        let code_details = reported(headers, DETAILS_HEADER)?;
        if has_given_up_unsent(code_details, headers) {
            // The retry guard reports the same.
            return Some(Self {
                code_details: b"nothing_sent",
                attempts: Some(0),
            });
        }

        let attempts = reported(headers, ATTEMPTS_HEADER)
            .and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
        Some(Self {
            code_details,
            attempts,
        })
    }

    /// Whether the execution listener followed an internal redirect.
    pub fn is_redirected(rule: &Rule, headers: &HeaderBlock) -> bool {
        // The count is 0 after a redirect that Envoy has declined to follow.
        !rule.is_direct && reported(headers, REDIRECTED_HEADER).is_some_and(|count| count != b"0")
    }

    /// The host and the path that the execution listener's route has given the request. `None` for
    /// a listener that doesn't report them, and for a path that the listener may have cut off.
    pub fn sent_target(rule: &Rule, headers: &'a HeaderBlock) -> Option<SentTarget<'a>> {
        if rule.is_direct {
            return None;
        }

        let mut lines = headers.lines(ATTEMPTS_HEADER);
        let target = lines.find_map(|line| line.strip_prefix(TARGET_PREFIX))?;
        let mut parts = target.splitn(2, |byte| *byte == b' ');
        let (host, path) = parts.next().zip(parts.next())?;

        (path.len() < MAX_REPORTED_PATH_BYTES).then_some(SentTarget { host, path })
    }

    /// How long the service has taken, if the execution listener reports that and `status` makes it
    /// matter.
    pub fn service_time(rule: &Rule, status: u16, headers: &HeaderBlock) -> Option<Duration> {
        if rule.is_direct || !is_doubted(rule, status) {
            return None;
        }

        let mut lines = headers.lines(ATTEMPTS_HEADER);
        let times = lines.find_map(|line| line.strip_prefix(SERVICE_MILLIS_PREFIX))?;
        let millis = times.split(|byte| *byte == b' ').filter_map(parse_decimal);
        millis.max().map(Duration::from_millis)
    }

    /// Whether this filter also runs in the execution listener and replied there, probably to this
    /// request's own claim.
    pub fn is_from_own_filter(self) -> bool {
        self.code_details.starts_with(b"idempotency_")
    }
}

/// Whether the router has given up before it sent a byte, as when its time ends in the queue of a
/// circuit breaker. Its details alone would say that the request may have run.
fn has_given_up_unsent(code_details: &[u8], headers: &HeaderBlock) -> bool {
    let has_given_up =
        code_details.starts_with(b"upstream_") || code_details == b"response_timeout";

    has_given_up && headers.lines(ATTEMPTS_HEADER).nth(1) == Some(NO_BYTES_SENT)
}

/// Returns the value of a report header, unless it is empty or a hyphen, which Envoy writes for a
/// value that it doesn't have.
fn reported<'a>(headers: &'a HeaderBlock, name: &str) -> Option<&'a [u8]> {
    headers
        .first(name)
        .filter(|value| !matches!(*value, b"" | b"-"))
}
