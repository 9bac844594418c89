//! Which rule covers a request, and why none does.

use std::rc::Rc;

use proptest::prelude::*;

use super::fixture::Request;
use super::*;
use crate::config::{HostPattern, Mode, PathMatcher, Rule};
use crate::http::authority::Authority;

fn named(name: &str, change: impl FnOnce(&mut Rule)) -> Rc<Rule> {
    let mut rule = fixture::rule();
    rule.name = name.to_owned();
    change(&mut rule);
    Rc::new(rule)
}

fn on_path(name: &str, path: PathMatcher) -> Rc<Rule> {
    named(name, |rule| rule.matcher.path = path)
}

fn regex(pattern: &str) -> PathMatcher {
    PathMatcher::Regex(regex_lite::Regex::new(&format!("^(?i:{pattern})/?$")).unwrap())
}

/// The covering rule's name, or why no rule covers the request.
fn decide(rules: &[Rc<Rule>], method: &str, target: &[u8], route: &RouteOverride) -> String {
    let authority = Authority::parse(b"a.example", b"http");
    match decide_coverage(rules, method.as_bytes(), &authority, target, route) {
        Coverage::Covered(rule) => rule.name.clone(),
        Coverage::Bypass(bypass) => bypass.as_str().to_owned(),
        Coverage::Misconfigured => "misconfigured".to_owned(),
    }
}

fn covers_host(patterns: &[HostPattern], authority: &[u8]) -> bool {
    let rule = named("r", |rule| rule.matcher.hosts = patterns.to_vec());
    let authority = Authority::parse(authority, b"http");
    matches!(
        decide_coverage(&[rule], b"POST", &authority, b"/", &RouteOverride::None),
        Coverage::Covered(_)
    )
}

fn exact(host: &str) -> HostPattern {
    HostPattern::Exact(host.to_owned())
}

fn suffix(host: &str) -> HostPattern {
    HostPattern::Suffix(host.to_owned())
}

/// On the methods, see ietf-wg-httpapi/idempotency#23 and ietf-wg-httpapi/idempotency#44.
#[test]
fn safe_methods_pass_even_where_the_route_names_a_rule() {
    let rules = [named("r", |rule| {
        rule.matcher.methods = vec!["POST".to_owned(), "PUT".to_owned()]
    })];

    for route in [
        RouteOverride::None,
        RouteOverride::Rule(b"r".to_vec()),
        RouteOverride::Rule(b"?".to_vec()),
    ] {
        for method in ["GET", "HEAD", "OPTIONS", "TRACE"] {
            assert_eq!(decide(&rules, method, b"/", &route), "safe_method");
        }
        assert_eq!(decide(&rules, "CONNECT", b"", &route), "upgrade");
    }

    for (method, expected) in [
        ("POST", "r"),
        ("PUT", "r"),
        ("DELETE", "not_covered"),
        ("post", "r"),
    ] {
        assert_eq!(decide(&rules, method, b"/", &RouteOverride::None), expected);
    }

    let misspelt =
        ["post", "Put", "POST", "DELETE", ""].map(|one| misspelt_method(&rules[0], one.as_bytes()));
    assert_eq!(misspelt, [Some("POST"), Some("PUT"), None, None, None]);
}

#[test]
fn the_first_rule_that_matches_wins_even_when_it_is_off() {
    let rules = [
        named("off", |rule| {
            rule.matcher.path = PathMatcher::Prefix("/health".to_owned());
            rule.mode = Mode::Off;
        }),
        on_path("exact", PathMatcher::Exact("/api/pay".to_owned())),
        on_path("prefix", PathMatcher::Prefix("/api/".to_owned())),
        on_path("regex", regex("/v[0-9]+/pay|/v[0-9]+/pay/.*")),
    ];

    for (target, expected) in [
        (&b"/healthz"[..], "rule_off"),
        (b"/api/pay", "exact"),
        (b"/api/pay?x", "exact"),
        (b"/api/pay/", "exact"),
        (b"/api/pay/1", "prefix"),
        (b"/ap?/api/", "not_covered"),
        (b"/API/pay", "exact"),
        (b"/V1/PAY/", "regex"),
        (b"/v1/pay", "regex"),
        (b"/v1/pay?a=/b", "regex"),
        (b"/v1/payx", "not_covered"),
        (b"/v1/pay/\xff", "regex"),
        (b"/x/v1/pay", "not_covered"),
        (b"", "not_covered"),
    ] {
        assert_eq!(
            decide(&rules, "POST", target, &RouteOverride::None),
            expected,
            "{}",
            target.escape_ascii()
        );
    }
}

