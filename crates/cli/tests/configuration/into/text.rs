//! What `envoy-snippet --into` prints, and what it refuses. No Envoy runs here.
//!
//! `SHOP` has the listener `ingress`, the filters `cors`, `jwt_authn` and `router`, and three
//! routes that retry twice on 5xx. In the output, the user's listeners come before the execution
//! listeners. Splitting a route gives covered requests a copy of it without its unsafe retries.

use serde_json::Value;
use testkit::cli::{command, run};
use testkit::exit;
use testkit::manifests::edit;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::shipped::manager;

use super::{RULES, SHOP, insert, needing_guard, with_public_listener};

const ROUTER: &str = "          - name: envoy.filters.http.router";
const LAST_ROUTE: &str = "- match: { prefix: / }\n                route: *shop";

/// Returns the codes that `validate` finds in a file without errors.
fn codes(bootstrap: &str) -> Vec<String> {
    let scratch = Scratch::new();
    let report = run(&["--json", "validate", &scratch.put("envoy.yaml", bootstrap)])
        .expect(0, "")
        .json();
    let findings = report["files"][0]["findings"].as_array().unwrap().iter();
    let mut codes: Vec<String> = findings
        .map(|finding| finding["code"].as_str().unwrap().to_owned())
        .collect();
    codes.dedup();
    codes
}

fn line_of(text: &str, words: &str) -> usize {
    text.lines().position(|line| line.contains(words)).unwrap() + 1
}

/// The names of a listener's filters, each after its last dot. The helper filters whose names
/// begin with `idempotency_` are left out.
fn filter_names(bootstrap: &str, listener: usize) -> Vec<String> {
    let filters = manager(&mut parse_yaml(bootstrap), listener)["http_filters"].clone();
    let name = |filter: &Value| {
        filter["name"]
            .as_str()
            .unwrap()
            .rsplit('.')
            .next()
            .unwrap()
            .to_owned()
    };
    filters
        .as_array()
        .unwrap()
        .iter()
        .map(name)
        .filter(|name| !name.starts_with("idempotency_"))
        .collect()
}

/// Returns the shop with one more filter in front of its router.
fn with_filter(name: &str, kind: &str) -> String {
    let filter = format!(
        "{{ name: {name}, typed_config: {{ '@type': type.googleapis.com/envoy.extensions.filters.http.{kind} }} }}"
    );
    edit(SHOP, ROUTER, &format!("          - {filter}\n{ROUTER}"))
}

/// Gives the shop retries that the guard doesn't cover.
fn with_try_limit(shop: &str) -> String {
    edit(
        shop,
        "num_retries: 2",
        "num_retries: 2, per_try_timeout: 5s",
    )
}

#[test]
fn a_route_is_split_only_where_the_guard_is_not_certain_and_the_message_says_why() {
    let on_route = |more: &str| {
        edit(
            SHOP,
            LAST_ROUTE,
            &format!("{LAST_ROUTE}\n                {more}"),
        )
    };
    let hedge_header = "request_headers_to_add: [{ header: { key: x-envoy-hedge-on-per-try-timeout, value: 'true' } }]";
    let own_filters = "typed_extension_protocol_options: { envoy.extensions.upstreams.http.v3.HttpProtocolOptions: { http_filters: [{ name: envoy.filters.http.upstream_codec }] } }";
    let trusting = edit(RULES, "defaults:", "defaults:\n  trust_route_retries: true");

    // The rules, the shop, and the reason that the message gives.
    #[rustfmt::skip]
    let rows = [
        (RULES, with_try_limit(SHOP), "each try has a time limit"),
        (RULES, on_route(hedge_header), "the route hedges"),
        (RULES, edit(SHOP, "retry_on: 5xx", "retry_on: envoy-ratelimited"), "envoy-ratelimited, which"),
        (RULES, edit(SHOP, "{ cluster: shop }", "{ cluster: from-cds }"), "the file doesn't show how"),
        (RULES, edit(SHOP, "    load_assignment:", &format!("    {own_filters}\n    load_assignment:")), "the route's cluster has http_filters"),
        (RULES, format!("header_prefix: x-shop\n{SHOP}"), "the bootstrap has a header_prefix"),
        (&trusting, SHOP.to_owned(), "a rule has trust_route_retries"),
    ];
    for (rules, shop, reason) in rows {
        let shop = needing_guard(&shop);
        let line = line_of(&shop, "- match: { prefix: / }");

        let ended = insert(rules, &shop, &[]).expect(0, "");

        let parts = [
            "the route is split in two, so that its DELETE, PATCH, POST and PUT".to_owned(),
            format!("these retries, because {reason}"),
            format!("(compare line {line} of envoy.yaml)"),
        ];
        let has_all_parts = |told: &str| parts.iter().all(|part| told.contains(part));
        assert!(
            ended.err.lines().any(has_all_parts),
            "{parts:?}: {ended:#?}"
        );
    }
}

