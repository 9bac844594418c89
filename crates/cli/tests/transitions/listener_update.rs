//! An update of the listeners: open connections keep the old listener for clients, and their
//! detached requests reach the new execution listener.
//!
//! `--into` gives each route an ID, a hash. The execution listener normally has a copy of each
//! route under its ID, so a request is pinned to the route that the clients' listener chose. For an
//! unknown ID it answers 503. Payments are meant for the service `payments`, and must never reach
//! `refunds`.

use serde_json::{Value, json};
use testkit::cli::run_in;
use testkit::envoy::config::cluster;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::{Client, Envoy, FakeService, Protocol, Wasm, ask, new_payment, refusal};

use super::proxy::{Proxy, Resources};

const RULES: &str = "store: { shared_data: {} }
execute_cluster: idempotency-execute
rules:
- { name: payments, match: { path: { prefix: /payments } }, scope: shared, execution: detached }
";
const DENY: &str = "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBACPerRoute";

struct Services {
    payments: FakeService,
    refunds: FakeService,
}

impl Services {
    async fn start() -> Self {
        Self {
            payments: FakeService::start().await,
            refunds: FakeService::start().await,
        }
    }

    /// The output of `--into` for a bootstrap with these listeners and further fields.
    fn protect(&self, listeners: &[Value], mut bootstrap: Value) -> Value {
        let clusters = [
            cluster("payments", self.payments.addr(), false),
            cluster("refunds", self.refunds.addr(), false),
        ];
        bootstrap["static_resources"] = json!({"listeners": listeners, "clusters": clusters});
        let source = bootstrap.to_string();
        let scratch = Scratch::with_files(&[("rules.yaml", RULES), ("envoy.json", &source)]);

        let module = Wasm::Dist.path();
        let mut line = vec!["envoy-snippet", "rules.yaml", "--into", "envoy.json"];
        line.extend(["--module", module.to_str().unwrap()]);
        for listener in listeners {
            line.extend(["--listener", listener["name"].as_str().unwrap()]);
        }
        parse_yaml(&run_in(scratch.path(), &line).expect(0, "").out)
    }

    /// The output of `--into` for one listener, `ingress`, with these routes.
    fn pinned(&self, routes: &[Value]) -> Value {
        self.protect(&[listener("ingress", routes)], json!({}))
    }

    /// Under a `header_prefix`, the execution listener chooses the route again.
    fn choosing_again(&self, routes: &[Value]) -> Value {
        let bootstrap = json!({"header_prefix": "x-shop"});

        self.protect(&[listener("ingress", routes)], bootstrap)
    }
}

fn route(prefix: &str, cluster: &str) -> Value {
    json!({"match": {"prefix": prefix}, "route": {"cluster": cluster}})
}

/// Adds an RBAC rule that refuses each request, which only the clients' listener applies.
fn denied(mut route: Value) -> Value {
    route["typed_per_filter_config"]["rbac"] = json!({"@type": DENY, "rbac": {"rules": {}}});
    route
}

fn listener(name: &str, routes: &[Value]) -> Value {
    let filter = |name: &str, kind: &str| {
        let url = format!("type.googleapis.com/envoy.extensions.filters.http.{name}.v3.{kind}");
        json!({"name": name, "typed_config": {"@type": url}})
    };
    let manager = json!({
        "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": name,
        "route_config": {"virtual_hosts": [{"name": "shop", "domains": ["*"], "routes": routes}]},
        "http_filters": [filter("rbac", "RBAC"), filter("router", "Router")],
    });

    json!({
        "name": name,
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": 10000}},
        "filter_chains": [{"filters": [{"name": "manager", "typed_config": manager}]}],
    })
}

fn listeners(bootstrap: &Value) -> &Vec<Value> {
    bootstrap["static_resources"]["listeners"]
        .as_array()
        .unwrap()
}

/// Starts the listener `ingress` of `old` beside the execution listeners and the clusters of `new`.
async fn start_mixed(old: &Value, new: &Value) -> Envoy {
    let is_internal = |listener: &&Value| listener.get("internal_listener").is_some();
    let for_clients = listeners(old)
        .iter()
        .filter(|listener| listener["name"] == "ingress");
    let for_executions = listeners(new).iter().filter(is_internal);

    let mut mixed = new.clone();
    mixed["static_resources"]["listeners"] = for_clients.chain(for_executions).cloned().collect();
    Envoy::shipped(mixed).native(false).start().await
}

