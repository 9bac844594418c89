//! Which requests have the same fingerprint.

use sha2::{Digest, Sha256};

use super::*;
use crate::config::AuthorityPart;
use crate::request::policy::fixture::{self, Request};

const DEFAULT: FingerprintSpec = FingerprintSpec {
    authority: AuthorityPart::Whole,
    headers: Vec::new(),
    body: BodyPart::Bytes,
};

fn take(policy: &FingerprintSpec, request: &Request, chunks: &[&[u8]]) -> Fingerprint {
    let mut rule = fixture::rule();
    rule.fingerprint = policy.clone();
    let mut hasher = FingerprintHasher::start(&Rc::new(rule), &request.head());
    for chunk in chunks {
        hasher.update_body(chunk);
    }
    let plain = hasher.finish().current;
    plain.as_hashed(*plain.bytes())
}

fn fingerprint_with_target(target: impl AsRef<[u8]>) -> Fingerprint {
    take(&DEFAULT, &Request::new().target(target), &[])
}

fn fingerprint_with_body(chunks: &[&[u8]]) -> Fingerprint {
    take(&DEFAULT, &Request::new(), chunks)
}

fn listing(headers: &[&str]) -> FingerprintSpec {
    FingerprintSpec {
        headers: headers.iter().map(|name| (*name).to_owned()).collect(),
        ..DEFAULT
    }
}

fn assert_all_differ(targets: &[&str]) {
    for (at, one) in targets.iter().enumerate() {
        for other in &targets[at + 1..] {
            assert_ne!(
                fingerprint_with_target(one),
                fingerprint_with_target(other),
                "{one} and {other}"
            );
        }
    }
}

#[test]
fn the_query_counts() {
    assert_all_differ(&["/p", "/p?dry=1", "/p?to=a", "/p?to=b"]);
}

#[test]
fn no_separator_can_move_between_pieces() {
    assert_all_differ(&[
        "/p?a=&a=b&c=",
        "/p?a=&b=c&b=",
        "/p?a=&a=b",
        "/p?a=a%3Db",
        "/p?a=%26a=b",
        "/p?a==b",
        "/p?a%00=b",
        "/p?a=%00b",
        "/p?a%1F=b",
        "/p?a%0A=b",
        "/pa=b?",
    ]);
    let host = Request::new().authority("a.example/p").target("");
    let path = Request::new().authority("a.example").target("/p");
    assert_ne!(take(&DEFAULT, &host, &[]), take(&DEFAULT, &path, &[]));
    assert_ne!(
        take(&DEFAULT, &Request::new().target("/p?a"), &[b"b"]),
        take(&DEFAULT, &Request::new().target("/p?ab"), &[])
    );
}

#[test]
fn bodyless_requests_to_two_paths_differ() {
    assert_ne!(
        fingerprint_with_target("/carts/1/cancel"),
        fingerprint_with_target("/carts/2/cancel")
    );
    assert_ne!(
        fingerprint_with_target("/carts/1/cancel"),
        fingerprint_with_target("/carts/1/Cancel")
    );
}

#[test]
fn the_method_counts_as_it_is_written() {
    let methods =
        ["POST", "PATCH", "post"].map(|method| take(&DEFAULT, &Request::new().method(method), &[]));
    assert!(methods[0] != methods[1] && methods[0] != methods[2]);
}

#[test]
fn the_authority_counts_without_case_unless_switched_off() {
    let off = FingerprintSpec {
        authority: AuthorityPart::Ignored,
        ..DEFAULT
    };
    let of =
        |policy: &FingerprintSpec, host: &str| take(policy, &Request::new().authority(host), &[]);
    assert_eq!(of(&DEFAULT, "A.Example."), of(&DEFAULT, "a.example"));
    assert_ne!(of(&DEFAULT, "a.example"), of(&DEFAULT, "b.example"));
    assert_eq!(of(&off, "a.example"), of(&off, "b.example"));
    assert_ne!(of(&off, ""), of(&DEFAULT, ""));
}

