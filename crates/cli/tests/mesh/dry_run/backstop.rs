//! The checks and the notes of `envoyGateway.backstop`, the list of listeners that get a backstop.
//!
//! The notes are what Helm prints after an install. The server has a release, and the Gateway `eg`
//! with the listeners `http` on port 80 and `https` on port 443. Envoy Gateway calls a listener
//! `default/eg/http`, or `tcp-80` under its newer scheme.

use serde_json::{Value, json};

use super::api_server::ApiServer;
use super::helm::{assert_refused, output};
use super::routes::{POLICIES, server_with_release};

const TARGET: &str = "envoy-gateway";
const HTTP: &str = "default/eg/http";

/// The chart's values with a backstop on these listeners.
fn values(listeners: &[&str]) -> String {
    json!({
        "detached": true, "routeTable": HTTP, "envoyGateway": {"backstop": listeners},
        "allowWarnings": ["scope-forgeable", "no-backstop"],
    })
    .to_string()
}

/// Writes the settings of Envoy Gateway's controller, which the chart reads.
fn configure_controller(server: &ApiServer, settings: &Value) {
    server.apply(&[json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "envoy-gateway-config", "namespace": "envoy-gateway-system"},
        "data": {"envoy-gateway.yaml": settings.to_string()},
    })]);
}

/// The steps share one server, and each sees what the earlier ones have left.
#[test]
fn a_backstop_that_would_not_apply_is_refused_and_the_notes_name_its_gaps() {
    let server = server_with_release();
    the_notes_name_the_gaps(&server);
    the_notes_name_a_listener_for_quic(&server);
    the_notes_tell_shadow_mode_from_protection(&server);
    the_controller_decides_on_patches_and_names(&server);
    any_listener_of_a_port_may_give_it_its_name(&server);
    merged_gateways_take_none(&server);
}

fn the_notes_name_the_gaps(server: &ApiServer) {
    the_notes_warn_of_no_backstop(server);
    the_notes_name_a_listener_that_is_left_out(server);
    a_complete_backstop_gets_no_advice(server);
}

/// The list is empty, or a null has removed it.
fn the_notes_warn_of_no_backstop(server: &ApiServer) {
    for values in [&values(&[]), r#"{"envoyGateway": {"backstop": null}}"#] {
        let notes = server.install(TARGET, values).unwrap();
        assert!(notes.contains("WARNING: there is no backstop"), "{notes}");
    }
}

fn the_notes_name_a_listener_that_is_left_out(server: &ApiServer) {
    let notes = server.install(TARGET, &values(&[HTTP])).unwrap();
    assert!(
        notes.contains("add to `envoyGateway.backstop`:\n- default/eg/https\n"),
        "{notes}"
    );
    assert!(!notes.contains("WARNING"), "{notes}");
}

/// The earlier steps have installed the release's own patches, which must cause no warning either.
fn a_complete_backstop_gets_no_advice(server: &ApiServer) {
    let complete = values(&[HTTP, "tcp-443"]);
    let notes = server.install(TARGET, &complete).unwrap();
    for needless in ["WARNING", "envoyGateway.backstop", "patch gateway"] {
        assert!(!notes.contains(needless), "{notes}");
    }
    let chart = server.render(TARGET, &complete).unwrap();
    output(
        testkit::cli::command(&[]).args(["validate", "--strict", "-"]),
        &chart,
    )
    .unwrap();
}

