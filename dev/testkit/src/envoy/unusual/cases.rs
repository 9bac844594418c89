//! The unusual requests and responses.

use std::fmt;
use std::net::SocketAddr;

use super::observation::observe;
use super::service::Answer;
use super::{PATH, Service, payment};
use crate::mesh_site::HOST;
use crate::{End, Protocol, RawReply, Reply, Request, unique_key};

/// Above the limits of every first listener and cluster that the table meets.
const TOO_MANY_BYTES: usize = 128 * 1024;
const TOO_MANY_LINES: usize = 2048;
/// HPACK's Huffman code doesn't shorten this letter, so a header is as large on an HTTP/2 hop as it
/// is here.
const INCOMPRESSIBLE: &str = "X";

#[derive(Clone)]
pub(super) struct Case {
    name: String,
    /// The client's protocol.
    pub protocol: Protocol,
    pub request: Request,
    /// `None` for the ordinary response.
    pub answer: Option<Answer>,
    pub expectation: Expectation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expectation {
    LikePlainEnvoy,
    /// Like plain Envoy, except that this header of the request or the response may get lost.
    Loses(&'static str),
    /// Like plain Envoy, or 400 `invalid-request` before the claim, from a rule that has to parse
    /// the authority.
    MayBeRefused,
    /// The client gets an error in place of a part of the response, and its retry gets 424.
    Truncated,
}

impl fmt::Display for Case {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} over {:?}", self.name, self.protocol)
    }
}

impl Case {
    fn request(name: &str, request: Request) -> Case {
        Case {
            name: name.to_owned(),
            protocol: Protocol::Http1,
            request,
            answer: None,
            expectation: Expectation::LikePlainEnvoy,
        }
    }

    fn response(name: &str, answer: Answer) -> Case {
        Case {
            answer: Some(answer),
            ..Case::request(&format!("a response with {name}"), payment())
        }
    }

    fn raw_response(name: &str, bytes: impl AsRef<[u8]>, end: End) -> Case {
        Case::response(name, Answer::Http1(RawReply::new(bytes, end)))
    }

    /// A whole response of HTTP/1.1 with these additional lines.
    fn response_lines(name: &str, lines: impl AsRef<[u8]>) -> Case {
        let head = b"HTTP/1.1 200 OK\r\ncontent-type: text/x-receipt\r\ncontent-length: 2\r\n";

        Case::raw_response(
            name,
            [head, lines.as_ref(), b"\r\n\r\nok"].concat(),
            End::KeepOpen,
        )
    }

    fn expect(self, expectation: Expectation) -> Case {
        Case {
            expectation,
            ..self
        }
    }

    fn over(self, protocol: Protocol) -> Case {
        Case { protocol, ..self }
    }
}

/// Every case that `service` can take part in, over both protocols. `plain` is asked for its
/// limits.
pub(super) async fn all(plain: SocketAddr, service: &Service) -> Vec<Case> {
    let mut cases = Vec::new();

    for protocol in Protocol::BOTH {
        let fixed = match service.protocol() {
            Protocol::Http1 => [requests(), heads(), framings()].concat(),
            Protocol::Http2 => [bodies(), responses_over_http2()].concat(),
        };
        cases.extend(fixed.into_iter().map(|case| case.over(protocol)));

        if service.protocol() == Protocol::Http1 {
            cases.extend(
                at_the_limits(Limits {
                    plain,
                    service,
                    protocol,
                })
                .await,
            );
        }
    }

    cases
}

/// The unusual requests that need no particular service or limit.
pub(super) fn requests() -> Vec<Case> {
    [targets(), request_headers(), bodies()].concat()
}

