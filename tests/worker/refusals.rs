//! The form of refusals: what SDKs and browsers read, and the statuses and formats of a rule.

use serde_json::{Value, json};
use simulation::proxy::{Call, Memory, Message, Proxy, Request};

use crate::attacks::{SETTINGS, Target};
use crate::{SECOND, configuration, proxy, with_rule};

const SHOP: &str = "https://shop.example";

/// A browser's payment from [`SHOP`]. All have the same key, so another `body` is a mismatch.
fn from_shop(body: &str) -> Request {
    Request::post("the-key", body)
        .with("origin", SHOP)
        .with("x-account-id", "the-caller")
}

/// Adds a custom form of refusals to `rule`: a JSON template, CORS for [`SHOP`], and statuses that
/// replace the defaults, such as 425 for 409 and 507 for 503.
fn own_form(mut rule: Value) -> Value {
    rule["refusals"] = json!({"default": {"content_type": "application/vnd.api+json", "body": {
        "code": "${refusal}", "status": "${status}", "wait": "${retry_after}", "text": "${title} ${detail} ${reason} ${instance}",
    }}});
    rule["statuses"] = json!({"in_flight": 425, "mismatch": 400, "store_unavailable": 507, "response_not_kept": 202});
    rule["cors"] = json!({"origins": [SHOP], "credentials": true});
    rule
}

fn body(message: &Message) -> Value {
    serde_json::from_slice(&message.body).unwrap()
}

/// Reads the advice to SDKs, which two headers must give alike.
fn should_retry(message: &Message) -> bool {
    assert_eq!(
        message.line("x-should-retry"),
        message.line("stripe-should-retry")
    );
    message.line("x-should-retry").unwrap().parse().unwrap()
}

/// Sends a request that the filter answers itself, and returns that answer.
fn answer(proxy: &mut Proxy, request: &Request) -> Message {
    let id = proxy.send(request);
    proxy.received[&id].clone()
}

/// Asserts a refusal in the form of [`own_form`], which shows neither the key nor the caller.
#[track_caller]
fn assert_own_form(message: &Message, status: u16, kind: &str) {
    assert_eq!(
        (message.status, message.line("x-idempotency-refusal")),
        (status, Some(kind))
    );
    assert_eq!(
        (&body(message)["status"], &body(message)["code"]),
        (&json!(status), &json!(kind))
    );
    assert_eq!(
        message.line("content-type"),
        Some("application/vnd.api+json")
    );
    assert_eq!(message.line("access-control-allow-origin"), Some(SHOP));
    let text = String::from_utf8_lossy(&message.body);
    assert!(
        !text.contains("the-key") && !text.contains("the-caller"),
        "{text}"
    );
}

/// `record` has all 64 hexadecimal digits of the store key, and `instance` has the first eight.
#[test]
fn a_424_names_its_whole_record_beside_the_short_instance() {
    let own_format = json!({"refusals": {"default": {"body": {"instance": "${instance}", "record": "${record}"}}}});

    for mut proxy in [proxy(), with_rule(own_format)] {
        let first = proxy.send(&from_shop("b"));
        proxy.respond(first, 500, "");
        let refusal = answer(&mut proxy, &from_shop("b"));
        assert_eq!((refusal.status, proxy.executions.len()), (424, 1));

        let body = body(&refusal);
        let record = body["record"].as_str().unwrap();
        assert_eq!(record.len(), 64);
        assert_eq!(
            body["instance"],
            format!("urn:envoy-idempotency:records/{}", &record[..8])
        );
    }
}

/// Asserts the default form of a refusal: problem details (RFC 9457) with an `error` object for
/// SDKs, a link to the problem's description, and no CORS header.
#[track_caller]
fn assert_default_form(message: &Message, code: &str, class: &str) {
    let problem = body(message);
    let [title, detail, url] =
        ["title", "detail", "type"].map(|name| problem[name].as_str().unwrap());
    let text = format!("{title}. {detail}");
    assert_eq!(
        problem["error"],
        json!({"type": class, "code": code, "message": text})
    );

    let link = format!("<{url}>; rel=\"describedby\"");
    assert_eq!(message.line("link"), Some(link.as_str()));
    assert_eq!(message.line("x-idempotency-refusal"), Some(code));
    assert_eq!(message.line("access-control-allow-origin"), None);
}

