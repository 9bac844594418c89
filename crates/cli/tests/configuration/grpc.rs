//! What `validate` finds around a rule with `grpc: protect`, and what `envoy-snippet` prints for
//! one.
//!
//! For gRPC, the Wasm module needs a Lua filter right behind it, which the tests call "Lua". Each
//! case is a file with all its findings, as `SEVERITY/CODE TEXT`.

use envoy_templates::lua_source;
use serde_json::{Value, json};
use testkit::cli::run;
use testkit::documents_of;
use testkit::exit;
use testkit::manifests::{FILTER, READER, buffer, edit, plugin, policy, resource};
use testkit::scratch::Scratch;

use super::Cases;

const MANAGER: &str = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config";

// Positions among the routes and the clusters of the generated bootstrap.
const ROUTE_FOR_CALLS: usize = 0;
const ROUTE_FOR_THE_REST: usize = 1;
const CLUSTER_FOR_CALLS: usize = 1;
const EXECUTION_CLUSTER: usize = 2;

/// Returns the bootstrap for the file of `init --grpc`, with further flags of `init` and of
/// `envoy-snippet`.
fn bootstrap(init: &[&str], snippet: &[&str]) -> Value {
    let scratch = Scratch::new();
    let file = scratch.put(
        "own.yaml",
        &run(&[
            &["init", "-", "--grpc", "--scope=header:x-account-id"],
            init,
        ]
        .concat())
        .expect(0, "")
        .out,
    );
    let whole = run(&[&["envoy-snippet", &file, "--whole"], snippet].concat())
        .expect(0, "")
        .out;
    documents_of(&scratch.put("envoy.yaml", &whole)).remove(0)
}

/// Returns the bootstrap's text after a change of the value at this JSON pointer.
fn changed(bootstrap: &Value, pointer: &str, change: impl FnOnce(&mut Value)) -> String {
    let mut bootstrap = bootstrap.clone();
    change(bootstrap.pointer_mut(pointer).unwrap());
    format!("{bootstrap:#}")
}

/// Changes the chain of HTTP filters, which begins as our filter (0), Lua (1) and the router (2).
fn with_chain(bootstrap: &Value, change: impl FnOnce(&mut Vec<Value>)) -> String {
    changed(bootstrap, &format!("{MANAGER}/http_filters"), |filters| {
        change(filters.as_array_mut().unwrap())
    })
}

/// Returns an HTTP filter of this package and type, without settings.
fn entry(package: &str, kind: &str) -> Value {
    let url = format!("type.googleapis.com/envoy.extensions.filters.http.{package}.v3.{kind}");
    json!({"name": package, "typed_config": {"@type": url}})
}

/// Wraps the Lua filter in a matcher that skips it for requests whose `header` has this `value`.
fn skipping(filters: &mut [Value], header: &str, value: &str) {
    let mut wrapped = filters[0].clone();
    wrapped["name"] = json!("lua");
    wrapped["typed_config"]["extension_config"] =
        filters[1]["typed_config"]["extension_config"].take();

    let matcher = &mut wrapped["typed_config"]["xds_matcher"];
    let skip = &matcher["matcher_list"]["matchers"][0]["on_match"];
    let input = json!({"name": "header", "typed_config": {
        "@type": "type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput",
        "header_name": header,
    }});
    *matcher = json!({"matcher_tree": {"input": input, "exact_match_map": {"map": {value: skip}}}});
    filters[1] = wrapped;
}

/// The Lua filter's script, as a quoted text.
fn code() -> String {
    json!(lua_source()).to_string()
}

#[test]
fn a_chain_without_lua_is_an_error_only_if_it_is_certain_and_the_rule_is_detached() {
    let (inline, detached) = (bootstrap(&["--inline"], &[]), bootstrap(&[], &[]));
    let mut cases = Cases::default();

    for (base, lack) in [
        (&inline, "warning/grpc-lua ALREADY_EXISTS"),
        (&detached, "error/grpc-lua neither"),
    ] {
        add_chains_that_may_lack_lua(&mut cases, base, lack);
    }

    cases.check();
}

#[test]
fn lua_may_be_disabled_only_on_a_route_without_calls() {
    let inline = bootstrap(&["--inline"], &[]);
    let mut cases = Cases::default();
    let off = json!({"idempotency-grpc": {"@type": "type.googleapis.com/envoy.config.route.v3.FilterConfig", "disabled": true}});
    let route = |number: usize| format!("{MANAGER}/route_config/virtual_hosts/0/routes/{number}");

    let disabled_on = |number| {
        changed(&inline, &route(number), |route| {
            route["typed_per_filter_config"] = off.clone()
        })
    };
    cases.add(disabled_on(ROUTE_FOR_CALLS), &["warning/grpc-lua disabled"]);
    cases.add(disabled_on(ROUTE_FOR_THE_REST), &[]);

    cases.check();
}

