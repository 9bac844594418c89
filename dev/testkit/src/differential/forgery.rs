//! The filter's internal headers, which a client may forge.

use envoy_templates::blocks::{Pinning, Tracing};
use idempotency::http::header_names::{
    ATTEMPT_HEADER, ATTEMPTS_HEADER, DETAILS_HEADER, REDIRECTED_HEADER, SERVER_HEADER,
};
use serde_json::Value;

use super::case::Probe;
use super::scenario::Scenario;

/// The headers of the execution listener's response, which mean nothing in a request.
const REPORT: [&str; 4] = [
    ATTEMPTS_HEADER,
    DETAILS_HEADER,
    REDIRECTED_HEADER,
    SERVER_HEADER,
];

/// Each value would change the outcome if Envoy believed it.
pub fn forged_headers(scenario: &Scenario) -> Vec<(String, String)> {
    let mut names = vec![ATTEMPT_HEADER.to_owned()];
    names.extend(Pinning::private_headers().map(str::to_owned));
    names.extend(Tracing::carriers());
    names.extend(REPORT.map(str::to_owned));

    let mut headers = Vec::new();
    for name in names {
        let value = match name.as_str() {
            Pinning::ROUTE_ID_HEADER => "host0-route0".to_owned(),
            Pinning::CLUSTER_HEADER => format!("{}-other", scenario.name),
            Pinning::CLIENT_HEADER => "127.0.0.99".to_owned(),
            Pinning::INTERNAL_HEADER => "true".to_owned(),
            _ => "9".to_owned(),
        };
        headers.push((name, value));
    }

    headers
}

/// Lists the forged names that mean nothing for this request in the protected listener. They may
/// reach the service like any other header, as they did before `--into`.
pub fn unused_names(listener: &Value, probe: &Probe) -> Vec<String> {
    let text = listener.to_string();
    let mut names = REPORT.map(str::to_owned).to_vec();

    if !text.contains("\"idempotency_context\"") {
        names.extend(Pinning::private_headers().map(str::to_owned));
    }
    if !text.contains("\"idempotency_trace\"") {
        names.extend(Tracing::carriers());
    }
    if !probe.is_covered() {
        names.push(ATTEMPT_HEADER.to_owned());
    }

    names
}