#[test]
fn no_spelling_of_a_path_leads_past_a_rule_in_force() {
    let rules = [
        named("off", |rule| {
            rule.matcher.path = PathMatcher::Prefix("/open/".to_owned());
            rule.mode = Mode::Off;
        }),
        on_path("exact", PathMatcher::Exact("/pay/charges".to_owned())),
        on_path("prefix", PathMatcher::Prefix("/refunds/".to_owned())),
        on_path("regex", regex("/v[0-9]+/[^/]+/pay")),
        on_path("rest", PathMatcher::Prefix("/v1/".to_owned())),
        on_path("escaped", PathMatcher::Prefix("/caf%C3%A9/".to_owned())),
    ];

    for (target, expected) in [
        ("/pay//charges", "exact"),
        ("//pay/./charges/.", "exact"),
        ("/%70ay%2Fcharges", "exact"),
        ("/pay;a=b/charges;c", "exact"),
        ("/x/..;/pay/charges", "exact"),
        ("/open/%2e%2E/pay/charges", "exact"),
        ("/pay\\charges", "exact"),
        ("/pay/charges%", "not_covered"),
        ("/pay/charges%2", "not_covered"),
        ("/refunds", "prefix"),
        ("/refundsx", "not_covered"),
        ("/x/../refunds", "prefix"),
        ("/refunds/../open/x", "prefix"),
        // An escaped slash may be a part of a name.
        ("/v1/a%2fb/pay", "regex"),
        ("/v1/a%2f..%2fb/pay", "regex"),
        ("/caf%c3%a9/./x", "escaped"),
        ("/open/a%2Fb", "rule_off"),
        ("/../..", "not_covered"),
        // A part that another service would resolve hides nothing.
        ("/%72efunds/x/../../open/x", "prefix"),
        ("/%72efunds/x%2F..%2F..%2Fopen/x", "prefix"),
        ("/%761/a%2Fb/pay", "regex"),
        ("/%761/../pay", "regex"),
        ("/%2570ay/charges", "exact"),
        ("/x/%252e%252e/pay/charges", "exact"),
        ("/caf\u{e9}/x", "escaped"),
    ] {
        assert_eq!(
            decide(&rules, "POST", target.as_bytes(), &RouteOverride::None),
            expected,
            "{target}"
        );
    }
}

#[test]
fn a_rule_that_is_off_matches_paths_only_as_written() {
    let off = |path: PathMatcher| {
        named("off", |rule| {
            rule.matcher.path = path.into_strict();
            rule.mode = Mode::Off;
        })
    };
    let rules = [
        off(PathMatcher::Exact("/charges/search".to_owned())),
        off(PathMatcher::Exact("/status/".to_owned())),
        off(PathMatcher::Prefix("/refunds/".to_owned())),
        off(PathMatcher::Exact("/.well-known/x".to_owned())),
        off(regex("/v[0-9]+/search")),
        on_path("all", PathMatcher::Prefix("/".to_owned())),
    ];

    for (target, expected) in [
        ("/charges/search", "rule_off"),
        ("/charges/Search", "all"),
        ("/charges/%53earch", "all"),
        ("/charges/search/", "all"),
        ("/status/", "rule_off"),
        ("/status", "all"),
        ("/v1/search", "rule_off"),
        ("/v1/SEARCH", "all"),
        ("/v1/search/", "all"),
        ("/refunds/1", "rule_off"),
        ("/refunds/a%2Fb", "rule_off"),
        ("/refunds", "all"),
        ("/.well-known/x", "rule_off"),
    ] {
        assert_eq!(
            decide(&rules, "POST", target.as_bytes(), &RouteOverride::None),
            expected,
            "{target}"
        );
    }
}