#[test]
#[rustfmt::skip]
fn problem_details_have_an_error_and_say_whether_to_retry() {
    let mut proxy = proxy();
    let first = proxy.send(&from_shop("b"));
    let running = answer(&mut proxy, &from_shop("b"));
    proxy.respond(first, 500, "");

    // This request never sends its body, and `body_timeout` is 15 s.
    let stalled = proxy.begin(&Request::post("another", ""));
    proxy.pass(SECOND * 16);
    let late = proxy.received[&stalled].clone();

    for (message, code, class, is_retried) in [
        (running, "in-flight", "api_error", true),
        (late, "body-timeout", "invalid_request_error", true),
        (answer(&mut proxy, &from_shop("b")), "failed", "api_error", false),
        (answer(&mut proxy, &from_shop("c")), "mismatch", "idempotency_error", false),
    ] {
        assert_default_form(&message, code, class);
        assert_eq!(should_retry(&message), is_retried, "{code}");
        assert_eq!(message.line("retry-after").is_some(), code == "in-flight");
    }

    assert_eq!(proxy.executions.len(), 1);
}

#[test]
fn an_execution_without_an_answer_asks_for_a_retry_only_if_that_runs() {
    for (on_unknown, runs_again, words, detached_runs) in [
        ("retain", false, "will not be", 1),
        ("release", true, "will be", 2),
    ] {
        let rule =
            json!({"execution": "detached", "execute_timeout": "10s", "on_unknown": on_unknown});
        let whole = configuration(&json!({"execute_cluster": "execute"}), &rule);
        let mut proxy = Proxy::new(&Memory::default(), &whole);

        let id = proxy.post("k", "b");
        // The service doesn't answer within `execute_timeout`.
        proxy.pass(SECOND * 11);
        let message = proxy.received[&id].clone();
        assert_eq!((message.status, should_retry(&message)), (504, runs_again));
        assert!(
            body(&message)["detail"]
                .as_str()
                .unwrap()
                .contains(&format!("{words} executed again"))
        );

        proxy.post("k", "b");
        assert_eq!(proxy.host().callouts_sent, detached_runs);
    }
}

#[test]
fn a_rule_refuses_in_its_own_form_with_each_store_and_execution() {
    for setting in SETTINGS {
        let mut target = Target::new(
            setting,
            json!({}),
            own_form(json!({"max_response_body_bytes": 4})),
        );

        let (first, _) = target.send(&from_shop("b"));
        let (running, _) = target.send(&from_shop("b"));
        target.respond(first, 201, "too long to keep");
        let [not_kept, other, keyless] = [
            from_shop("b"),
            from_shop("c"),
            from_shop("b").without("idempotency-key"),
        ]
        .map(|request| target.send(&request).0);

        let received = &target.proxy.received;
        assert_own_form(&received[&running], 425, "in-flight");
        assert_own_form(&received[&not_kept], 202, "response-not-kept");
        assert_own_form(&received[&other], 400, "mismatch");
        assert_own_form(&received[&keyless], 400, "missing-key");

        assert_eq!(
            (
                received[&running].line("retry-after"),
                &body(&received[&running])["wait"]
            ),
            (Some("1"), &json!(1))
        );
        assert_eq!(
            [running, not_kept].map(|id| should_retry(&received[&id])),
            [true, false]
        );
        let inline_runs = target.proxy.executions.len();
        let detached_runs = target.proxy.host().callouts_sent as usize;
        assert_eq!(inline_runs + detached_runs, 1);
    }
}