#[test]
fn only_parameters_of_different_names_may_change_places() {
    assert_eq!(
        fingerprint_with_target("/p?a=1&b=2"),
        fingerprint_with_target("/p?b=2&a=1")
    );
    assert_eq!(
        fingerprint_with_target("/p?c&a=1&b=2&a=2"),
        fingerprint_with_target("/p?b=2&a=1&a=2&c")
    );
    assert_ne!(
        fingerprint_with_target("/p?a=1&a=2"),
        fingerprint_with_target("/p?a=2&a=1")
    );
    assert_ne!(
        fingerprint_with_target("/p?a=2&b&a=1"),
        fingerprint_with_target("/p?a=1&b&a=2")
    );
}

/// Uses more pairs than an unstable sort keeps in order by chance.
#[test]
fn repeated_names_keep_their_order_among_many() {
    let run = |name: &str| (0..500).map(|n| format!("{name}={n}")).collect::<Vec<_>>();
    let (a, b) = (run("a"), run("b"));
    let interleaved: Vec<String> = b
        .iter()
        .zip(&a)
        .flat_map(|(b, a)| [b.clone(), a.clone()])
        .collect();
    let grouped = fingerprint_with_target(format!("/p?{}&{}", a.join("&"), b.join("&")));
    assert_eq!(
        fingerprint_with_target(format!("/p?{}", interleaved.join("&"))),
        grouped
    );
}

/// No normalization, not even the equivalences that RFC 3986 section 6.2.2 offers.
/// See httpwg/http-extensions#1180 and JSONbored/loopover#2826.
#[test]
fn escapes_are_compared_as_they_are_written() {
    assert_all_differ(&[
        "/~u", "/%7Eu", "/%7eu", "/a/b", "/a%2Fb", "/a%2fb", "/p?a+b", "/p?a%20b",
    ]);
}

/// See RFC 3986 section 6.2.3.
#[test]
fn degenerate_queries_are_all_different() {
    assert_all_differ(&[
        "",
        "?",
        "/p",
        "/p?",
        "/p?a",
        "/p?a=",
        "/p?&",
        "/p?&&",
        "/p?=x",
        "/p?=",
        "/p?a&a",
        "/p?a&",
        "/p??",
        "/p?a=1&b=2",
        "/p?a=1&&b=2",
    ]);
    assert_eq!(
        fingerprint_with_target("/p?&a"),
        fingerprint_with_target("/p?a&")
    );
}

/// See RFC 3986.
#[test]
fn malformed_targets_are_hashed_byte_by_byte() {
    assert_all_differ(&[
        "/p?%zz",
        "/p?%",
        "/p?%C3%28",
        "/p?%00",
        "/p#frag",
        "/p",
        "/p#f?a",
        "/p?a#f",
    ]);
    assert_ne!(
        fingerprint_with_target(b"/\xff"),
        fingerprint_with_target(b"/\xfe")
    );
    assert_ne!(
        fingerprint_with_target(b"/p?\xff"),
        fingerprint_with_target("/p?\u{fffd}")
    );
}

/// One name 5,000 times, 5,000 names in descending order, a long common prefix.
#[test]
fn large_queries_are_hashed() {
    let descending: Vec<String> = (0..5000).rev().map(|n| format!("a{n:05}={n}")).collect();
    let ascending: Vec<String> = descending.iter().rev().cloned().collect();
    let of_query = |query: String| fingerprint_with_target(format!("/p?{query}"));
    assert_eq!(
        of_query(descending.join("&")),
        of_query(ascending.join("&"))
    );
    assert_ne!(of_query("a=1&".repeat(5000)), of_query("a=1&".repeat(4999)));
    assert_ne!(
        of_query("x".repeat(16384) + "a"),
        of_query("x".repeat(16384) + "b")
    );
    assert_ne!(of_query("&".repeat(16384)), of_query("&".repeat(16383)));
}

