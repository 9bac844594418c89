//! `validate` knows the body reader in every kind of file, and finds what would keep it from
//! handing over a body.
//!
//! The reader is a second instance of the module, configured by `READER`. It stands in front of a
//! filter with `body_from: reader`, such as `FILTER`, where Envoy's
//! `allow_on_headers_stop_iteration` can't be set.

use testkit::manifests::{FILTER, READER, buffer, edit, plugin, policy, resource};

use crate::harness::Cases;
use crate::read;

/// The finding for a filter in front whose effect on the request the file doesn't show.
const UNSEEN: &str = "warning/request-changed may change";
/// These five are the findings for a filter that stands between the reader and our filter.
const CHANGES: &str = "error/reader-between changes the body";
const HOLDS: &str = "error/reader-between holds";
const DELAYS: &str = "error/reader-between delays the body";
const MAY_CHANGE: &str = "warning/reader-between change its body";
const MAY_HOLD: &str = "warning/reader-between may hold";
const HTTP: &str = "type.googleapis.com/envoy.extensions.filters.http";

/// An entry of `http_filters` on one line.
fn entry(name: &str, kind: &str, settings: &str) -> String {
    format!("{{ name: {name}, typed_config: {{ \"@type\": {HTTP}.{kind}, {settings} }} }}")
}

fn wasm(name: &str, configuration: &str) -> String {
    let configuration = format!(
        "{{ \"@type\": type.googleapis.com/google.protobuf.Struct, value: {configuration} }}"
    );
    entry(
        name,
        "wasm.v3.Wasm",
        &format!("config: {{ failure_policy: FAIL_RELOAD, configuration: {configuration} }}"),
    )
}

/// `envoy/embedded.yaml` with inline rules, `body_from: reader`, and these entries in front of the
/// filter.
fn envoy(entries: &[&str]) -> String {
    let entries: String = entries
        .iter()
        .map(|entry| format!("- {entry}\n          "))
        .collect();
    let text = edit(
        &read("envoy/embedded.yaml"),
        "- name: idempotency\n",
        &format!("{entries}- name: idempotency\n"),
    );
    let text = without_detached_rules(&text);
    let text = edit(&text, "allow_on_headers_stop_iteration: true", "");
    edit(&text, "\"store\":", "\"body_from\": \"reader\", \"store\":")
}

/// Makes all rules inline. Under a detached rule, each unknown filter would get a further warning.
fn without_detached_rules(text: &str) -> String {
    let inline = edit(
        text,
        r#""execution": "detached""#,
        r#""execution": "inline""#,
    );
    let is_for_detached =
        |line: &&str| line.contains("\"execute_") || line.contains("\"respond_timeout");

    inline
        .split_inclusive('\n')
        .filter(|line| !is_for_detached(line))
        .collect()
}

/// Adds this setting to the route of a file from `envoy`.
fn on_route(text: &str, more: &str) -> String {
    const ROUTE: &str = "- match: { prefix: \"/\" }";
    edit(text, ROUTE, &format!("{ROUTE}\n                {more}"))
}

#[test]
fn a_chain_needs_the_reader_in_front_of_the_filter() {
    const ROUTER: &str = "- name: envoy.filters.http.router";
    let (reader, mut cases) = (wasm("reader", READER), Cases::default());
    let right = envoy(&[&reader]);

    cases.add(&right, &[]);
    cases.add(envoy(&[]), &["error/reader-missing body_from"]);
    cases.add(
        envoy(&["{ name: later, config_discovery: {} }"]),
        &[UNSEEN, "warning/reader-missing discovers the filter later"],
    );
    cases.add(
        format!("http_filters: [{}]", wasm("f", FILTER)),
        &["warning/reader-missing only a part"],
    );
    cases.add(
        edit(
            &envoy(&[]),
            ROUTER,
            &format!("- {reader}\n          {ROUTER}"),
        ),
        &["error/reader-order name: reader"],
    );
    cases.check();
}

