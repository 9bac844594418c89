//! The chart's checks need no rights beyond the namespaces that they look at.
//!
//! The server has a release, a gateway's pod `ingress`, and the Gateway `eg`. The user `team` owns
//! two namespaces, and may read the classes of Gateways, but nothing else of the cluster.

use serde_json::json;

use super::api_server::ApiServer;
use super::helm::assert_refused;
use super::routes::server_with_release;

/// The steps share one API server.
#[test]
fn the_owner_of_the_namespaces_installs_sidecars_and_upgrades_any_target() {
    let server = server_with_release();
    grant_the_team_its_rights(&server);
    assert_an_upgrade_skips_checks_that_need_more_rights(&server);
    assert_a_first_install_of_sidecars_runs_its_checks(&server);
}

fn grant_the_team_its_rights(server: &ApiServer) {
    for command in [
        "create rolebinding team --clusterrole=cluster-admin --user=team -n default",
        "create rolebinding team --clusterrole=cluster-admin --user=team -n envoy-gateway-system",
        "create clusterrole classes --verb=get --resource=gatewayclasses",
        "create clusterrolebinding classes --clusterrole=classes --user=team",
    ] {
        server
            .kubectl(&Vec::from_iter(command.split(' ')), "")
            .unwrap();
    }
}

fn assert_an_upgrade_skips_checks_that_need_more_rights(server: &ApiServer) {
    server.apply(&[json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute",
        "metadata": {"name": "payments"}, "spec": {"parentRefs": [{"name": "eg"}], "rules": [{}]},
    })]);

    // An upgrade leaves out the checks that need more rights, and says so.
    let detached = r#"{"routes": ["payments"], "detached": true, "routeTable": "default/eg/http"}"#;
    for (target, values) in [
        ("istio-gateway", "{}"),
        ("istio-waypoint", "{}"),
        ("envoy-gateway", detached),
    ] {
        let notes = server
            .dry_run_as("team", "upgrade", target, values)
            .unwrap();
        assert!(notes.contains("Not checked, because an upgrade"), "{notes}");
    }
}

fn assert_a_first_install_of_sidecars_runs_its_checks(server: &ApiServer) {
    // Without the store's Service, the chart takes the run for a first install.
    server
        .kubectl(&["delete", "service", "idempotency-store"], "")
        .unwrap();
    let install = |values| server.dry_run_as("team", "template", "istio-sidecar", values);
    // The sidecar's example selects `app: payments`, which no pod has yet.
    assert_refused(install("{}"), "nothing would be protected");

    // With a pod that has this label, and its service account, the checks pass.
    let pod = ["label", "pod", "ingress", "app=payments"];
    server.kubectl(&pod, "").unwrap();
    install(r#"{"serviceAccounts": ["istio-ingressgateway-service-account"]}"#).unwrap();
}