#[test]
fn a_listener_that_gets_only_grpc_web_needs_no_lua() {
    let detached = bootstrap(&[], &[]);
    let mut cases = Cases::default();

    // A listener with only HTTP/1.1 gets no calls but those of gRPC-Web, which need no Lua.
    let only_web = changed(&detached, MANAGER, |manager| {
        manager["codec_type"] = json!("HTTP1");
        let filters = manager["http_filters"].as_array_mut().unwrap();
        filters[1] = entry("grpc_web", "GrpcWeb");
        filters.swap(0, 1);
    });
    cases.add(edit(&only_web, "HTTP1", "AUTO"), &["error/grpc-lua"]);
    cases.add(only_web, &[]);

    cases.check();
}

/// Adds variants of the chain of `base`. `lack` is the expected finding where Lua is certainly
/// missing. Where `validate` can't tell, it must only warn.
fn add_chains_that_may_lack_lua(cases: &mut Cases, base: &Value, lack: &'static str) {
    let doubt = "warning/grpc-lua can't tell";
    cases.add(with_chain(base, |_| {}), &[]);

    // Lua is removed, in front of our filter, or disabled.
    cases.add(with_chain(base, |filters| drop(filters.remove(1))), &[lack]);
    cases.add(with_chain(base, |filters| filters.swap(0, 1)), &[lack]);
    cases.add(
        with_chain(base, |filters| filters[1]["disabled"] = json!(true)),
        &[lack],
    );

    // Its script is changed or commented out. Comments beside it do no harm.
    for (old, new, findings) in [
        ("h:body(true)", "h:body()", &[lack][..]),
        ("envoy_on_response", "envoy_on_request", &[lack]),
        ("function envoy", "-- function envoy", &[lack]),
        ("h:body(true)", r"--[=[ ]]\n h:body(true) ]=]", &[lack]),
        (
            "function envoy",
            r"-- [a] note\n--[[ another ]] function envoy",
            &[],
        ),
    ] {
        cases.add(edit(&with_chain(base, |_| {}), old, new), findings);
    }

    // Its matcher skips all calls, none of them, or perhaps some.
    cases.add(
        with_chain(base, |filters| skipping(filters, ":method", "POST")),
        &[lack],
    );
    cases.add(
        with_chain(base, |filters| skipping(filters, ":method", "GET")),
        &[],
    );
    cases.add(
        with_chain(base, |filters| {
            skipping(filters, "content-type", "text/html")
        }),
        &[doubt],
    );

    // Its script is in a file that `validate` doesn't see.
    let from_file = json!({"filename": "grpc.lua"});
    cases.add(
        with_chain(base, |filters| {
            filters[1]["typed_config"]["extension_config"]["typed_config"]["default_source_code"] =
                from_file
        }),
        &[doubt],
    );
}

#[test]
fn the_native_module_needs_no_lua() {
    let native = bootstrap(&[], &["--host", "native"]).to_string();
    assert!(
        !native.contains("idempotency-grpc") && native.contains("payments-grpc"),
        "{native}"
    );
    assert!(
        !run(&[
            "validate",
            "--allow=scope-forgeable",
            &Scratch::new().put("native.json", &native)
        ])
        .expect(0, "ok")
        .out
        .contains("[grpc-")
    );
}

#[test]
fn a_filter_between_the_module_and_lua_is_an_error_for_any_rule() {
    let mut cases = Cases::default();

    let crash = "error/grpc-lua can crash Envoy";
    let (inline, detached) = (bootstrap(&["--inline"], &[]), bootstrap(&[], &[]));

    for (base, findings) in [
        (inline, &[crash][..]),
        (detached, &["error/execute-filters HTTPFault", crash]),
    ] {
        // The error remains if Lua has a matcher whose effect `validate` can't tell.
        for has_matcher in [false, true] {
            let apart = with_chain(&base, |filters| {
                if has_matcher {
                    skipping(filters, "content-type", "text/html");
                }
                filters.insert(1, entry("fault", "HTTPFault"));
            });
            cases.add(apart, findings);
        }
    }

    cases.check();
}

#[test]
fn calls_need_http2_no_retry_on_their_status_and_their_translators_on_the_right_side() {
    let (inline, detached) = (bootstrap(&["--inline"], &[]), bootstrap(&[], &[]));
    let mut cases = Cases::default();

    add_clusters_without_http2(&mut cases, &inline, &detached);
    // A cluster may also follow the client's protocol.
    cases.add(following_the_client(&inline), &[]);
    add_routes_without_the_one_for_calls(&mut cases, &inline);
    add_retries_on_a_grpc_status(&mut cases, &inline);
    add_translators(&mut cases, &inline);

    cases.check();
}

