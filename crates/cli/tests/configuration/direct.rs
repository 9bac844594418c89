//! `envoy-snippet`, `validate` and `explain` for direct execution.
//!
//! Under `detached_direct`, the filter sends a request straight to the route's cluster, without an
//! execution listener. The request therefore skips all later filters, and the route's changes. The
//! tests patch a bootstrap that has no findings, and compare what `validate` then finds.

use serde_json::{Value, json};
use testkit::cli::run;
use testkit::deep_merge;
use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;

/// The JSON pointer to the first listener's connection manager.
const MANAGER: &str = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config";

/// Returns a configuration whose one rule covers the paths below `/pay`, with direct execution.
fn plugin() -> Value {
    let rule = json!({"name": "pay", "match": {"path": {"prefix": "/pay"}}, "scope": [{"header": "x-account-id"}],
        "execution": "detached_direct", "execute_timeout": "30s"});
    json!({"store": {"shared_data": {}}, "rules": [rule]})
}

/// Returns the generated bootstrap for the module `wasm` or `native`. Its filters are ours and the
/// router, and its cluster is `payments`.
fn whole(host: &str) -> Value {
    let scratch = Scratch::new();
    let file = scratch.put("plugin.json", &plugin().to_string());
    parse_yaml(
        &run(&["envoy-snippet", &file, "--whole", "--host", host])
            .expect(0, "")
            .out,
    )
}

/// The severity and code of each finding.
fn findings(documents: &[&Value]) -> Vec<String> {
    let scratch = Scratch::new();
    let text: Vec<_> = documents
        .iter()
        .map(|document| format!("{document:#}"))
        .collect();
    let checked = run(&[
        "--json",
        "validate",
        "--allow=scope-forgeable",
        &scratch.put("envoy.yaml", &text.join("\n---\n")),
    ])
    .json();

    let findings = checked["files"][0]["findings"].as_array().unwrap().iter();
    findings
        .map(|finding| {
            format!(
                "{} {}",
                finding["severity"].as_str().unwrap(),
                finding["code"].as_str().unwrap()
            )
        })
        .collect()
}

/// Merges the patch into the value at this JSON pointer. The empty pointer is the whole value.
fn patched(mut file: Value, pointer: &str, patch: &Value) -> Value {
    deep_merge(file.pointer_mut(pointer).unwrap(), patch);
    file
}

/// Returns a filter whose type ends with `kind`, which is all that tells these filters apart.
fn http_filter(kind: &str, settings: &Value) -> Value {
    let filter = json!({"name": kind, "typed_config": {"@type": format!("type.googleapis.com/envoy.v3.{kind}")}});
    patched(filter, "/typed_config", settings)
}

