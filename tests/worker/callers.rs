//! How a request's caller is identified, and that no header or spelling lets a covered request
//! escape its rule.
//!
//! A mark is a header that only the filter may set, such as `x-idempotency-attempt`. In the first
//! two tests, a claim is a field of a JWT, which names the caller.

use idempotency::metrics::Counter;
use prost::Message;
use prost_types::value::Kind;
use prost_types::{ListValue, Struct, Value};
use serde_json::json;
use simulation::proxy::{Proxy, Request};

use crate::{configuration, proxy, with_rule};

const FILTER: &str = "envoy.filters.http.jwt_authn";

/// `envoy.config.core.v3.Metadata`
#[derive(Message)]
struct Metadata {
    #[prost(btree_map = "string, message", tag = "1")]
    filter_metadata: std::collections::BTreeMap<String, Struct>,
}

/// A protobuf object with these members.
fn object<const N: usize>(members: [(&str, Kind); N]) -> Struct {
    let fields = members.map(|(name, kind)| (name.to_owned(), Value { kind: Some(kind) }));
    Struct {
        fields: fields.into_iter().collect(),
    }
}

/// Builds a request with the verified claim `account`. `shown` is Envoy's serialization of that
/// value alone.
fn with_claim(claim: Kind, shown: impl AsRef<[u8]>) -> Request {
    let payload = Kind::StructValue(object([("account", claim)]));
    let filter_metadata = [(FILTER.to_owned(), object([("payload", payload)]))]
        .into_iter()
        .collect();
    Request::post("k", "b")
        .attribute(
            &format!("metadata/filter_metadata/{FILTER}/payload/account"),
            shown,
        )
        .attribute("metadata", Metadata { filter_metadata }.encode_to_vec())
}

/// A request whose claim is this string.
fn text(text: &str) -> Request {
    with_claim(Kind::StringValue(text.to_owned()), text)
}

/// A request whose claim is this number.
fn number(number: f64) -> Request {
    with_claim(Kind::NumberValue(number), number.to_le_bytes())
}

/// Sends the requests in turn, and returns for each `forwarded` or its answer.
fn outcomes<const N: usize>(proxy: &mut Proxy, requests: [Request; N]) -> [String; N] {
    requests.map(|request| {
        let id = proxy.send(&request);
        proxy.outcome(id)
    })
}

/// 2^53, from which on a double can't hold every integer.
const FIRST_INEXACT: f64 = 9_007_199_254_740_992.0;

/// A worker that tells callers apart by the JWT claim `account`.
fn scoped_by_jwt_claim() -> Proxy {
    with_rule(json!({"scope": [{"jwt_claim": "account", "metadata_key": "payload"}]}))
}

/// Envoy's serialization of a map with one entry: the count, both lengths, the name, and the value
/// `a`.
fn serialized(name: &str) -> Vec<u8> {
    [
        &[1, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0][..],
        name.as_bytes(),
        b"\0a\0",
    ]
    .concat()
}

#[test]
fn a_claim_that_can_not_tell_callers_apart_is_refused() {
    let mut proxy = scoped_by_jwt_claim();
    let list = ListValue {
        values: vec![Value {
            kind: Some(Kind::StringValue("a".to_owned())),
        }],
    };
    let refused = [
        with_claim(
            Kind::StructValue(object([("a", Kind::StringValue("a".to_owned()))])),
            serialized("a"),
        ),
        with_claim(Kind::ListValue(list), serialized("")),
        // Accounts 9007199254740992 and …993 round to this double.
        number(FIRST_INEXACT),
        number(-FIRST_INEXACT),
        // The bytes of this double are those of the string `aaaaaaaa`.
        number(f64::from_le_bytes(*b"aaaaaaaa")),
        number(0.5),
    ];

    for outcome in outcomes(&mut proxy, refused) {
        assert_eq!(outcome, "400 invalid-scope");
    }
    assert!(proxy.executions.is_empty());
    let [warning] = proxy.host().warnings.as_slice() else {
        panic!("the six refusals must log only one warning")
    };
    assert!(
        warning.contains("rule payments, jwt claim account: not a string"),
        "{warning}"
    );
}