#[test]
fn a_detached_execution_without_an_answer_is_refused_in_the_rules_form() {
    let rule = own_form(json!({"execution": "detached", "execute_timeout": "10s"}));
    let mut proxy = Proxy::new(
        &Memory::default(),
        &configuration(&json!({"execute_cluster": "execute"}), &rule),
    );
    let id = proxy.send(&from_shop("b"));
    proxy.pass(SECOND * 11);
    assert_own_form(&proxy.received[&id], 504, "failed");
}

#[test]
fn the_rules_form_survives_an_internal_redirect() {
    let mut proxy = with_rule(own_form(json!({"lock_ttl": "3s"})));
    let first = proxy.send(&from_shop("b"));
    let next = proxy.redirect(first);
    // The clock moves without the worker's timer, so the lease ends and the second pass is refused.
    proxy.memory.pass(SECOND * 3);
    // The second pass has no `origin`, so the rule must remember that of the first.
    assert_own_form(
        &answer(&mut proxy, &next.without("origin")),
        507,
        "store-unavailable",
    );
    assert_eq!(proxy.executions.len(), 1);
}

#[test]
fn a_request_that_cannot_be_read_is_refused_in_the_rules_form() {
    // Envoy fails to give the filter the body or the headers.
    for call in [Call::Body, Call::Headers] {
        let mut proxy = with_rule(own_form(json!({})));
        proxy.host().refused.push(call);
        assert_own_form(
            &answer(&mut proxy, &from_shop("b")),
            507,
            "store-unavailable",
        );
        assert!(proxy.executions.is_empty());
    }
}

/// The body reader is a second filter in front, which reads bodies for this one.
#[test]
fn behind_a_reader_a_rule_refuses_in_its_own_form() {
    let whole = configuration(
        &json!({"body_from": "reader"}),
        &own_form(json!({"max_request_body_bytes": 1})),
    );
    let mut proxy = Proxy::new(&Memory::default(), &whole);

    assert_own_form(
        &answer(&mut proxy, &from_shop("bb")),
        413,
        "payload-too-large",
    );

    // The reader is missing from Envoy's chain.
    proxy.host().chain.has_reader = false;
    assert_own_form(&answer(&mut proxy, &from_shop("b")), 500, "misconfigured");
    assert!(proxy.executions.is_empty());
}

#[test]
fn a_request_without_a_rule_is_refused_in_the_top_levels_format() {
    let top = json!({"refusals": {"misconfigured": {"body": {"top": "${status}"}}}});
    let mut proxy = Proxy::new(
        &Memory::default(),
        &configuration(&top, &own_form(json!({}))),
    );

    // The route's metadata names a rule that doesn't exist.
    let route = "xds/route_metadata/filter_metadata/idempotency";
    let request = from_shop("b")
        .attribute(route, "{}")
        .attribute(&format!("{route}/rule"), "unknown");
    assert_eq!(body(&answer(&mut proxy, &request)), json!({"top": 500}));
}

#[test]
fn a_response_that_was_not_kept_is_a_success_only_if_the_original_was_one() {
    for (original, status) in [(201, 200), (303, 409), (400, 409)] {
        let mut proxy = with_rule(
            json!({"statuses": {"response_not_kept": 200}, "max_response_body_bytes": 1}),
        );
        proxy.execute(original, "too long");
        let message = answer(&mut proxy, &Request::post("k", "b"));
        assert_eq!(
            (
                message.status,
                should_retry(&message),
                proxy.executions.len()
            ),
            (status, false, 1)
        );
        assert_eq!(body(&message).get("error").is_some(), status == 409);
    }
}

