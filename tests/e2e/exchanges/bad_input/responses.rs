//! Responses of the service that are malformed or oversized.
//!
//! The default rule covers every POST. The *canary* is a payment from before the bad input, which
//! must still be replayed after it. To *trap* is to crash the filter's VM.
//!
//! `origin` is the service, and counts how often each key has reached it.

use serde_json::json;

use super::Canary;
use testkit::*;

/// Each row has a name, the response's bytes, and the status that a retry gets.
fn strange_responses() -> Vec<(&'static str, Vec<u8>, u16)> {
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
        ("bytes", [ok.as_bytes(), b"x-b: a\xffb\r\nx-b: \x80\r\ncontent-type: \xfe\r\ncontent-length: 2\r\n\r\n\xff\xfe"].concat(), 200),
        ("location", [ok.as_bytes(), b"location: /\xff\r\netag: \xff\r\ncontent-length: 0\r\n\r\n"].concat(), 200),
        ("server", [ok.as_bytes(), b"server: \xff\r\ncontent-type: text/plain\r\ncontent-length: 1\r\n\r\n\xff"].concat(), 200),
        ("cors", [ok.as_bytes(), b"access-control-allow-origin: \xff\r\nconnection: x-\xff, close\r\ncontent-length: 0\r\n\r\n"].concat(), 200),
        ("reason", b"HTTP/1.1 200 \xff\xfe\r\ncontent-length: 0\r\n\r\n".to_vec(), 200),
        ("refusal", [ok.as_bytes(), b"x-idempotency-refusal: \xff\r\ncontent-length: 0\r\n\r\n"].concat(), 200),
        // Heads near and above the bounds.
        ("fitting", format!("{ok}{fitting}content-length: 4\r\n\r\nbody").into_bytes(), 200),
        ("locations", format!("{ok}{locations}content-length: 4\r\n\r\nbody").into_bytes(), 409),
        ("many", format!("{ok}{many}content-length: 4\r\n\r\nbody").into_bytes(), 409),
        ("large", format!("{ok}{large}content-length: 4\r\n\r\nbody").into_bytes(), 409),
        // An unknown 2xx is a success. The rest are failures.
        ("status", b"HTTP/1.1 299 Odd\r\ncontent-length: 4\r\n\r\nbody".to_vec(), 299),
        ("huge-status", b"HTTP/1.1 999 Odd\r\ncontent-length: 0\r\n\r\n".to_vec(), 424),
        ("garbage", b"\xff\xff\xff\xff\r\n\r\n".to_vec(), 424),
        ("bad-length", b"HTTP/1.1 200 OK\r\ncontent-length: \xff\r\n\r\n".to_vec(), 424),
        ("bad-chunk", b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nbody\r\nzz\r\n".to_vec(), 424),
    ]
}

/// No strange response runs twice. Its retry gets a replay, 409 if the response was too large to
/// keep, or 424 if it was broken.
#[tokio::test(flavor = "multi_thread")]
async fn strange_responses_never_trap_and_never_run_twice() {
    let origin = RawOrigin::start(RawReply::whole(200, &[], b"fine")).await;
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
        .origin_addr(origin.addr())
        .cluster_patch(cluster)
        .start()
        .await;
    let canary = Canary::new(&envoy).await;

    for (name, bytes, retry) in strange_responses() {
        // That response says `connection: close`.
        origin.set(RawReply::new(
            &bytes,
            if name == "cors" {
                End::Close
            } else {
                End::KeepOpen
            },
        ));

        for proto in Protocol::BOTH {
            let key = unique_key();
            let request = Request::post(&format!("/{name}"))
                .key(&key)
                .header("origin", b"\xff")
                .body("b");
            let first = send_once(envoy.addr(), proto, &request).await;
            assert_eq!(origin.executions_of(&key), 1, "{name}");

            for _ in 0..2 {
                let again = ask(&envoy, proto, &request).await;
                assert_eq!(
                    again.status, retry,
                    "{proto:?} {name}: {first:?}, then {again:?}"
                );
                if retry < 300 {
                    let first = first.as_ref().unwrap();
                    assert!(again.replays(first), "{name}: {again:?}");
                    for header in [
                        "x-b",
                        "content-type",
                        "location",
                        "etag",
                        "access-control-allow-origin",
                        "x-many-949",
                    ] {
                        assert_eq!(
                            again.header_lines(header),
                            first.header_lines(header),
                            "{name} {header}"
                        );
                    }
                }
            }

            if name == "bytes" {
                let first = first.as_ref().unwrap();
                assert_eq!(first.header_lines("x-b"), [b"a\xffb".as_slice(), b"\x80"]);
                assert_eq!(first.body, b"\xff\xfe");
            }
            if retry == 409 {
                let first = first.as_ref().unwrap();
                assert_eq!(
                    (first.status, first.text().as_str()),
                    (200, "body"),
                    "{name}: what can't be kept is delivered"
                );
                let again = ask(&envoy, proto, &request).await;
                assert_eq!(again.json()["original_status"], 200, "{name}: {again:?}");
            }

            assert_eq!(origin.executions_of(&key), 1, "{proto:?} {name} ran again");
        }
        assert!(!envoy.has_trapped(), "{name}\n{}", envoy.log_text());
    }

    origin.set(RawReply::whole(200, &[], b"fine"));
    canary.check_at_the_end(&envoy).await;
}
