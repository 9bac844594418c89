//! `validate --against` reports changes of what a listener does to a request in front of the
//! filter.
//!
//! Most tests use the rule `by_account()`, which covers `/pay` and has the scope `x-account`.

use serde_json::{Value, json};

use super::{compare_each, findings, summary};
use crate::Scratch;
use crate::harness::Check;

const EXTENSIONS: &str = "type.googleapis.com/envoy.extensions";
/// The finding for a change that may give a caller another scope.
pub const SCOPE: &str = "warning uncertain-change";

pub fn filter(package: &str, kind: &str, mut settings: Value) -> Value {
    settings["@type"] = json!(format!("{EXTENSIONS}.filters.http.{package}.v3.{kind}"));
    json!({ "name": package, "typed_config": settings })
}

fn mutations(header: &str, value: &str) -> Value {
    let append = json!({ "header": { "key": header, "value": value }, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD" });
    json!({ "mutations": { "request_mutations": [{ "append": append }] } })
}

/// A filter with the name `sets-HEADER` that overwrites this header.
pub fn sets(header: &str, value: &str) -> Value {
    let mut entry = filter(
        "header_mutation",
        "HeaderMutation",
        mutations(header, value),
    );
    entry["name"] = json!(format!("sets-{header}"));
    entry
}

/// A `jwt_authn` with these signing keys that puts this claim into `x-user`.
fn jwt(claim: &str, keys: &str) -> Value {
    let headers = json!([{ "header_name": "x-user", "claim_name": claim }]);
    let provider = json!({ "claim_to_headers": headers, "local_jwks": { "inline_string": keys } });
    filter(
        "jwt_authn",
        "JwtAuthentication",
        json!({ "providers": { "login": provider } }),
    )
}

pub fn lua(statement: &str) -> Value {
    let script = format!("function envoy_on_request(handle) {statement} end");
    filter(
        "lua",
        "Lua",
        json!({ "default_source_code": { "inline_string": script } }),
    )
}

/// A bootstrap with this rule, these filters in front of it, and these settings of the manager.
pub fn bootstrap(rule: &Value, in_front: &[&Value], settings: &Value) -> Value {
    bootstrap_with_rules(std::slice::from_ref(rule), in_front, settings)
}

pub fn bootstrap_with_rules(rules: &[Value], in_front: &[&Value], settings: &Value) -> Value {
    let config = json!({ "store": { "shared_data": {} }, "rules": rules });
    let text = json!({ "@type": "type.googleapis.com/google.protobuf.StringValue", "value": config.to_string() });
    let plugin = json!({ "name": "idempotency", "vm_config": {}, "configuration": text });

    let own = filter("wasm", "Wasm", json!({ "config": plugin }));
    let router = filter("router", "Router", json!({}));
    let filters = [in_front, &[&own, &router]].concat();
    let mut manager = json!({
        "@type": format!("{EXTENSIONS}.filters.network.http_connection_manager.v3.HttpConnectionManager"),
        "http_filters": filters,
        "route_config": routes(&[route("/", None)]),
    });
    for (name, value) in settings.as_object().unwrap() {
        manager[name] = value.clone();
    }

    let chain = json!({ "filters": [{ "name": "http", "typed_config": manager }] });
    json!({ "static_resources": { "listeners": [{ "name": "ingress", "filter_chains": [chain] }] } })
}

/// A route. With an `account`, it makes the filter `sets-x-other` set `x-account` to that.
pub fn route(prefix: &str, account: Option<&str>) -> Value {
    let mut route = json!({ "match": { "prefix": prefix }, "route": { "cluster": "shop" } });
    if let Some(account) = account {
        route["typed_per_filter_config"] =
            json!({ "sets-x-other": mutations("x-account", account) });
    }
    route
}

pub fn routes(routes: &[Value]) -> Value {
    json!({ "virtual_hosts": [{ "name": "shop", "domains": ["*"], "routes": routes }] })
}

/// A rule for `/pay` whose scope is this one part.
pub fn with_scope(part: Value) -> Value {
    json!({ "name": "pay", "match": { "path": { "prefix": "/pay" } }, "scope": [part] })
}

pub fn by_account() -> Value {
    with_scope(json!({ "header": "x-account" }))
}

/// Asserts the findings, and that their only message has this text.
#[track_caller]
pub fn assert_found(old: Value, new: Value, expected: &str, text: &str) {
    let report = compare_each(&[(old, new)]).remove(0);
    assert_eq!(summary(&report), expected, "{text}: {report:#}");

    let messages: Vec<&Value> = findings(&report).map(|found| &found["message"]).collect();
    assert_eq!(messages.len(), usize::from(!expected.is_empty()));
    for message in messages {
        assert!(message.as_str().unwrap().contains(text), "{message}");
    }
}

#[test]
fn a_changed_filter_is_named_once_unless_it_is_known_not_to_matter() {
    // `copy` makes the scope depend on `x-user`, and so on the token's claim.
    let copy = sets("x-account", "%REQ(x-user)%");
    let (by_subject, by_email) = (jwt("sub", "a"), jwt("email", "a"));
    let from_state = sets("x-account", "%DYNAMIC_METADATA(login:user)%");
    let metadata = filter("set_metadata", "Config", json!({}));
    let server = |cluster: &str| {
        let service = json!({ "envoy_grpc": { "cluster_name": cluster } });
        filter("ext_authz", "ExtAuthz", json!({ "grpc_service": service }))
    };
    let script = |header: &str| {
        lua(&format!(
            "local user = handle:headers():get('{header}') handle:headers():replace('x-account', user)"
        ))
    };
    let mut renamed = copy.clone();
    renamed["name"] = json!("renamed");
    let cors = filter("cors", "Cors", json!({}));
    let rbac = filter("rbac", "RBAC", json!({}));

    let other_scope =
        "may give a request another scope. If it does, retries of earlier requests run again";

    // Each row has the old filters, the new ones, the finding, and words of its message.
    #[rustfmt::skip]
    let rows: [(&[&Value], &[&Value], &str, &str); 13] = [
        (&[&by_subject, &copy], &[&by_email, &copy], SCOPE, &format!("of jwt_authn {other_scope}")),
        (&[&by_subject, &copy], &[&copy, &by_subject], SCOPE, &format!("jwt_authn, sets-x-account {other_scope}")),
        (&[&by_subject, &copy], &[&copy], SCOPE, "jwt_authn"),
        (&[&script("x-a")], &[&script("x-b")], SCOPE, other_scope),
        (&[&from_state], &[&metadata, &from_state], SCOPE, "don't show"),
        (&[&server("a")], &[&server("b")], SCOPE, "don't show whether a request keeps its scope after the change of ext_authz,"),
        (&[&server("a")], &[&sets("x-tenant", "1"), &server("a")], SCOPE, "sets-x-tenant"),
        (&[], &[&filter("golang", "Config", json!({}))], SCOPE, "don't show"),
        (&[&by_subject, &copy], &[&jwt("sub", "new keys"), &copy], "", ""),
        (&[&by_subject], &[&by_email], "", ""),
        (&[&copy], &[&renamed], "", ""),
        (&[&copy], &[&cors, &rbac, &copy], "", ""),
        (&[&copy], &[&sets("x-account-label", "1"), &copy], "", ""),
    ];

    for (old, new, expected, text) in rows {
        let file = |filters| bootstrap(&by_account(), filters, &json!({}));
        assert_found(file(old), file(new), expected, text);
    }
}

#[test]
fn a_changed_setting_is_named_under_what_reads_its_part() {
    let attribute = |path: Value| with_scope(json!({ "property": path }));
    let host = attribute(json!(["request", "host"]));
    let path = attribute(json!(["request", "path"]));
    let address = with_scope(json!({ "header": "x-envoy-external-address" }));
    let forwarded = with_scope(json!({ "header": "x-forwarded-for" }));
    let mut on_port = by_account();
    on_port["match"]["hosts"] = json!(["shop.test:8443"]);
    let mut by_request_id = by_account();
    by_request_id["header"] = json!("x-request-id");

    // Each row has a rule, a setting of the connection manager, its value, and the finding for both
    // adding and removing it.
    #[rustfmt::skip]
    let rows = [
        (&host, "strip_any_host_port", json!(true), "error changed-scope"),
        (&host, "strip_matching_host_port", json!(true), "error changed-scope"),
        (&host, "strip_trailing_host_dot", json!(true), "error changed-scope"),
        (&path, "merge_slashes", json!(true), "error changed-scope"),
        (&path, "normalize_path", json!(true), "error changed-scope"),
        (&host, "strip_any_host_port", json!("${STRIP}"), SCOPE),
        (&host, "merge_slashes", json!(true), "warning changed-fingerprint"),
        (&address, "xff_num_trusted_hops", json!(1), SCOPE),
        (&forwarded, "use_remote_address", json!(true), SCOPE),
        (&on_port, "strip_any_host_port", json!(true), "warning changed-route"),
        (&by_request_id, "preserve_external_request_id", json!(true), "warning uncertain-change"),
        (&by_account(), "merge_slashes", json!(true), "warning changed-fingerprint"),
        (&by_account(), "xff_num_trusted_hops", json!(1), ""),
        (&host, "strip_any_host_port", json!(false), ""),
    ];

    for (rule, name, value, expected) in rows {
        let old = bootstrap(rule, &[], &json!({}));
        let new = bootstrap(rule, &[], &json!({ name: value }));
        assert_found(old.clone(), new.clone(), expected, name);
        assert_found(new, old, expected, name);
    }
}

#[test]
fn what_covered_routes_set_for_a_filter_counts() {
    let file = |list: &[Value]| {
        let settings = json!({ "route_config": routes(list) });
        bootstrap(&by_account(), &[&sets("x-other", "1")], &settings)
    };
    let old = || file(&[route("/pay/a", Some("a")), route("/pay/b", Some("b"))]);

    let swapped = file(&[route("/pay/a", Some("b")), route("/pay/b", Some("a"))]);
    assert_found(old(), swapped, SCOPE, "sets-x-other");

    let mut for_members = route("/pay/a", Some("a"));
    for_members["match"]["headers"] = json!([{ "name": "x-member", "present_match": true }]);
    let narrowed = file(&[for_members, route("/pay/b", Some("b"))]);
    assert_found(old(), narrowed, SCOPE, "sets-x-other");

    // The rule doesn't cover `/search`.
    let with_search = file(&[
        route("/search", Some("c")),
        route("/pay/a", Some("a")),
        route("/pay/b", Some("b")),
    ]);
    assert_found(old(), with_search, "", "");
}

#[test]
fn another_verifier_of_the_claims_is_named() {
    let rule = with_scope(json!({ "jwt_claim": "sub", "metadata_key": "token" }));
    let file = |header: &str| {
        let provider =
            json!({ "payload_in_metadata": "token", "from_headers": [{ "name": header }] });
        let settings = json!({ "providers": { "login": provider } });
        let verifier = filter("jwt_authn", "JwtAuthentication", settings);
        bootstrap(&rule, &[&verifier], &json!({}))
    };

    assert_found(
        file("x-user-token"),
        file("x-app-token"),
        SCOPE,
        "jwt_authn",
    );
}

/// A bootstrap with this filter of the layer `listener`, `network` or `http` in front.
fn behind(rule: &Value, layer: &str, entry: &Value) -> Value {
    if layer == "http" {
        return bootstrap(rule, &[entry], &json!({}));
    }

    let mut file = bootstrap(rule, &[], &json!({}));
    let listener = &mut file["static_resources"]["listeners"][0];
    if layer == "listener" {
        listener["listener_filters"] = json!([entry]);
    } else {
        let filters = listener["filter_chains"][0]["filters"].as_array_mut();
        filters.unwrap().insert(0, entry.clone());
    }
    file
}

#[test]
fn a_filter_of_the_connection_is_named_unless_it_is_known_not_to_matter() {
    let account = by_account();
    let state = with_scope(json!({ "property": ["filter_state", "tenant"] }));
    let address = with_scope(json!({ "header": "x-forwarded-for" }));
    let server_name = with_scope(json!({ "property": ["connection", "requested_server_name"] }));

    // Each row has a rule, the layer, the package and the type of an added filter, and the finding.
    // A known filter counts only if it sets what the rule's scope reads.
    #[rustfmt::skip]
    let rows = [
        (&account, "network", "wasm", "Wasm", SCOPE),
        (&state, "network", "set_filter_state", "Config", SCOPE),
        (&account, "network", "set_filter_state", "Config", ""),
        (&state, "network", "connection_limit", "ConnectionLimit", ""),
        (&account, "listener", "unknown", "Config", SCOPE),
        (&address, "listener", "proxy_protocol", "ProxyProtocol", SCOPE),
        (&account, "listener", "proxy_protocol", "ProxyProtocol", ""),
        (&server_name, "listener", "tls_inspector", "TlsInspector", SCOPE),
        (&account, "listener", "tls_inspector", "TlsInspector", ""),
    ];

    for (rule, layer, package, kind, expected) in rows {
        let url = format!("{EXTENSIONS}.filters.{layer}.{package}.v3.{kind}");
        let entry = json!({ "name": package, "typed_config": { "@type": url } });
        let file = || behind(rule, layer, &entry);

        assert_found(bootstrap(rule, &[], &json!({})), file(), expected, package);
        assert_found(file(), file(), "", "");
    }
}

#[test]
fn the_network_filters_of_another_chain_do_not_count() {
    let old = bootstrap(&by_account(), &[], &json!({}));
    let mut new = old.clone();
    new["static_resources"]["listeners"][0]["default_filter_chain"] =
        json!({ "filters": [{ "name": "unknown" }] });

    assert_found(old, new, "", "");
}

/// A filter `login` as Envoy discovers it (ECDS), which sets `x-account` to this format.
fn extension_config(format: &str) -> Value {
    let mut resource = sets("x-account", format);
    resource["name"] = json!("login");
    resource["@type"] = json!("type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig");
    resource
}

#[test]
fn what_a_dump_shows_of_a_discovered_filter_counts() {
    let entry = json!({ "name": "login", "config_discovery": { "config_source": { "ads": {} } } });

    for layer in ["http", "network", "listener"] {
        let file = behind(&by_account(), layer, &entry);
        let dump = |format: &str| {
            json!({ "configs": [{
                "@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump",
                "static_listeners": [{ "listener": file["static_resources"]["listeners"][0] }],
            }, {
                "@type": "type.googleapis.com/envoy.admin.v3.EcdsConfigDump",
                "ecds_filters": [{ "ecds_filter": extension_config(format) }],
            }] })
        };

        assert_found(dump("%REQ(x-a)%"), dump("%REQ(x-b)%"), SCOPE, "login");
        assert_found(dump("%REQ(x-a)%"), file.clone(), SCOPE, "don't show");
        assert_found(dump("%REQ(x-a)%"), dump("%REQ(x-a)%"), "", "");
    }
}

#[test]
fn the_file_of_a_discovered_filter_counts() {
    let source = json!({ "path_config_source": { "path": "login.json" } });
    let entry = json!({ "name": "login", "config_discovery": { "config_source": source } });
    let write = |folder: &Scratch, format: &str| {
        let resources = json!({ "resources": [extension_config(format)] });
        folder.put("login.json", &resources.to_string());
        folder.put(
            "envoy.json",
            &behind(&by_account(), "http", &entry).to_string(),
        )
    };

    for (format, expected) in [("%REQ(x-b)%", SCOPE), ("%REQ(x-a)%", "")] {
        let (old, new) = (Scratch::new(), Scratch::new());
        let check = Check::new([write(&new, format)]).against(write(&old, "%REQ(x-a)%"));

        assert_eq!(summary(&check.run_json().json()["files"][0]), expected);
    }
}
