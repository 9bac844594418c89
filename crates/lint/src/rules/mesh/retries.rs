//! Checks the retries and mirrors in the route resources of Istio and Envoy Gateway.

use idempotency_manifest::Span;

use crate::codes::Code;
use crate::model::envoy::SAFE_RETRIES;
use crate::model::gateway::{BackendTrafficPolicy, RouteRule};
use crate::model::istio::VirtualRoute;
use crate::rules::resending::{MIRROR_ADVICE, MIRRORED};

const CODE: Code = Code::RouteRetries;
const MAY_HAVE_RUN: &str = "these retries may send a request again that the service has executed";
const ON_GRPC_STATUS: &str = "resend a request if its response has the header grpc-status: 1 or 14, though the service may have executed it";
const TRIGGERS: &str = "set retry.retryOn.triggers: [connect-failure, refused-stream] in a BackendTrafficPolicy, and trust_route_retries: true";

/// What is wrong with a route, if it takes covered requests.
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

    fn mirror(path: &str, span: Span) -> Self {
        Self {
            code: Code::Mirroring,
            ..Self::warning((path, span), MIRRORED, MIRROR_ADVICE)
        }
    }
}

/// Finds the unsafe retries and the mirrors in an entry of a `VirtualService`'s `http`.
pub fn virtual_route_faults(route: VirtualRoute<'_>, path: &str) -> Vec<Fault> {
    let mut faults = Vec::from_iter(virtual_route_retries(route, path));
    faults.extend(route.mirror_spans().map(|span| Fault::mirror(path, span)));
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

/// Finds the retries and the mirror in a rule of an `HTTPRoute`.
pub fn http_rule_faults(rule: RouteRule<'_>, path: &str) -> Vec<Fault> {
    const ADVICE: &str = "remove retry, which can't be limited to connect-failure and refused-stream: a BackendTrafficPolicy or a VirtualService can";

    let mut faults = Vec::new();
    if let Some(span) = rule.mirror_span() {
        faults.push(Fault::mirror(path, span));
    }
    if let Some(span) = rule.retry_span() {
        faults.push(Fault::error(
            (&format!("{path}.retry"), span),
            MAY_HAVE_RUN,
            ADVICE,
        ));
    }

    faults
}

/// Finds the retry settings of a policy that may resend an executed request.
pub fn traffic_policy_faults(policy: BackendTrafficPolicy<'_>) -> Vec<Fault> {
    let Some(retry) = policy.retry() else {
        return Vec::new();
    };

    let at = (retry.path.as_str(), retry.span);
    let Some(retry_on) = retry.retry_on else {
        let message = "without triggers in retryOn, Envoy Gateway also retries after a 503, which may come from an execution";
        return vec![Fault::error(at, message, TRIGGERS)];
    };

    let are_triggers_safe = retry_on
        .triggers()
        .map(|mut triggers| triggers.all(|trigger| SAFE_RETRIES.contains(&trigger)));

    // Status codes count only with the trigger retriable-status-codes, which is among the default ones.
    match are_triggers_safe {
        None if !retry_on.has_status_codes() => {
            vec![Fault::warning(
                at,
                format!("Envoy Gateway's default triggers {ON_GRPC_STATUS}"),
                TRIGGERS,
            )]
        }
        Some(true) => Vec::new(),
        Some(false) | None => vec![Fault::error(at, MAY_HAVE_RUN, TRIGGERS)],
    }
}