#[test]
fn each_string_exact_integer_or_boolean_in_a_claim_is_another_caller() {
    let mut proxy = scoped_by_jwt_claim();
    // All have the same key, so each runs only if it has a caller of its own.
    let accepted = [
        text("alice"),
        text("aaaaaaaa"),
        text("a\nb"),
        number(42.0),
        number(1.0 - FIRST_INEXACT),
        with_claim(Kind::BoolValue(true), [1]),
    ];
    assert!(
        outcomes(&mut proxy, accepted)
            .iter()
            .all(|outcome| outcome == "forwarded")
    );
    assert_eq!(proxy.executions.len(), 6);
}

#[test]
fn a_method_in_another_case_is_refused() {
    let mut proxy = proxy();
    let post = |method| Request::post("k", "b").with(":method", method);
    assert_eq!(
        outcomes(&mut proxy, ["post", "Post"].map(post)),
        ["400 invalid-request", "400 invalid-request"]
    );
    assert_eq!(
        (
            proxy.executions.len(),
            proxy.count(Counter::RejectedInvalidRequest)
        ),
        (0, 2)
    );

    // The rule's own method runs, and methods that it doesn't list pass in any case.
    assert_eq!(
        outcomes(&mut proxy, ["POST", "PUT", "get"].map(post)),
        ["forwarded"; 3]
    );
}

fn with_content_type(media_type: &str) -> Request {
    Request::post("k", "b").with("content-type", media_type)
}

/// The requests that the filter can't protect: a gRPC call, a gRPC-Web call, and an upgrade.
fn unprotectable_requests() -> [Request; 3] {
    [
        with_content_type("application/grpc"),
        with_content_type("Application/gRPC-Web+proto; a=b"),
        Request::post("k", "b")
            .with("upgrade", "websocket")
            .with("connection", "upgrade"),
    ]
}

/// A gRPC client gets its refusal with HTTP's status 200: see the specification "gRPC over HTTP/2".
#[test]
fn no_header_takes_a_request_out_of_its_rule() {
    let mut reject = proxy();
    assert_eq!(
        outcomes(&mut reject, unprotectable_requests()),
        [
            "200 grpc-not-protected",
            "415 grpc-not-protected",
            "400 upgrade-not-protected"
        ]
    );
    assert!(reject.executions.is_empty());
    assert_eq!(
        (
            reject.count(Counter::RejectedGrpc),
            reject.count(Counter::RejectedUpgrade)
        ),
        (2, 1)
    );

    // A media type that only resembles gRPC is protected as usual.
    let not_grpc = [
        with_content_type("application/grpcx"),
        with_content_type("application/grpcx"),
    ];
    assert_eq!(
        outcomes(&mut reject, not_grpc),
        ["forwarded", "409 in-flight"]
    );
}

#[test]
fn a_rule_can_let_grpc_and_upgrades_pass() {
    let mut pass = with_rule(json!({"grpc": "pass", "upgrade": "pass"}));
    let [first, ..] = unprotectable_requests().map(|request| pass.send(&request));
    assert_eq!(pass.executions.len(), 3);
    assert_eq!(
        (
            pass.count(Counter::BypassedGrpc),
            pass.count(Counter::BypassedUpgrade)
        ),
        (2, 1)
    );
    assert_eq!(
        pass.log(first),
        "bypassed.grpc rule=payments attempt=0 key=-"
    );
}

#[test]
fn a_shadow_counts_what_enforce_would_refuse_for_its_head() {
    let mut proxy = with_rule(json!({"mode": "shadow"}));
    // An enforcing rule would refuse each of these.
    let requests = [
        (":method", "post"),
        ("content-type", "application/grpc"),
        (":authority", "a@b"),
    ];
    let requests = requests.map(|(name, value)| Request::post("k", "b").with(name, value));
    assert_eq!(outcomes(&mut proxy, requests), ["forwarded"; 3]);
    assert_eq!(proxy.count(Counter::ShadowRejected), 3);
}

