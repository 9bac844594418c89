//! `explain` says what the filter would do with a request.
//!
//! Its report has the `verdict`, the rule that has `covered` the request, the `claim` with the
//! store key and the fingerprint, and the `answers` for each state of the record. The method is
//! POST unless a test says otherwise. The exit code is 1 if the filter would refuse the request.

use serde_json::{Value, json};
use testkit::cli::run;
use testkit::exit;
use testkit::scratch::Scratch;

/// Its last rule, `rest`, covers all other paths, such as `/x`. It takes bodies of up to 4 bytes.
const PLUGIN: &str = r#"{
    "store": {"redis": {"cluster": "redis-link", "key_prefix": "pay:"}},
    "rules": [
        {"name": "orders", "match": {"path": {"prefix": "/orders"}, "hosts": ["*.example.com"]}, "scope": "shared"},
        {"name": "dark", "match": {"path": {"exact": "/dark"}}, "scope": "shared", "mode": "shadow"},
        {"name": "off", "match": {"path": {"exact": "/off"}}, "scope": "shared", "mode": "off"},
        {"name": "waits", "match": {"path": {"exact": "/waits"}}, "in_flight": "wait", "on_abandoned": "retain",
         "scope": [{"jwt_claim": "sub", "metadata_key": "payload"}, {"peer_certificate": "uri_san"}]},
        {"name": "passes", "match": {"path": {"exact": "/passes"}}, "scope": "shared", "grpc": "pass"},
        {"name": "rest", "scope": [{"header": "x-account-id"}], "max_request_body_bytes": 4, "missing_key": "pass", "on_abandoned": "takeover"}
    ]}"#;

// The positions of three rules, in `PLUGIN` and in the report's list `rules`.
const ORDERS: usize = 0;
const DARK: usize = 1;
const REST: usize = 5;

/// Explains a request under `PLUGIN`, and expects the exit code `code`.
fn explain(code: i32, arguments: &[&str]) -> Value {
    let scratch = Scratch::new();
    let file = scratch.put("plugin.json", PLUGIN);
    run(&[&["--json", "explain", &file], arguments].concat())
        .expect(code, "")
        .json()
}

/// The arguments that give a request an idempotency key.
const KEY: [&str; 2] = ["-H", "Idempotency-Key: k1"];

/// Explains a request that also has [`KEY`] under `PLUGIN`, and expects the exit code 0.
fn explain_with_key(arguments: &[&str]) -> Value {
    explain(0, &[arguments, &KEY].concat())
}

#[test]
fn explain_names_the_covering_rule_and_why_the_others_do_not_match() {
    let told = explain_with_key(&["--path", "/x?q=1", "-H", "x-account-id: a"]);

    assert_eq!(told["covered"]["rule"], "rest");

    let why_not_orders = told["rules"][ORDERS]["why_not"].as_str().unwrap();
    assert!(
        why_not_orders.contains("host localhost is not one of *.example.com"),
        "{why_not_orders}"
    );
    assert!(why_not_orders.contains("does not match prefix /orders"));

    let why_not_dark = told["rules"][DARK]["why_not"].as_str().unwrap();
    assert!(why_not_dark.contains("exact /dark"));
    assert_eq!(told["rules"][REST]["why_not"], Value::Null);
}

#[test]
fn a_marked_request_runs_without_a_record_and_gets_424_for_another_credential() {
    let scratch = Scratch::new();
    let file = scratch.put(
        "plugin.json",
        r#"{"store": {"shared_data": {}}, "rules": [{"name": "all", "scope": [{"authorization": true}]}]}"#,
    );
    let answers = |key: &str| {
        let headers = [
            "-H",
            "authorization: Bearer 1",
            "-H",
            &format!("Idempotency-Key: {key}"),
        ];
        let told = run(&[
            &["--json", "explain", &file, "--path", "/pay"],
            &headers[..],
        ]
        .concat())
        .expect(0, "")
        .json();
        told["answers"].as_array().unwrap().clone()
    };

    let (mut marked, unmarked) = (answers(&testkit::unique_key()), answers("order-42"));
    let extra = marked
        .iter()
        .position(|case| case["record"] == "paid with another credential");
    let extra = marked.remove(extra.unwrap());

    assert!(
        extra["answer"].as_str().unwrap().starts_with("424"),
        "{extra}"
    );
    assert_eq!((marked.len(), &marked[0]), (unmarked.len(), &unmarked[0]));
}