#[test]
fn a_split_route_names_the_paths_that_keep_their_time_limits() {
    insert(RULES, &with_try_limit(SHOP), &[]).expect(
        0,
        "with their time limits (per_try_timeout) if their path has a dot segment",
    );
}

#[test]
fn the_guard_goes_in_front_of_the_routers_own_filters_however_the_router_is_written() {
    let router_config = "\n            typed_config:\n              \"@type\": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router";
    let own_filters = "\n              upstream_http_filters: [{ name: own }, { name: envoy.filters.http.upstream_codec }]";
    let typed_struct = "\n            typed_config: { '@type': type.googleapis.com/xds.type.v3.TypedStruct, type_url: type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }";
    let guard = ["idempotency_bytes_sent", "idempotency_retry_guard"];

    // How the router is written, where its settings are, and the name of its own upstream filter.
    for (router, place, own) in [
        (String::new(), "/typed_config", None),
        (
            format!("{router_config}{own_filters}"),
            "/typed_config",
            Some("own"),
        ),
        (typed_struct.to_owned(), "/typed_config/value", None),
    ] {
        let mut protected = parse_yaml(
            &insert(
                RULES,
                &edit(&needing_guard(SHOP), router_config, &router),
                &[],
            )
            .expect(0, "")
            .out,
        );
        let expected: Vec<_> = guard
            .into_iter()
            .chain(own)
            .chain(["envoy.filters.http.upstream_codec"])
            .collect();

        for listener in [0, 1] {
            let router = manager(&mut protected, listener)["http_filters"]
                .as_array()
                .unwrap()
                .last()
                .unwrap();
            let filters = router.pointer(place).unwrap()["upstream_http_filters"]
                .as_array()
                .unwrap();
            let names: Vec<_> = filters
                .iter()
                .map(|filter| filter["name"].as_str().unwrap())
                .collect();
            assert_eq!(names, expected);
        }
    }
}

#[test]
fn into_keeps_every_source_line_except_those_listed_as_changed() {
    let ended = insert(RULES, SHOP, &[]).expect(0, "");

    let missing = fields_of_lost_lines(&ended.out);
    assert_eq!(
        missing,
        [
            "per_connection_buffer_limit_bytes",
            "stream_idle_timeout",
            "allow_headers"
        ]
    );

    // The buffer limit is raised to 2 MiB, and its line keeps the shop's comment.
    assert!(
        ended.out.contains("2097152  # As Envoy advises"),
        "{}",
        ended.out
    );
}

#[test]
fn each_change_is_listed_with_its_line_in_the_source() {
    let ended = insert(RULES, SHOP, &[]).expect(0, "");

    // A text on the shop's line that a change concerns, and what the list of changes says.
    #[rustfmt::skip]
    let rows = [
        ("32768", "per_connection_buffer_limit_bytes is raised to 2097152 from 32768"),
        ("10s", "stream_idle_timeout is raised to 130s from 10s"),
        ("local_reply_config", "local_reply_config has a new first mapper"),
        (ROUTER, "the router retries a request of an enforced rule only if"),
        ("- match: { prefix: / }", "a detached request keeps running if its client disconnects. Its time limit is the rule's execute_timeout (2m), which replaces the route's timeout (15s)"),
        ("allow_headers", "CORS also allows the header idempotency-key"),
        ("login:", "the provider login has payload_in_metadata: jwt"),
    ];
    for (place, says) in rows {
        let start = format!("in the result: {says}");
        let end = format!("(compare line {} of envoy.yaml)", line_of(SHOP, place));

        let is_said = |line: &str| line.starts_with(&start) && line.ends_with(&end);
        assert!(ended.err.lines().any(is_said), "{start}\n{}", ended.err);
    }
}