/// Neither the service's cluster nor that of the execution listener may speak HTTP/1.1.
fn add_clusters_without_http2(cases: &mut Cases, inline: &Value, detached: &Value) {
    let http1 = |base: &Value, number: usize| {
        changed(
            base,
            &format!("/static_resources/clusters/{number}/typed_extension_protocol_options"),
            |options| {
                let options =
                    &mut options["envoy.extensions.upstreams.http.v3.HttpProtocolOptions"];
                options["explicit_http_config"] = json!({"http_protocol_options": {}});
            },
        )
    };
    cases.add(
        http1(inline, CLUSTER_FOR_CALLS),
        &["error/grpc-http2 payments-grpc"],
    );
    cases.add(
        http1(detached, EXECUTION_CLUSTER),
        &["error/grpc-http2 idempotency-execute speaks HTTP/1.1 without trailers"],
    );
}

/// Returns the bootstrap's text with a cluster that uses the client's protocol in place of HTTP/2.
fn following_the_client(base: &Value) -> String {
    edit(
        &base.to_string(),
        r#""explicit_http_config":{"http2_protocol_options":{}}"#,
        r#""use_downstream_protocol_config":{}"#,
    )
}

/// Without the route for calls, they take the one to the cluster with HTTP/1.1.
fn add_routes_without_the_one_for_calls(cases: &mut Cases, inline: &Value) {
    let routes = format!("{MANAGER}/route_config/virtual_hosts/0/routes");
    let one_route = changed(inline, &routes, |routes| {
        drop(routes.as_array_mut().unwrap().remove(ROUTE_FOR_CALLS))
    });
    cases.add(
        one_route,
        &["warning/grpc-http2 no route of the rule has HTTP/2"],
    );
}

/// A retry on any gRPC status could run a call again, on a route that removes the filter's limit of
/// one attempt.
fn add_retries_on_a_grpc_status(cases: &mut Cases, inline: &Value) {
    let routes = format!("{MANAGER}/route_config/virtual_hosts/0/routes");
    for status in [
        "cancelled",
        "deadline-exceeded",
        "internal",
        "resource-exhausted",
        "unavailable",
    ] {
        let retrying = changed(inline, &routes, |routes| {
            routes[ROUTE_FOR_CALLS]["route"]["retry_policy"] = json!({"retry_on": status});
            routes[ROUTE_FOR_CALLS]["request_headers_to_remove"] = json!(["x-envoy-max-retries"]);
        });
        cases.add(retrying, &["error/route-retries"]);
    }
}

fn add_translators(cases: &mut Cases, inline: &Value) {
    // gRPC-Web belongs in front of our filter, and the JSON transcoder behind Lua.
    let (web, transcoder) = (
        entry("grpc_web", "GrpcWeb"),
        entry("grpc_json_transcoder", "GrpcJsonTranscoder"),
    );
    cases.add(
        with_chain(inline, |filters| filters.insert(0, web.clone())),
        &[],
    );
    cases.add(
        with_chain(inline, |filters| filters.insert(2, web)),
        &["warning/grpc-web"],
    );
    cases.add(
        with_chain(inline, |filters| filters.insert(0, transcoder.clone())),
        &["warning/grpc-transcoder"],
    );
    cases.add(
        with_chain(inline, |filters| filters.insert(2, transcoder)),
        &[],
    );
}

/// The filter sends such a call itself, so the cluster has no client whose protocol it could
/// follow.
#[test]
fn direct_execution_needs_a_cluster_with_explicit_http2() {
    let inline = bootstrap(&["--inline"], &[]);
    let direct = edit(
        &following_the_client(&inline),
        r#"\"inline\""#,
        r#"\"detached_direct\", \"execute_timeout\": \"5s\""#,
    );

    run(&["validate", &Scratch::new().put("direct.json", &direct)])
        .expect(exit::FINDINGS, "payments-grpc speaks HTTP/1.1");
}

