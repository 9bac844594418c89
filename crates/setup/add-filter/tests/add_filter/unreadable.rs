//! A value that can't be read, such as a template's variable, must not be taken for a harmless one.
//! The first two tests replace each value of a few bootstraps in turn.

use envoy_yaml::{File, Node};
use idempotency_add_filter::Inserted;
use idempotency_check::{Code, Severity};
use serde_json::{Value, json};

use crate::harness::{
    FOR_CLIENTS, FOR_EXECUTIONS, detached, findings_in, first_route, guards, host, http1, manager,
    protect, protect_file, remove_pause_routes, routes, shop,
};

const VARIABLE: &str = "${VALUE}";
const WARNING: &str = "[unread-value]";
const HTTP: &str = "type.googleapis.com/envoy.extensions.filters.http";
const MANAGER: &str = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config";

/// The places of these bootstraps whose value can't make a request run twice. Each is a part of a
/// JSON pointer, and `$` stands for the pointer's end.
const HARMLESS: [&str; 14] = [
    "/address",
    "/load_assignment",
    "/local_jwks",
    "/issuer",
    "/listeners/0/name",
    "/route_config/name",
    "/virtual_hosts/0/name",
    "/stat_prefix",
    "/num_retries",
    "/priority",
    "/weight$",
    "/direct_response",
    "/request_headers_to_add/0/header/value",
    // The rule has no `hosts`.
    "/domains",
];

/// A shop whose routes retry, hedge, mirror and set a secret.
fn routing_shop() -> Value {
    let mut file = shop(&json!({"retry_on": "5xx", "num_retries": 2}), &http1());

    let route = first_route(&mut file, FOR_CLIENTS);
    route["request_headers_to_add"] = json!([{"header": {"key": "x-token", "value": "secret"}}]);
    route["route"]["timeout"] = json!("10s");

    let host = host(&mut file, FOR_CLIENTS);
    host["hedge_policy"] = json!({"hedge_on_per_try_timeout": false});
    host["request_mirror_policies"] = json!([{"cluster": "shop"}]);
    file
}

/// A shop with filters, weights, and a cluster with options.
fn filtering_shop() -> Value {
    const OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
    let options = json!({"typed_extension_protocol_options": {OPTIONS: {
        "@type": format!("type.googleapis.com/{OPTIONS}"),
        "explicit_http_config": {"http_protocol_options": {}},
    }}});
    let mut file = shop(&Value::Null, &options);
    file["header_prefix"] = json!("x-envoy");

    *first_route(&mut file, FOR_CLIENTS) = json!({
        "match": {"safe_regex": {"regex": "/.*"}, "headers": [{"name": ":method", "string_match": {"exact": "POST"}}]},
        "route": {"weighted_clusters": {"clusters": [{"name": "shop", "weight": 1}]}},
    });
    manager(&mut file, FOR_CLIENTS)["http_filters"] = json!([
        {"name": "jwt", "typed_config": {
            "@type": format!("{HTTP}.jwt_authn.v3.JwtAuthentication"),
            "providers": {"login": {"issuer": "a", "local_jwks": {"inline_string": "{}"}}},
        }},
        {"name": "mutation", "disabled": false, "typed_config": {
            "@type": format!("{HTTP}.header_mutation.v3.HeaderMutation"),
            "mutations": {"request_mutations": [{"remove": "x-role"}]},
        }},
        {"name": "envoy.filters.http.router"},
    ]);
    file
}

/// The JSON pointers of all values below `pointer`.
fn pointers(file: &Value, pointer: &str) -> Vec<String> {
    let steps: Vec<String> = match file.pointer(pointer).unwrap() {
        Value::Object(members) => members.keys().cloned().collect(),
        Value::Array(items) => (0..items.len()).map(|index| index.to_string()).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Vec::new(),
    };

    let mut all = Vec::new();
    for step in steps {
        let child = format!("{pointer}/{step}");
        all.extend(pointers(file, &child));
        all.push(child);
    }
    all
}

/// A variable, and a value of another shape than `value`.
fn replacements(value: &Value) -> [Value; 2] {
    let other_shape = match value {
        Value::Object(_) | Value::Array(_) => json!(7),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => json!({"was": value}),
    };

    [json!(VARIABLE), other_shape]
}

