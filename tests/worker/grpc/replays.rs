//! Replays of gRPC responses and of trailers: their form, and their way through the stores.
//!
//! The statuses of gRPC here are 0 OK, 2 unknown, 3 invalid argument, 5 not found, 7 permission
//! denied and 12 unimplemented. The refusal `response-not-kept` has 6, already exists. The first
//! byte of a stored response is the version of its format.

use idempotency::metrics::Counter;
use idempotency::record::RecordState;
use idempotency::record::codec::{ResponseEncoder, StoredResponse};
use idempotency::request::variant::VARIANT_HEADER;
use idempotency::response::replay::tombstone_of;
use idempotency::store::redis::Answer;
use idempotency::worker::host::StreamId;
use serde_json::json;
use simulation::proxy::{Memory, Message, Proxy, Request, grpc_frame};
use simulation::reference::ReferenceStore;

use crate::both_stores::Scenario;
use crate::{MORE_FOLLOWS, SECOND, configuration, proxy, with_remote_store, with_rule};

const GRPC: (&str, &str) = ("content-type", "application/grpc");
const OK: (&str, &str) = ("grpc-status", "0");

fn protecting() -> Proxy {
    with_rule(json!({"grpc": "protect"}))
}

fn call() -> Request {
    Request::grpc("k", "pay")
}

/// Returns the answer to a retry, which must not run.
#[track_caller]
fn retry(proxy: &mut Proxy, request: &Request) -> Message {
    let id = proxy.send(request);
    proxy.pass(SECOND);
    assert_eq!(proxy.executions.len(), 1);
    proxy.received[&id].clone()
}

/// A remote store with the completed record of [`call`].
fn completed() -> (Proxy, ReferenceStore) {
    let (mut proxy, mut store) = (
        with_remote_store(json!({"grpc": "protect"})),
        ReferenceStore::default(),
    );
    let id = proxy.send(&call());
    proxy.serve_from(&mut store);
    proxy.respond_grpc(id, "paid");
    proxy.serve_from(&mut store);
    (proxy, store)
}

/// Returns the stored response of the store's only record.
fn response_in(store: &mut ReferenceStore) -> &mut Vec<u8> {
    let RecordState::Completed { response } = &mut store.0.values_mut().next().unwrap().state
    else {
        panic!("the record is not completed")
    };
    response
}

#[test]
fn an_http_response_is_replayed_with_its_trailers_in_order() {
    let mut proxy = proxy();
    let id = proxy.post("k", "b");
    proxy.respond_with_trailers(
        id,
        201,
        &[],
        "paid",
        &[("x-sum", "1"), ("x-b", ""), ("x-sum", "2")],
    );

    let replay = retry(&mut proxy, &Request::post("k", "b"));
    assert_eq!((replay.status, replay.body.as_slice()), (201, &b"paid"[..]));
    assert_eq!(
        (
            replay.line("idempotent-replayed"),
            replay.line("content-length")
        ),
        (Some("true"), None)
    );
    assert_eq!(replay.trailers, proxy.received[&id].trailers);
}

/// A response with trailers but no body can't be replayed. The refusal must not show the trailers.
#[test]
fn http_trailers_without_a_body_never_become_headers() {
    // The request is plain HTTP, and the response comes with and without the content type of gRPC.
    for head in [&[][..], &[GRPC]] {
        let mut proxy = protecting();
        let id = proxy.post("k", "b");
        proxy.respond_with_trailers(id, 200, head, "", &[OK, ("x-sum", "1"), ("location", "/x")]);

        let answer = retry(&mut proxy, &Request::post("k", "b"));
        assert_eq!(
            answer.line("x-idempotency-refusal"),
            Some("response-not-kept")
        );
        assert_eq!(
            ["grpc-status", "x-sum", "location"].map(|name| answer.line(name)),
            [None; 3]
        );
    }
}

#[test]
fn a_response_that_is_cut_off_before_its_announced_trailers_is_not_replayed() {
    // `trailer` announces trailers, and so does the content type of gRPC.
    for (line, expected) in [
        (("trailer", "x-sum"), "response-not-kept"),
        (GRPC, "response-not-kept"),
        (("x", "1"), "replayed"),
    ] {
        // The whole body has arrived when the client leaves.
        for mut post in Scenario::each(&json!({}), &Request::post("k", "b")) {
            post.proxy.response_head(
                post.first,
                200,
                &[("content-length", "4"), line],
                MORE_FOLLOWS,
            );
            post.proxy.response_body(post.first, "paid", MORE_FOLLOWS);
            post.proxy.disconnect(post.first);
            post.assert_retry(expected, line.0);
        }
    }
}

#[test]
fn drop_response_headers_leaves_what_a_client_needs_to_read_a_call() {
    for code in [0, 5] {
        let dropped = ["grpc-status", "content-type", "x-sum"];
        let mut proxy = with_rule(json!({"grpc": "protect", "drop_response_headers": dropped}));
        let id = proxy.send(&call());
        if code == 0 {
            proxy.respond_with_trailers(
                id,
                200,
                &[GRPC],
                grpc_frame("paid"),
                &[OK, ("x-sum", "1")],
            );
        } else {
            proxy.respond_trailers_only(id, code, &[("x-sum", "1")]);
        }

        let replay = retry(&mut proxy, &call());
        assert_eq!(
            (replay.grpc_status(), replay.line("idempotent-replayed")),
            (Some(code), Some("true"))
        );
        assert_eq!(replay.line("x-sum").or(replay.trailer("x-sum")), None);
    }
}