/// A body is bytes, not the JSON it may be.
#[test]
fn a_body_spelled_differently_is_another_request() {
    assert_ne!(
        fingerprint_with_body(&[br#"{"a":1,"b":2}"#]),
        fingerprint_with_body(&[br#"{"b":2,"a":1}"#])
    );
    assert_ne!(
        fingerprint_with_body(&[b"{}"]),
        fingerprint_with_body(&[b"{ }"])
    );
}

#[test]
fn without_body_only_the_head_counts() {
    let head_only = FingerprintSpec {
        body: BodyPart::Ignored,
        ..DEFAULT
    };
    let request = Request::new();
    assert_eq!(
        take(&head_only, &request, &[b"x"]),
        take(&head_only, &request, &[])
    );
    assert_ne!(
        take(&head_only, &request, &[]),
        take(&DEFAULT, &request, &[])
    );
}

#[test]
fn listed_headers_count_and_others_do_not() {
    let policy = listing(&["x-http-method-override", "content-type"]);
    let plain = Request::new();
    let overridden = Request::new().line("X-HTTP-Method-Override", "DELETE");
    assert_ne!(take(&policy, &plain, &[]), take(&policy, &overridden, &[]));
    assert_eq!(
        take(&DEFAULT, &plain, &[]),
        take(&DEFAULT, &overridden, &[])
    );
    let json = Request::new().line("content-type", "application/json");
    let text = Request::new().line("content-type", "text/plain");
    assert_ne!(take(&policy, &json, &[b"1"]), take(&policy, &text, &[b"1"]));
    assert_ne!(
        take(&policy, &json, &[b"1"]),
        take(&policy, &plain, &[b"1"])
    );
}

#[test]
fn lines_of_listed_headers_do_not_run_into_each_other() {
    let policy = listing(&["a", "b"]);
    let requests = [
        Request::new(),
        Request::new().line("a", ""),
        Request::new().line("a", "").line("a", ""),
        Request::new().line("a", "x"),
        Request::new().line("b", "x"),
        Request::new().line("a", "x").line("a", "y"),
        Request::new().line("a", "y").line("a", "x"),
        Request::new().line("a", "x").line("b", "y"),
        Request::new().line("a", "xy"),
        Request::new().line("a", "x, y"),
    ];
    for (at, one) in requests.iter().enumerate() {
        for other in &requests[at + 1..] {
            assert_ne!(take(&policy, one, &[]), take(&policy, other, &[]));
        }
    }
    let order = Request::new().line("b", "y").line("a", "x");
    assert_eq!(take(&policy, &order, &[]), take(&policy, &requests[7], &[]));
    assert_eq!(
        take(&policy, &Request::new().line("a", " x\t"), &[]),
        take(&policy, &requests[3], &[])
    );
}

/// A change of the framing needs a new version.
#[test]
fn the_framing_of_this_version_is_frozen() {
    let request = Request::new()
        .method("POST")
        .authority("A")
        .target("/p?b&a=1")
        .line("h", "v");
    let mut expected = vec![FINGERPRINT_VERSION];
    let mut piece = |bytes: &[u8], flags: &[u8]| {
        expected.extend((bytes.len() as u64).to_le_bytes());
        expected.extend(bytes);
        expected.extend(flags);
    };
    piece(b"POST", &[1]);
    piece(b"a", &[]);
    piece(b"/p", &[1, 2, 0, 0, 0, 0, 0, 0, 0]);
    piece(b"a", &[1]);
    piece(b"1", &[]);
    piece(b"b", &[0, 1, 0, 0, 0, 0, 0, 0, 0]);
    piece(b"h", &[1, 0, 0, 0, 0, 0, 0, 0]);
    piece(b"v", &[1]);
    expected.extend(b"body\x04\0\0\0\0\0\0\0");
    let fingerprint = take(&listing(&["h"]), &request, &[b"bo", b"dy"]);
    assert_eq!(fingerprint.bytes()[..], Sha256::digest(&expected)[..]);
    assert_eq!(Fingerprint::from_bytes(*fingerprint.bytes()), fingerprint);
}

#[test]
fn debug_output_is_short() {
    assert_eq!(
        format!("{:?}", Fingerprint::from_bytes([0xa5; 32])),
        "Fingerprint(a5a5a5a5)"
    );
}
