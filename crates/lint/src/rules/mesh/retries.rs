//! Judges the retries and mirrors in the route resources of Istio and Envoy Gateway.

use idempotency_manifest::{Node, Placed, Span};

use crate::codes::Code;
use crate::report::Report;

/// Retry conditions that resend only requests that never reached the upstream.
pub const SAFE_RETRIES: [&str; 3] = ["connect-failure", "refused-stream", "reset-before-request"];
const CODE: Code = Code::RouteRetries;
const MAY_HAVE_RUN: &str = "these retries may send a request again that the service has executed";
const ON_GRPC_STATUS: &str = "resend a request if its response has the header grpc-status: 1 or 14, though the service may have executed it";
const TRIGGERS: &str = "set retry.retryOn.triggers: [connect-failure, refused-stream] in a BackendTrafficPolicy, and trust_route_retries: true";
const MIRRORED: &str = "requests are mirrored behind the filter: the mirror also executes each of them";
const MIRROR_ADVICE: &str = "mirror covered routes only to something without side effects";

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
        Self { is_error: true, code: CODE, path: path.to_owned(), span, message: message.into(), advice }
    }

    fn warning(at: (&str, Span), message: impl Into<String>, advice: &'static str) -> Self {
        Self { is_error: false, ..Self::error(at, message, advice) }
    }

    fn mirror(path: &str, mirror: &Node) -> Self {
        Self { code: Code::Mirroring, ..Self::warning((path, mirror.span()), MIRRORED, MIRROR_ADVICE) }
    }
}

/// Judges an entry of `http`.
pub fn of_virtual_service(route: &Node, path: &str) -> Vec<Fault> {
    const ADVICE: &str = "set retries: { attempts: 2, retryOn: \"connect-failure,refused-stream\" }, and trust_route_retries: true";
    let retries = route.get("retries").filter(|retries| !retries.is_null());
    let attempts = |retries: &Node| retries.get("attempts").and_then(Node::integer).unwrap_or(0);
    let is_on = route.get("route").is_some() && retries.is_none_or(|retries| attempts(retries) > 0);
    let at = (path, route.span_at(&["retries", "retryOn"]));
    // A single status code is a number in YAML.
    let list = retries.and_then(|retries| retries.get("retryOn"));
    let list =
        list.and_then(|list| list.text().map(str::to_owned).or_else(|| Some(list.integer()?.to_string())));
    let of_retries = match list.filter(|list| !list.is_empty()) {
        _ if !is_on => None,
        Some(list) if list.split(',').all(|one| SAFE_RETRIES.contains(&one.trim())) => None,
        Some(list) => {
            let message = format!("retryOn: {list} sends a request again that may have been executed");
            Some(Fault::error(at, message, ADVICE))
        }
        None => Some(Fault::warning(at, format!("Istio's default retries {ON_GRPC_STATUS}"), ADVICE)),
    };
    let mirrors = ["mirror", "mirrors"].into_iter().filter_map(|name| route.get(name));
    of_retries.into_iter().chain(mirrors.map(|mirror| Fault::mirror(path, mirror))).collect()
}

/// Judges a rule of an `HTTPRoute`.
pub fn of_http_rule(rule: &Node, path: &str) -> Vec<Fault> {
    const ADVICE: &str = "remove retry, which can't be limited to connect-failure and refused-stream: a BackendTrafficPolicy or a VirtualService can";
    let mirror = rule.list("filters").iter().find(|filter| filter.text_of("type") == Some("RequestMirror"));
    let retry = rule.get("retry").filter(|retry| !is_zero(retry, "attempts"));
    let retry =
        retry.map(|retry| Fault::error((&format!("{path}.retry"), retry.span()), MAY_HAVE_RUN, ADVICE));
    mirror.map(|mirror| Fault::mirror(path, mirror)).into_iter().chain(retry).collect()
}

pub fn of_traffic_policy(policy: &Placed) -> Vec<Fault> {
    let Some(retry) = policy.node.at(&["spec", "retry"]).filter(|retry| !is_zero(retry, "numRetries")) else {
        return Vec::new();
    };
    let path = format!("{}spec.retry", policy.path);
    let at = (path.as_str(), retry.span());
    // Envoy Gateway drops a `retryOn` that has neither list.
    let has_list = |retry_on: &&Node| {
        ["triggers", "httpStatusCodes"]
            .iter()
            .any(|name| retry_on.get(name).is_some_and(|list| !list.is_null()))
    };
    let Some(retry_on) = retry.get("retryOn").filter(has_list) else {
        let message = "without triggers in retryOn, Envoy Gateway also retries after a 503, which may come from an execution";
        return vec![Fault::error(at, message, TRIGGERS)];
    };
    // Status codes count only with the trigger retriable-status-codes, which is among the default ones.
    match (retry_on.list("triggers"), retry_on.list("httpStatusCodes")) {
        ([], []) => {
            vec![Fault::warning(at, format!("Envoy Gateway's default triggers {ON_GRPC_STATUS}"), TRIGGERS)]
        }
        (triggers @ [_, ..], _)
            if triggers.iter().filter_map(Node::text).all(|one| SAFE_RETRIES.contains(&one)) =>
        {
            Vec::new()
        }
        _ => vec![Fault::error(at, MAY_HAVE_RUN, TRIGGERS)],
    }
}

pub fn mirrored(path: &str, span: Span, report: &mut Report) {
    report.warn(Code::Mirroring, (path, span), MIRRORED, MIRROR_ADVICE);
}

fn is_zero(retry: &Node, count: &str) -> bool {
    retry.get(count).and_then(Node::integer) == Some(0)
}
