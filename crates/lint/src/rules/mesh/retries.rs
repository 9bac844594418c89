//! Checks the retries and mirrors in the route resources of Istio and Envoy Gateway.

use idempotency_manifest::{Node, Span};
use idempotency_model::entries::{Entry, Source};
use idempotency_model::envoy::{GuardGap, RATE_LIMITED, SAFE_RETRIES, names_retry_header};
use idempotency_model::gateway::{BackendTrafficPolicy, Retry, RouteRule};
use idempotency_model::istio::VirtualRoute;

use crate::codes::Code;
use crate::rules::resending::{MIRROR_ADVICE, MIRRORED};

const CODE: Code = Code::RouteRetries;
const MAY_HAVE_RUN: &str = "these retries may send a request again that the service has executed";
const ON_GRPC_STATUS: &str = "resend a request if its response has the header grpc-status: 1 or 14, though the service may have executed it";
const TRIGGERS: &str = "set retry.retryOn.triggers: [connect-failure, refused-stream] in a BackendTrafficPolicy, and trust_route_retries: true";

/// What is wrong with a route or a policy, if it takes covered requests.
#[derive(Default)]
pub struct Faults {
    /// Retries that may resend an executed request, unless the retry guard stops them.
    pub retries: Option<Fault>,
    /// Why the guard doesn't cover them.
    pub gap: Option<GuardGap>,
    /// The faults that remain with the guard.
    pub others: Vec<Fault>,
}

impl Faults {
    fn add_per_try_timeout(&mut self, setting: &str, at: (&str, Span)) {
        let message =
            format!("{setting} gives up a try that may be executing, so its outcome is unknown");
        let advice = "take the timeout for each try out of covered routes";

        self.others.push(Fault::warning(at, message, advice));
        self.gap = Some(GuardGap::PerTryTimeout);
    }

    /// Adds each change of a header that steers the router's retries. A route changes headers
    /// behind the filter, so it can ask for retries without a policy, or undo the filter's ban on
    /// them.
    fn add_retry_headers<'m>(&mut self, changes: impl Iterator<Item = &'m Node>, path: &str) {
        const ADVICE: &str = "leave the x-envoy-* headers for retries alone on covered routes";
        const SETS: &str = "the route sets an x-envoy-* header for retries, which may send a request again that the service has executed";
        const REMOVES: &str = "the route removes an x-envoy-* header for retries, by which the filter may have forbidden them";

        for (operation, headers) in changes.flat_map(Node::members) {
            if !names_retry_header(headers) {
                continue;
            }

            let at = (path, headers.span());
            self.others.push(if operation == "remove" {
                Fault::warning(at, REMOVES, ADVICE)
            } else {
                Fault::error(at, SETS, ADVICE)
            });
        }
    }
}

pub struct Fault {
    pub is_error: bool,
    pub code: Code,
    pub path: String,
    pub span: Span,
    pub message: String,
    pub advice: &'static str,
}

impl Fault {
    fn error((path, span): (&str, Span), message: impl Into<String>, advice: &'static str) -> Self {
        Self {
            is_error: true,
            code: CODE,
            path: path.to_owned(),
            span,
            message: message.into(),
            advice,
        }
    }

    fn warning(at: (&str, Span), message: impl Into<String>, advice: &'static str) -> Self {
        Self {
            is_error: false,
            ..Self::error(at, message, advice)
        }
    }

    /// Adds to the message why the retry guard doesn't cover the fault.
    pub fn despite_guard(self, gap: GuardGap) -> Self {
        let message = format!(
            "{}. The retry guard doesn't cover it, because {}",
            self.message,
            gap.reason()
        );
        Self { message, ..self }
    }

    fn mirror(path: &str, span: Span) -> Self {
        Self {
            code: Code::Mirroring,
            ..Self::warning((path, span), MIRRORED, MIRROR_ADVICE)
        }
    }
}

pub fn entry_faults(entry: &Entry<'_>) -> Faults {
    match entry.source {
        Source::Virtual { route, .. } => virtual_route_faults(entry, route),
        Source::GatewayApi { rule, .. } => http_rule_faults(rule, &entry.path()),
    }
}