#[test]
fn spellings_of_one_host_are_one_host() {
    let rule = json!({"match": {"methods": ["POST"], "hosts": ["api.test"]}});
    let mut proxy = with_rule(rule);
    let on = |host| {
        Request::post("k", "b")
            .with(":scheme", "https")
            .with(":authority", host)
    };

    let first = proxy.send(&on("api.test"));
    proxy.respond(first, 201, "paid");

    let spellings = ["API.test", "api.test:443", "api.test.", "api.test.:443"].map(on);
    assert_eq!(outcomes(&mut proxy, spellings), ["replayed 201 paid"; 4]);
    // Another port is another host, and a user in the authority is refused.
    assert_eq!(
        outcomes(&mut proxy, ["api.test:80", "me@api.test"].map(on)),
        ["422 mismatch", "400 invalid-request"]
    );
    assert_eq!(proxy.executions, [first]);
}

/// With these headers, Envoy's router would send a request up to three times under one claim.
#[test]
fn a_client_can_not_make_envoy_send_a_covered_request_again() {
    let lines = [
        ("x-envoy-retry-on", "5xx"),
        ("x-envoy-retry-grpc-on", "internal"),
        ("x-envoy-retriable-status-codes", "200"),
        ("x-envoy-retriable-header-names", "date"),
        ("x-envoy-max-retries", "2"),
        ("x-envoy-hedge-on-per-try-timeout", "true"),
        ("x-envoy-upstream-rq-per-try-timeout-ms", "1"),
    ];
    let request = lines
        .iter()
        .fold(Request::post("k", "b"), |request, (name, value)| {
            request.with(name, value)
        });

    // The headers reach Envoy's router only with `trust_route_retries`.
    for (trust, expected) in [(false, 0), (true, lines.len())] {
        let mut proxy = with_rule(json!({"trust_route_retries": trust}));
        let id = proxy.send(&request);
        let left = lines
            .iter()
            .filter(|(name, value)| proxy.forwarded[&id].line(name) == Some(value))
            .count();
        assert_eq!((proxy.executions.len(), left), (1, expected));
    }
}

#[test]
fn a_key_that_no_rule_looks_at_is_counted_and_logged() {
    let whole = json!({"rules": [
        {"name": "off", "match": {"path": {"exact": "/off"}}, "mode": "off", "scope": "shared"},
        {"name": "payments", "match": {"methods": ["POST"], "path": {"exact": "/pay"}}, "scope": "shared"},
    ]});
    let mut proxy = Proxy::new(
        &crate::Memory::default(),
        &configuration(&whole, &json!({})),
    );
    let marked = Request::post("k", "b")
        .with("x-idempotency-attempt", "7")
        .with("idempotency-protection", "none");

    // Each request is sent twice, and runs twice, which makes six. It also loses its forged marks.
    for (method, path, why) in [
        ("POST", "/off", "rule_off"),
        ("PUT", "/pay", "method"),
        ("POST", "/elsewhere", "not_covered"),
    ] {
        let request = marked.clone().with(":method", method).with(":path", path);
        let [first, _] = [&request, &request].map(|request| proxy.send(request));
        assert_eq!(
            proxy.log(first),
            format!("bypassed.{why} rule=- attempt=0 key=-")
        );
        assert_eq!(proxy.forwarded[&first].line("x-idempotency-attempt"), None);
        assert_eq!(proxy.forwarded[&first].line("idempotency-protection"), None);
    }

    assert_eq!(
        (
            proxy.executions.len(),
            proxy.count(Counter::BypassedKeyIgnored)
        ),
        (6, 6)
    );

    // A request without a key, or with a safe method, is neither counted nor logged.
    let keyless = marked
        .without("idempotency-key")
        .with(":path", "/elsewhere");
    let safe = Request::post("k", "").with(":method", "GET");
    assert_eq!(outcomes(&mut proxy, [keyless, safe]), ["forwarded"; 2]);
    assert_eq!(
        (
            proxy.host().logs.len(),
            proxy.count(Counter::BypassedKeyIgnored)
        ),
        (6, 6)
    );
}