#[test]
fn a_mistake_in_the_settings_of_the_reader_or_the_filter_is_found() {
    let right = envoy(&[&wasm("reader", READER)]);
    let mut cases = Cases::default();

    cases.add(
        edit(&right, "\"body_from\": \"reader\",", ""),
        &[
            "error/stop-iteration body reader",
            "warning/reader-unused name: reader",
        ],
    );
    cases.add(
        edit(&right, "\"lock_ttl\"", "\"lock_tll\""),
        &["error/config lock_tll"],
    );
    cases.add(
        edit(&right, "FAIL_RELOAD", "FAIL_OPEN"),
        &["error/fail-open reader's VM"],
    );
    cases.add(
        edit(&right, "bytes: 2097152", "bytes: 65536"),
        &["error/buffer-limit 65536"],
    );
    cases.add(
        edit(&right, READER, "{ role: body_reader, x: 1 }"),
        &["error/config role", "error/reader-missing"],
    );
    cases.check();
}

/// The reader is a Wasm filter, but is known not to change the route of a request.
#[test]
fn a_route_may_choose_its_rule_behind_the_reader() {
    let right = envoy(&[&wasm("reader", READER)]);
    let mut cases = Cases::default();

    cases.add(
        on_route(
            &right,
            "metadata: { filter_metadata: { idempotency: { rule: payments } } }",
        ),
        &[],
    );
    cases.check();
}

#[test]
fn the_reader_must_run_for_each_request_that_the_filter_covers() {
    let (reader, mut cases) = (wasm("reader", READER), Cases::default());
    let right = envoy(&[&reader]);

    // A route may disable the reader only together with the filter.
    let off = "typed_per_filter_config: { reader: { disabled: true } }";
    cases.add(
        on_route(&right, off),
        &["error/reader-selection typed_per_filter_config"],
    );
    cases.add(
        on_route(
            &right,
            &edit(off, "{ reader", "{ idempotency: { disabled: true }, reader"),
        ),
        &[],
    );

    // A reader that is disabled by default needs the route to enable it.
    let disabled = edit(&right, "{ name: reader,", "{ name: reader, disabled: true,");
    cases.add(&disabled, &["error/reader-selection disabled: true"]);
    cases.add(
        on_route(
            &disabled,
            "typed_per_filter_config: { reader: { config: {} } }",
        ),
        &[],
    );
    cases.check();
}

#[test]
fn a_matcher_may_skip_the_reader_only_for_a_method_that_no_rule_covers() {
    let reader = wasm("reader", READER);
    let mut cases = Cases::default();

    // A file in which a matcher skips the reader for this method.
    let skipping = |method: &str| {
        let input = "{ typed_config: { \"@type\": x.HttpRequestHeaderMatchInput, header_name: \":method\" } }";
        let skip = "{ action: { typed_config: { \"@type\": x.SkipFilter } } }";
        let matcher = format!(
            "{{ matcher_tree: {{ input: {input}, exact_match_map: {{ map: {{ {method}: {skip} }} }} }} }}"
        );
        envoy(&[&entry(
            "m",
            "ExtensionWithMatcher",
            &format!("xds_matcher: {matcher}, extension_config: {reader}"),
        )])
    };
    cases.add(skipping("GET"), &[]);
    cases.add(
        skipping("PATCH"),
        &["error/reader-selection matcher may skip"],
    );
    let custom = edit(&skipping("GET"), "exact_match_map", "custom_match");
    cases.add(custom, &["warning/reader-selection too complex"]);
    cases.check();
}

#[test]
fn a_filter_between_the_two_is_judged_by_its_kind() {
    let (reader, mut cases) = (wasm("reader", READER), Cases::default());

    // Each row has a filter, its settings, and the findings if it stands between the two. In front
    // of the reader, it has none.
    #[rustfmt::skip]
    let rows = [
        ("decompressor.v3.Decompressor", "", &[CHANGES][..]),
        ("decompressor.v3.Decompressor", "request_direction_config: { common_config: { enabled: { default_value: false } } }", &[]),
        ("compressor.v3.Compressor", "request_direction_config: {}", &[CHANGES]),
        ("compressor.v3.Compressor", "", &[]),
        ("buffer.v3.Buffer", "", &[HOLDS]),
        ("jwt_authn.v3.JwtAuthentication", "providers: { a: { remote_jwks: {} } }", &[MAY_HOLD]),
        ("jwt_authn.v3.JwtAuthentication", "providers: { a: { local_jwks: {} } }", &[]),
        ("bandwidth_limit.v3.BandwidthLimit", "enable_mode: REQUEST_AND_RESPONSE", &[DELAYS]),
        ("bandwidth_limit.v3.BandwidthLimit", "enable_mode: RESPONSE", &[MAY_CHANGE]),
        ("lua.v3.Lua", "", &[MAY_CHANGE]),
        ("rbac.v3.RBAC", "", &[]),
        ("cors.v3.Cors", "", &[]),
    ];

    for (kind, settings, findings) in rows {
        let other = entry("other", kind, settings);
        cases.add(envoy(&[&reader, &other]), findings);
        cases.add(envoy(&[&other, &reader]), &[]);
    }
    cases.check();
}