#[test]
fn the_shop_needs_no_split_route_and_no_path_normalization() {
    let ended = insert(RULES, SHOP, &[]).expect(0, "");

    assert!(!ended.err.contains("split"), "{}", ended.err);
    assert!(!ended.out.contains("normalize_path"));
}

#[test]
fn the_embedded_store_gets_a_warning() {
    let ended = insert(RULES, SHOP, &[]).expect(0, "");

    assert!(
        ended
            .err
            .contains("the embedded store forgets its records at a restart"),
        "{}",
        ended.err
    );
}

#[test]
fn the_filter_comes_behind_authentication_and_the_result_is_valid() {
    let ended = insert(RULES, SHOP, &[]).expect(0, "");

    assert_eq!(
        filter_names(&ended.out, 0),
        ["cors", "jwt_authn", "idempotency", "router"]
    );
    assert_eq!(codes(&ended.out), ["idle-connections"]);
}

#[test]
fn a_file_that_has_the_filter_is_refused() {
    let ended = insert(RULES, SHOP, &[]).expect(0, "");

    insert(RULES, &ended.out, &[]).expect(exit::REFUSED, "has the idempotency filter already");
}

/// Returns the field's name of each line of the shop that the output lacks.
fn fields_of_lost_lines(output: &str) -> Vec<&'static str> {
    // Each of the shop's lines must come after the one that was found last.
    let mut rest = output.lines();
    let mut missing: Vec<&str> = Vec::new();
    for own in SHOP.lines() {
        let mut after = rest.clone();
        if after.any(|line| line == own) {
            rest = after;
        } else {
            missing.push(own.trim().split(':').next().unwrap());
        }
    }

    missing
}

#[test]
fn json_gives_json_and_every_spelling_gives_the_same_tree() {
    let redis = ["--redis", "127.0.0.1:6379"];
    let (shop, expected) = (
        parse_yaml(SHOP),
        parse_yaml(&insert(RULES, SHOP, &redis).expect(0, "").out),
    );

    for json in [shop.to_string(), format!("{shop:#}\n")] {
        assert_eq!(
            serde_json::from_str::<Value>(&insert(RULES, &json, &redis).expect(0, "").out).unwrap(),
            expected
        );
    }

    // YAML with a byte order mark and CR LF, with an empty second document, and in flow style.
    for yaml in [
        format!("\u{feff}{}", SHOP.replace('\n', "\r\n")),
        format!("---\n{SHOP}---\n# The end.\n"),
        format!("# Flow.\n{shop:#}"),
    ] {
        let out = insert(RULES, &yaml, &redis).expect(0, "").out;
        assert_eq!(parse_yaml(&out), expected);
    }
}

#[test]
fn fields_in_camel_case_are_understood() {
    let redis = ["--redis", "127.0.0.1:6379"];
    let camel = [
        "static_resources",
        "filter_chains",
        "typed_config",
        "route_config",
        "http_filters",
        "virtual_hosts",
    ]
    .iter()
    .fold(SHOP.to_owned(), |text, name| {
        text.replace(name, &idempotency::config::camel_case(name))
    });
    assert_eq!(
        codes(&insert(RULES, &camel, &redis).expect(0, "").out),
        ["idle-connections"]
    );
}

#[test]
fn a_number_keeps_its_spelling() {
    let shop = parse_yaml(SHOP);
    let with_fraction = edit(
        &shop.to_string(),
        "\"num_retries\":2",
        "\"num_retries\":2.0",
    );
    assert!(
        insert(RULES, &with_fraction, &[])
            .expect(0, "")
            .out
            .contains("\"num_retries\": 2.0")
    );
}

#[test]
fn with_the_json_flag_the_changes_and_the_file_are_members_of_a_report() {
    let told = insert(RULES, SHOP, &["--json"]).expect(0, "").json();

    // The second change raises the shop's buffer limit of 32768 bytes.
    assert_eq!(told["changes"][1]["line"], line_of(SHOP, "32768"));
    assert!(
        told["yaml"]
            .as_str()
            .unwrap()
            .contains("\n# A shop's own Envoy")
    );
}