/// Asserts that a payment on an old connection runs nowhere, and that a retry could run.
async fn assert_refused(case: &str, services: &Services, old: &Value, new: &Value) {
    let envoy = start_mixed(old, new).await;
    let (key, payment) = new_payment("/payments");

    // The second try is no 409 or 424, so the first has released the key.
    for _ in 0..2 {
        let mut client = Client::connect(envoy.addr(), Protocol::Http1).await;
        let response = client.send(&payment).await.unwrap();

        assert_eq!(services.refunds.executions_of(&key), 0, "{case}");
        assert_eq!(
            response.kind(),
            refusal(503, "execution-unavailable"),
            "{case}"
        );
        assert_eq!(response.header("connection"), Some("close"), "{case}");
        assert!(client.send(&payment).await.is_err(), "{case}");
    }

    let over_http2 = ask(&envoy, Protocol::Http2, &payment).await;
    assert_eq!(over_http2.status, 503, "{case}");
    assert_eq!(services.payments.executions_of(&key), 0, "{case}");
}

#[tokio::test]
async fn an_old_connection_keeps_a_route_that_has_only_moved() {
    let services = Services::start().await;
    let old = services.pinned(&[route("/", "payments")]);

    let mut slower = route("/", "payments");
    slower["route"]["timeout"] = json!("20s");
    let new = services.pinned(&[denied(route("/payments/refunds", "refunds")), slower]);

    let envoy = start_mixed(&old, &new).await;
    let (key, payment) = new_payment("/payments");
    assert!(ask(&envoy, Protocol::Http1, &payment).await.ran());
    assert_eq!(services.payments.executions_of(&key), 1);
    assert_eq!(services.refunds.executions_of(&key), 0);
}

#[tokio::test]
async fn an_old_connection_is_refused_and_closed_if_its_route_is_gone() {
    let services = Services::start().await;
    let old = services.pinned(&[route("/", "payments")]);
    let guarded = [denied(route("/", "refunds"))];

    let new = services.pinned(&guarded);
    assert_refused("another cluster", &services, &old, &new).await;

    let both = [
        listener("internal", &guarded),
        listener("ingress", &[route("/", "payments")]),
    ];
    let new = services.protect(&both, json!({}));
    assert_refused("a listener in front", &services, &old, &new).await;
}

#[tokio::test]
async fn an_execution_listener_that_matches_routes_again_serves_only_its_own_routes() {
    let services = Services::start().await;
    let routes = [route("/", "payments")];
    let old = services.choosing_again(&routes);
    let new = services.choosing_again(&[denied(route("/", "refunds"))]);

    assert_refused("other routes", &services, &old, &new).await;
    assert_refused("pinned before", &services, &services.pinned(&routes), &new).await;

    let envoy = start_mixed(&old, &old).await;
    let (key, payment) = new_payment("/payments");
    assert!(ask(&envoy, Protocol::Http1, &payment).await.ran());
    let seen = services.payments.runs_of(&key);
    assert_eq!(seen.len(), 1);
    assert_eq!(seen[0].header("x-idempotency-execution-route-id"), None);
}

/// The IDs of the routes, in the order of the file.
fn route_ids(bootstrap: &Value) -> Vec<String> {
    let text = bootstrap.to_string();
    let ids = text.split("\"route_id\":\"").skip(1);

    ids.map(|rest| rest.split('"').next().unwrap().to_owned())
        .collect()
}

/// The sorted names of the execution listeners.
fn execution_listeners(bootstrap: &Value) -> Vec<&str> {
    let mut names: Vec<&str> = listeners(bootstrap)
        .iter()
        .filter(|listener| listener.get("internal_listener").is_some())
        .map(|listener| listener["name"].as_str().unwrap())
        .collect();
    names.sort_unstable();
    names
}

