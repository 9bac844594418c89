//! Checks the retries and mirrors in the route resources of Istio and Envoy Gateway.

use super::Report;
use crate::manifest::Node;

/// Retry conditions that resend only requests that never reached the upstream.
pub const SAFE_RETRIES: [&str; 3] = ["connect-failure", "refused-stream", "reset-before-request"];
const CODE: &str = "route-retries";
const MAY_HAVE_RUN: &str = "these retries may send a request again that the service has executed";
const ON_GRPC_STATUS: &str = "resend a request if its response has the header grpc-status: 1 or 14, though the service may have executed it";
const TRIGGERS: &str = "set retry.retryOn.triggers: [connect-failure, refused-stream] in a BackendTrafficPolicy, and trust_route_retries: true";

pub fn check_virtual_service(document: &Node, path: &str, report: &mut Report) {
    const ADVICE: &str = "set retries: { attempts: 2, retryOn: \"connect-failure,refused-stream\" }, and trust_route_retries: true";
    for (index, route) in document.list_at(&["spec", "http"]).iter().enumerate() {
        let path = format!("{path}spec.http[{index}]");
        let retries = route.get("retries").filter(|retries| !retries.is_null());
        let attempts = |retries: &Node| retries.get("attempts").and_then(Node::integer).unwrap_or(0);
        let is_on = route.get("route").is_some() && retries.is_none_or(|retries| attempts(retries) > 0);
        let at = (path.as_str(), route.line_at(&["retries", "retryOn"]));
        // A single status code is a number in YAML.
        let list = retries.and_then(|retries| retries.get("retryOn"));
        let list = list
            .and_then(|list| list.text().map(str::to_owned).or_else(|| Some(list.integer()?.to_string())));
        match list.filter(|list| !list.is_empty()) {
            _ if !is_on => {}
            Some(list) if list.split(',').all(|one| SAFE_RETRIES.contains(&one.trim())) => {}
            Some(list) => {
                let message = format!("retryOn: {list} sends a request again that may have been executed");
                report.error(CODE, at, message, ADVICE);
            }
            None => report.warn(CODE, at, format!("Istio's default retries {ON_GRPC_STATUS}"), ADVICE),
        }
        for mirror in ["mirror", "mirrors"].into_iter().filter_map(|name| route.get(name)) {
            mirrored(&path, mirror.line, report);
        }
    }
}

pub fn check_http_route(document: &Node, path: &str, report: &mut Report) {
    for (index, rule) in document.list_at(&["spec", "rules"]).iter().enumerate() {
        let mirror =
            rule.list("filters").iter().find(|filter| filter.text_of("type") == Some("RequestMirror"));
        if let Some(mirror) = mirror {
            mirrored(&format!("{path}spec.rules[{index}]"), mirror.line, report);
        }
        if let Some(retry) = rule.get("retry").filter(|retry| !is_zero(retry, "attempts")) {
            report.error(
                CODE,
                (&format!("{path}spec.rules[{index}].retry"), retry.line),
                MAY_HAVE_RUN,
                "remove retry, which can't be limited to connect-failure and refused-stream: a BackendTrafficPolicy or a VirtualService can",
            );
        }
    }
}

pub fn check_traffic_policy(document: &Node, path: &str, report: &mut Report) {
    let Some(retry) = document.at(&["spec", "retry"]).filter(|retry| !is_zero(retry, "numRetries")) else {
        return;
    };
    let path = format!("{path}spec.retry");
    let at = (path.as_str(), retry.line);
    // Envoy Gateway drops a `retryOn` that has neither list.
    let has_list = |retry_on: &&Node| {
        ["triggers", "httpStatusCodes"]
            .iter()
            .any(|name| retry_on.get(name).is_some_and(|list| !list.is_null()))
    };
    let Some(retry_on) = retry.get("retryOn").filter(has_list) else {
        let message = "without triggers in retryOn, Envoy Gateway also retries after a 503, which may come from an execution";
        return report.error(CODE, at, message, TRIGGERS);
    };
    // Status codes count only with the trigger retriable-status-codes, which is among the default ones.
    match (retry_on.list("triggers"), retry_on.list("httpStatusCodes")) {
        ([], []) => {
            report.warn(CODE, at, format!("Envoy Gateway's default triggers {ON_GRPC_STATUS}"), TRIGGERS)
        }
        (triggers @ [_, ..], _)
            if triggers.iter().filter_map(Node::text).all(|one| SAFE_RETRIES.contains(&one)) => {}
        _ => report.error(CODE, at, MAY_HAVE_RUN, TRIGGERS),
    }
}

pub fn mirrored(path: &str, line: usize, report: &mut Report) {
    report.warn(
        "mirroring",
        (path, line),
        "requests are mirrored behind the filter: the mirror also executes each of them",
        "mirror covered routes only to something without side effects",
    );
}

fn is_zero(retry: &Node, count: &str) -> bool {
    retry.get(count).and_then(Node::integer) == Some(0)
}
