//! Routes that can run a request twice: a first install refuses them, and an upgrade warns.
//!
//! The cases are in routes.txt. Its first part is the cluster of all tests: the pods of each
//! target, the Service `payments`, and the Gateways `public` (Istio) and `eg` (Envoy Gateway). The
//! execution listener forwards a detached request by a route table. The retry guard keeps a route
//! from retrying a covered request.

use serde_json::{Value, json};
use testkit::deep_merge;

use super::api_server::ApiServer;
use super::detached::validate;
use super::helm::{assert_refused, output, render};

const CASES: &str = include_str!("routes.txt");
/// The entry of `allowWarnings` that each example has.
const OF_EXAMPLES: &str = "scope-forgeable";
const CREATE: [&str; 4] = ["create", "--validate=false", "-f", "-"];
pub const POLICIES: &str = "gateway.envoyproxy.io/v1alpha1";

/// Routes and policies of a user, the chart's values, and what the checks must say about them.
struct Case {
    target: &'static str,
    values: Value,
    /// The entry of `allowWarnings` that the refusal names. `None` means that the install passes.
    finding: Option<&'static str>,
    /// The entry of `allowWarnings` for a doubt, which a first install refuses too.
    warning: Option<&'static str>,
    /// A field or a command that the checks don't know, and so name as a doubt.
    unknown: Option<&'static str>,
    /// A further finding of `validate`, about a policy of the case.
    also: Option<&'static str>,
    /// A route table that covered requests take, and that the values don't list.
    inline_table: Option<&'static str>,
    manifests: &'static str,
}

impl Case {
    /// The first line is `SETUP+CHANGE+… FINDING NAME=VALUE …`, with `passes` for no finding. The
    /// manifests follow.
    fn parse(text: &'static str) -> Case {
        let (title, manifests) = text.split_once('\n').unwrap();
        let words: Vec<_> = title.split(' ').collect();
        let mut setup = words[0].split('+');
        let (target, mut values) = match setup.next().unwrap() {
            "istio" => (
                "istio-gateway",
                json!({"detached": true, "routeTable": "http.8080"}),
            ),
            "gateway-api" => (
                "istio-gateway",
                json!({"detached": true, "routeTable": "http.80", "gateway": "public", "selector": null, "serviceAccounts": []}),
            ),
            "waypoint" => ("istio-waypoint", json!({})),
            "envoy" => (
                "envoy-gateway",
                json!({"detached": true, "routeTable": "default/eg/http", "routes": ["payments"]}),
            ),
            "envoy-grpc" => (
                "envoy-gateway",
                json!({
                    "detached": true, "routeTable": "default/eg/http", "routes": [], "grpcRoutes": ["calls"],
                    "paths": ["/shop.Payments/"], "filter": {"defaults": {"grpc": "protect"}},
                    "envoyGateway": {"lua": true},
                }),
            ),
            other => panic!("unknown setup {other}"),
        };
        for name in setup {
            deep_merge(&mut values, &change(name, target));
        }

        let option = |name: &str| words.iter().find_map(|word| word.strip_prefix(name));
        Case {
            target,
            values,
            finding: Some(words[1]).filter(|word| *word != "passes"),
            warning: option("warning="),
            unknown: option("unknown="),
            also: option("also="),
            inline_table: option("inline="),
            manifests,
        }
    }

    fn doubt(&self) -> Option<&'static str> {
        self.warning.or(self.unknown)
    }

    /// Whether a `VirtualService` hands some of its routes to another.
    fn has_delegate(&self) -> bool {
        self.manifests.contains("delegate:")
    }

    fn values_with(&self, name: &str, value: Value) -> String {
        let mut values = self.values.clone();
        values[name] = value;
        values.to_string()
    }
}

/// The values that a name after `+` lays over a case's setup.
fn change(name: &str, target: &str) -> Value {
    match name {
        "detached" => json!({"detached": true}),
        "inline" => json!({"detached": false, "routeTable": ""}),
        "whole" => json!({"routes": []}),
        "clients-paths" => json!({"paths": ["/payments", "/api/payments", "/v1/payments"]}),
        "grpc" => {
            json!({"paths": ["/shop.Payments/"], "filter": {"defaults": {"grpc": "protect"}}})
        }
        "refunds" => json!({"services": ["refunds"]}),
        "one-host" => json!({"hosts": ["payments.example.com"]}),
        "https" if target == "envoy-gateway" => {
            json!({"routeTable": ["default/eg/http", "default/eg/https"]})
        }
        "https" => json!({"routeTable": ["http.8080", "https.443.https.ingress.default"]}),
        "trusting" => json!({"filter": {"defaults": {"trust_route_retries": true}}}),
        "trusting-elsewhere" => {
            let rule = json!({"name": "orders", "match": {"path": {"prefix": "/orders"}}, "trust_route_retries": true});
            json!({"filter": {"rules": [rule]}})
        }
        "own-clients" => json!({"envoyGateway": {"createClientTrafficPolicy": false}}),
        "scheme" => json!({"envoyGateway": {"scheme": "MatchBackend"}}),
        "backstop" => json!({"envoyGateway": {"backstop": ["default/eg/http"]}}),
        "digest" => json!({"module": {"digest": format!("sha256:{}", "0".repeat(64))}}),
        "file" => json!({"module": {"url": "file:///module/idempotency.wasm"}}),
        other => panic!("unknown change {other}"),
    }
}