#[test]
fn a_rule_that_rejects_grpc_is_reported_if_the_chain_has_a_grpc_filter() {
    let (protecting, mut cases) = (bootstrap(&["--inline"], &[]), Cases::default());

    // Inserts a filter at this place of the chain, and changes the rule to `grpc: reject`.
    let rejecting_with = |place, package, kind| {
        edit(
            &with_chain(&protecting, |filters| {
                filters.insert(place, entry(package, kind))
            }),
            r#"\"protect\""#,
            r#"\"reject\""#,
        )
    };
    let (in_front, behind_lua) = (0, 2);

    cases.add(
        rejecting_with(in_front, "grpc_web", "GrpcWeb"),
        &["warning/grpc-web rule default refuses"],
    );
    cases.add(
        rejecting_with(behind_lua, "grpc_web", "GrpcWeb"),
        &["warning/grpc-web rule default refuses"],
    );

    // A rule for `/v1/` covers no call, but `/Payments/` could be a gRPC service.
    let only_rest = r#"\"path\": { \"prefix\": \"/v1/\" }, \"methods\""#;
    cases.add(
        edit(
            &rejecting_with(in_front, "grpc_web", "GrpcWeb"),
            r#"\"methods\""#,
            only_rest,
        ),
        &[],
    );
    cases.add(
        edit(
            &rejecting_with(in_front, "grpc_web", "GrpcWeb"),
            r#"\"methods\""#,
            &only_rest.replace("v1", "Payments"),
        ),
        &["warning/grpc-web rule default refuses"],
    );

    cases.add(
        rejecting_with(in_front, "connect_grpc_bridge", "FilterConfig"),
        &["warning/grpc-refused"],
    );
    cases.add(
        rejecting_with(in_front, "grpc_json_transcoder", "GrpcJsonTranscoder"),
        &["warning/grpc-transcoder refuses"],
    );

    // Behind our filter, the transcoder makes its calls from requests that have passed the rule.
    cases.add(
        rejecting_with(behind_lua, "grpc_json_transcoder", "GrpcJsonTranscoder"),
        &[],
    );

    cases.check();
}

#[test]
fn the_resources_of_a_mesh_show_where_lua_is() {
    let filter = edit(FILTER, "name: p,", "name: p, grpc: protect,");
    let mut cases = Cases::default();
    let (doubt, in_front) = ("warning/grpc-lua can't tell", "warning/grpc-lua in front");

    // In Istio, a higher priority runs earlier: the body reader has 11, and our filter 10.
    let own = plugin("WasmPlugin", "reader", "priority: 11", READER)
        + &plugin("WasmPlugin", "own", "priority: 10", &filter);

    let extension = |priority: u8| {
        resource(
            "TrafficExtension",
            "lua",
            &format!("priority: {priority}\nlua: {{ inlineCode: {} }}", code()),
        )
    };

    // Returns an `EnvoyFilter` that inserts Lua before or after the filter with this name.
    let patch = |operation: &str, anchor: &str| {
        let place = json!({"listener": {"filterChain": {"filter": {"subFilter": {"name": format!("extensions.istio.io/{anchor}")}}}}});
        let value = format!(
            "{{ name: lua, typed_config: {{ default_source_code: {{ inline_string: {} }} }} }}",
            code()
        );
        let patch = format!(
            "{{ applyTo: HTTP_FILTER, match: {place}, patch: {{ operation: {operation}, value: {value} }} }}"
        );
        resource("EnvoyFilter", "lua", &format!("configPatches: [{patch}]"))
    };

    // Istio has two names for our filter: this one, and `wasmplugin/shop.own`.
    let current = "trafficextension/shop.own~istio-translated-wasmplugin";
    for (lua, findings) in [
        (String::new(), &[doubt][..]),
        (extension(9), &[]),
        (extension(10), &[doubt, "warning/reader-between"]),
        (extension(12), &[in_front]),
        (patch("INSERT_AFTER", current), &[]),
        (patch("INSERT_AFTER", "wasmplugin/shop.own"), &[]),
        (patch("INSERT_AFTER", "wasmplugin/shop.other"), &[doubt]),
        (patch("INSERT_BEFORE", current), &[in_front]),
    ] {
        cases.add(format!("{own}{lua}"), findings);
    }

    cases.check();
}

#[test]
fn envoy_gateway_puts_lua_in_front_of_wasm_unless_its_envoy_proxy_changes_the_order() {
    let filter = edit(FILTER, "name: p,", "name: p, grpc: protect,");
    let mut cases = Cases::default();
    let (doubt, in_front) = ("warning/grpc-lua can't tell", "warning/grpc-lua in front");

    let bare = policy("own", &[READER, &filter]);
    let with_lua = format!("{bare}  lua: [{{ type: Inline, inline: {} }}]\n", code());
    let order = "filterOrder: [{ name: envoy.filters.http.lua, after: envoy.filters.http.wasm }]";
    cases.add(format!("{bare}{}", buffer()), &[doubt]);
    cases.add(format!("{with_lua}{}", buffer()), &[in_front]);
    cases.add(
        format!(
            "{with_lua}{}{}",
            buffer(),
            resource("EnvoyProxy", "own", order)
        ),
        &[],
    );

    cases.check();
}