#[test]
fn a_second_matching_rule_is_shown_with_the_rule_that_precedes_it() {
    let told = explain_with_key(&["--path", "/orders/1", "--authority", "API.example.com:8443"]);

    assert_eq!(told["covered"]["rule"], "orders");
    assert_eq!(
        told["rules"][REST]["why_not"],
        "it matches, but orders comes first"
    );
}

#[test]
fn a_rule_that_is_off_covers_nothing() {
    let told = explain(0, &["--path", "/off"]);

    assert_eq!(
        (&told["covered"], &told["verdict"]["why"]),
        (&Value::Null, &json!("rule_off"))
    );
}

#[test]
fn passed_and_refused_requests_are_shown_with_the_reason() {
    let account = ["-H", "x-account-id: a"];

    // The filter lets these pass without protection. Each row has the arguments and the reason.
    #[rustfmt::skip]
    let rows = [
        (&["--path", "/x", "-X", "GET"][..], "safe_method"),
        (&["--path", "/x"], "no_key"),
        (&["--path", "/passes", "-H", "content-type: application/grpc"], "grpc"),
        (&["--path", "/x", "--route-off"], "route_off"),
    ];
    for (arguments, why) in rows {
        let told = explain(0, &[arguments, &account].concat());
        assert_eq!(
            (&told["verdict"]["kind"], &told["verdict"]["why"]),
            (&json!("bypassed"), &json!(why)),
            "{arguments:?}"
        );
    }

    // The filter refuses these. Each row has the arguments, and the refusal's status and type.
    #[rustfmt::skip]
    let rows = [
        (&["--path", "/orders", "--authority", "a.example.com"][..], 400, "missing-key"),
        (&["--path", "/x", "-H", "Idempotency-Key: a,b"], 400, "invalid-key"),
        (&["--path", "/x", "-H", "Idempotency-Key: a"], 400, "invalid-scope"),
        (&["--path", "/x", "-H", "Idempotency-Key: a", "-H", "x-account-id: a", "--data", "12345"], 413, "payload-too-large"),
        (&["--path", "/x", "-H", "content-type: application/grpc"], 415, "grpc-not-protected"),
        (&["--path", "/x", "-X", "post"], 400, "invalid-request"),
        (&["--path", "/x", "--route-rule", "nobody"], 500, "misconfigured"),
    ];
    for (arguments, status, kind) in rows {
        let told = explain(exit::FINDINGS, arguments);
        let reply = &told["verdict"]["reply"];
        assert_eq!(
            (&reply["status"], &reply["type"]),
            (&json!(status), &json!(kind)),
            "{arguments:?}"
        );
    }
}

/// What the request gets if its record is in this state.
fn answer<'a>(told: &'a Value, record: &str) -> &'a str {
    let answers = told["answers"].as_array().unwrap();
    let found = answers
        .iter()
        .find(|answer| answer["record"] == record)
        .unwrap();
    found["answer"].as_str().unwrap()
}

