//! The checks of sidecars need no rights beyond their namespace. Those of other targets list routes
//! everywhere, and fail if they may not.
//!
//! The server has a release, a gateway's pod `ingress`, and the Gateway `eg`. The user `team` owns
//! two namespaces, and may read the classes of Gateways, but nothing else of the cluster.

use serde_json::{Value, json};

use super::api_server::ApiServer;
use super::helm::assert_refused;
use super::routes::server_with_release;

/// The steps share one API server.
#[test]
fn the_owner_of_the_namespaces_installs_sidecars_and_needs_more_rights_for_other_targets() {
    let server = server_with_release();
    grant_the_team_its_rights(&server);
    assert_an_upgrade_skips_no_check_unless_told_to(&server);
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

fn assert_an_upgrade_skips_no_check_unless_told_to(server: &ApiServer) {
    server.apply(&[json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute",
        "metadata": {"name": "payments"}, "spec": {"parentRefs": [{"name": "eg"}], "rules": [{}]},
    })]);

    let detached =
        json!({"routes": ["payments"], "detached": true, "routeTable": "default/eg/http"});
    for (target, mut values) in [
        ("istio-gateway", json!({})),
        ("istio-waypoint", json!({})),
        ("envoy-gateway", detached),
    ] {
        let upgrade =
            |values: &Value| server.dry_run_as("team", "upgrade", target, &values.to_string());
        assert_refused(upgrade(&values), "cannot list resource");

        values["checkCluster"] = json!(false);
        let notes = upgrade(&values).unwrap();
        assert!(notes.contains("not compared with the cluster"), "{notes}");
    }
}

fn assert_a_first_install_of_sidecars_runs_its_checks(server: &ApiServer) {
    let install = |values| server.dry_run_as("team", "template", "istio-sidecar", values);
    // The sidecar's example selects `app: payments`, which no pod has yet.
    assert_refused(install("{}"), "nothing would be protected");

    // With a pod that has this label, and its service account, the checks pass.
    let pod = ["label", "pod", "ingress", "app=payments"];
    server.kubectl(&pod, "").unwrap();
    install(r#"{"serviceAccounts": ["istio-ingressgateway-service-account"]}"#).unwrap();
}