#[test]
fn the_snippet_has_no_execution_listener_and_only_the_native_module_leaves_a_warning() {
    let (wasm, native) = (whole("wasm"), whole("native"));

    assert_eq!(
        wasm["static_resources"]["listeners"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    assert_eq!(findings(&[&wasm]), [""; 0]);
    assert_eq!(findings(&[&native]), ["warning direct-caller"]);
}

#[test]
fn a_configuration_without_a_bootstrap_gets_a_warning_that_it_is_unchecked() {
    // Without a bootstrap, `validate` can't see what the execution would skip.
    assert_eq!(findings(&[&plugin()]), ["warning direct-unchecked"]);
}

#[test]
fn what_a_direct_execution_skips_or_a_client_could_steer_is_an_error() {
    let file = whole("wasm");
    let table = format!("{MANAGER}/route_config");
    let host = format!("{table}/virtual_hosts/0");
    let route = format!("{host}/routes/0");
    let action = format!("{route}/route");
    let cluster = "/static_resources/clusters/0";
    let options = format!(
        "{cluster}/typed_extension_protocol_options/envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
    );
    let added = json!([{"header": {"key": "x-tier", "value": "1"}}]);
    let proxied = http_filter("ProxyProtocolUpstreamTransport", &json!({}));
    let weighted = |settings: Value| {
        let cluster = patched(json!({"name": "payments", "weight": 1}), "", &settings);
        json!({"weighted_clusters": {"clusters": [cluster]}})
    };

    // Each row has a place in the bootstrap, its patch, and the code of the only finding.
    // `direct-skips` is for a setting that the execution would skip, and `direct-target` for a
    // destination that a client could choose.
    #[rustfmt::skip]
    let rows = [
        (&*action, json!({"prefix_rewrite": "/v2/"}), "direct-skips"),
        (&action, json!({"hostRewriteLiteral": "inner"}), "direct-skips"),
        (&action, json!({"auto_host_rewrite": true}), "direct-skips"),
        (&action, json!({"internal_redirect_policy": {}}), "direct-skips"),
        (&action, weighted(json!({"request_headers_to_add": added})), "direct-skips"),
        (&action, weighted(json!({"host_rewrite_literal": "inner"})), "direct-skips"),
        (&route, json!({"request_headers_to_remove": ["x-admin"]}), "direct-skips"),
        (&host, json!({"request_headers_to_add": added}), "direct-skips"),
        (&table, json!({"response_headers_to_remove": ["x-debug"]}), "direct-skips"),
        (&action, json!({"cluster_header": "x-cluster"}), "direct-target"),
        (&action, weighted(json!({"cluster_header": "x-cluster"})), "direct-target"),
        (&action, json!({"weighted_clusters": {"header_name": "x-dice"}}), "direct-target"),
        (cluster, json!({"type": "ORIGINAL_DST"}), "direct-target"),
        (cluster, json!({"lb_policy": "RING_HASH"}), "direct-target"),
        (cluster, json!({"cluster_type": {"name": "envoy.clusters.dynamic_forward_proxy"}}), "direct-target"),
        (&options, json!({"http_filters": []}), "direct-caller"),
        (&options, json!({"retry_policy": {"retry_on": "5xx"}}), "route-retries"),
        (MANAGER, json!({"stream_idle_timeout": "30s"}), "stream-idle-timeout"),
        ("", json!({"header_prefix": "x-acme"}), "direct-prefix"),
        (cluster, json!({"lb_subset_config": {"fallback_policy": "ANY_ENDPOINT"}}), "direct-skips"),
        (cluster, json!({"transport_socket": proxied}), "direct-caller"),
        (cluster, json!({"transport_socket_matches": [{"transport_socket": proxied}]}), "direct-caller"),
    ];
    for (pointer, patch, code) in rows {
        assert_eq!(
            findings(&[&patched(file.clone(), pointer, &patch)]),
            [format!("error {code}")],
            "{patch}"
        );
    }
}

#[test]
fn a_route_with_the_filter_off_or_with_settings_that_change_nothing_has_no_finding() {
    let file = whole("wasm");
    let route = format!("{MANAGER}/route_config/virtual_hosts/0/routes/0");
    let rewrite = json!({"route": {"prefix_rewrite": "/v2/"}});
    let off = json!({"metadata": {"filter_metadata": {"idempotency": {"off": true}}}});
    for harmless in [
        patched(off, "", &rewrite),
        json!({"route": {"auto_host_rewrite": false}, "request_headers_to_add": []}),
    ] {
        assert_eq!(
            findings(&[&patched(file.clone(), &route, &harmless)]),
            [""; 0],
            "{harmless}"
        );
    }
}

#[test]
fn a_rewrite_on_a_route_that_the_rule_does_not_cover_has_no_finding() {
    let mut file = whole("wasm");
    let host = format!("{MANAGER}/route_config/virtual_hosts/0");
    let rewrite = json!({"route": {"prefix_rewrite": "/v2/"}});
    let elsewhere = patched(json!({"match": {"prefix": "/other"}}), "", &rewrite);
    file.pointer_mut(&host).unwrap()["routes"]
        .as_array_mut()
        .unwrap()
        .insert(0, elsewhere);
    assert_eq!(findings(&[&file]), [""; 0]);
}

#[test]
fn later_filters_and_earlier_ones_that_change_the_route_are_errors() {
    let mut file = whole("wasm");
    let pointer = format!("{MANAGER}/http_filters");
    let [ours, router] =
        <[Value; 2]>::try_from(file.pointer(&pointer).unwrap().as_array().unwrap().clone())
            .unwrap();

    // `ours` is our filter inside its matcher, which makes Envoy choose the route again. `bare`
    // lacks the matcher.
    let bare = json!({"name": "idempotency", "typed_config": ours["typed_config"]["extension_config"]["typed_config"]});

    let [lua, rbac, mutation] =
        ["Lua", "RBAC", "HeaderMutation"].map(|kind| http_filter(kind, &json!({})));
    let rerouting = http_filter("ExtAuthz", &json!({"clear_route_cache": true}));
    let wrapped = http_filter("ExtensionWithMatcher", &json!({"extension_config": lua}));
    let discovered = json!({"name": "later", "config_discovery": {"type_urls": []}});
    let [golang, session] =
        ["golang.v3alpha.Config", "StatefulSession"].map(|kind| http_filter(kind, &json!({})));
    let disabled = patched(mutation.clone(), "", &json!({"disabled": true}));

    // Each row has a chain of filters and its findings. `direct-filters` is for a filter behind
    // ours. `direct-route` is for one in front that can change the route, unless Envoy chooses the
    // route again before our filter runs: an enabled header mutation causes that, as does `ours`.
    for (filters, expected) in [
        (
            json!([ours, rbac, router]),
            &["error filter-order", "error direct-filters"][..],
        ),
        (json!([ours, lua, router]), &["error direct-filters"]),
        (json!([lua, bare, router]), &["error direct-route"]),
        (json!([rerouting, bare, router]), &["error direct-route"]),
        (json!([wrapped, bare, router]), &["error direct-route"]),
        (json!([discovered, bare, router]), &["error direct-route"]),
        (json!([golang, bare, router]), &["error direct-route"]),
        (
            json!([lua, disabled, bare, router]),
            &["error direct-route"],
        ),
        (json!([session, ours, router]), &["error direct-skips"]),
        (json!([rbac, bare, router]), &[]),
        (json!([lua, mutation, bare, router]), &[]),
        (json!([lua, ours, router]), &[]),
    ] {
        *file.pointer_mut(&pointer).unwrap() = filters.clone();

        // `validate` doesn't know the made-up types of these filters, so it also warns that any
        // filter in front of `ours` or `bare` may change the request.
        let mut found = findings(&[&file]);
        let has_filter_in_front = filters[0] != ours;
        assert_eq!(
            found
                .iter()
                .any(|finding| finding == "warning request-changed"),
            has_filter_in_front,
            "{filters}"
        );

        found.retain(|finding| finding != "warning request-changed");
        assert_eq!(found, expected, "{filters}");
    }
}

#[test]
fn route_metadata_behind_a_filter_that_changes_the_route_is_an_error() {
    let inline: Value = parse_yaml(&read("envoy/embedded.yaml"));
    let pointer = format!("{MANAGER}/http_filters");
    let router = http_filter("Router", &json!({}));
    let filters = inline.pointer(&pointer).unwrap().as_array().unwrap();
    let ours = filters
        .iter()
        .find(|filter| filter["name"].as_str().unwrap().contains("idempotency"))
        .unwrap();

    // `bare` is our filter without the matcher that makes Envoy choose the route again.
    let bare = ours["typed_config"].get("extension_config").unwrap_or(ours);
    let [lua, tagging, mutation] =
        ["Lua", "IPTagging", "HeaderMutation"].map(|kind| http_filter(kind, &json!({})));

    let with_metadata: Value = parse_yaml(&read("envoy/recipes/apis.yaml"));
    let mut lua_then_shipped_chain = with_metadata
        .pointer(&pointer)
        .unwrap()
        .as_array()
        .unwrap()
        .clone();
    lua_then_shipped_chain.insert(0, lua.clone());

    // The route's metadata, the chain, and the findings. Lua and IP tagging can leave the filter
    // with the metadata of a stale route, unless a header mutation follows.
    #[rustfmt::skip]
    let rows = [
        (json!({"idempotency": {"off": true}}), json!([lua, bare, router]), &["error route-stale"][..]),
        (json!({"idempotency": {"rule": "payments"}}), json!([lua, bare, router]), &["error route-stale"]),
        (json!({"idempotency": {"off": true}}), json!([lua, mutation, bare, router]), &[]),
        (json!({"idempotency": {"off": true}}), json!([tagging, bare, router]), &["error route-stale"]),
        (json!({"idempotency": {"off": true}}), json!(lua_then_shipped_chain), &[]),
        (json!({"idempotency": {"off": true}}), json!([bare, router]), &[]),
        (json!({"other": {"off": true}}), json!([lua, bare, router]), &[]),
    ];
    for (metadata, filters, expected) in rows {
        let route = format!("{MANAGER}/route_config/virtual_hosts/0/routes/0");
        let mut file = patched(
            inline.clone(),
            &route,
            &json!({"metadata": {"filter_metadata": metadata}}),
        );
        *file.pointer_mut(&pointer).unwrap() = filters.clone();

        let mut found = findings(&[&file]);
        found.retain(|finding| finding.contains("route-stale"));
        assert_eq!(found, expected, "{metadata} {filters}");
    }
}

#[test]
fn an_unprotected_route_is_reported_if_a_client_can_select_it_and_a_filter_can_reroute() {
    let inline: Value = parse_yaml(&read("envoy/embedded.yaml"));
    let pointer = format!("{MANAGER}/http_filters");
    let ours = inline.pointer(&pointer).unwrap()[0].clone();
    let [lua, mutation, router] =
        ["Lua", "HeaderMutation", "Router"].map(|kind| http_filter(kind, &json!({})));
    let off = json!({"metadata": {"filter_metadata": {"idempotency": {"off": true}}}});

    // Returns the settings with which a route disables this filter.
    let without = |filter: &Value| {
        let setting = json!({"@type": "type.googleapis.com/envoy.config.route.v3.FilterConfig", "disabled": true});
        json!({"typed_per_filter_config": {filter["name"].as_str().unwrap(): setting}})
    };

    // Each row has the route's settings, the chain, and whether a request can skip our filter on
    // this route, and then be moved to another route by the Lua filter.
    #[rustfmt::skip]
    let rows = [
        (off.clone(), json!([ours, lua, router]), true),
        (off.clone(), json!([lua, mutation, ours, router]), false),
        (patched(off.clone(), "", &without(&mutation)), json!([lua, mutation, ours, router]), true),
        (patched(off.clone(), "", &without(&lua)), json!([ours, lua, router]), false),
        (without(&ours), json!([lua, mutation, ours, router]), true),
        (without(&ours), json!([ours, router]), false),
        (json!({}), json!([ours, lua, router]), false),
    ];
    for (settings, filters, can_escape) in rows {
        // The warning also needs a route that a client can select, here by a header.
        let by_header = json!([{"name": "x-internal", "present_match": true}]);
        for (headers, expects_warning) in [(json!([]), false), (by_header, can_escape)] {
            let route = format!("{MANAGER}/route_config/virtual_hosts/0/routes/0");
            let file = patched(inline.clone(), &route, &settings);
            let mut file = patched(file, &route, &json!({"match": {"headers": headers}}));
            *file.pointer_mut(&pointer).unwrap() = filters.clone();

            let warns = findings(&[&file]).contains(&"warning route-stale".to_owned());
            assert_eq!(warns, expects_warning, "{settings} {filters} {headers}");
        }
    }
}

#[test]
fn a_header_prefix_is_found_in_a_config_dump_and_in_a_patch() {
    let file = whole("wasm");
    let dump = |prefix: &str| json!({"configs": [{"bootstrap": patched(file.clone(), "", &json!({"header_prefix": prefix}))}]});
    assert_eq!(findings(&[&dump("x-acme")]), ["error direct-prefix"]);
    assert_eq!(findings(&[&dump("")]), [""; 0]);

    let patch = json!({"applyTo": "BOOTSTRAP", "patch": {"operation": "MERGE", "value": {"header_prefix": "x-acme"}}});
    let resource = json!({"kind": "EnvoyFilter", "spec": {"configPatches": [patch]}});
    assert!(findings(&[&file, &resource]).contains(&"error direct-prefix".to_owned()));
}

/// `validate` can't see such a cluster's `retry_policy`, so its output mentions that setting.
#[test]
fn the_retries_of_a_cluster_that_is_not_in_the_file_are_named() {
    let action = format!("{MANAGER}/route_config/virtual_hosts/0/routes/0/route");
    let scratch = Scratch::new();
    for file in [
        plugin(),
        patched(whole("wasm"), &action, &json!({"cluster": "elsewhere"})),
    ] {
        run(&["validate", &scratch.put("file.json", &file.to_string())]).expect(0, "retry_policy");
    }
}

#[test]
fn the_rewrites_and_header_changes_of_a_mesh_are_errors() {
    let extension = json!({"kind": "WasmPlugin", "metadata": {"name": "idempotency"}, "spec": {"pluginConfig": plugin()}});
    for route in [
        json!({"kind": "VirtualService", "spec": {"http": [{"rewrite": {"uri": "/"}}]}}),
        json!({"kind": "VirtualService", "spec": {"http": [{"route": [{"headers": {"request": {"remove": ["x"]}}}]}]}}),
        json!({"kind": "HTTPRoute", "spec": {"rules": [{"filters": [{"type": "URLRewrite"}]}]}}),
        json!({"kind": "HTTPRoute", "spec": {"rules": [{"backendRefs": [{"filters": [{"type": "RequestHeaderModifier"}]}]}]}}),
    ] {
        let mut found = findings(&[&extension, &route]);
        found.retain(|finding| finding.contains("direct-"));
        assert_eq!(
            found,
            ["error direct-skips", "warning direct-unchecked"],
            "{route}"
        );
    }
}

#[test]
fn explain_names_the_execution() {
    let scratch = Scratch::new();
    let file = scratch.put("plugin.json", &plugin().to_string());
    let explained = run(&[
        "explain",
        &file,
        "--path",
        "/pay",
        "-H",
        "idempotency-key: order-0123456789abcdef",
        "-H",
        "x-account-id: a",
    ]);
    let text = explained.expect(0, "").out;
    assert!(
        text.contains("detached_direct") && text.contains("executed detached as attempt 1"),
        "{text}"
    );
}