#[test]
fn a_filter_that_may_change_a_request_is_reported_on_either_side_of_the_reader() {
    let reader = wasm("reader", READER);
    let mut cases = Cases::default();

    // Each row has a filter, its settings, and the findings if it stands between the two.
    #[rustfmt::skip]
    let rows = [
        ("ext_authz.v3.ExtAuthz", "", [HOLDS, UNSEEN]),
        ("ext_proc.v3.ExternalProcessor", "processing_mode: { request_body_mode: STREAMED }", [DELAYS, UNSEEN]),
        ("ext_proc.v3.ExternalProcessor", "", [UNSEEN, MAY_CHANGE]),
        ("wasm.v3.Wasm", "config: { name: waf }", [UNSEEN, MAY_CHANGE]),
        ("of_tomorrow.v3.Config", "", [UNSEEN, MAY_CHANGE]),
    ];
    for (kind, settings, findings) in rows {
        let other = entry("other", kind, settings);
        cases.add(envoy(&[&reader, &other]), &findings);
        cases.add(envoy(&[&other, &reader]), &[UNSEEN]);
    }
    cases.check();
}

#[test]
fn a_grpc_transcoder_is_an_error_only_between_the_two() {
    let reader = wasm("reader", READER);
    let mut cases = Cases::default();

    let transcoder = entry("other", "grpc_json_transcoder.v3.GrpcJsonTranscoder", "");
    let refuses = "warning/grpc-transcoder refuses";
    let misses = "warning/grpc-transcoder protects nothing";
    cases.add(envoy(&[&reader, &transcoder]), &[CHANGES, refuses, misses]);
    cases.add(envoy(&[&transcoder, &reader]), &[refuses, misses]);
    cases.check();
}

#[test]
fn a_filter_without_a_type_is_known_by_its_name() {
    let reader = wasm("reader", READER);
    let mut cases = Cases::default();

    cases.add(
        envoy(&[&reader, "{ name: envoy.filters.http.buffer }"]),
        &[HOLDS],
    );
    cases.add(
        envoy(&[
            &reader,
            "{ name: envoy.filters.http.buffer, disabled: true }",
        ]),
        &[],
    );
    cases.check();
}

/// The two kinds of resource with which Istio loads a Wasm module.
const ISTIO_KINDS: [&str; 2] = ["WasmPlugin", "TrafficExtension"];
/// The settings of a plugin with priority 1 on the pods `app: pay`.
const PAY: &str = "priority: 1\nselector: { matchLabels: { app: pay } }";

/// Two resources of this kind in the namespace `shop`: first the reader, and then the filter.
fn pair(kind: &str, reader_settings: &str, filter_settings: &str) -> String {
    plugin(kind, "r", reader_settings, READER) + &plugin(kind, "f", filter_settings, FILTER)
}