/// Finds the unsafe retries and the mirrors in an entry of a `VirtualService`'s `http`.
fn virtual_route_faults(entry: &Entry<'_>, route: VirtualRoute<'_>) -> Faults {
    let mut faults = match entry.origin_of_retries() {
        Some((origin, path)) => retry_policy_faults(origin, &path),
        None => Faults::default(),
    };

    let path = entry.path();
    faults.add_retry_headers(route.header_changes(), &path);
    for span in route.mirror_spans() {
        faults.others.push(Fault::mirror(&path, span));
    }

    faults
}

fn retry_policy_faults(route: VirtualRoute<'_>, path: &str) -> Faults {
    let mut faults = Faults {
        retries: virtual_route_retries(route, path),
        ..Faults::default()
    };

    if route
        .retry_on()
        .is_some_and(|list| list.contains(RATE_LIMITED))
    {
        faults.gap = Some(GuardGap::RateLimitedCondition);
    }
    if let Some(span) = route.per_try_timeout_span() {
        faults.add_per_try_timeout("perTryTimeout", (path, span));
    }

    faults
}

fn virtual_route_retries(route: VirtualRoute<'_>, path: &str) -> Option<Fault> {
    const ADVICE: &str = "set retries: { attempts: 2, retryOn: \"connect-failure,refused-stream\" }, and trust_route_retries: true";

    if !route.retries() {
        return None;
    }

    let at = (path, route.retry_on_span());
    let Some(list) = route.retry_on() else {
        let message = format!("Istio's default retries {ON_GRPC_STATUS}");
        return Some(Fault::warning(at, message, ADVICE));
    };
    if list
        .split(',')
        .all(|condition| SAFE_RETRIES.contains(&condition.trim()))
    {
        return None;
    }

    let message = format!("retryOn: {list} sends a request again that may have been executed");
    Some(Fault::error(at, message, ADVICE))
}

/// Finds the retries and the mirror in a rule of an `HTTPRoute` or a `GRPCRoute`.
fn http_rule_faults(rule: RouteRule<'_>, path: &str) -> Faults {
    const ADVICE: &str = "remove retry, which can't be limited to connect-failure and refused-stream: a BackendTrafficPolicy or a VirtualService can";

    let mut faults = Faults::default();
    if let Some(span) = rule.mirror_span() {
        faults.others.push(Fault::mirror(path, span));
    }
    if let Some(span) = rule.retry_span() {
        let at = (&*format!("{path}.retry"), span);
        faults.retries = Some(Fault::error(at, MAY_HAVE_RUN, ADVICE));
    }
    if let Some(span) = rule.per_try_timeout_span() {
        faults.add_per_try_timeout("with retry, timeouts.backendRequest", (path, span));
    }
    faults.add_retry_headers(rule.header_changes(), path);

    faults
}

/// Finds the retry settings of a policy that may resend an executed request.
pub fn traffic_policy_faults(policy: BackendTrafficPolicy<'_>) -> Faults {
    let mut faults = Faults::default();
    let Some(retry) = policy.retry() else {
        return faults;
    };

    faults.retries = traffic_policy_retries(&retry);
    if let Some(span) = retry.per_try_timeout_span {
        faults.add_per_try_timeout("perRetry.timeout", (&retry.path, span));
    }

    faults
}

fn traffic_policy_retries(retry: &Retry<'_>) -> Option<Fault> {
    let at = (retry.path.as_str(), retry.span);
    let Some(retry_on) = retry.retry_on else {
        let message = "without triggers in retryOn, Envoy Gateway also retries after a 503, which may come from an execution";
        return Some(Fault::error(at, message, TRIGGERS));
    };

    let are_triggers_safe = retry_on
        .triggers()
        .map(|mut triggers| triggers.all(|trigger| SAFE_RETRIES.contains(&trigger)));

    // Status codes count only with the trigger retriable-status-codes, which is among the default
    // ones.
    match are_triggers_safe {
        None if !retry_on.has_status_codes() => {
            let message = format!("Envoy Gateway's default triggers {ON_GRPC_STATUS}");
            Some(Fault::warning(at, message, TRIGGERS))
        }
        Some(true) => None,
        Some(false) | None => Some(Fault::error(at, MAY_HAVE_RUN, TRIGGERS)),
    }
}