#[tokio::test]
async fn an_id_changes_with_what_a_route_takes_and_where_it_leads() {
    let services = Services::start().await;
    // The route's ID after one value of the listener is replaced. `HOST` abbreviates the pointer to
    // the virtual host.
    let id_after = |pointer: &str, value: Value| {
        let split = json!([{"name": "payments", "weight": 9}, {"name": "refunds", "weight": 1}]);
        let action = json!({"weighted_clusters": {"clusters": split}, "timeout": "9s", "prefix_rewrite": "/"});
        let mut listener = listener(
            "ingress",
            &[json!({"match": {"prefix": "/"}, "route": action})],
        );
        listener["filter_chains"][0]["filter_chain_match"] = json!({"destination_port": 1});

        let host = "/filter_chains/0/filters/0/typed_config/route_config/virtual_hosts/0";
        *listener
            .pointer_mut(&pointer.replace("HOST", host))
            .unwrap() = value;
        route_ids(&services.protect(&[listener], json!({}))).remove(0)
    };
    // The listener has this name already, so this is the ID without any edit.
    let id = id_after("/name", json!("ingress"));

    // The last column says whether the ID stays.
    #[rustfmt::skip]
    let edits = [
        ("/address/socket_address/port_value", json!(10001), true),
        ("HOST/routes/0/route/timeout", json!("8s"), true),
        ("HOST/routes/0/route/weighted_clusters/clusters/0/weight", json!(1), true),
        ("/name", json!("other"), false),
        ("/filter_chains/0/filter_chain_match/destination_port", json!(2), false),
        ("HOST/domains", json!(["shop.test"]), false),
        ("HOST/routes/0/match/prefix", json!("/payments"), false),
        ("HOST/routes/0/route/prefix_rewrite", json!("/v2/"), false),
        ("HOST/routes/0/route/weighted_clusters/clusters", json!([{"name": "refunds", "weight": 1}]), false),
    ];
    for (pointer, value, keeps_id) in edits {
        assert_eq!(id_after(pointer, value) == id, keeps_id, "{pointer}");
    }
}

#[tokio::test]
async fn the_names_of_execution_listeners_depend_on_no_position() {
    let services = Services::start().await;
    let ingress = listener("ingress", &[route("/", "payments")]);
    let internal = listener("internal", &[route("/", "refunds")]);

    let forwards = services.protect(&[ingress.clone(), internal.clone()], json!({}));
    let backwards = services.protect(&[internal, ingress.clone()], json!({}));
    assert_eq!(execution_listeners(&forwards).len(), 2);
    assert_eq!(
        execution_listeners(&forwards),
        execution_listeners(&backwards)
    );

    assert_equal_routes_share_an_execution_listener(&services, ingress).await;
}

/// A second listener with the routes of `ingress` needs no execution listener of its own. The
/// shared one has no suffix in its name, and runs a payment.
async fn assert_equal_routes_share_an_execution_listener(services: &Services, ingress: Value) {
    let alike = listener("alike", &[route("/", "payments")]);
    let shared = services.protect(&[alike, ingress], json!({}));
    assert_eq!(execution_listeners(&shared), ["idempotency_execute"]);

    let envoy = start_mixed(&shared, &shared).await;
    let (key, payment) = new_payment("/payments");
    assert!(ask(&envoy, Protocol::Http1, &payment).await.ran());
    assert_eq!(services.payments.executions_of(&key), 1);
}

/// A listener with one route, after this change of its connection manager.
fn listener_after(change: impl FnOnce(&mut Value)) -> Value {
    let mut listener = listener("ingress", &[route("/", "payments")]);

    change(&mut listener["filter_chains"][0]["filters"][0]["typed_config"]);
    listener
}

fn http_extension(name: &str, mut settings: Value) -> Value {
    settings["@type"] = json!(format!(
        "type.googleapis.com/envoy.extensions.filters.http.{name}"
    ));
    settings
}

/// The update moves the removal of `x-role` from the route or the router to a filter of the
/// clients' listener. An old connection lacks that filter, so with the new route the header would
/// reach the service.
#[tokio::test]
async fn an_old_connection_never_meets_a_route_that_leaves_its_work_to_a_new_filter() {
    let services = Services::start().await;
    let file_after = |change: &dyn Fn(&mut Value)| {
        let address = json!({"socket_address": {"address": "127.0.0.1", "port_value": 9901}});
        let bootstrap = json!({"admin": {"address": address}});
        services
            .protect(&[listener_after(change)], bootstrap)
            .to_string()
    };

    let removal = json!({"mutations": {"request_mutations": [{"remove": "x-role"}]}});
    let filter = json!({"name": "role", "typed_config": http_extension("header_mutation.v3.HeaderMutation", removal)});
    let codec = json!({"name": "codec", "typed_config": http_extension("upstream_codec.v3.UpstreamCodec", json!({}))});
    let in_route = file_after(&|manager| {
        let route = &mut manager["route_config"]["virtual_hosts"][0]["routes"][0];
        route["request_headers_to_remove"] = json!(["x-role"]);
    });
    let in_router = file_after(&|manager| {
        manager["http_filters"][1]["typed_config"]["upstream_http_filters"] =
            json!([filter, codec]);
    });
    let in_front = file_after(&|manager| manager["http_filters"][0] = filter.clone());

    for (case, old) in [("route", in_route), ("router", in_router)] {
        assert_update_leaks_no_role(case, &services, &old, &in_front).await;
    }
}