#[test]
fn istios_plugins_are_ordered_by_phase_and_priority_and_must_select_the_same() {
    let mut cases = Cases::default();
    for kind in ISTIO_KINDS {
        // Each row has the reader's settings, the filter's, and the findings. Istio orders by
        // phase, and then puts the higher priority first.
        #[rustfmt::skip]
        let rows = [
            ("priority: 2", "priority: 1", &[][..]),
            ("priority: -1", "", &[]),
            ("priority: '2'", "priority: '1'", &[]),
            ("phase: STATS", "priority: 9", &[]),
            ("phase: AUTHN", "phase: STATS", &[]),
            ("", "", &["error/reader-order nothing sets"]),
            ("priority: 3", "priority: 3", &["error/reader-order nothing sets"]),
            ("priority: 1", "priority: 2", &["error/reader-order priority: 1"]),
            ("priority: 9", "phase: STATS", &["error/reader-order behind"]),
            (PAY, "selector: { matchLabels: { app: pay, v: b } }", &[]),
            (PAY, "selector: { matchLabels: { app: shop } }", &["error/reader-selection app: pay"]),
            (PAY, "", &["error/reader-selection selector"]),
            ("priority: 1", "targetRefs: [{ kind: Service, name: pay }]", &["error/reader-selection targetRefs"]),
            ("priority: 1\nmatch: [{ mode: SERVER }]", "", &["error/reader-selection mode: SERVER"]),
            ("priority: 1\nmatch: [{ ports: [{ number: 80 }] }]", "match: [{ ports: [{ number: 81 }] }]", &["error/reader-selection 80"]),
            ("priority: 1", "match: [{ mode: SERVER }]", &[]),
        ];

        for (reader_settings, filter_settings, findings) in rows {
            cases.add(pair(kind, reader_settings, filter_settings), findings);
        }
    }

    cases.check();
}

#[test]
fn istios_reader_must_reach_the_filters_namespace_and_not_fail_open() {
    let mut cases = Cases::default();

    for kind in ISTIO_KINDS {
        // `edit` changes only the first resource, which is the reader. A plugin in `istio-system`
        // applies to all namespaces.
        let right = pair(kind, "priority: 5", "priority: 1");
        cases.add(
            edit(&right, "namespace: shop", "namespace: other"),
            &["error/reader-selection namespace: other"],
        );
        cases.add(
            edit(&right, "namespace: shop", "namespace: istio-system"),
            &[],
        );
        cases.add(
            edit(&right, "FAIL_RELOAD", "FAIL_OPEN"),
            &["error/fail-open FAIL_OPEN"],
        );
    }
    cases.check();
}

#[test]
fn another_plugin_of_istio_matters_only_between_the_two_and_on_the_same_pods() {
    let mut cases = Cases::default();

    for kind in ISTIO_KINDS {
        // A plugin with priority 3 runs between these two, and one with 6 before both.
        let right = pair(kind, "priority: 5", "priority: 1");
        cases.add(
            right.clone() + &plugin(kind, "waf", "priority: 3", "{}"),
            &["warning/reader-between priority: 3"],
        );

        // Here both select `app: pay`. Each row has what the other plugin selects, and the
        // findings.
        let on_pay = pair(kind, &edit(PAY, "1", "5"), PAY);
        #[rustfmt::skip]
        let rows = [
            ("selector: { matchLabels: { tier: web } }", &["warning/reader-between priority: 3"][..]),
            ("targetRefs: [{ kind: Gateway, name: g }]", &["warning/reader-between priority: 3"]),
            ("selector: { matchLabels: { app: shop } }", &[]),
        ];
        for (selects, findings) in rows {
            cases.add(
                on_pay.clone() + &plugin(kind, "waf", &format!("priority: 3\n{selects}"), "{}"),
                findings,
            );
        }
        cases.add(right + &plugin(kind, "waf", "priority: 6", "{}"), &[]);
    }
    cases.check();
}

#[test]
fn half_a_pair_is_only_a_warning_because_another_file_may_have_the_rest() {
    let mut cases = Cases::default();

    for kind in ISTIO_KINDS {
        cases.add(
            plugin(kind, "f", "", FILTER),
            &["warning/reader-missing another file"],
        );
        cases.add(
            plugin(kind, "r", "", READER),
            &["warning/reader-unused another file"],
        );
        cases.add(
            pair(kind, PAY, "selector: { matchLabels: { app: pay } }")
                + &plugin(kind, "g", "selector: { matchLabels: { app: b } }", FILTER),
            &["warning/reader-missing another file"],
        );
    }
    cases.check();
}