#[test]
fn every_state_of_the_record_has_its_answer() {
    let told = explain_with_key(&["--path", "/x", "-H", "x-account-id: a", "--data", "1234"]);

    assert!(answer(&told, "no record").starts_with("forwarded"));
    assert_eq!(
        answer(&told, "in flight, with a valid lease"),
        "409 in-flight, Retry-After: 1"
    );
    assert_eq!(
        answer(&told, "abandoned: its lease has expired"),
        "forwarded with x-idempotency-attempt: 2"
    );
    assert_eq!(
        answer(&told, "completed (with 201, say)"),
        "201, replayed from the record"
    );
    assert_eq!(answer(&told, "failed"), "424 failed");
    assert_eq!(answer(&told, "that of a different request"), "422 mismatch");
    assert!(answer(&told, "the store gives no answer").starts_with("503 store-unavailable"));
}

#[test]
fn the_services_statuses_are_grouped_by_what_becomes_of_the_record() {
    let told = explain_with_key(&["--path", "/x", "-H", "x-account-id: a", "--data", "1234"]);

    let statuses = |what: &str| {
        let all = told["upstream_answers"].as_array().unwrap();
        all.iter()
            .find(|group| group["what"].as_str().unwrap().contains(what))
            .unwrap()["statuses"]
            .clone()
    };
    assert_eq!(
        statuses("is released"),
        "307-308, 401, 407, 421, 425, 429, 501"
    );
    assert_eq!(statuses("within 2.5s or with Retry-After"), "408, 503");
    assert_eq!(statuses("kept as failed"), "500, 502, 504-599");
}

#[test]
fn the_answers_follow_the_rules_in_flight_and_on_abandoned() {
    // The scope of the rule `waits` is a JWT claim and a certificate.
    let who = [
        "--claim",
        "sub=alice",
        "--certificate",
        "uri_san=spiffe://a",
    ];
    let waits = explain(0, &[&["--path", "/waits"][..], &KEY, &who].concat());
    assert!(answer(&waits, "in flight, with a valid lease").starts_with("waits"));
    assert_eq!(
        answer(&waits, "abandoned: its lease has expired"),
        "424 abandoned"
    );
}

#[test]
fn a_request_without_the_jwt_claim_and_the_certificate_of_its_scope_is_refused() {
    explain(exit::FINDINGS, &[&["--path", "/waits"][..], &KEY].concat());
}

#[test]
fn a_request_that_is_let_through_without_a_claim_is_not_called_protected() {
    let scratch = Scratch::new();
    let plugin = r#"{"store": {"shared_data": {}}, "on_store_error": "allow", "rules": [{"name": "a", "scope": "shared"}]}"#;
    let file = scratch.put("plugin.json", plugin);

    let told = run(&[&["--json", "explain", &file, "--path", "/"][..], &KEY].concat())
        .expect(0, "")
        .json();

    assert!(answer(&told, "the store gives no answer").starts_with("forwarded without protection"));
    assert!(answer(&told, "no record, and the table is full").starts_with("503 store-full"));
    let over_share = answer(&told, "no record, caller over its share");
    assert!(over_share.starts_with("429 over-share"), "{over_share}");
}

#[test]
fn the_same_key_in_two_spellings_is_one_record_and_another_body_is_another_request() {
    let claim = |key: &str, data: &str, account: &str| {
        let (key, account) = (
            format!("Idempotency-Key: {key}"),
            format!("x-account-id: {account}"),
        );
        explain(
            0,
            &["--path", "/x", "-H", &key, "-H", &account, "--data", data],
        )["claim"]
            .clone()
    };

    let first = claim("k1", "1", "a");

    // A key may be quoted.
    assert_eq!(first, claim("\"k1\"", "1", "a"));
    assert_eq!(
        first["redis_key"],
        format!("pay:{}", first["store_key"].as_str().unwrap())
    );

    // Another body has the same record and another fingerprint. Another caller has another record.
    let other = claim("k1", "2", "a");
    assert!(
        first["store_key"] == other["store_key"] && first["fingerprint"] != other["fingerprint"]
    );
    assert_ne!(first["store_key"], claim("k1", "1", "b")["store_key"]);
}