fn targets() -> Vec<Case> {
    let mut cases = vec![Case::request("an ordinary payment", payment())];

    let in_capitals = HOST.to_uppercase();
    let with_port = format!("{HOST}:8443");
    let with_odd_port = format!("{HOST}:port");
    let with_user = format!("user@{HOST}");
    let own_authorities =
        [&in_capitals, &with_port, &with_odd_port, &with_user].map(String::as_str);
    let other_authorities = [
        "",
        ".",
        ":",
        ":80",
        "[::1]:80",
        "[::1",
        "a]b",
        "a:1:2",
        "a_b~c",
        "a%41",
        "a,b",
        "a b",
        "caf\u{e9}",
    ];
    for authority in own_authorities.into_iter().chain(other_authorities) {
        let case = Case::request(
            &format!("the authority {authority:?}"),
            payment().authority(authority),
        );
        cases.push(case.expect(Expectation::MayBeRefused));
    }

    for rest in [
        "/caf\u{e9}",
        "?to=caf\u{e9}",
        "/caf%C3%A9",
        "/%",
        "/%zz",
        "/%00",
        "/a%2Fb",
        "/a\\b",
        "/a b",
        "/a\tb",
        "/a\u{7f}b",
        "#part",
        "//a/./b/../c",
        ";a=1?",
        "/{a}|\"b\"<c>^`[d]",
        "?{a}|\"b\"<c>^`[d]\\?",
    ] {
        let path = format!("{PATH}{rest}");
        cases.push(Case::request(
            &format!("the path {path:?}"),
            Request { path, ..payment() },
        ));
    }
    let path = format!("{PATH}?{}", "a".repeat(40_000));
    cases.push(Case::request("a long query", Request { path, ..payment() }));

    for method in ["PATCH", "SETTLE"] {
        cases.push(Case::request(
            &format!("the method {method}"),
            payment().method(method),
        ));
    }

    cases
}

fn request_headers() -> Vec<Case> {
    let lines: [(&str, &[u8]); 20] = [
        ("x-note", b""),
        ("x-note", b" padded "),
        ("x-note", b"\tpadded\t"),
        ("x-note", b"a\tb"),
        ("x-note", b"a\x01b"),
        ("x-note", b"a\x7fb"),
        ("x-note", b"a\0b"),
        ("x-note", b"a\r\n b"),
        ("x-note", b"caf\xe9"),
        ("x-note", b"caf\xc3\xa9"),
        ("X-Note", b"1"),
        ("x_!#$%&'*+.^`|~", b"1"),
        ("x note", b"1"),
        ("cookie", b""),
        ("te", b"trailers"),
        ("te", b"gzip"),
        ("te", b"trailers, gzip"),
        ("connection", b"keep-alive"),
        ("keep-alive", b"timeout=5"),
        ("proxy-connection", b"keep-alive"),
    ];
    let mut cases = Vec::new();
    for (name, value) in lines {
        let case_name = format!("the header `{name}: {}`", value.escape_ascii());
        cases.push(Case::request(&case_name, payment().header(name, value)));
    }

    for value in ["100-continue", "something"] {
        let case = Case::request(
            &format!("the header `expect: {value}`"),
            payment().header("expect", value),
        );
        cases.push(case.expect(Expectation::Loses("expect")));
    }

    let cookies = payment()
        .header("cookie", "a=1")
        .header("cookie", "b=2; c=3")
        .header("cookie", "a=4");
    let crumbs: Vec<_> = (0..2000).map(|number| format!("c{number}=1")).collect();
    cases.extend([
        Case::request("repeated cookies", cookies),
        Case::request(
            "2,000 cookies in one line",
            payment().header("cookie", crumbs.join("; ")),
        ),
        Case::request(
            "a repeated header",
            payment().header("x-note", "2").header("x-note", "1"),
        ),
        Case::request(
            "a long header name",
            payment().header("x".repeat(40_000), "1"),
        ),
        large_request_header(55_000),
        large_request_header(66_000),
        many_request_headers(900),
        many_request_headers(990),
    ]);

    cases
}

fn bodies() -> Vec<Case> {
    let large = vec![b'1'; 1280 * 1024];

    vec![
        Case::request("a chunked body", payment().chunked(&[1, 3])),
        Case::request("an empty body", payment().body("")),
        Case::request(
            "an empty body without a length",
            payment().body("").no_content_length(),
        ),
        Case::request("an empty chunked body", payment().body("").chunked(&[1])),
        Case::request(
            "a body that looks like a request",
            payment().body("0\r\n\r\nGET / HTTP/1.1\r\n\r\n"),
        ),
        Case::request("a large body", payment().body(&large)),
        Case::request(
            "a large chunked body",
            payment().body(&large).chunked(&[100_000]),
        ),
        Case::request(
            "request trailers",
            payment().chunked(&[8]).trailer("x-sum", "1"),
        ),
        Case::request(
            "request trailers alone",
            payment().body("").chunked(&[8]).trailer("x-sum", "1"),
        ),
    ]
}