/// Opens ten connections under `old`, and updates the listeners to `new`. A payment with `x-role`
/// is then refused on each old connection, and runs without that header on a new one.
async fn assert_update_leaks_no_role(case: &str, services: &Services, old: &str, new: &str) {
    let folder = Scratch::new();
    let flags = vec!["--disable-hot-restart".to_owned()];
    let mut proxy = Proxy::start_with(folder.path(), old, Resources::Dynamic, flags).await;

    let mut open_connections = Vec::new();
    for _ in 0..10 {
        let mut client = Client::connect(proxy.addr(), Protocol::Http1).await;
        let (_, payment) = new_payment("/payments");
        assert!(client.send(&payment).await.unwrap().ran(), "{case}");
        open_connections.push(client);
    }
    // The update replaces two listeners: the clients' one and the execution listener.
    proxy.replace_listeners(new, 2).await;

    for mut client in open_connections {
        let (key, payment) = new_payment("/payments");
        let payment = payment.header("x-role", "admin");

        let response = client.send(&payment).await.unwrap();
        assert_eq!(services.payments.executions_of(&key), 0, "{case}");
        assert_eq!(response.kind(), refusal(503, "execution-unavailable"));

        let mut client = Client::connect(proxy.addr(), Protocol::Http1).await;
        assert!(client.send(&payment).await.unwrap().ran(), "{case}");
        let runs = services.payments.runs_of(&key);
        assert_eq!((runs.len(), runs[0].header("x-role")), (1, None), "{case}");
    }
}

/// Envoy's dump respells these fields, or drops them as defaults. The checksum in the route's ID
/// must still fit.
#[tokio::test]
async fn a_generated_file_validates_like_its_config_dump() {
    let services = Services::start().await;
    let listener = listener_after(|manager| {
        let cors = json!({"allow_origin_string_match": [{"exact": "https://shop.test"}], "allow_credentials": false});
        let users = json!({"users": {"inline_string": "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="}});
        let host = &mut manager["route_config"]["virtual_hosts"][0];
        host["request_headers_to_remove"] = json!("x-role");
        host["typed_per_filter_config"] = json!({
            "cors": http_extension("cors.v3.CorsPolicy", cors),
            "login": http_extension("basic_auth.v3.BasicAuthPerRoute", users),
        });

        let clusters = json!([{"name": "payments", "weight": 1, "responseHeadersToRemove": []}]);
        host["routes"] = json!([{
            "name": "",
            "match": {"prefix": "/", "case_sensitive": false, "headers": [{"name": ":path", "invert_match": false}]},
            "metadata": {"filter_metadata": {"team": {"share": 1.0, "on_call": false, "tags": []}}},
            "requestHeadersToAdd": [
                {"header": {"key": "x-team", "value": "shop"}, "append_action": "APPEND_IF_EXISTS_OR_ADD"},
                {"header": {"key": "x-empty", "value": ""}, "keep_empty_value": true, "append_action": 2},
                {"header": {"key": "x-tier", "value": "1"}, "append": false},
            ],
            "route": {
                "weighted_clusters": {"clusters": clusters},
                "priority": "DEFAULT",
                "prefix_rewrite": "",
                "retry_policy": {"retry_on": "connect-failure", "retry_back_off": {"base_interval": "0.25s"}},
            },
        }]);
    });
    let file = services.protect(&[listener], json!({}));
    assert_eq!(
        route_ids(&file)[0].split('-').count(),
        3,
        "the ID has a third part, its checksum"
    );

    let envoy = Envoy::shipped(file.clone()).native(false).start().await;
    let dump = envoy.admin_get("/config_dump").await;

    for text in [file.to_string(), dump] {
        let scratch = Scratch::with_files(&[("envoy.json", &text)]);
        let report =
            run_in(scratch.path(), &["validate", "envoy.json"]).expect(0, "found 1 filter");
        assert!(!report.out.contains("[execute-routes]"), "{}", report.out);
    }
}