/// The part of the file that begins with `=== cluster`, without the leading `=== `.
fn cluster_part() -> &'static str {
    CASES.split("=== ").nth(1).unwrap()
}

fn cases() -> impl Iterator<Item = Case> {
    // The first two parts are the file's introduction and the cluster.
    CASES.split("=== ").skip(2).map(Case::parse)
}

#[test]
fn on_istios_gateway_a_first_install_refuses_a_route_that_runs_twice_and_an_upgrade_warns() {
    check_all(|case| case.target == "istio-gateway" && !case.has_delegate());
}

#[test]
fn on_a_waypoint_a_first_install_refuses_a_route_that_runs_twice_and_an_upgrade_warns() {
    check_all(|case| case.target == "istio-waypoint" && !case.has_delegate());
}

#[test]
fn the_install_reads_a_delegate_as_istio_does() {
    check_all(Case::has_delegate);
}

#[test]
fn on_istio_the_notes_advise_on_tables_and_retries() {
    let server = server_with_release();
    both_names_of_an_https_table_are_advised(&server);
    the_notes_say_that_retries_run_twice_if_they_are_trusted(&server);
    a_missing_definition_is_no_error(&server);
}

fn check_all(is_wanted: fn(&Case) -> bool) {
    let server = server_with_release();
    for case in cases().filter(is_wanted) {
        check(&server, &case);
    }
}

/// The values for Istio's Gateway `public`, with these changes.
fn on_gateway_api(changes: &Value) -> String {
    let mut values = Case::parse("gateway-api passes\n").values;
    deep_merge(&mut values, changes);
    values.to_string()
}

/// Istio has two spellings for the name of an HTTPS route table.
fn both_names_of_an_https_table_are_advised(server: &ApiServer) {
    let with_tildes = "https.443.default.public~istio-autogenerated-k8s-gateway~https.default";
    let with_hyphens = with_tildes.replace('~', "-");
    let install = |tables: &[&str]| {
        server.install(
            "istio-gateway",
            &on_gateway_api(&json!({"routeTable": tables})),
        )
    };

    assert_refused(install(&["https"]), "list both");
    for (listed, missing) in [(with_tildes, &*with_hyphens), (&with_hyphens, with_tildes)] {
        let notes = install(&[listed]).unwrap();
        assert!(
            notes.contains(&format!("Add the other:\n- {missing}\n")) && !notes.contains(listed),
            "{notes}"
        );
    }

    let notes = install(&[with_tildes, &with_hyphens]).unwrap();
    assert!(
        !notes.contains("Add the other") && !notes.contains("twice"),
        "{notes}"
    );
}

fn the_notes_say_that_retries_run_twice_if_they_are_trusted(server: &ApiServer) {
    let mut inline = json!({"detached": false});
    let notes = server
        .install("istio-gateway", &inline.to_string())
        .unwrap();
    assert!(!notes.contains("TWICE"), "{notes}");
    inline["filter"] = json!({"defaults": {"trust_route_retries": true}});

    // The remedy differs between the Gateway API and Istio's own routes.
    for (values, advice, wrong_advice) in [
        (on_gateway_api(&inline), "remove `retry`", "retryOn"),
        (inline.to_string(), "retryOn", "remove `retry`"),
    ] {
        let notes = server.install("istio-gateway", &values).unwrap();
        assert!(
            notes.contains("`trust_route_retries`, A ROUTE'S RETRIES RUN A PAYMENT TWICE"),
            "{notes}"
        );
        assert!(
            notes.contains(advice) && !notes.contains(wrong_advice),
            "{notes}"
        );
    }
}