#[test]
fn only_allowed_origins_can_read_a_refusal() {
    let long = format!("https://{}.example", "a".repeat(2000));

    for (origins, credentials, origin, is_allowed) in [
        (SHOP, true, SHOP, true),
        (SHOP, true, "https://shop.example.other.example", false),
        ("*", false, SHOP, true),
        ("*", false, "", false),
        ("*", false, &long, false),
    ] {
        let mut proxy =
            with_rule(json!({"cors": {"origins": [origins], "credentials": credentials}}));
        let message = answer(
            &mut proxy,
            &from_shop("b")
                .with("origin", origin)
                .without("idempotency-key"),
        );

        let line = |name| message.line(&format!("access-control-{name}"));
        assert_eq!(line("allow-origin"), is_allowed.then_some(origin));
        assert_eq!(
            line("allow-credentials"),
            (is_allowed && credentials).then_some("true")
        );
        assert_eq!(
            line("expose-headers").is_some_and(|names| names.contains("x-idempotency-refusal")),
            is_allowed
        );
        assert_eq!(message.line("vary"), is_allowed.then_some("origin"));
    }
}

/// A stored response may lack CORS headers, for example if an operator wrote it. Its replay then
/// gets those of the rule.
#[test]
fn a_replay_without_cors_headers_of_its_own_gets_the_rules() {
    struct Case {
        first_origin: &'static str,
        service_allows: Option<&'static str>,
        retry_origin: &'static str,
        replay_allows: Option<&'static str>,
    }

    for case in [
        Case {
            first_origin: "",
            service_allows: None,
            retry_origin: SHOP,
            replay_allows: Some(SHOP),
        },
        Case {
            first_origin: "",
            service_allows: None,
            retry_origin: "https://other.example",
            replay_allows: None,
        },
        Case {
            first_origin: SHOP,
            service_allows: Some("*"),
            retry_origin: SHOP,
            replay_allows: Some("*"),
        },
    ] {
        let mut proxy = with_rule(json!({"cors": {"origins": [SHOP]}}));
        let id = proxy.send(&from_shop("b").with("origin", case.first_origin));
        let header = case
            .service_allows
            .map(|origin| ("access-control-allow-origin", origin));
        proxy.respond_with(id, 201, header.as_slice(), "paid");

        let replay = answer(
            &mut proxy,
            &from_shop("b").with("origin", case.retry_origin),
        );
        assert_eq!(
            (replay.status, replay.line("access-control-allow-origin")),
            (201, case.replay_allows)
        );
        assert_eq!(proxy.executions.len(), 1);
    }
}

/// Sends a request through two Envoys in a row, of which the inner one refuses it. Returns
/// what the client gets.
fn through(outer: &mut Proxy, inner: &mut Proxy) -> String {
    let id = outer.post("k", "b");
    if outer.outcome(id) == "forwarded" {
        let refusal = answer(inner, &Request::post("k", "b"));
        let lines = refusal
            .lines
            .iter()
            .filter(|(name, _)| !name.starts_with(b":"));
        let lines: Vec<_> = lines
            .map(|(name, value)| {
                (
                    str::from_utf8(name).unwrap(),
                    str::from_utf8(value).unwrap(),
                )
            })
            .collect();
        outer.respond_with(id, refusal.status, &lines, &refusal.body);
    }
    outer.outcome(id)
}

#[test]
fn an_outer_hop_recognises_refusals_in_any_form() {
    let mut rule = own_form(json!({"max_response_body_bytes": 1}));
    // These statuses are misleading: the outer hop would normally store a 400, and release the key
    // after a 429.
    rule["statuses"] = json!({"in_flight": 400, "failed": 429, "response_not_kept": 202});

    for (status, expected) in [
        (201, ["202 response-not-kept"; 2]),
        (500, ["429 failed", "424 failed"]),
    ] {
        let (mut outer, mut inner) = (proxy(), with_rule(rule.clone()));
        let first = inner.post("k", "b");
        assert_eq!(through(&mut outer, &mut inner), "400 in-flight");

        inner.respond(first, status, "too long");
        // The first retry gets the inner refusal, and the outer hop answers the second from its own
        // record.
        assert_eq!(
            [
                through(&mut outer, &mut inner),
                through(&mut outer, &mut inner)
            ],
            expected
        );
        assert_eq!((outer.executions.len(), inner.executions.len()), (2, 1));
    }
}