/// A copy of the file with this value at the pointer.
fn with(file: &Value, pointer: &str, value: Value) -> Value {
    let mut file = file.clone();
    *file.pointer_mut(pointer).unwrap() = value;
    file
}

/// Lists the replacements below `pointer` that are neither harmless nor noticed.
fn unnoticed(file: &Value, pointer: &str, is_noticed: impl Fn(&Value) -> bool) -> Vec<String> {
    // The unchanged file passes, and there are enough values to try.
    assert!(!is_noticed(file));
    let all = pointers(file, pointer);
    assert!(all.len() > 20, "{all:?}");

    let mut missed = Vec::new();
    for pointer in all {
        let ended = format!("{pointer}$");
        if HARMLESS.iter().any(|place| ended.contains(place)) {
            continue;
        }

        for value in replacements(file.pointer(&pointer).unwrap()) {
            if !is_noticed(&with(file, &pointer, value.clone())) {
                missed.push(format!("{pointer}: {value}"));
            }
        }
    }
    missed
}

fn has_warning(inserted: &Inserted) -> bool {
    let mut warnings = inserted.warnings.iter();
    warnings.any(|warning| warning.message.contains(WARNING))
}

fn is_noticed_by_validate(bootstrap: &Value) -> bool {
    findings_in(bootstrap)
        .iter()
        .any(|finding| finding.code == Code::UnreadValue || finding.severity == Severity::Error)
}

/// `--into` is the flag of `envoy-snippet` that calls `insert`.
#[test]
fn into_refuses_or_warns_of_each_value_that_it_cannot_read() {
    for (file, rule) in [(routing_shop(), detached()), (filtering_shop(), json!({}))] {
        let missed = unnoticed(&file, "", |changed| {
            protect(changed, rule.clone()).map_or(true, |inserted| has_warning(&inserted))
        });

        assert!(missed.is_empty(), "{missed:#?}");
    }
}

