//! Random requests from fixed seeds never crash the filter's VM, and get no 5xx.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::one_worker;
use testkit::*;

const ROUNDS: usize = 300;
/// The canary is checked after this many rounds.
const CHECK_EVERY: usize = 50;

/// Pieces that mean something to a parser of keys, paths or framing.
const FRAGMENTS: [&[u8]; 24] = [
    b"",
    b" ",
    b"\t",
    b"\"",
    b"\\",
    b",",
    b";",
    b"=",
    b"k",
    b"a=b",
    b"\xff",
    b"\x80",
    b"\xc3\xa9",
    b"?1",
    b":YQ==:",
    b"%zz",
    b"&",
    b"?",
    b"#",
    b"/",
    b"..",
    b"chunked",
    b"application/grpc",
    b"upgrade",
];

/// Up to `pieces` fragments, runs of `x` and random bytes, in any order.
fn noise(rng: &mut Rng, pieces: usize) -> Vec<u8> {
    let count = rng.below(pieces + 1);
    let mut noise = vec![];
    for _ in 0..count {
        match rng.below(4) {
            0 => {
                let length = rng.below(40);
                noise.extend(rng.bytes(length));
            }
            1 => noise.extend(std::iter::repeat_n(b'x', rng.below(600))),
            _ => noise.extend_from_slice(rng.pick(&FRAGMENTS)),
        }
    }
    // These bytes would end the header instead of mutating its value.
    noise.retain(|byte| !matches!(byte, b'\r' | b'\n' | 0));
    noise
}

/// The headers that get random values.
const NAMES: [&str; 18] = [
    "idempotency-key",
    "x-account-id",
    "content-type",
    "content-length",
    "transfer-encoding",
    "connection",
    "upgrade",
    "expect",
    "te",
    "x-idempotency-attempt",
    "idempotency-protection",
    "x-listed",
    "origin",
    "authorization",
    "host",
    "x-forwarded-for",
    "x-envoy-expected-rq-timeout-ms",
    "cookie",
];

/// Two rules that read much of a request, with a body limit and a timeout that some requests
/// exceed.
fn fuzzed_plugin() -> Value {
    let mut plugin = plugin_with(json!({
        "match": {"methods": ["POST", "PATCH", "PUT"]}, "body_timeout": "50ms", "max_request_body_bytes": 2500,
        "fingerprint": {"headers": ["content-type", "x-listed"]}
    }));
    let auth = json!({"name": "auth", "scope": [{"authorization": true}, {"property": ["request", "headers", "x-listed"]}],
        "match": {"methods": ["POST"], "hosts": ["*.example.com"], "path": {"regex": "/(a=b|%zz|x+).*"}}});
    plugin["rules"].as_array_mut().unwrap().insert(0, auth);
    plugin
}

/// How a request of HTTP/1.1 delimits its body.
#[derive(Clone, Copy, PartialEq)]
enum BodyForm {
    Absent,
    DeclaredLength,
    /// One chunk. In a third of the requests, an invalid chunk size follows it.
    Chunked,
    /// One byte less than the declared length.
    CutShort,
}

const BODY_FORMS: [BodyForm; 4] = [
    BodyForm::Absent,
    BodyForm::DeclaredLength,
    BodyForm::Chunked,
    BodyForm::CutShort,
];

/// The bytes of a request, and whether its body is shorter than it declares.
fn random_http1_request(rng: &mut Rng) -> (Vec<u8>, bool) {
    let mut raw = rng
        .pick(&["POST", "PATCH", "GET", "PUT", "post", "P\u{e9}"])
        .as_bytes()
        .to_vec();
    raw.extend_from_slice(if rng.one_in(5) { b"  /" } else { b" /" });
    raw.extend(noise(rng, 6));
    raw.extend_from_slice(b" HTTP/1.1\r\nhost: api.example.com\r\n");

    // Most requests have a caller and a key. There are only 40 keys, so they repeat.
    if !rng.one_in(4) {
        raw.extend_from_slice(b"x-account-id: alice\r\n");
    }
    if !rng.one_in(4) {
        raw.extend_from_slice(format!("idempotency-key: {}\r\n", rng.below(40)).as_bytes());
    }
    for _ in 0..rng.below(6) {
        raw.extend_from_slice(rng.pick(&NAMES).as_bytes());
        raw.extend_from_slice(b": ");
        raw.extend(noise(rng, 4));
        raw.extend_from_slice(b"\r\n");
    }

    let length = rng.below(3000);
    let body = rng.bytes(length);
    let form = BODY_FORMS[rng.below(BODY_FORMS.len())];
    let is_cut_short = form == BodyForm::CutShort;
    raw.extend(match form {
        BodyForm::Absent => b"\r\n".to_vec(),
        BodyForm::Chunked => {
            let head = format!("transfer-encoding: chunked\r\n\r\n{length:x}\r\n");
            [
                head.as_bytes(),
                &body,
                if rng.one_in(3) {
                    b"\r\nzz\r\n"
                } else {
                    b"\r\n0\r\n\r\n"
                },
            ]
            .concat()
        }
        BodyForm::DeclaredLength | BodyForm::CutShort => {
            let declared = length + usize::from(is_cut_short);
            [
                format!("content-length: {declared}\r\n\r\n").into_bytes(),
                body,
            ]
            .concat()
        }
    });
    (raw, is_cut_short)
}