fn heads() -> Vec<Case> {
    let lines: [&[u8]; 11] = [
        b"connection: close",
        b"connection: keep-alive\r\nkeep-alive: timeout=5",
        b"connection: x-note\r\nx-note: 1",
        b"proxy-connection: keep-alive",
        b"upgrade: h2c",
        b"connection: upgrade\r\nupgrade: websocket",
        b"host: a b",
        b"set-cookie: b=1\r\nset-cookie: a=2",
        b"x-note:",
        b"x-note: caf\xe9",
        b"x-note: a\x01b",
    ];
    let mut cases = Vec::new();
    for line in lines {
        cases.push(Case::response_lines(
            &format!("`{}`", line.escape_ascii()),
            line,
        ));
    }
    for line in ["te: gzip", "te: trailers"] {
        cases.push(
            Case::response_lines(&format!("`{line}`"), line).expect(Expectation::Loses("te")),
        );
    }
    cases.push(large_response_header(66_000));

    let whole = "content-type: text/x-receipt\r\ncontent-length: 2\r\n\r\nok";
    for status in [205, 299, 302, 418, 499, 599, 600, 999] {
        let bytes = format!("HTTP/1.1 {status} Odd\r\n{whole}");
        cases.push(Case::raw_response(
            &format!("status {status}"),
            bytes,
            End::KeepOpen,
        ));
    }
    for status in [100, 102, 103] {
        let bytes = format!("HTTP/1.1 {status} Wait\r\n\r\nHTTP/1.1 200 OK\r\n{whole}");
        cases.push(Case::raw_response(
            &format!("status {status} first"),
            bytes,
            End::KeepOpen,
        ));
    }

    #[rustfmt::skip]
    let rows = [
        ("status 204", "HTTP/1.1 204 No Content\r\n\r\n"),
        ("status 204 and length 0", "HTTP/1.1 204 No Content\r\ncontent-length: 0\r\n\r\n"),
        ("status 304", "HTTP/1.1 304 Not Modified\r\netag: \"1\"\r\n\r\n"),
        ("no content-type", "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"),
        ("no status line", "this is not HTTP\r\n\r\n"),
        ("two lengths", "HTTP/1.1 200 OK\r\ncontent-length: 2\r\ncontent-length: 3\r\n\r\nok"),
        ("an unknown coding", "HTTP/1.1 200 OK\r\ntransfer-encoding: gzip\r\n\r\nok"),
    ];
    for (name, bytes) in rows {
        cases.push(Case::raw_response(name, bytes, End::KeepOpen));
    }

    // Envoy removes the length from a filter's response that has no body.
    for (name, bytes) in [
        (
            "status 304 and a length",
            "HTTP/1.1 304 Not Modified\r\ncontent-length: 5\r\n\r\n",
        ),
        ("no body", "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"),
    ] {
        cases.push(
            Case::raw_response(name, bytes, End::KeepOpen)
                .expect(Expectation::Loses("content-length")),
        );
    }

    cases
}

fn framings() -> Vec<Case> {
    let head = "HTTP/1.1 200 OK\r\ncontent-type: text/x-receipt\r\n";
    let chunked = format!("{head}transfer-encoding: chunked\r\n\r\n");
    let large = format!(
        "{head}content-length: 200000\r\n\r\n{}",
        "1".repeat(200_000)
    );

    #[rustfmt::skip]
    let mut cases = vec![
        Case::raw_response("a large body", large, End::KeepOpen),
        Case::raw_response("chunks", format!("{chunked}1\r\no\r\n1;a=b\r\nk\r\n0\r\n\r\n"), End::KeepOpen),
        Case::raw_response("no chunk", format!("{chunked}0\r\n\r\n"), End::KeepOpen),
        Case::raw_response("trailers", format!("{chunked}2\r\nok\r\n0\r\nx-sum: 1\r\n\r\n"), End::KeepOpen),
        Case::raw_response("a body up to the close", format!("{head}\r\nok"), End::Close),
        Case::raw_response("HTTP/1.0", format!("{}\r\nok", head.replace("1.1", "1.0")), End::Close),
        Case::raw_response("no byte", "", End::Close),
        Case::raw_response("half a head", head, End::Close),
    ];

    for (name, bytes) in [
        (
            "less than its length",
            format!("{head}content-length: 10\r\n\r\nok"),
        ),
        (
            "a length and no body",
            format!("{head}content-length: 10\r\n\r\n"),
        ),
        ("half a chunk", format!("{chunked}a\r\nok")),
        ("no last chunk", format!("{chunked}2\r\nok\r\n")),
        ("a malformed chunk", format!("{chunked}2\r\nok\r\nzz\r\n")),
    ] {
        cases.push(Case::raw_response(name, bytes, End::Close).expect(Expectation::Truncated));
    }

    cases
}