#[test]
fn the_patches_of_an_envoy_filter_are_applied_in_their_order() {
    // A patch that inserts `value` before or after the filter named `beside`.
    let patch = |operation: &str, beside: &str, value: &str| {
        let listener =
            format!("{{ filterChain: {{ filter: {{ subFilter: {{ name: {beside} }} }} }} }}");
        format!(
            "- {{ applyTo: HTTP_FILTER, match: {{ context: GATEWAY, listener: {listener} }}, patch: {{ operation: INSERT_{operation}, value: {value} }} }}\n"
        )
    };
    let envoy_filter = |name: &str, patches: &[&str]| {
        resource(
            "EnvoyFilter",
            name,
            &format!("configPatches:\n{}", patches.concat()),
        )
    };

    let (reader, mut cases) = (wasm("reader", READER), Cases::default());
    let (readers, own) = (
        patch("BEFORE", "router", &reader),
        patch("BEFORE", "router", &wasm("f", FILTER)),
    );
    let buffer = patch("BEFORE", "router", "{ name: envoy.filters.http.buffer }");

    // Each row has the patches in their order, and the findings. `readers` inserts the reader, and
    // `own` our filter, whose name is `f`.
    #[rustfmt::skip]
    let rows = [
        (&[&*readers, &own][..], &[][..]),
        (&[&own, &readers], &["error/reader-order behind"]),
        (&[&own, &patch("BEFORE", "f", &reader)], &[]),
        (&[&own, &patch("AFTER", "f", &reader)], &["error/reader-order behind"]),
        (&[&patch("BEFORE", "f", &reader), &own], &["error/reader-selection later patch"]),
        (&[&readers, &buffer, &own], &["error/reader-between buffer"]),
        (&[&patch("BEFORE", "cors", &reader), &own], &["warning/reader-order can't tell"]),
        (&[&edit(&readers, "GATEWAY", "SIDECAR_INBOUND"), &own], &["error/reader-selection context"]),
    ];
    for (patches, findings) in rows {
        cases.add(envoy_filter("e", patches), findings);
    }

    cases.add(
        envoy_filter("a", &[&readers]) + &envoy_filter("b", &[&own]),
        &["error/reader-order nothing sets"],
    );
    cases.check();
}

/// `policy` names its plugins `w0`, `w1` and so on. `buffer()` raises the buffer and the HTTP/2
/// window to `2Mi`.
#[test]
fn a_policy_of_envoy_gateway_has_both_in_its_list() {
    let mut cases = Cases::default();
    let right = policy("p", &[READER, FILTER]) + &buffer();
    cases.add(&right, &[]);
    cases.add(
        policy("p", &[FILTER, READER]) + &buffer(),
        &["error/reader-order name: w1"],
    );
    cases.add(
        policy("p", &[FILTER]) + &buffer(),
        &["error/reader-missing"],
    );
    cases.check();
}

#[test]
fn a_policy_whose_filter_reads_no_body_needs_no_reader() {
    let mut cases = Cases::default();

    let head_only = edit(
        FILTER,
        "name: p,",
        "name: p, fingerprint: { body: false, headers: [content-digest] },",
    );
    cases.add(policy("p", &[&head_only]) + &buffer(), &[]);
    cases.check();
}

#[test]
fn a_policy_needs_the_reader_and_the_filter_side_by_side() {
    let mut cases = Cases::default();

    cases.add(
        policy("p", &[READER]),
        &["error/no-filter", "warning/reader-unused"],
    );
    cases.add(
        policy("p", &[READER, "{}", FILTER]) + &buffer(),
        &["warning/reader-between name: w1"],
    );
    cases.add(
        policy("p", &[READER]) + &policy("q", &[FILTER]) + &buffer(),
        &[
            "error/reader-selection another",
            "warning/policy-conflict which is older",
        ],
    );
    cases.check();
}

#[test]
fn a_policy_with_a_reader_must_fail_closed_and_have_large_buffers() {
    let right = policy("p", &[READER, FILTER]) + &buffer();
    let mut cases = Cases::default();

    cases.add(
        edit(&right, "http2: { initialStreamWindowSize: 2Mi }", ""),
        &["warning/buffer-limit HTTP/2 stream"],
    );
    cases.add(
        edit(&right, "failOpen: false", "failOpen: true"),
        &["error/fail-open name: w0"],
    );
    cases.add(edit(&right, "2Mi", "64Ki"), &["error/buffer-limit 64Ki"]);
    cases.add(
        policy("p", &[READER, FILTER]),
        &["warning/buffer-limit ClientTrafficPolicy"],
    );
    cases.check();
}