/// HTTP/3 gives the HTTPS port a second listener, which needs a backstop too.
fn the_notes_name_a_listener_for_quic(server: &ApiServer) {
    let policy = json!({
        "apiVersion": POLICIES, "kind": "ClientTrafficPolicy", "metadata": {"name": "quic"},
        "spec": {
            "targetRefs": [{"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "eg"}],
            "connection": {"bufferLimit": "2Mi"},
            "http2": {"initialStreamWindowSize": "2Mi"},
            "http3": {},
        },
    });
    let manifest = policy.to_string();
    server.apply(&[policy]);

    let settings = json!({"backstop": [HTTP, "tcp-443"], "createClientTrafficPolicy": false});
    let values = json!({"detached": true, "routeTable": HTTP, "envoyGateway": settings});
    let notes = server.install(TARGET, &values.to_string()).unwrap();
    assert!(
        notes.contains("add to `envoyGateway.backstop`:\n- default/eg/https-quic\n"),
        "{notes}"
    );
    assert!(!notes.contains("spec.http3"), "{notes}");
    server.kubectl(&["delete", "-f", "-"], &manifest).unwrap();
}

fn the_controller_decides_on_patches_and_names(server: &ApiServer) {
    the_controller_must_allow_patches(server);
    the_controllers_flags_decide_the_listeners_name(server);
}

/// The backstop is an `EnvoyPatchPolicy`. A release without a backstop needs no such permission.
fn the_controller_must_allow_patches(server: &ApiServer) {
    configure_controller(server, &json!({"extensionApis": null}));
    assert_refused(
        server.render(TARGET, &values(&[HTTP])),
        "enableEnvoyPatchPolicy=true",
    );
    server.render(TARGET, &values(&[])).unwrap();
}

fn the_controllers_flags_decide_the_listeners_name(server: &ApiServer) {
    for (flags, right, wrong) in [
        (json!(null), HTTP, "tcp-80"),
        (json!({"disabled": ["XDSNameSchemeV2"]}), HTTP, "tcp-80"),
        (json!({"enabled": ["XDSNameSchemeV2"]}), "tcp-80", HTTP),
    ] {
        let apis = json!({"enableEnvoyPatchPolicy": true});
        configure_controller(
            server,
            &json!({"extensionApis": apis, "runtimeFlags": flags}),
        );

        server.render(TARGET, &values(&[right])).unwrap();
        assert_refused(
            server.render(TARGET, &values(&[wrong])),
            &format!("choose among {right}, "),
        );
    }
}

fn the_notes_tell_shadow_mode_from_protection(server: &ApiServer) {
    let trial = json!({"name": "trial", "mode": "shadow", "match": {"path": {"prefix": "/trial"}}});

    // The filter's settings, the rule that is in shadow mode, and whether another rule protects.
    for (filter, in_shadow, is_protected) in [
        (json!({"defaults": {"mode": "shadow"}}), "payments", false),
        (json!({"rules": [trial]}), "trial", true),
    ] {
        let values = json!({"filter": filter}).to_string();
        let notes = server.install(TARGET, &values).unwrap();

        assert!(
            notes.contains(&format!("IN SHADOW MODE: {in_shadow}.")),
            "{notes}"
        );
        assert_eq!(notes.contains("protected once"), is_protected, "{notes}");
    }
}

/// Envoy Gateway skips a listener that isn't valid, such as one without its certificate.
fn any_listener_of_a_port_may_give_it_its_name(server: &ApiServer) {
    configure_controller(
        server,
        &json!({"extensionApis": {"enableEnvoyPatchPolicy": true}}),
    );

    // The new listener comes first on port 80, so the port may be named after it.
    let front =
        json!({"name": "front", "port": 80, "protocol": "HTTP", "hostname": "front.example.com"});
    let patch = json!([{"op": "add", "path": "/spec/listeners/0", "value": front}]).to_string();
    let gateway = "gateway.gateway.networking.k8s.io/eg";
    server
        .kubectl(&["patch", gateway, "--type=json", "--patch", &patch], "")
        .unwrap();

    let notes = server.install(TARGET, &values(&[HTTP])).unwrap();
    assert!(
        notes.contains("add to `envoyGateway.backstop`:\n- default/eg/front\n"),
        "{notes}"
    );
    assert!(
        notes.contains("probably calls its route table default/eg/front"),
        "{notes}"
    );
}

/// An `EnvoyProxy` that merges the Gateways of a class can't have a backstop.
fn merged_gateways_take_none(server: &ApiServer) {
    let reference = json!({
        "group": "gateway.envoyproxy.io", "kind": "EnvoyProxy",
        "name": "merged", "namespace": "default",
    });
    server.apply(&[
        json!({
            "apiVersion": POLICIES, "kind": "EnvoyProxy", "metadata": {"name": "merged"},
            "spec": {"mergeGateways": true},
        }),
        json!({
            "apiVersion": "gateway.networking.k8s.io/v1", "kind": "GatewayClass",
            "metadata": {"name": "eg"},
            "spec": {"controllerName": "gateway.envoyproxy.io/eg", "parametersRef": reference},
        }),
    ]);

    assert_refused(
        server.render(TARGET, &values(&["tcp-80"])),
        "with mergeGateways",
    );
}