#[test]
fn several_listeners_need_a_choice_and_each_gets_its_own_routes() {
    let both = with_public_listener(10001);

    insert(RULES, &both, &[]).expect(
        exit::USAGE,
        "choose with --listener, among ingress (line 4), public (line",
    );
    insert(RULES, &both, &["--listener", "other"])
        .expect(exit::USAGE, "the listeners for HTTP are ingress");

    // Choose `public` by its port. `ingress` stays as it is.
    let one = insert(RULES, &both, &["--listener", "10001"])
        .expect(0, "")
        .out;
    assert_eq!(
        manager(&mut parse_yaml(&one), 0),
        manager(&mut parse_yaml(&both), 0)
    );
    assert!(filter_names(&one, 1).contains(&"idempotency".to_owned()));

    assert_listeners_share_an_execution_listener(&both);
}

/// `both` is the shop with the listeners `ingress` and `public`.
fn assert_listeners_share_an_execution_listener(both: &str) {
    // Listeners share an execution listener unless the routes that it needs differ, here by a
    // header.
    let alike = both.replace(
        "              - { match: { prefix: /payments }, direct_response: { status: 403 } }\n",
        "",
    );
    let apart = edit(both, "value: one", "value: two");
    for (text, execution_listeners) in [(both, 1), (alike.as_str(), 1), (apart.as_str(), 2)] {
        let out = insert(
            RULES,
            text,
            &["--listener", "ingress", "--listener", "public"],
        )
        .expect(0, "")
        .out;
        assert_eq!(
            out.matches("internal_listener: {}").count(),
            execution_listeners
        );
        assert!(!codes(&out).contains(&"execute-routes".to_owned()));
    }
}

#[test]
fn a_rate_limit_stays_in_front_and_the_transcoder_moves_to_the_execution_listener() {
    assert_a_rate_limit_stays_in_front_of_a_detached_rule();
    assert_the_transcoder_moves_to_the_execution_listener();
}

/// Behind the filter, a rate limit would get a second counter in the execution listener.
fn assert_a_rate_limit_stays_in_front_of_a_detached_rule() {
    let limited = with_filter("limit", "local_ratelimit.v3.LocalRateLimit");

    // `[2..]` skips `cors` and `jwt_authn`.
    assert_eq!(
        filter_names(&insert(RULES, &limited, &[]).expect(0, "").out, 0)[2..],
        ["limit", "idempotency", "router"]
    );
}

const INLINE_BY_USER: &str =
    "store: { shared_data: {} }\nrules: [{ name: all, scope: [{ header: x-user }] }]";

#[test]
fn an_inline_rule_is_warned_of_unknown_outcomes_and_of_a_scope_that_no_filter_sets() {
    let limited = with_filter("limit", "local_ratelimit.v3.LocalRateLimit");
    let ended = insert(INLINE_BY_USER, &limited, &[]).expect(0, "its retry gets 424");
    assert!(!ended.err.contains("on_abandoned"), "{}", ended.err);
    let taking_over = INLINE_BY_USER.replace("name: all", "name: all, on_abandoned: takeover");
    insert(&taking_over, &limited, &[]).expect(0, "set on_abandoned: retain");

    // `jwt_authn` sets `x-user`, but nothing sets `x-own`.
    insert(&INLINE_BY_USER.replace("x-user", "x-own"), SHOP, &[]).expect(0, "no filter sets x-own");
    assert!(!ended.err.contains("no filter sets"), "{}", ended.err);
}

#[test]
fn under_an_inline_rule_a_rate_limit_comes_behind_the_filter() {
    let limited = with_filter("limit", "local_ratelimit.v3.LocalRateLimit");
    let ended = insert(INLINE_BY_USER, &limited, &[]).expect(0, "");

    // `[2..]` skips `cors` and `jwt_authn`.
    assert_eq!(
        filter_names(&ended.out, 0)[2..],
        ["idempotency", "limit", "router"]
    );
    assert!(!ended.out.contains("internal_listener"));
}