#[test]
fn a_grpc_response_without_a_message_is_replayed_as_one_head() {
    let message = ("grpc-message", "no%20card");
    let details = ("grpc-status-details-bin", "CAU");

    for has_trailers in [false, true] {
        let mut proxy = protecting();
        let id = proxy.send(&call());
        if has_trailers {
            let trailers = [("grpc-status", "5"), message, details];
            proxy.respond_with_trailers(id, 200, &[GRPC, ("x-shard", "7")], "", &trailers);
        } else {
            proxy.respond_trailers_only(id, 5, &[("x-shard", "7"), message, details]);
        }

        let replay = retry(&mut proxy, &call());
        assert_eq!(
            (replay.status, replay.grpc_status(), &replay.trailers),
            (200, Some(5), &None)
        );
        for (name, value) in [
            GRPC,
            message,
            details,
            ("x-shard", "7"),
            ("idempotent-replayed", "true"),
        ] {
            assert_eq!(
                replay.lines.lines(name).collect::<Vec<_>>(),
                [value.as_bytes()],
                "{name}"
            );
        }
    }
}

#[test]
fn a_compressed_message_is_replayed_only_to_a_client_that_accepts_its_encoding() {
    // A gRPC message begins with one of these flags.
    const PLAIN: u8 = 0;
    const COMPRESSED: u8 = 1;

    // A row has the stored message's flag and what the retry accepts, and then the status and the
    // `grpc-encoding` that the retry gets.
    for (flag, accepted, code, encoding) in [
        (COMPRESSED, "identity, gzip", 0, Some("gzip")),
        (COMPRESSED, "deflate,x-gzip", 6, None),
        (COMPRESSED, "", 6, None),
        (PLAIN, "identity", 0, None),
    ] {
        let mut proxy = protecting();
        let id = proxy.send(&call().with("grpc-accept-encoding", "gzip"));
        // The second message is the flag, the length 1 in four bytes, and one arbitrary byte.
        let body = [grpc_frame("plain"), vec![flag, 0, 0, 0, 1, 9]].concat();
        proxy.respond_with_trailers(id, 200, &[GRPC, ("grpc-encoding", "gzip")], &body, &[OK]);

        let answer = retry(&mut proxy, &call().with("grpc-accept-encoding", accepted));
        assert_eq!(
            (answer.grpc_status(), answer.line("grpc-encoding")),
            (Some(code), encoding),
            "{accepted}"
        );
        assert_eq!(answer.body == body, code == 0);
        assert_eq!(proxy.count(Counter::Replayed), u64::from(code == 0));
        assert_eq!(proxy.count(Counter::NotKeptReplies), u64::from(code != 0));
    }
}

/// What a call gets from a completed record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gets {
    ReplayedStatus,
    ReplayedMessage,
    Refusal,
}

/// The record holds a plain HTTP response.
/// A server that knows no gRPC can leave such a record, and so can `idempotency resolve`.
#[test]
fn a_call_that_finds_another_kind_of_response_gets_a_grpc_status_that_is_true() {
    let (mut proxy, mut store) = completed();
    let html = ("content-type", "text/html");

    // The record is overwritten with each of these responses.
    for (status, headers, code, expected) in [
        // An HTTP error is replayed with the status that gRPC maps it to.
        (404, &[html][..], 12, Gets::ReplayedStatus),
        (403, &[OK], 7, Gets::ReplayedStatus),
        (409, &[], 2, Gets::ReplayedStatus),
        // If it names a gRPC error itself, that one counts.
        (400, &[("grpc-status", "3")], 3, Gets::ReplayedStatus),
        // A success needs the status 200, gRPC's content type and a gRPC status to be replayed.
        (200, &[html], 6, Gets::Refusal),
        (201, &[GRPC, OK], 6, Gets::Refusal),
        (200, &[GRPC], 6, Gets::Refusal),
        (200, &[GRPC, OK], 0, Gets::ReplayedMessage),
    ] {
        let fields = headers
            .iter()
            .map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let mut encoder = ResponseEncoder::begin(status, fields, None).unwrap();
        encoder.push(&grpc_frame("paid"));
        *response_in(&mut store) = encoder.finish();

        let id = proxy.send(&call());
        proxy.serve_from(&mut store);
        proxy.pass(SECOND);

        let answer = &proxy.received[&id];
        let is_replay = expected != Gets::Refusal;
        let has_body = expected == Gets::ReplayedMessage;
        assert_eq!(
            (answer.status, answer.grpc_status()),
            (200, Some(code)),
            "{status} {headers:?}"
        );
        assert_eq!(
            answer.line("idempotent-replayed").is_some(),
            is_replay,
            "{status} {headers:?}"
        );
        assert_eq!(
            (answer.line("content-type"), !answer.body.is_empty()),
            (Some(GRPC.1), has_body)
        );
        // After a message, the status is in the trailers instead of the head.
        assert_eq!(answer.line("grpc-status").is_none(), has_body);
    }

    assert_eq!(proxy.executions.len(), 1);
}