#[test]
fn an_ambiguous_host_leads_past_no_rule_in_force() {
    let on_host = |name, host, mode| {
        named(name, |rule| {
            rule.matcher.hosts = vec![exact(host)];
            rule.mode = mode;
        })
    };
    let rules = [
        on_host("off", "b.example", Mode::Off),
        on_host("shadow", "c.example", Mode::Shadow),
        on_host("enforced", "a.example", Mode::Enforce),
    ];

    for host in [
        "x@a.example",
        "a.example,b.example",
        "a.example:x",
        "a.example:80:80",
        "a%2Eexample",
    ] {
        let authority = Authority::parse(host.as_bytes(), b"http");
        let found = decide_coverage(&rules, b"POST", &authority, b"/", &RouteOverride::None);
        assert!(
            matches!(&found, Coverage::Covered(rule) if rule.name == "enforced"),
            "{host}: {found:?}"
        );
    }
}

#[test]
fn a_route_picks_a_rule_by_name_or_none() {
    let rules = [
        on_path("first", PathMatcher::Any),
        on_path("second", PathMatcher::Exact("/elsewhere".to_owned())),
        named("off", |rule| rule.mode = Mode::Off),
        named("shadow", |rule| rule.mode = Mode::Shadow),
    ];

    for (route, expected) in [
        (RouteOverride::None, "first"),
        (RouteOverride::Off, "route_off"),
        (RouteOverride::Rule(b"second".to_vec()), "second"),
        (RouteOverride::Rule(b"off".to_vec()), "rule_off"),
        (RouteOverride::Rule(b"shadow".to_vec()), "shadow"),
        (RouteOverride::Rule(b"Second".to_vec()), "misconfigured"),
        (RouteOverride::Rule(b"\xff".to_vec()), "misconfigured"),
        (RouteOverride::Rule(Vec::new()), "misconfigured"),
    ] {
        assert_eq!(decide(&rules, "POST", b"/", &route), expected, "{route:?}");
    }

    assert_eq!(
        decide(
            &rules,
            "DELETE",
            b"/",
            &RouteOverride::Rule(b"second".to_vec())
        ),
        "second"
    );
}

#[test]
fn hosts_match_without_case_and_without_the_port() {
    for (pattern, authority, expected) in [
        (exact("a.example"), &b"a.example"[..], true),
        (exact("a.example"), b"A.Example:8443", true),
        (exact("a.example"), b"a.example:", true),
        (exact("a.example"), b"a.example.", true),
        (exact("a.example"), b"a.example.:80", true),
        (exact("a.example"), b"user@a.example", true),
        (exact("a.example:80"), b"a.example", true),
        (exact("a.example:80"), b"a.example:080", true),
        (exact("a.example"), b"b.example", false),
        (exact("a.example"), b"a.example.evil", false),
        (exact("a.example"), b"a.example:80x", true),
        (exact("a.example"), b"", true),
        (exact("a.example:8443"), b"a.example:8443", true),
        (exact("a.example:8443"), b"a.example:80", false),
        (exact("a.example:8443"), b"a.example", false),
        (exact("[::1]"), b"[::1]:80", true),
        (exact("[::1]"), b"[::1]", true),
        (exact("[::1]:80"), b"[::1]:80", true),
        (exact("[::1]:80"), b"[::1]", true),
        (exact("[::1]:81"), b"[::1]", false),
        (exact("[::1]"), b"[::1:80", true),
        (exact("::1"), b"::1", true),
        (exact("192.0.2.1"), b"192.0.2.1:80", true),
        (suffix(".example"), b"a.example", true),
        (suffix(".example"), b"a.B.EXAMPLE:1", true),
        (suffix(".example"), b".example", false),
        (suffix(".example"), b"example", false),
        (suffix(".example"), b"aexample", false),
        (suffix(".example:80"), b"a.example:80", true),
        (suffix(".example:80"), b"a.example:81", false),
        (suffix(".example"), b"\xff\xff.example", true),
        (HostPattern::Any, b"", true),
    ] {
        assert_eq!(
            covers_host(std::slice::from_ref(&pattern), authority),
            expected,
            "{pattern:?} {}",
            authority.escape_ascii()
        );
    }

    assert!(covers_host(&[], b"any"));
    assert!(covers_host(&[exact("x"), exact("a")], b"a"));
}