fn assert_the_transcoder_moves_to_the_execution_listener() {
    let transcoding = with_filter("json", "grpc_json_transcoder.v3.GrpcJsonTranscoder");
    let ended = insert(RULES, &with_try_limit(&transcoding), &[]).expect(0, "");
    assert_eq!(
        filter_names(&ended.out, 1),
        ["execution_report", "json", "router"]
    );

    // The transcoder changes the path, so each of the three routes can get the call, and a warning.
    assert_eq!(
        ended.err.matches("includes requests that no rule").count(),
        3,
        "{}",
        ended.err
    );
}

#[test]
fn what_would_lose_its_meaning_runs_inline_or_is_refused_with_its_line_and_a_remedy() {
    let route = |more: &str| {
        edit(
            SHOP,
            LAST_ROUTE,
            &format!("{LAST_ROUTE}\n                {more}"),
        )
    };
    let cluster = |more: &str| {
        edit(
            SHOP,
            "    load_assignment:",
            &format!("    {more}\n    load_assignment:"),
        )
    };
    let claim = "request_headers_to_add: [{ header: { key: x-user, value: '%DYNAMIC_METADATA(envoy.filters.http.jwt_authn:jwt:sub)%' } }]";
    let retries = "typed_extension_protocol_options: { envoy.extensions.upstreams.http.v3.HttpProtocolOptions: { retry_policy: { retry_on: reset, per_try_timeout: 1s } } }";
    let upgrade = "upgrade_configs: [{ upgrade_type: websocket, filters: [{ name: envoy.filters.http.router }] }]";

    for (text, remedy) in [
        (route(claim), "claim_to_headers"),
        (cluster("type: ORIGINAL_DST"), "ORIGINAL_DST"),
    ] {
        insert(RULES, &text, &[])
            .expect(0, "this route runs inline because of")
            .expect(0, remedy);
    }

    // These are refused: the shop, a text on the line that the error names, and the remedy.
    #[rustfmt::skip]
    let rows = [
        (cluster(retries), "retry_on: reset", "allow only retry_on"),
        (edit(SHOP, "stream_idle_timeout: 10s", upgrade), "websocket", "remove filters"),
        (edit(SHOP, "issuer: issuer", "payload_in_metadata: own"), "payload_in_metadata", "Set metadata_key: own"),
        (edit(SHOP, "providers:", "providers:\n                other: { issuer: other }"), "other:", "jwt_claim: iss"),
        (edit(SHOP, "  - name: shop\n    load", "  - name: idempotency-execute\n    load"), "idempotency-execute", "rename yours"),
    ];
    for (text, place, remedy) in rows {
        insert(RULES, &text, &[])
            .expect(
                exit::REFUSED,
                &format!("envoy.yaml: line {}: ", line_of(&text, place)),
            )
            .expect(exit::REFUSED, remedy);
    }
}

#[test]
fn a_file_without_a_listener_is_refused() {
    insert(RULES, "dynamic_resources: { lds_config: { ads: {} } }", &[])
        .expect(exit::REFUSED, "no listener for HTTP");
    insert(RULES, "", &[]).expect(exit::USAGE, "the file is empty");
    insert(RULES, "static_resources: [", &[]).expect(exit::USAGE, "neither JSON nor YAML");
}

#[test]
fn rules_whose_store_only_run_knows_are_refused() {
    let of_run = "run: { upstream: '127.0.0.1:1', redis: '127.0.0.1:2' }\nrules: [{ name: all, scope: shared }]";
    insert(of_run, SHOP, &[]).expect(exit::USAGE, "give Envoy --redis");
}

/// As after `>> envoy.yaml`, the command's standard output is its source. It must write nothing.
#[test]
fn redirecting_the_output_into_the_source_file_is_refused() {
    let scratch = Scratch::new();
    let (rules, source) = (
        scratch.put("idempotency.yaml", RULES),
        scratch.put("envoy.yaml", SHOP),
    );
    let appending = std::fs::OpenOptions::new()
        .append(true)
        .open(&source)
        .unwrap();

    let ended = command(&["envoy-snippet", &rules, "--into", &source])
        .stdout(appending)
        .output()
        .unwrap();

    assert_eq!(
        (
            ended.status.code(),
            std::fs::read_to_string(source).unwrap().as_str()
        ),
        (Some(exit::USAGE), SHOP)
    );
}