#[test]
fn values_for_logs_and_traces_are_refused_where_they_have_no_effect() {
    // The example isn't detached, so it has no execution listener that could log or trace.
    let tracing = json!({"istio": {"tracing": true}});
    assert_refused(
        render("istio-gateway", &tracing.to_string()),
        "remove `istio.tracing`",
    );
    assert_refused(
        render("istio-gateway", r#"{"detachedLog": true}"#),
        "remove `detachedLog`",
    );

    // These two are detached. They can log, but `istio.tracing` is only for Istio's gateway.
    for setup in ["waypoint+detached passes\n", "envoy passes\n"] {
        let case = Case::parse(setup);
        assert_refused(
            render(
                case.target,
                &case.values_with("istio", tracing["istio"].clone()),
            ),
            "remove `istio.tracing`",
        );
        render(case.target, &case.values_with("detachedLog", json!(true))).unwrap();
    }
}

#[test]
fn validate_accepts_the_chart_with_several_tables_a_log_and_traces() {
    for setup in ["istio+https passes\n", "envoy+whole+https passes\n"] {
        let mut case = Case::parse(setup);
        case.values["istio"] = json!({"tracing": case.target == "istio-gateway"});

        let chart = render(case.target, &case.values_with("detachedLog", json!(true))).unwrap();
        output(
            testkit::cli::command(&[]).args(["validate", "--strict", "-"]),
            &chart,
        )
        .unwrap();
    }
}

#[test]
fn on_envoy_gateway_a_first_install_refuses_a_route_that_runs_twice_and_an_upgrade_warns() {
    let server = server_with_release();
    for case in cases().filter(|case| case.target == "envoy-gateway") {
        check(&server, &case);
    }

    the_whole_gateway_refuses_a_rival_and_what_a_detached_request_would_lose(&server);
    an_own_envoy_proxy_needs_the_guard_and_each_listener(&server);
}

/// An API server with the cluster of routes.txt, and a release for Istio's gateway.
pub fn server_with_release() -> ApiServer {
    let server = server_with_cluster();
    server.install("istio-gateway", "{}").unwrap();
    server
}

/// A server with the resources that all cases share.
pub fn server_with_cluster() -> ApiServer {
    let server = ApiServer::start();
    let cluster = cluster_part();
    server
        .kubectl(&CREATE, cluster.strip_prefix("cluster").unwrap())
        .unwrap();
    server
}

/// Creates the case's resources, checks a first install, an upgrade and the notes, and deletes
/// them.
fn check(server: &ApiServer, case: &Case) {
    server.kubectl(&CREATE, case.manifests).unwrap();

    check_first_install_and_upgrade(server, case);
    check_doubt(server, case);
    check_notes(server, case);
    server
        .kubectl(&["delete", "--wait=false", "-f", "-"], case.manifests)
        .unwrap();
}

/// The install is refused exactly if the case has a finding, and passes once that is allowed.
fn check_first_install_and_upgrade(server: &ApiServer, case: &Case) {
    let installed = server.render(case.target, &case.values_with("enabled", json!(false)));
    assert_eq!(
        installed.is_ok(),
        case.finding.or(case.doubt()).is_none(),
        "{:?}\n{}\n{}",
        installed.as_ref().err(),
        case.values,
        case.manifests
    );
    if let Some(finding) = case.finding {
        assert_refused(installed, &format!("[{finding}]"));
        let mut allowed = vec![finding, OF_EXAMPLES];
        allowed.extend(case.warning);
        let allowed = case.values_with("allowWarnings", json!(allowed));
        server.render(case.target, &allowed).unwrap();
        an_upgrade_warns(server, case, finding);
    }
}

/// A first install is refused until its doubts are accepted, and an upgrade passes with them.
fn check_doubt(server: &ApiServer, case: &Case) {
    let Some(doubt) = case.doubt() else {
        return;
    };
    let render = |allowed: &[&str]| {
        server.render(
            case.target,
            &case.values_with("allowWarnings", json!(allowed)),
        )
    };

    let mut allowed = Vec::from_iter(case.finding.into_iter().chain([OF_EXAMPLES]));
    let error = render(&allowed).unwrap_err();
    assert!(
        error.contains("the checks can't tell") && error.contains(doubt),
        "{error}"
    );

    let entries = error
        .lines()
        .filter_map(|line| line.strip_suffix(']')?.rsplit_once('['));
    allowed.extend(entries.map(|(_, entry)| entry));
    allowed.dedup();
    render(&allowed).unwrap();

    server
        .install(case.target, &case.values.to_string())
        .unwrap();
}

fn check_notes(server: &ApiServer, case: &Case) {
    if let Some(table) = case.inline_table {
        let notes = server
            .install(case.target, &case.values.to_string())
            .unwrap();
        assert!(
            notes.contains(&format!("add to `routeTable`:\n- {table}\n")),
            "{notes}"
        );
    }
}

fn an_upgrade_warns(server: &ApiServer, case: &Case, finding: &str) {
    let notes = server
        .install(case.target, &case.values.to_string())
        .unwrap();
    assert!(notes.contains(finding), "{notes}");
}

/// A resource named `refunds` in the namespace `team`.
fn in_team(api: &str, kind: &str, spec: Value) -> Value {
    json!({"apiVersion": api, "kind": kind, "metadata": {"name": "refunds", "namespace": "team"}, "spec": spec})
}

/// Gives the Gateway `eg` a route of another namespace, with this one rule.
fn apply_team_route(server: &ApiServer, rule: Value) {
    let spec = json!({"parentRefs": [{"name": "eg", "namespace": "default"}], "rules": [rule]});
    server.apply(&[in_team("gateway.networking.k8s.io/v1", "HTTPRoute", spec)]);
}

#[test]
fn a_policy_for_a_service_is_named_as_not_checked() {
    let kinds = [
        "BackendTrafficPolicy",
        "EnvoyExtensionPolicy",
        "SecurityPolicy",
    ];
    let values = Case::parse("envoy+whole passes\n").values.to_string();

    // `validate` names each such policy.
    let chart = render("envoy-gateway", &values).unwrap();
    for kind in kinds {
        let (_, said) = validate(
            &format!("{chart}\n---\n{}", policy_for_service(kind, "payments")),
            &[],
        );
        assert!(
            said.contains(&format!("the target Service of the kind {kind}")),
            "{said}"
        );
    }

    let server = server_with_release();
    if server.has_real_crds() {
        return super::notice("a policy for a Service, which Envoy Gateway 1.9 refuses");
    }

    // The install names them only if a route leads to their Service.
    apply_team_route(
        &server,
        json!({"backendRefs": [{"name": "payments", "port": 80}]}),
    );
    for (service, warnings) in [("payments", kinds.len()), ("cart", 0)] {
        server.apply(&kinds.map(|kind| policy_for_service(kind, service)));
        let refusal = server
            .render("envoy-gateway", &values)
            .err()
            .unwrap_or_default();
        assert_eq!(refusal.is_empty(), warnings == 0, "{refusal}");
        assert_eq!(refusal.matches("has the target Service").count(), warnings);
    }
}

fn the_whole_gateway_refuses_a_rival_and_what_a_detached_request_would_lose(server: &ApiServer) {
    let values = r#"{"detached": true, "routeTable": ["default/eg/http"], "envoyGateway": {"backstop": ["tcp-80"]}}"#;
    let refuses = |advice| assert_refused(server.render("envoy-gateway", values), advice);
    let delete = |resource, namespace| {
        server
            .kubectl(&["delete", resource, "--namespace", namespace], "")
            .unwrap()
    };

    // A detached request would lose a setting of the route itself.
    apply_team_route(server, json!({"sessionPersistence": {}}));
    refuses("`detached` doesn't work with the HTTPRoute team/refunds");

    // It would lose a setting of a policy for the route.
    apply_team_route(server, json!({}));
    let route =
        json!({"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "name": "refunds"});
    let spec = json!({"targetRefs": [route], "useClientProtocol": true});
    server.apply(&[in_team(POLICIES, "BackendTrafficPolicy", spec)]);
    refuses("`detached` doesn't work with the BackendTrafficPolicy team/refunds");
    delete("backendtrafficpolicy/refunds", "team");

    // The same holds for a policy that selects the route from another namespace.
    let all_routes = json!({"kind": "HTTPRoute", "namespaces": {"from": "All"}});
    let spec = json!({"targetSelectors": [all_routes], "useClientProtocol": true});
    let mut from_outside = in_team(POLICIES, "BackendTrafficPolicy", spec);
    from_outside["metadata"]["namespace"] = json!("istio-system");
    server.apply(&[from_outside]);
    refuses("`detached` doesn't work with the BackendTrafficPolicy istio-system/refunds");
    delete("backendtrafficpolicy/refunds", "istio-system");

    // A rival is another extension policy for the whole Gateway.
    let gateway = json!({"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "eg"});
    let mut rival = in_team(
        POLICIES,
        "EnvoyExtensionPolicy",
        json!({"targetRefs": [gateway]}),
    );
    rival["metadata"]["namespace"] = json!("default");
    server.apply(&[rival]);
    refuses("the Gateway has the EnvoyExtensionPolicy default/refunds, and takes only one");
    delete("envoyextensionpolicy/refunds", "default");

    // The release's own policy is no rival.
    server.install("envoy-gateway", values).unwrap();
    let notes = server.install("envoy-gateway", values).unwrap();
    assert!(
        !notes.contains("WARNING") && !notes.contains("add to `routeTable`"),
        "{notes}"
    );
}

/// The step before has installed the chart's `EnvoyProxy`. With `createEnvoyProxy: false`, the
/// checks treat that as the user's own.
fn an_own_envoy_proxy_needs_the_guard_and_each_listener(server: &ApiServer) {
    let values = |tables: &[&str]| {
        json!({"detached": true, "routeTable": tables, "envoyGateway": {"createEnvoyProxy": false}})
            .to_string()
    };
    let one_table = values(&["default/eg/http"]);

    // With the retry guard, a route may retry.
    apply_team_route(server, json!({"retry": {"attempts": 2}}));
    server.render("envoy-gateway", &one_table).unwrap();

    // The EnvoyProxy has an execution listener for only one route table.
    let both_tables = values(&["default/eg/http", "default/eg/https"]);
    assert_refused(
        server.render("envoy-gateway", &both_tables),
        "lacks the execution listener of default/eg/https",
    );

    // The chart recognizes the guard by the text `idempotency_bytes_sent`, so replacing that removes it.
    let proxy = server
        .kubectl(&["get", "envoyproxy", "idempotency", "--output=json"], "")
        .unwrap();
    server
        .kubectl(
            &["replace", "-f", "-"],
            &proxy.replace("idempotency_bytes_sent", "other"),
        )
        .unwrap();
    let finding = "EnvoyProxy lacks the retry guard";
    assert_refused(server.render("envoy-gateway", &one_table), finding);
    let notes = server.install("envoy-gateway", &one_table).unwrap();
    assert!(notes.contains(finding), "{notes}");
}

/// `trust_route_retries` turns the guard off.
#[test]
fn grpc_on_istio_needs_the_retry_guard() {
    let mut grpc = json!({"detached": true, "routeTable": "http.8080", "filter": {"defaults": {"grpc": "protect"}}});
    render("istio-gateway", &grpc.to_string()).unwrap();
    deep_merge(&mut grpc, &change("trusting", "istio-gateway"));
    assert_refused(
        render("istio-gateway", &grpc.to_string()),
        "istio.hasSafeRetries",
    );
}

#[test]
fn the_whole_gateway_is_protected_only_from_its_namespace() {
    let values = r#"{"envoyGateway": {"gatewayNamespace": "edge"}}"#;
    assert_refused(
        render("envoy-gateway", values),
        "install the chart in the namespace edge",
    );
}

/// A cluster need not have the kinds of routes that the checks look for.
fn a_missing_definition_is_no_error(server: &ApiServer) {
    let delete = [
        "delete",
        "crd",
        "httproutes.gateway.networking.k8s.io",
        "virtualservices.networking.istio.io",
    ];
    server.kubectl(&delete, "").unwrap();
    server.render("istio-waypoint", "{}").unwrap();
}

#[test]
fn validate_decides_the_same_about_those_routes() {
    let cluster = cluster_part();
    // `validate` sees no cluster, so it gets the Gateway `eg` among its files.
    let envoy_gateway = cluster
        .split("---\n")
        .find(|resource| resource.contains("gatewayClassName: eg"))
        .unwrap();

    for case in cases() {
        let chart = render(case.target, &case.values.to_string()).unwrap();
        let mut manifests = format!("{chart}\n---\n{}", case.manifests);
        if case.target == "envoy-gateway" {
            manifests = format!("{manifests}---\n{envoy_gateway}");
        }

        // It fails exactly if the case expects a finding.
        let expected = [case.finding, case.warning, case.also];
        let expected: Vec<_> = expected.into_iter().flatten().collect();
        let (passes, said) = validate(&manifests, &[]);
        assert_eq!(passes, expected.is_empty(), "{}{said}", case.manifests);
        assert!(
            case.unknown.is_none_or(|name| said.contains(name)),
            "{said}"
        );

        // With these findings allowed it passes, and none of them is needless.
        let (passes, said) = validate(&manifests, &expected);
        assert!(
            passes && !said.contains("matches no finding"),
            "{}{said}",
            case.manifests
        );
    }
}

/// A policy of this kind whose target is the Service `name`.
fn policy_for_service(kind: &str, name: &str) -> Value {
    let target = json!({"group": "", "kind": "Service", "name": name});
    in_team(POLICIES, kind, json!({"targetRefs": [target]}))
}
