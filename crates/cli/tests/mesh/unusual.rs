//! The table of unusual requests and responses, through the chart's execution listener.
//!
//! Each case of `testkit::unusual` is sent while another caller's payment is running. It must not
//! harm that payment, and must end as it does in the same Envoy without the filter.

use serde_json::{Value, json};

use testkit::Protocol;
use testkit::merge::parse_yaml;
use testkit::mesh::Role;
use testkit::mesh_site::SERVICE;
use testkit::unusual::{RULES, Service, assert_like_plain_envoy};

use crate::release::Release;

/// Installs the chart with the table's rules, in front of the table's service, and sends all cases.
async fn assert_table(role: Role, mut values: Value) {
    values["filter"] = parse_yaml(RULES);
    let service = Service::start(Protocol::Http1).await;
    let mut release = Release::install(role, values).await;
    release
        .site
        .cluster
        .set_endpoints(SERVICE, &[service.addr()]);

    let pod = release.pod().await;
    let bootstrap = serde_json::from_slice(&std::fs::read(pod.configuration()).unwrap()).unwrap();
    assert_like_plain_envoy(pod.addr(), bootstrap, &service).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_case_harms_another_payment_on_a_gateway() {
    assert_table(
        Role::Gateway,
        json!({"detached": true, "routeTable": "http.8080"}),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_case_harms_another_payment_in_a_sidecar() {
    assert_table(Role::Sidecar, json!({"detached": true})).await;
}