#[test]
fn a_plain_request_never_gets_the_response_of_a_call() {
    let mut proxy = protecting();
    let id = proxy.send(&call());
    proxy.respond_grpc(id, "paid");
    let answer = retry(&mut proxy, &Request::post("k", grpc_frame("pay")));
    assert_eq!((answer.status, answer.line("grpc-status")), (422, None));
}

#[test]
fn trailers_survive_a_seal_the_outbox_and_its_spill() {
    let protect = json!({"keys": [{"id": "1", "env": "KEY_1"}], "seal_with": "1", "hash_key_env": "KEY_hash"});
    for (top, is_shown) in [(json!({}), true), (json!({"protect": protect}), false)] {
        let configuration = configuration(&top, &json!({"grpc": "protect"}));
        let mut old = Proxy::with_remote_store(&Memory::default(), &configuration);
        let mut store = ReferenceStore::default();
        let id = old.send(&call());
        old.serve_from(&mut store);

        old.respond_with_trailers(
            id,
            200,
            &[GRPC],
            grpc_frame("paid"),
            &[OK, ("x-card", "4111-1111")],
        );

        // The write fails, and the worker ends.
        let write = old.next_request().unwrap();
        old.answer(write.ticket, Answer::NotSent);
        old.end();
        assert_eq!(old.count(Counter::OutboxSpilled), 1);

        // Its successor writes the record, which shows the trailer only without `protect`.
        let mut new = old.another();
        new.pass(SECOND);
        new.serve_from(&mut store);
        assert_eq!(
            response_in(&mut store)
                .windows("4111-1111".len())
                .any(|part| part == b"4111-1111"),
            is_shown
        );

        let id = new.send(&call());
        new.serve_from(&mut store);
        new.pass(SECOND);
        let replay = &new.received[&id];
        assert_eq!(
            (&replay.body, replay.grpc_status()),
            (&grpc_frame("paid"), Some(0))
        );
        assert_eq!(
            (replay.trailer("x-card"), new.executions.len()),
            (Some("4111-1111"), 0)
        );
    }
}

/// Runs `request`, lets `respond` answer it, and returns the version of the stored response.
fn stored_version(request: &Request, respond: fn(&mut Proxy, StreamId)) -> u8 {
    let mut proxy = with_remote_store(json!({"grpc": "protect"}));
    let mut store = ReferenceStore::default();
    let id = proxy.send(request);
    proxy.serve_from(&mut store);
    respond(&mut proxy, id);
    proxy.serve_from(&mut store);
    response_in(&mut store)[0]
}

/// Earlier releases of the filter know no trailers, and read only version 1. Version 2 keeps them
/// from replaying a response without its trailers.
#[test]
fn only_grpc_and_trailers_are_stored_in_a_version_that_legacy_releases_refuse() {
    let post = Request::post("k", "b");

    let plain = stored_version(&post, |proxy, id| proxy.respond(id, 201, "paid"));
    assert_eq!(plain, 1);

    let with_trailers = stored_version(&post, |proxy, id| {
        proxy.respond_with_trailers(id, 201, &[], "paid", &[("x", "1")]);
    });
    assert_eq!(with_trailers, 2);

    let grpc_message = stored_version(&call(), |proxy, id| proxy.respond_grpc(id, "paid"));
    assert_eq!(grpc_message, 2);

    let grpc_error = stored_version(&call(), |proxy, id| proxy.respond_trailers_only(id, 5, &[]));
    assert_eq!(grpc_error, 2);
}

#[test]
fn the_tombstone_of_a_stored_grpc_response_is_of_version_1_and_keeps_the_status() {
    let (_, mut store) = completed();
    let tombstone = tombstone_of(response_in(&mut store)).unwrap();
    let stored = StoredResponse::decode(&tombstone).unwrap();
    assert_eq!((tombstone[0], stored.body), (1, None));
    assert_eq!(
        stored.headers,
        [(OK.0.as_bytes(), OK.1.as_bytes()), (VARIANT_HEADER, b"")]
    );
    // Making a tombstone of a tombstone changes nothing.
    assert_eq!(tombstone_of(&tombstone), Some(tombstone));
}

/// Earlier releases of the filter copy every header of a tombstone into their refusal, where
/// `grpc-status: 0` would claim a success.
#[test]
fn the_tombstone_of_an_http_response_has_no_grpc_status() {
    let status = (OK.0.as_bytes(), OK.1.as_bytes());
    let head = [(&b"content-type"[..], &b"application/json"[..]), status];
    let encoded = ResponseEncoder::begin(200, head, None)
        .unwrap()
        .finish_with_trailers([status])
        .unwrap();
    let tombstone = tombstone_of(&encoded).unwrap();
    assert_eq!(StoredResponse::decode(&tombstone).unwrap().headers, []);
}