fn responses_over_http2() -> Vec<Case> {
    let head = Reply::status(200).header("content-type", "text/x-receipt");
    let whole = head.clone().chunk("ok");
    let mut with_length = whole.clone().trailer("x-sum", "1");
    with_length.with_content_length = true;

    let mut cases = Vec::new();
    for (name, reply) in [
        ("no length", whole.clone().no_content_length()),
        ("trailers", whole.clone().trailer("x-sum", "1")),
        ("trailers alone", head.clone().trailer("x-sum", "1")),
        (
            "a large trailer",
            whole.clone().trailer("x-sum", "1".repeat(50_000)),
        ),
        (
            "a trailer that is not UTF-8",
            whole.clone().trailer("x-sum", b"caf\xe9"),
        ),
        ("status 204", Reply::status(204)),
        ("status 304", Reply::status(304)),
        ("a reset", Reply::hang_up()),
    ] {
        cases.push(Case::response(name, Answer::Http2(reply)));
    }

    let with_length = Case::response("trailers and a length", Answer::Http2(with_length));
    cases.push(with_length.expect(Expectation::Loses("content-length")));

    let broken = Answer::Http2(whole.no_content_length().abort());
    cases.push(Case::response("a reset in its body", broken).expect(Expectation::Truncated));
    cases
}

fn large_request_header(bytes: usize) -> Case {
    Case::request(
        &format!("a header of {bytes} bytes"),
        payment().header("x-note", INCOMPRESSIBLE.repeat(bytes)),
    )
}

fn many_request_headers(count: usize) -> Case {
    let request = (0..count).fold(payment(), |request, number| {
        request.header(format!("x-{number}"), "1")
    });

    Case::request(&format!("{count} more headers"), request)
}

fn large_response_header(bytes: usize) -> Case {
    Case::response_lines(
        &format!("a header of {bytes} bytes"),
        format!("x-note: {}", INCOMPRESSIBLE.repeat(bytes)),
    )
}

fn many_response_headers(count: usize) -> Case {
    let lines: Vec<_> = (0..count).map(|number| format!("x-{number}: 1")).collect();

    Case::response_lines(&format!("{count} more headers"), lines.join("\r\n"))
}

async fn at_the_limits(limits: Limits<'_>) -> Vec<Case> {
    vec![
        limits.largest(large_request_header, TOO_MANY_BYTES).await,
        limits.largest(many_request_headers, TOO_MANY_LINES).await,
        limits.largest(large_response_header, TOO_MANY_BYTES).await,
        limits.largest(many_response_headers, TOO_MANY_LINES).await,
    ]
}

/// Finds the limits of a plain Envoy by trying, since each codec counts in its own way.
struct Limits<'a> {
    plain: SocketAddr,
    service: &'a Service,
    protocol: Protocol,
}

impl Limits<'_> {
    /// The largest case that succeeds.
    async fn largest(&self, case_of: fn(usize) -> Case, mut refused: usize) -> Case {
        let mut accepted = 0;

        while refused - accepted > 1 {
            let size = accepted.midpoint(refused);
            let case = case_of(size).over(self.protocol);
            match observe(self.plain, self.service, &case, &unique_key())
                .await
                .status()
            {
                Some(200 | 201) => accepted = size,
                _ => refused = size,
            }
        }

        assert!(accepted > 50, "plain Envoy refuses {}", case_of(refused));
        case_of(accepted).over(self.protocol)
    }
}
