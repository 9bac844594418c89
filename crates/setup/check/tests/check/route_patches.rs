//! An `EnvoyFilter`'s patch of routes is judged by the proxy that it reaches.
//!
//! The resources are in the namespace `shop`, with one rule for `/pay`. `INGRESS` and `ON_GATEWAY`
//! put Istio's filter on a gateway, and `SIDECAR` in the sidecar of the pods `app: pay`. A retry on
//! `refused-stream` is safe, and one on `5xx` is not.

use testkit::manifests::{edit, resource};

use crate::detached_gateway;
use crate::harness::Cases;
use crate::unprotected::{INGRESS, ON_GATEWAY, SIDECAR, envoy_gateway, istio};

/// The filter's own routes have safe retries, but the rule doesn't trust them.
const DISTRUSTED: &[&str] = &["warning/trust-route-retries"];
/// The filter's own routes have unsafe retries.
const RESENT: &[&str] = &["error/route-retries and then set trust_route_retries"];
/// A later proxy has unsafe retries.
const RESENT_LATER: &[&str] = &["error/route-retries between the filter and the service"];
const NO_FILTER: &[&str] = &["error/no-filter"];

const SERVICE_PODS: &str = "workloadSelector: { labels: { app: pay } }";
/// Nothing shows whether these pods are a gateway's.
const OTHER_PODS: &str = "selector: { matchLabels: { role: edge } }";

/// Keeps the service's sidecar from retrying a connection that it could not make.
const SIDECAR_RETRIES: &str = "---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: { name: sidecar-retries, namespace: shop }
spec:
  workloadSelector:
    labels: { app: pay }
  configPatches:
  - applyTo: HTTP_ROUTE
    match: { context: SIDECAR_INBOUND }
    patch:
      operation: MERGE
      value:
        route:
          retry_policy: { retry_on: refused-stream }
";

/// An `EnvoyFilter` that makes all routes of these pods retry in this context.
fn patch(selects: &str, context: &str, retry_on: &str) -> String {
    let value = format!("{{ route: {{ retry_policy: {{ retry_on: {retry_on} }} }} }}");
    let patch = format!(
        "{{ applyTo: HTTP_ROUTE, match: {{ context: {context} }}, patch: {{ operation: MERGE, value: {value} }} }}"
    );

    resource(
        "EnvoyFilter",
        "retries",
        &format!("{selects}\nconfigPatches: [{patch}]"),
    )
}

#[test]
fn behind_a_gateway_only_unsafe_retries_of_the_services_sidecar_are_reported() {
    // The chart's label, or a namespace other than the service's, tells these pods from the
    // service's.
    let of_the_chart = istio(OTHER_PODS).replace(
        "namespace: shop",
        "namespace: shop, labels: { app.kubernetes.io/name: envoy-idempotency }",
    );
    let gateways = [
        detached_gateway::istio(&["a"]),
        istio(INGRESS),
        istio(ON_GATEWAY),
        istio(OTHER_PODS).replace("namespace: shop", "namespace: edge"),
        of_the_chart,
        envoy_gateway(),
    ];

    let mut cases = Cases::default();
    for gateway in gateways {
        cases.add(gateway.clone() + SIDECAR_RETRIES, &[]);
        cases.add(
            gateway + &edit(SIDECAR_RETRIES, "refused-stream", "5xx"),
            RESENT_LATER,
        );
    }
    cases.check();
}

#[test]
fn a_patch_counts_wherever_it_may_reach_the_filters_own_routes() {
    let mut cases = Cases::default();

    // Each row has what the filter selects, and the pods and the context of the patch.
    for (filter, selects, context) in [
        (SIDECAR, SERVICE_PODS, "SIDECAR_INBOUND"),
        (SIDECAR, SERVICE_PODS, "ANY"),
        (OTHER_PODS, SERVICE_PODS, "SIDECAR_INBOUND"),
        (INGRESS, "", "GATEWAY"),
        (INGRESS, "", "ANY"),
        // The Gateway may be a waypoint.
        (ON_GATEWAY, ON_GATEWAY, "SIDECAR_INBOUND"),
    ] {
        cases.add(
            istio(filter) + &patch(selects, context, "refused-stream"),
            DISTRUSTED,
        );
        cases.add(istio(filter) + &patch(selects, context, "5xx"), RESENT);
    }

    cases.check();
}

#[test]
fn a_patch_that_no_claimed_request_meets_is_not_reported() {
    let mut cases = Cases::default();

    for (filter, context) in [
        (SIDECAR, "GATEWAY"),
        (SIDECAR, "SIDECAR_OUTBOUND"),
        (INGRESS, "SIDECAR_OUTBOUND"),
    ] {
        cases.add(istio(filter) + &patch("", context, "5xx"), &[]);
    }

    cases.check();
}

/// The service's team may validate that patch alone. Any other file without a filter is an error.
#[test]
fn only_the_safe_patch_of_a_sidecar_passes_without_a_filter() {
    let mut cases = Cases::default();
    cases.add(SIDECAR_RETRIES, &[]);

    for (from, to) in [
        ("refused-stream", "5xx"),
        ("refused-stream", "refused-stream, per_try_timeout: 1s"),
        ("SIDECAR_INBOUND", "GATEWAY"),
        ("route:\n", "route:\n          timeout: 1s\n"),
    ] {
        cases.add(edit(SIDECAR_RETRIES, from, to), NO_FILTER);
    }
    cases.add(
        resource("Service", "pay", "ports: []") + SIDECAR_RETRIES,
        NO_FILTER,
    );

    cases.check();
}