/// The VM survives a few hundred seeded HTTP/1.1 mutations and still protects requests.
#[tokio::test(flavor = "multi_thread")]
async fn random_http1_requests_never_trap_the_filter() {
    let (envoy, _service, canary) = one_worker(fuzzed_plugin()).await;

    let mut rng = Rng::new(0x1d_e2e1);
    let mut answered = 0;
    for round in 0..ROUNDS {
        let (mut raw, is_cut_short) = random_http1_request(&mut rng);

        let corrupted = rng.one_in(3);
        if corrupted {
            // Corrupt a random byte.
            let at = rng.below(raw.len());
            raw[at] = rng.bytes(1)[0];
        }

        let mut stream = TcpStream::connect(envoy.addr()).await.unwrap();
        let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, &raw).await;
        let mut answer = [0; 64];
        // An incomplete request gets no response unless a rule covers it.
        let wait = if corrupted || is_cut_short {
            Duration::from_millis(100)
        } else {
            PATIENCE
        };
        if let Ok(Ok(read)) = tokio::time::timeout(wait, stream.read(&mut answer)).await {
            answered += usize::from(read > 0);
            let status =
                String::from_utf8_lossy(&answer[..read.min("HTTP/1.1 200".len())]).into_owned();
            assert!(
                !status.starts_with("HTTP/1.1 5"),
                "round {round}: {status}\n{}",
                raw.escape_ascii()
            );
        }

        if round % CHECK_EVERY == CHECK_EVERY - 1 {
            canary.check(&envoy, &format!("round {round}")).await;
        }
    }

    // Most rounds must get an answer, or the test would show little.
    assert!(answered > 200, "{answered}");
    canary.check_at_the_end(&envoy).await;
}

/// A request with noise wherever HTTP/2's client lets it through.
fn random_http2_request(rng: &mut Rng) -> Request {
    let printable =
        |bytes: Vec<u8>| Vec::from_iter(bytes.into_iter().filter(|byte| !byte.is_ascii_control()));
    let path: String = noise(rng, 6)
        .into_iter()
        .filter(|byte| byte.is_ascii_graphic() && !b"\"<>\\^`{|}#".contains(byte))
        .map(char::from)
        .collect();
    let mut request = Request::new(
        rng.pick(&["POST", "PATCH", "GET", "PUT"]),
        &format!("/{path}"),
    );

    if rng.one_in(4) {
        request = request.without("x-account-id");
    }
    if !rng.one_in(4) {
        request = request.key(rng.below(40).to_string());
    }
    for _ in 0..rng.below(6) {
        let name = rng.pick(&NAMES);
        let value = printable(noise(rng, 4));
        // The client refuses to send these on HTTP/2.
        if ![
            "connection",
            "upgrade",
            "te",
            "transfer-encoding",
            "host",
            "content-length",
        ]
        .contains(&name)
        {
            request = request.header(name, value);
        }
    }

    let length = rng.below(3000);
    request = request.body(rng.bytes(length)).no_content_length();
    if rng.one_in(2) {
        request = request.chunked(&[1 + rng.below(50), 1 + rng.below(2000)]);
    }
    if rng.one_in(5) {
        request = request.trailer("x-trailer", printable(noise(rng, 2)));
    }
    request
}

/// Mutates HTTP/2 requests, with random frame sizes, resets and trailers.
#[tokio::test(flavor = "multi_thread")]
async fn random_http2_requests_never_trap_the_filter() {
    let (envoy, _service, canary) = one_worker(fuzzed_plugin()).await;

    let mut rng = Rng::new(0x2d_e2e2);
    let (mut answered, mut reset) = (0, 0);
    for round in 0..ROUNDS {
        let request = random_http2_request(&mut rng);
        let client = H2::connect(envoy.addr()).await.unwrap();
        let Ok(mut stream) = client.open(&request, true).await else {
            continue;
        };
        // The client resets one request in six, stalls in another, and completes the rest.
        match rng.below(6) {
            0 => {
                // Reset after part of the body.
                let _ = stream
                    .send_data(&request.body[..request.body.len() / 2], false)
                    .await;
                stream.reset();
                reset += 1;
            }
            1 => {
                // Stall mid-body. The body timeout ends a covered request.
                let _ = stream
                    .send_data(&request.body[..request.body.len() / 2], false)
                    .await;
                let _ = tokio::time::timeout(Duration::from_millis(100), stream.response()).await;
            }
            _ => {
                let _ = stream.send_rest(&request).await;
                if let Ok(Ok(answer)) = tokio::time::timeout(PATIENCE, stream.response()).await {
                    answered += 1;
                    assert!(
                        answer.status < 500,
                        "round {round}: {request:?}\n{answer:?}"
                    );
                }
            }
        }

        if round % CHECK_EVERY == CHECK_EVERY - 1 {
            canary.check(&envoy, &format!("round {round}")).await;
        }
    }

    // Of the 300 rounds, about 200 send a whole request, and about 50 reset it. The bounds leave
    // room for chance, and for requests that the client refuses to send.
    assert!(answered > 120 && reset > 20, "{answered} {reset}");
    canary.check_at_the_end(&envoy).await;
}