#[test]
fn a_shadow_rule_has_separate_records_and_credentials_are_not_shown() {
    assert_a_shadow_rule_has_no_answers_and_its_own_store_key();
    assert_a_credential_in_the_scope_is_not_shown();
}

/// `dark` is in shadow mode, and `orders` is enforced. Both have the scope `shared`.
fn assert_a_shadow_rule_has_no_answers_and_its_own_store_key() {
    let dark = explain_with_key(&["--path", "/dark"]);
    assert_eq!(
        (&dark["covered"]["mode"], &dark["answers"]),
        (&json!("shadow"), &json!([]))
    );

    let orders = explain_with_key(&["--path", "/orders", "--authority", "a.example.com"]);
    assert_ne!(dark["claim"]["store_key"], orders["claim"]["store_key"]);
}

fn assert_a_credential_in_the_scope_is_not_shown() {
    let scratch = Scratch::new();
    let file = scratch.put(
        "p.json",
        r#"{"store": {"shared_data": {}}, "rules": [{"name": "a", "scope": [{"authorization": true}]}]}"#,
    );
    let told = run(&[
        &[
            "explain",
            &file,
            "--path",
            "/",
            "-H",
            "authorization: Bearer sesame",
        ][..],
        &KEY,
    ]
    .concat());
    assert!(!told.expect(0, "hashed").out.contains("sesame"));
}

/// A payment as a curl command, with options that don't change the request.
const CURL: &str = "curl -sS -XPOST 'https://api.example.com/x?a=1' \\\n  -H 'Idempotency-Key: k1' -H 'x-account-id: alice' -d abc -o out";

/// The options of `explain`, a curl command and a HAR file give one request the same claim.
#[test]
fn a_curl_command_and_a_browsers_entry_are_read_as_the_request_they_send() {
    let scratch = Scratch::new();
    let file = scratch.put("plugin.json", PLUGIN);
    let claim = |more: &[&str]| {
        run(&[&["--json", "explain", &file], more].concat())
            .expect(0, "")
            .json()["claim"]
            .clone()
    };

    let plain = claim(&[
        "--path",
        "/x?a=1",
        "--authority",
        "api.example.com",
        "-H",
        "content-type: application/x-www-form-urlencoded",
        "-H",
        "idempotency-key: k1",
        "-H",
        "x-account-id: alice",
        "--data",
        "abc",
    ]);

    assert_eq!(claim(&["--curl", CURL]), plain);
    assert_eq!(
        claim(&["--curl", &CURL.replace("-XPOST", "--max-time 5")]),
        plain
    );

    // A browser's HAR file has several requests, of which `explain` takes the POST.
    let har = scratch.put(
        "saved.har",
        r#"{"log": {"entries": [
            {"request": {"method": "GET", "url": "https://api.example.com/", "headers": []}},
            {"request": {"method": "POST", "url": "https://api.example.com/x?a=1", "postData": {"text": "abc"}, "headers": [
                {"name": ":method", "value": "POST"}, {"name": "Idempotency-Key", "value": "k1"}, {"name": "X-Account-Id", "value": "alice"}]}}
        ]}}"#,
    );
    assert_eq!(claim(&["--har", &har]), plain);
}

#[test]
fn the_text_for_a_curl_command_names_the_request_and_fits_a_screen_of_40_lines() {
    let scratch = Scratch::new();
    let file = scratch.put("plugin.json", PLUGIN);

    let text = run(&["explain", &file, "--curl", CURL])
        .expect(0, "a body of 3 bytes")
        .expect(0, "api.example.com")
        .out;
    assert!(text.lines().count() <= 40, "{text}");
}

#[test]
fn a_curl_command_with_a_form_or_an_open_quote_is_a_usage_error() {
    let scratch = Scratch::new();
    let file = scratch.put("plugin.json", PLUGIN);

    run(&["explain", &file, "--curl", "curl -F a=b http://a/"]).expect(exit::USAGE, "--body");
    run(&["explain", &file, "--curl", "curl 'http://a/"]).expect(exit::USAGE, "quote");
}

