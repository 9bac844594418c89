//! Frames and statuses, as the CLI shows them.

#![allow(clippy::unwrap_used, missing_docs)]

use idempotency_grpc::{Status, frame, is_grpc, is_protobuf, messages};

#[test]
fn a_body_splits_only_into_whole_messages() {
    // A frame has one byte of flags, four of length, and then its message.
    let body = [frame(b"one").unwrap(), frame(b"").unwrap()].concat();
    assert_eq!(body, b"\0\0\0\0\x03one\0\0\0\0\0");

    assert_eq!(messages(&body).unwrap().len(), 2);
    assert!(messages(body.strip_suffix(b"\0").unwrap()).is_none());
}

#[test]
fn a_content_type_tells_grpc_from_grpc_web_and_protobuf_from_json() {
    for (content_type, expected) in [
        ("application/grpc", (true, true)),
        ("application/grpc+proto", (true, true)),
        ("application/grpc+json", (true, false)),
        ("application/grpc-web", (false, false)),
    ] {
        let bytes = content_type.as_bytes();

        assert_eq!(
            (is_grpc(bytes), is_protobuf(bytes)),
            expected,
            "{content_type}"
        );
    }
}

#[test]
fn a_status_is_shown_without_the_services_message() {
    // Reads this `grpc-status`, beside the `grpc-message` "no funds".
    let read = |number: &'static str| {
        Status::read(|name| {
            Some(if name == "grpc-status" {
                number.as_bytes()
            } else {
                b"no%20funds"
            })
        })
    };

    let known = read("9").unwrap();
    assert_eq!(known.message.as_deref(), Some("no funds"));
    assert_eq!(known.to_string(), "FAILED_PRECONDITION");

    assert_eq!(read("99").unwrap().to_string(), "grpc-status 99");
    assert_eq!(read("nine"), None);
}
