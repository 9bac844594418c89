//! Responses of the service that are malformed or oversized.
//!
//! The default rule covers every POST.

use serde_json::json;

use super::Canary;
use testkit::*;

/// What the retry of a request gets.
#[derive(Clone, Copy, PartialEq)]
enum Retry {
    /// A replay with this status.
    Replayed(u16),
    /// 409, because the response was too large to keep.
    NotKept,
    /// 424, because the response was broken or a failure.
    Failed,
}

impl Retry {
    fn status(self) -> u16 {
        match self {
            Self::Replayed(status) => status,
            Self::NotKept => 409,
            Self::Failed => 424,
        }
    }
}

/// Each row has a name, the bytes that the service sends, and what a retry gets.
fn strange_responses() -> Vec<(&'static str, Vec<u8>, Retry)> {
    // A replay may have 1,000 headers and about 1 MB of them. Only `fitting` is within both bounds.
    let many: String = (0..1500)
        .map(|nth| format!("x-many-{nth}: v\r\n"))
        .collect();
    let fitting: String = (0..950).map(|nth| format!("x-many-{nth}: v\r\n")).collect();
    let locations = format!("location: /{}\r\n", "v".repeat(30_000)).repeat(40);
    let large: String = (0..40)
        .map(|nth| format!("x-large-{nth}: {}\r\n", "v".repeat(30_000)))
        .collect();
    let ok = "HTTP/1.1 200 OK\r\n";

    vec![
        // Bytes that are not UTF-8 are replayed.
        ("bytes", [ok.as_bytes(), b"x-b: a\xffb\r\nx-b: \x80\r\ncontent-type: \xfe\r\ncontent-length: 2\r\n\r\n\xff\xfe"].concat(), Retry::Replayed(200)),
        ("location", [ok.as_bytes(), b"location: /\xff\r\netag: \xff\r\ncontent-length: 0\r\n\r\n"].concat(), Retry::Replayed(200)),
        ("server", [ok.as_bytes(), b"server: \xff\r\ncontent-type: text/plain\r\ncontent-length: 1\r\n\r\n\xff"].concat(), Retry::Replayed(200)),
        ("cors", [ok.as_bytes(), b"access-control-allow-origin: \xff\r\nconnection: x-\xff, close\r\ncontent-length: 0\r\n\r\n"].concat(), Retry::Replayed(200)),
        ("reason", b"HTTP/1.1 200 \xff\xfe\r\ncontent-length: 0\r\n\r\n".to_vec(), Retry::Replayed(200)),
        ("refusal", [ok.as_bytes(), b"x-idempotency-refusal: \xff\r\ncontent-length: 0\r\n\r\n"].concat(), Retry::Replayed(200)),
        // Heads near and above the bounds.
        ("fitting", format!("{ok}{fitting}content-length: 4\r\n\r\nbody").into_bytes(), Retry::Replayed(200)),
        ("locations", format!("{ok}{locations}content-length: 4\r\n\r\nbody").into_bytes(), Retry::NotKept),
        ("many", format!("{ok}{many}content-length: 4\r\n\r\nbody").into_bytes(), Retry::NotKept),
        ("large", format!("{ok}{large}content-length: 4\r\n\r\nbody").into_bytes(), Retry::NotKept),
        // An unknown 2xx is a success. The rest are failures.
        ("status", b"HTTP/1.1 299 Odd\r\ncontent-length: 4\r\n\r\nbody".to_vec(), Retry::Replayed(299)),
        ("huge-status", b"HTTP/1.1 999 Odd\r\ncontent-length: 0\r\n\r\n".to_vec(), Retry::Failed),
        ("garbage", b"\xff\xff\xff\xff\r\n\r\n".to_vec(), Retry::Failed),
        ("bad-length", b"HTTP/1.1 200 OK\r\ncontent-length: \xff\r\n\r\n".to_vec(), Retry::Failed),
        ("bad-chunk", b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nbody\r\nzz\r\n".to_vec(), Retry::Failed),
    ]
}

/// The replay equals the first response, also in the headers that the table makes strange.
fn assert_is_exact_replay(replay: &Response, first: &Response, name: &str) {
    assert!(replay.replays(first), "{name}: {replay:?}");
    // `x-many-949` is the last of the 950 headers in the row "fitting".
    for header in [
        "x-b",
        "content-type",
        "location",
        "etag",
        "access-control-allow-origin",
        "x-many-949",
    ] {
        assert_eq!(
            replay.header_lines(header),
            first.header_lines(header),
            "{name} {header}"
        );
    }
}

/// Sends a request that the service answers with the row `name`, and retries it.
async fn assert_runs_once(
    envoy: &Envoy,
    service: &RawService,
    proto: Protocol,
    name: &str,
    retry: Retry,
) {
    let key = unique_key();
    // The request's `service` header has the value that the row "cors" allows.
    let request = Request::post(&format!("/{name}"))
        .key(&key)
        .header("origin", b"\xff")
        .body("b");

    // This is an error if the response breaks off.
    let first = send_once(envoy.addr(), proto, &request).await;
    assert_eq!(service.executions_of(&key), 1, "{name}");

    for _ in 0..2 {
        let again = ask(envoy, proto, &request).await;
        assert_eq!(
            again.status,
            retry.status(),
            "{proto:?} {name}: {first:?}, then {again:?}"
        );
        if matches!(retry, Retry::Replayed(_)) {
            assert_is_exact_replay(&again, first.as_ref().unwrap(), name);
        }
    }

    // The first client has got the bytes that are not UTF-8 unchanged.
    if name == "bytes" {
        let first = first.as_ref().unwrap();
        assert_eq!(first.header_lines("x-b"), [b"a\xffb".as_slice(), b"\x80"]);
        assert_eq!(first.body, b"\xff\xfe");
    }

    // The first client gets a response that is too large to keep, and a retry learns its status.
    if retry == Retry::NotKept {
        let first = first.as_ref().unwrap();
        assert_eq!(
            (first.status, first.text().as_str()),
            (200, "body"),
            "{name}: the first client gets the response"
        );
        let again = ask(envoy, proto, &request).await;
        assert_eq!(again.json()["original_status"], 200, "{name}: {again:?}");
    }

    assert_eq!(service.executions_of(&key), 1, "{proto:?} {name} ran again");
}

#[tokio::test(flavor = "multi_thread")]
async fn strange_responses_never_trap_and_never_run_twice() {
    let service = RawService::start(RawReply::whole(200, &[], b"fine")).await;
    // Envoy itself must accept more and larger headers than a replay may have.
    let cluster = json!({"typed_extension_protocol_options": {
        "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
            "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
            "common_http_protocol_options": {"max_headers_count": 5000, "max_response_headers_kb": 4096},
            "explicit_http_config": {"http_protocol_options": {}}
        }
    }});
    let envoy = Envoy::builder()
        .workers(1)
        .service_addr(service.addr())
        .cluster_patch(cluster)
        .start()
        .await;
    let canary = Canary::new(&envoy).await;

    for (name, bytes, retry) in strange_responses() {
        // Only the row "cors" has `connection: close`, so only there the service closes.
        let end = if name == "cors" {
            End::Close
        } else {
            End::KeepOpen
        };
        service.set(RawReply::new(&bytes, end));

        for proto in Protocol::BOTH {
            assert_runs_once(&envoy, &service, proto, name, retry).await;
        }
        assert!(!envoy.has_trapped(), "{name}\n{}", envoy.log_text());
    }

    // The canary's check sends new payments, which need an ordinary response.
    service.set(RawReply::whole(200, &[], b"fine"));
    canary.check_at_the_end(&envoy).await;
}