#[test]
fn the_password_in_a_curl_command_is_not_shown() {
    let scratch = Scratch::new();
    let file = scratch.put("plugin.json", PLUGIN);

    let secret = "curl http://api.example.com/x -u alice:sesame -H 'idempotency-key: k' -H 'x-account-id: a' -d 1";
    assert!(
        !run(&["explain", &file, "--curl", secret])
            .expect(0, "")
            .out
            .contains("sesame")
    );
}

#[test]
fn a_body_is_shown_as_it_is_compared() {
    let scratch = Scratch::new();
    let plugin = r#"{"store": {"shared_data": {}}, "rules": [{"name": "a", "scope": "shared", "key": {"from": [{"body": "/id"}]},
        "fingerprint": {"body": {"as": "value", "exclude": ["/sent_at", "/trace"]}}}]}"#;
    let file = scratch.put("plugin.json", plugin);
    let explain = |content_type: &str, data: &str| {
        let line = format!("content-type: {content_type}");
        let arguments = [
            "--json", "explain", &file, "--path", "/", "-H", &line, "--data", data,
        ];
        run(&arguments).expect(0, "").json()["covered"].clone()
    };

    let covered = explain(
        "application/json",
        r#"{"sent_at": 7, "id": "e1", "amount": 1.50}"#,
    );
    assert_eq!(covered["key"]["value"], "e1");

    let part = |source: &str, value: &str| json!({"source": source, "value": value});
    let expected = json!([
        part("compared as", r#"{"amount":1.5,"id":"e1"}"#),
        part("/sent_at is left out", r#"{"sent_at":7}"#),
        part("/trace is left out", "absent"),
    ]);
    assert_eq!(covered["body"], expected);
}

#[test]
fn a_keys_place_in_the_body_is_called_a_field() {
    let scratch = Scratch::new();
    let plugin = r#"{"store": {"shared_data": {}}, "rules": [{"name": "a", "scope": "shared", "key": {"from": [{"body": "/id"}]}}]}"#;
    let file = scratch.put("plugin.json", plugin);
    let json = "content-type: application/json";
    let explain = |data| run(&["explain", &file, "--path", "/", "-H", json, "--data", data]);

    explain("{}")
        .expect(exit::FINDINGS, "none: not in the body field /id")
        .expect(exit::FINDINGS, "Send the body field /id with a value");
    explain(r#"{"id": "e1"}"#).expect(0, "from the body field /id");
}

#[test]
fn the_default_port_of_a_url_is_not_part_of_the_fingerprint() {
    let scratch = Scratch::new();
    let file = scratch.put_case("minimal");
    let fingerprint = |url: &str| {
        let curl =
            format!("curl {url}/pay -H 'Idempotency-Key: 1' -H 'x-account-id: alice' -d amount=1");
        let report = run(&["explain", "--json", &file, "--curl", &curl])
            .expect(0, "")
            .json();
        report["claim"]["fingerprint"].as_str().unwrap().to_owned()
    };

    assert_eq!(fingerprint("https://shop:443"), fingerprint("https://shop"));
    assert_eq!(fingerprint("http://shop:80"), fingerprint("http://shop"));
    assert_ne!(fingerprint("http://shop:443"), fingerprint("http://shop"));
}

#[test]
fn explain_shows_a_rules_custom_status_format_and_service_headers() {
    let plugin = json!({"store": {"shared_data": {}}, "rules": [{
        "name": "own", "scope": "shared", "statuses": {"missing_key": 428, "mismatch": 400},
        "refusals": {"default": {"body": {"detail": "${refusal}"}}}, "control": {},
    }]});
    let scratch = Scratch::new();
    let file = scratch.put("plugin.json", &plugin.to_string());

    let told = run(&["--json", "explain", &file, "--path", "/"])
        .expect(exit::FINDINGS, "")
        .json();

    // Without a key, the request gets the rule's own status and body.
    let reply = &told["verdict"]["reply"];
    assert_eq!(
        (&reply["status"], &reply["body"]),
        (&json!(428), &json!(r#"{"detail":"missing-key"}"#))
    );
    assert!(
        reply["detail"]
            .as_str()
            .unwrap()
            .contains("idempotency-key"),
        "{reply}"
    );

    run(&["explain", &file, "--path", "/", KEY[0], KEY[1]])
        .expect(0, "400 mismatch")
        .expect(0, "with x-idempotency-control");
}

#[test]
fn a_part_of_the_scope_that_envoy_provides_is_named_with_its_flag() {
    let scratch = Scratch::new();

    for (part, flag, value) in [
        (
            json!({"jwt_claim": "sub", "metadata_key": "payload"}),
            "--claim",
            "sub=alice",
        ),
        (
            json!({"peer_certificate": "uri_san"}),
            "--certificate",
            "uri_san=alice",
        ),
        (
            json!({"property": ["shop", "caller"]}),
            "--property",
            "shop/caller=alice",
        ),
    ] {
        let plugin =
            json!({"store": {"shared_data": {}}, "rules": [{"name": "all", "scope": [part]}]});
        let file = scratch.put("plugin.json", &plugin.to_string());
        let request = [&["explain", &file, "--path", "/pay"][..], &KEY].concat();

        run(&request).expect(exit::FINDINGS, &format!("with {flag} "));
        let told = run(&[&request[..], &[flag, value]].concat()).expect(0, "protected");
        assert!(!told.err.contains(flag), "{told:?}");
    }
}

/// In `falling-back.yaml`, a route that takes its cluster from a header runs inline. Those are
/// `/chosen`, all of `old.test`, and `/either` if the request has that header.
#[test]
fn explain_shows_the_execution_mode_of_the_matching_route() {
    /// A request, and how two texts of its report begin.
    struct Case {
        host: &'static str,
        path: &'static str,
        execution: &'static str,
        answer_without_a_record: &'static str,
    }

    let scratch = Scratch::new();
    let rules =
        "store: { shared_data: {} }\nrules: [{ name: all, scope: shared, execution: detached }]";
    let rules = scratch.put("rules.yaml", rules);
    let source = scratch.put("envoy.yaml", include_str!("into/shops/falling-back.yaml"));
    let protected = run(&[
        "envoy-snippet",
        &rules,
        "--module",
        "a.wasm",
        "--into",
        &source,
    ])
    .expect(0, "runs inline");
    let file = scratch.put("protected.yaml", &protected.out);

    for case in [
        Case {
            host: "shop.test",
            path: "/pay?a=1",
            execution: "detached, for at most",
            answer_without_a_record: "executed detached",
        },
        Case {
            host: "shop.test",
            path: "/chosen/1",
            execution: "inline, because its route",
            answer_without_a_record: "forwarded",
        },
        Case {
            host: "old.test",
            path: "/pay",
            execution: "inline, because its route",
            answer_without_a_record: "forwarded",
        },
        Case {
            host: "shop.test",
            path: "/either",
            execution: "inline, unless the request meets execute_if",
            answer_without_a_record: "forwarded",
        },
    ] {
        let (host, path) = (case.host, case.path);
        let request = [
            "--json",
            "explain",
            &file,
            "--authority",
            host,
            "--path",
            path,
        ];
        let told = run(&[&request[..], &KEY].concat()).expect(0, "").json();

        for (text, beginning) in [
            (&told["covered"]["terms"]["execution"], case.execution),
            (&told["answers"][0]["answer"], case.answer_without_a_record),
        ] {
            assert!(
                text.as_str().unwrap().starts_with(beginning),
                "{host}{path}: {text}"
            );
        }
    }
}