#[test]
fn no_spelling_of_a_path_leads_to_a_more_lenient_rule() {
    let rules = json!([
        {"name": "exact", "match": {"path": {"exact": "/pay/charges"}}},
        {"name": "regex", "match": {"path": {"regex": "/orders/[0-9]+/pay/"}}},
        {"name": "rest", "missing_key": "pass"},
    ]);
    let top = json!({"rules": rules, "defaults": {"scope": [{"header": "x-account-id"}]}});
    let mut proxy = Proxy::new(&Default::default(), &crate::configuration(&top, &json!({})));

    // The requests have no key, which only the rule `rest` allows.
    for (path, expected) in [
        ("/pay/charges;x", "400 missing-key"),
        // A service may read this path in two ways.
        ("/pay//../charges", "400 invalid-request"),
        ("/orders/1/pay", "400 missing-key"),
        ("/other", "forwarded"),
    ] {
        let id = proxy.send(
            &Request::post("", "b")
                .without("idempotency-key")
                .with(":path", path),
        );
        assert_eq!(proxy.outcome(id), expected, "{path}");
    }
}

#[test]
fn a_request_that_its_rule_lets_pass_loses_forged_marks_and_shows_an_ignored_key() {
    // Each row has the rule, and how many keys are counted as ignored. Shadow mode counts none.
    for (rule, ignored) in [(json!({"mode": "shadow"}), 0), (json!({"grpc": "pass"}), 1)] {
        let mut proxy = with_rule(rule);
        let request = Request::post("k", "b").with("content-type", "application/grpc");
        let id = proxy.send(&request.with("x-idempotency-attempt", "7"));
        assert_eq!(proxy.forwarded[&id].line("x-idempotency-attempt"), None);
        assert_eq!(proxy.count(Counter::BypassedKeyIgnored), ignored);
    }
}

/// If a Wasm module changes a header, Envoy chooses the route again, and the module can't see the
/// new one. So where routes name rules, the filter changes only requests that have claimed a key.
#[test]
fn a_request_without_a_claim_is_not_changed_where_routes_choose_rules() {
    const ROUTE: &str = "xds/route_metadata/filter_metadata/idempotency";
    const MARK: &str = "x-idempotency-attempt";
    let mut proxy = with_rule(json!({"missing_key": "pass", "match": {"path": {"exact": "/pay"}}}));
    let forged = Request::post("k", "b").with(MARK, "7");
    let on_route = |name: &str, value: &[u8]| {
        forged
            .clone()
            .attribute(ROUTE, "{}")
            .attribute(&format!("{ROUTE}/{name}"), value)
    };
    let uncovered = forged.clone().with(":path", "/other");

    // Each row says whether the forged mark stays. The route's metadata turns the filter off, or
    // names a rule.
    for (number, (request, is_unchanged)) in [
        (on_route("off", &[1]), true),
        // No route has named a rule so far.
        (uncovered.clone(), false),
        // From this request on, the worker knows that routes name rules.
        (
            on_route("rule", b"payments").without("idempotency-key"),
            true,
        ),
        (uncovered, true),
        // This one has a claim.
        (on_route("rule", b"payments"), false),
    ]
    .into_iter()
    .enumerate()
    {
        let id = proxy.send(&request);
        assert_eq!(
            proxy.forwarded[&id].line(MARK).is_some(),
            is_unchanged,
            "{number}"
        );
    }

    // All five requests have run, and the last still holds the key.
    assert_eq!(
        (proxy.retry("b").as_str(), proxy.executions.len()),
        ("409 in-flight", 5)
    );
}