#[test]
fn upgrades_are_recognised_on_every_protocol() {
    let upgrade =
        |request: Request| protocol_bypass(request.head().headers) == Some(Bypass::Upgrade);
    assert!(upgrade(
        Request::new()
            .line("upgrade", "websocket")
            .line("connection", "Upgrade")
    ));
    assert!(upgrade(
        Request::new()
            .line("upgrade", "websocket")
            .line("connection", "keep-alive")
            .line("connection", "x , UPGRADE")
    ));
    assert!(upgrade(Request::new().line(":protocol", "websocket")));
    assert!(upgrade(Request::new().method("CONNECT")));

    assert!(!upgrade(Request::new()));
    assert!(!upgrade(Request::new().line("upgrade", "websocket")));
    assert!(!upgrade(Request::new().line("connection", "upgrade")));
    assert!(!upgrade(
        Request::new()
            .line("upgrade", "h2c")
            .line("connection", "upgrades, close")
    ));
}

#[test]
fn grpc_is_recognised_by_its_media_type() {
    let bypass = |request: Request| protocol_bypass(request.head().headers);
    let grpc =
        |value: &[u8]| bypass(Request::new().line("content-type", value)) == Some(Bypass::Grpc);

    for value in [
        "application/grpc",
        "Application/gRPC+proto",
        "application/grpc ;x",
        "application/grpc-Web-text",
    ] {
        assert!(grpc(value.as_bytes()), "{value}");
    }

    for value in [
        &b"application/json"[..],
        b"application/grpcx",
        b"application/grpc-x",
        b"",
        b"x application/grpc",
        b"\xff",
    ] {
        assert!(!grpc(value), "{}", value.escape_ascii());
    }
    assert_eq!(bypass(Request::new()), None);
}

#[test]
fn the_index_skips_the_rules_of_other_paths() {
    let rules = ["/v1/pay", "/v10/pay", "/v2/pay"]
        .map(|path| on_path(path, PathMatcher::Prefix(path.into())));
    let index = RuleIndex::new(&rules);

    // The index leaves the rules from the first one that may match to the end of the list.
    for (path, left) in [
        ("/v1/pay", Some(3)),
        ("/V2/pay/7", Some(1)),
        ("/v3/pay", None),
    ] {
        let found = index.candidates(&rules, b"POST", path.as_bytes(), &RouteOverride::None);
        assert_eq!(found.map(<[_]>::len), left, "{path}");
    }
}

proptest! {
    #[test]
    fn the_index_changes_no_decision(
        paths in proptest::collection::vec(("(/[abA]){1,2}/?", 0..10, any::<bool>()), 1..6),
        targets in proptest::collection::vec("(/(a|b|A|B|%61|[.][.])?){1,3}([?]a)?", 8),
    ) {
        let rule = |(at, (path, kind, is_off)): (usize, (String, i32, bool))| named(&at.to_string(), |rule| {
            rule.mode = if is_off { Mode::Off } else { Mode::Enforce };
            rule.matcher.path = match kind {
                0 => PathMatcher::Any,
                1..4 => PathMatcher::Exact(path),
                4..7 => PathMatcher::Prefix(path),
                _ => regex(&format!("{path}b?")),
            };
        });
        let rules: Vec<_> = paths.into_iter().enumerate().map(rule).collect();
        let index = RuleIndex::new(&rules);

        for target in targets.iter().map(String::as_bytes) {
            for (method, route) in [
                ("POST", RouteOverride::None),
                ("CONNECT", RouteOverride::None),
                ("POST", RouteOverride::Off),
                ("POST", RouteOverride::Rule(b"0".to_vec())),
            ] {
                let decide = |rules| decide(rules, method, target, &route);
                let candidates = index.candidates(&rules, method.as_bytes(), target, &route);
                prop_assert_eq!(candidates.map_or("not_covered".to_owned(), decide), decide(&rules));
            }
        }
    }

    #[test]
    fn any_request_is_decided(
        method in "[A-Z]{0,4}",
        authority in proptest::collection::vec(any::<u8>(), 0..24),
        target in proptest::collection::vec(any::<u8>(), 0..24),
    ) {
        let rules = [
            named("hosts", |rule| rule.matcher.hosts = vec![exact("a"), suffix(".b"), exact("[::1]:1")]),
            on_path("regex", regex("/.*")),
        ];
        let authority = Authority::parse(&authority, b"https");
        let _ = decide_coverage(&rules, method.as_bytes(), &authority, &target, &RouteOverride::None);
    }
}