#[test]
fn validate_reports_each_value_of_a_pinned_route_that_it_cannot_read() {
    let inserted = protect(&routing_shop(), detached()).unwrap();
    let mut file: Value = serde_json::from_str(&inserted.text).unwrap();
    // They forward nothing, so none of their values can make a request run twice.
    remove_pause_routes(&mut file);
    let execution_routes = MANAGER.replace("listeners/0", "listeners/1") + "/route_config";

    let missed = unnoticed(&file, &execution_routes, is_noticed_by_validate);

    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn an_unreadable_retry_policy_keeps_the_guard_and_stays_out_of_the_pinned_route() {
    for policy in [
        json!(VARIABLE),
        json!("$RETRIES"),
        json!("{{ .Values.retries }}"),
        json!("<%= retries %>"),
        json!("__RETRIES__"),
        json!([{"retry_on": "5xx"}]),
    ] {
        let inserted = protect(&shop(&policy, &http1()), detached()).unwrap();

        assert!(has_warning(&inserted), "{policy}");
        assert_eq!(guards(&inserted), [true, true], "{policy}");
        let pinned = &routes(&inserted, FOR_EXECUTIONS)[0]["route"]["retry_policy"];
        assert_eq!(*pinned, json!({"num_retries": 0}), "{policy}");
    }
}

#[test]
fn covered_requests_lose_an_unreadable_retry_policy_where_the_guard_has_no_effect() {
    let mut source = shop(&json!(VARIABLE), &http1());

    // The guard relies on Envoy's headers having their usual prefix.
    source["header_prefix"] = json!("x-shop");

    let inserted = protect(&source, detached()).unwrap();

    for listener in [FOR_CLIENTS, FOR_EXECUTIONS] {
        let policy = &routes(&inserted, listener)[0]["route"]["retry_policy"];
        assert_eq!(*policy, json!({"num_retries": 0}));
    }
}

#[test]
fn a_variable_in_an_address_a_port_or_a_secret_changes_nothing_else() {
    let socket = "/static_resources/listeners/0/address/socket_address";
    let host = format!("{MANAGER}/route_config/virtual_hosts/0");
    let provider = format!("{MANAGER}/http_filters/0/typed_config/providers/login");

    for (file, pointer) in [
        (routing_shop(), format!("{socket}/address")),
        (routing_shop(), format!("{socket}/port_value")),
        (routing_shop(), format!("{host}/domains/0")),
        (
            routing_shop(),
            format!("{host}/routes/0/request_headers_to_add/0/header/value"),
        ),
        (
            routing_shop(),
            "/static_resources/clusters/0/load_assignment/endpoints".to_owned(),
        ),
        (filtering_shop(), format!("{provider}/issuer")),
        (
            filtering_shop(),
            format!("{provider}/local_jwks/inline_string"),
        ),
    ] {
        let plain = protect(&file, detached()).unwrap();
        let inserted = protect(&with(&file, &pointer, json!(VARIABLE)), detached()).unwrap();

        assert!(inserted.text.contains(VARIABLE), "{pointer}");
        assert_eq!(inserted.changes, plain.changes, "{pointer}");
        assert_eq!(inserted.warnings, plain.warnings, "{pointer}");
    }
}

#[test]
fn a_single_upstream_filter_counts_as_a_list_of_one() {
    let asking = json!({"name": "asking", "typed_config": {"@type": format!("{HTTP}.lua.v3.Lua")}});

    let [single, listed] = [asking.clone(), json!([asking])].map(|filters| {
        let mut file = routing_shop();
        manager(&mut file, FOR_CLIENTS)["http_filters"][0]["typed_config"] =
            json!({"@type": format!("{HTTP}.router.v3.Router"), "upstream_http_filters": filters});

        protect(&file, detached())
            .map(|inserted| inserted.warnings.len())
            .unwrap()
    });

    assert_eq!(single, listed);
}

#[test]
fn a_variable_in_a_domain_counts_for_a_rule_with_hosts() {
    let domain = format!("{MANAGER}/route_config/virtual_hosts/0/domains/0");
    let source = with(&routing_shop(), &domain, json!(VARIABLE));
    let text = protect(&source, json!({})).unwrap().text;

    // The filter's configuration is JSON within a string, so its quotes are escaped.
    let with_hosts = text.replace(r#"\"path\""#, r#"\"hosts\": [\"shop.test\"], \"path\""#);

    let has_finding = |text: String| {
        findings_in(&serde_json::from_str(&text).unwrap())
            .iter()
            .any(|finding| finding.code == Code::UnreadValue)
    };
    assert_eq!([text, with_hosts].map(has_finding), [false, true]);
}

#[test]
fn a_variable_may_name_a_cluster_and_its_routes_alike() {
    let source = routing_shop()
        .to_string()
        .replace("\"shop\"", "\"${SERVICE}\"");

    let inserted = protect(&serde_json::from_str(&source).unwrap(), detached()).unwrap();

    assert!(!has_warning(&inserted), "{:#?}", inserted.warnings);
}

#[test]
fn a_name_in_capitals_between_double_underscores_is_a_variable() {
    let prefix = format!("{MANAGER}/route_config/virtual_hosts/0/routes/0/match/prefix");

    for (text, is_variable) in [
        ("__PREFIX__", true),
        ("/__API_V2__/", true),
        ("/__health__", false),
        ("/A__B", false),
    ] {
        let inserted = protect(&with(&routing_shop(), &prefix, json!(text)), json!({})).unwrap();
        assert_eq!(has_warning(&inserted), is_variable, "{text}");
    }
}

/// The route of `template.yaml` has `retry_back_off: ${VALUE}`. Its copy must not quote that.
#[test]
fn a_variable_can_still_become_a_map_in_a_copy_of_its_route() {
    for header_prefix in ["x-envoy", "x-shop"] {
        for variable in [VARIABLE, "$VALUE", "__VALUE__", "!ENV VALUE"] {
            let template = include_str!("template.yaml").replace(VARIABLE, variable);
            let file = File {
                name: "envoy.yaml".to_owned(),
                bytes: format!("{template}header_prefix: {header_prefix}\n").into_bytes(),
            };

            let text = protect_file(&file, detached(), &[]).unwrap().text;
            let filled_in = text.replace(variable, "{ base_interval: 1s }");

            let mut bootstrap = Node::parse_all(&filled_in).unwrap()[0].to_json();
            let copies = host(&mut bootstrap, FOR_EXECUTIONS)["routes"]
                .as_array()
                .unwrap();
            let policy = &copies.last().unwrap()["route"]["retry_policy"];
            assert_eq!(
                policy["retry_back_off"],
                json!({"base_interval": "1s"}),
                "{header_prefix}, {variable}"
            );
        }
    }
}
