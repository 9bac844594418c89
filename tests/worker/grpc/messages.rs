//! Keys in protobuf fields, and which messages are the same.
//!
//! The service never answers, so a later call with the same key is [`SAME`] or [`OTHER`]. In raw
//! protobuf bytes, a field's first byte is its number times 8 plus its type: `\x18\x01` is field 3
//! with the number 1, and `\x0f` has a type that doesn't exist.

use idempotency::metrics::Counter;
use miniz_oxide::deflate::{compress_to_vec, compress_to_vec_zlib};
use serde_json::{Value, json};
use simulation::proxy::{Proxy, Request, grpc_frame};
use testkit::grpc::field;

use super::calls::{proxies, verdict};

/// The call runs, with a new key or without one.
const NEW: &str = "forwarded";
/// The call has the key of a running one, and is the same request.
const SAME: &str = "14 in-flight";
/// The call has the key of a running one, and is another request.
const OTHER: &str = "3 mismatch";
const INVALID: &str = "3 invalid-key";

fn keyless(message: impl AsRef<[u8]>) -> Request {
    Request::grpc("", message).without("idempotency-key")
}

/// A keyless call whose message is flagged as compressed, and consists of `bytes`.
fn compressed(encoding: &str, bytes: &[u8]) -> Request {
    let body = [&[1], &grpc_frame(bytes)[1..]].concat();
    let request = Request::post("", body).without("idempotency-key");
    request
        .with("content-type", "application/grpc")
        .with("grpc-encoding", encoding)
}

/// A gzip member with all optional fields, and zeros for its checksums.
fn gzip(message: &[u8]) -> Vec<u8> {
    [
        &b"\x1f\x8b\x08\x1e\0\0\0\0\0\x03\x02\0exname\0comment\0\0\0"[..],
        &compress_to_vec(message, 1),
        &[0; 8],
    ]
    .concat()
}

/// An entry of the map in field `number`.
fn entry(number: u32, key: &str, value: impl AsRef<[u8]>) -> Vec<u8> {
    field(number, [field(1, key), field(2, value)].concat())
}

/// A rule that reads its key from `sources`, and passes a request without one.
fn keyed_by(sources: Value) -> Value {
    json!({"key": {"from": sources}, "missing_key": "pass", "max_request_body_bytes": 8192})
}

/// A rule that compares messages by their value instead of their bytes.
fn by_value() -> Value {
    json!({"fingerprint": {"body": {"as": "value"}}})
}

/// Sends the calls in turn, with and without a body reader. The service runs only those that are
/// expected to be new.
#[track_caller]
fn assert_verdicts(rule: Value, calls: &[(Request, &str)]) -> [Proxy; 2] {
    let mut proxies = proxies(rule);
    for proxy in &mut proxies {
        for (at, (request, expected)) in calls.iter().enumerate() {
            let id = proxy.send(request);
            assert_eq!(verdict(proxy, id), *expected, "call {at}");
        }
        assert_eq!(
            proxy.executions.len(),
            calls
                .iter()
                .filter(|(_, expected)| *expected == NEW)
                .count()
        );
    }
    proxies
}

#[test]
fn the_key_is_the_top_level_string_of_its_number() {
    let beside = |other: &[u8]| keyless([other, &field(3, "k")].concat());
    // This is field 3 inside a group of field 1, after an empty inner group.
    let in_group = [&b"\x0b\x13\x14"[..], &field(3, "x"), b"\x0c"].concat();
    assert_verdicts(
        json!({"key": {"from": [{"protobuf": 3}]}}),
        &[
            (beside(b""), NEW),
            (beside(b""), SAME),
            // A varint, a 64-bit and a 32-bit field come before the key.
            (beside(b"\x08\x96\x01\x1112345678\x251234"), OTHER),
            (beside(&field(1, field(3, "x"))), OTHER),
            (beside(&in_group), OTHER),
            (keyless(field(3, "l")), NEW),
            (keyless(&in_group), "3 missing-key"),
            (keyless(field(3, "")), "3 missing-key"),
            (keyless(""), "3 missing-key"),
        ],
    );
}

#[test]
fn a_message_that_may_hide_a_key_never_passes() {
    let key = field(3, "k");
    let too_deep = [[0x0b; 101], [0x0c; 101]].concat();

    // Each of these follows a valid key, and makes the message ambiguous or malformed.
    let unreadable: [&[u8]; 11] = [
        // The key's field comes again: as a string, empty, and as a number.
        &key,
        &field(3, ""),
        b"\x18\x01",
        // Two types don't exist, and neither does field 0.
        b"\x0e",
        b"\x0f",
        b"\x00\x00",
        // A string is cut off, a group doesn't end, and a group ends under another number.
        b"\x0a\x7fa",
        b"\x0b",
        b"\x0b\x14",
        // A varint overflows, and groups nest 101 deep.
        b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02",
        &too_deep,
    ];

    let calls = unreadable.map(|bytes| (keyless([&key, bytes].concat()), INVALID));
    assert_verdicts(keyed_by(json!([{"protobuf": 3}])), &calls);
}

#[test]
fn a_key_with_a_space_and_a_message_in_json_are_refused() {
    let in_json = keyless(r#"{"id": "k"}"#).with("content-type", "application/grpc+json");
    assert_verdicts(
        keyed_by(json!([{"protobuf": 3}])),
        &[(keyless(field(3, "a b")), INVALID), (in_json, INVALID)],
    );
}

#[test]
fn a_message_that_cannot_be_inflated_is_refused() {
    let key = field(3, "k");
    let unknown_encoding = compressed("snappy", &key);
    let flagged_without_encoding = compressed("identity", &key);
    let not_gzip = compressed("gzip", &key);
    let cut_off = compressed("gzip", &gzip(&key)[..30]);
    let two_members = compressed("gzip", &[gzip(b""), gzip(&key)].concat());
    let two_encodings = compressed("gzip", &gzip(&key)).and("grpc-encoding", "deflate");

    let calls = [
        unknown_encoding,
        flagged_without_encoding,
        not_gzip,
        cut_off,
        two_members,
        two_encodings,
    ];
    assert_verdicts(
        keyed_by(json!([{"protobuf": 3}])),
        &calls.map(|call| (call, INVALID)),
    );
}

#[test]
fn the_body_limit_applies_to_the_inflated_message() {
    // The field's number and length take three bytes, so 8,189 more reach the limit of 8,192.
    assert_verdicts(
        keyed_by(json!([{"protobuf": 3}])),
        &[
            (
                compressed("gzip", &gzip(&field(1, [0; 8190]))),
                "8 payload-too-large",
            ),
            (compressed("gzip", &gzip(&field(1, [0; 8189]))), NEW),
        ],
    );
}

#[test]
fn a_readable_message_without_a_key_passes_each_time() {
    let call = keyless(field(1, "no key"));
    assert_verdicts(
        keyed_by(json!([{"protobuf": 3}])),
        &[(call.clone(), NEW), (call, NEW)],
    );
}

#[test]
fn a_compressed_message_has_the_same_key_and_value() {
    let message = [field(1, [7; 5000]), field(3, "k")].concat();
    for (fingerprint, expected) in [
        (json!({}), OTHER),
        (by_value()["fingerprint"].clone(), SAME),
    ] {
        assert_verdicts(
            json!({"key": {"from": [{"protobuf": 3}]}, "fingerprint": fingerprint}),
            &[
                (keyless(&message), NEW),
                (keyless(&message).with("grpc-encoding", "snappy"), SAME),
                (compressed("gzip", &gzip(&message)), expected),
                (
                    compressed("deflate", &compress_to_vec_zlib(&message, 1)),
                    expected,
                ),
            ],
        );
    }
}

#[test]
fn a_field_goes_together_with_other_sources() {
    let json = Request::post("", r#"{"id": "j"}"#)
        .without("idempotency-key")
        .with("content-type", "application/json");
    assert_verdicts(
        keyed_by(json!([{"header": "idempotency-key"}, {"body": "/id"}, {"protobuf": 3}])),
        &[
            (Request::grpc("k", field(3, "k")), NEW),
            (keyless(field(3, "k")), SAME),
            (Request::grpc("k", ""), OTHER),
            // The header has the key, so a message that can't be read only counts as another body.
            (
                compressed("snappy", b"?").with("idempotency-key", "k"),
                OTHER,
            ),
            // Two different keys are refused.
            (Request::grpc("l", field(3, "m")), INVALID),
            (
                Request::grpc("l", [field(3, "l"), field(3, "m")].concat()),
                INVALID,
            ),
            // A key from JSON is the same key in protobuf.
            (json, NEW),
            (keyless(field(3, "j")), OTHER),
        ],
    );
}

#[test]
fn the_values_under_all_are_the_key_together() {
    let both = |one: &str, other: &str| keyless([field(2, other), field(1, one)].concat());
    assert_verdicts(
        keyed_by(json!([{"all": [{"protobuf": 1}, {"header": "x-account-id"}, {"protobuf": 2}]}])),
        &[
            (both("ab", "c"), NEW),
            (both("ab", "c"), SAME),
            (both("a", "bc"), NEW),
            (both("a b", "c"), NEW),
            (both("a b", "c"), SAME),
            // A part is empty, so there is no key and both calls pass.
            (both("a", ""), NEW),
            (both("a", ""), NEW),
        ],
    );
}

/// Returns pseudo-random bytes, which hardly compress.
fn noise(size: usize) -> Vec<u8> {
    let states = std::iter::successors(Some(1_u32), |x| {
        Some(x.wrapping_mul(1_664_525).wrapping_add(1))
    });
    states
        .take(size)
        .map(|state| state.to_be_bytes()[0])
        .collect()
}

/// Compressed data is a series of blocks, and even an empty one costs time to read. Before its
/// last block, a message may have 16, and one more for each KiB that it inflates to.
#[test]
fn a_message_has_a_bounded_number_of_deflate_blocks() {
    const GZIP_HEADER: &[u8] = b"\x1f\x8b\x08\0\0\0\0\0\0\x03";
    const FOUR_EMPTY_BLOCKS: &[u8] = b"\x02\x08\x20\x80\0";

    let after_empty_blocks = |count: usize, key: &str| {
        let blocks = [
            FOUR_EMPTY_BLOCKS.repeat(count / 4),
            compress_to_vec(&field(3, key), 1),
        ]
        .concat();
        compressed("gzip", &[GZIP_HEADER, &blocks, &[0; 8]].concat())
    };

    // This block holds 1 KiB uncompressed, so a hundred of them are allowed.
    let stored_block = [&b"\0\0\x04\xff\xfb"[..], &field(1, [0; 1021])].concat();
    let long = [stored_block.repeat(100), compress_to_vec(&field(3, "d"), 1)].concat();

    assert_verdicts(
        json!({"key": {"from": [{"protobuf": 3}]}}),
        &[
            (after_empty_blocks(16, "a"), NEW),
            (after_empty_blocks(20, "b"), INVALID),
            // Almost 1 MiB of empty blocks is refused too.
            (after_empty_blocks(836_000, "c"), INVALID),
            (
                compressed("gzip", &[GZIP_HEADER, &long, &[0; 8]].concat()),
                NEW,
            ),
        ],
    );
}

/// Only a message above 64 KiB counts as long.
#[test]
fn a_long_message_inflates_to_at_most_100_times_its_size() {
    let call = |key: &str, zeros: usize, others: usize| {
        let message = [
            field(1, vec![0; zeros]),
            field(2, noise(others)),
            field(3, key),
        ]
        .concat();
        compressed("deflate", &compress_to_vec_zlib(&message, 6))
    };

    assert_verdicts(
        json!({"key": {"from": [{"protobuf": 3}]}}),
        &[
            (call("a", 65_000, 0), NEW),
            (call("b", 66_000, 0), INVALID),
            // The noise makes the compressed message larger than a hundredth of the whole.
            (call("c", 100_000, 1100), NEW),
        ],
    );
}

#[test]
fn inflated_bytes_count_towards_the_work_of_a_callback() {
    // The body reader sends the worker one report for each body.
    let [_, mut proxy] = proxies(json!({"key": {"from": [{"protobuf": 3}]}}));
    let message = [
        field(1, vec![0; 1_000_000]),
        field(2, noise(11_000)),
        field(3, "k"),
    ]
    .concat();
    let call = compressed("gzip", &gzip(&message));

    // Seven calls of 1 MB each wait in the queue, and one callback takes four of them.
    proxy.host().chain.delays_reports = true;
    for _ in 0..7 {
        proxy.send(&call);
    }

    proxy.worker.on_reports();
    assert_eq!(
        proxy.host().reports.len(),
        3,
        "three calls still wait, because a callback stops after inflating about 4 MiB"
    );

    // Once all seven are handled, one runs and the other six are its duplicates.
    proxy.deliver_reports();
    assert_eq!(
        (proxy.executions.len(), proxy.count(Counter::Conflicts)),
        (1, 6)
    );
}

#[test]
fn no_fallback_stands_in_for_a_field_that_cannot_be_read() {
    // The key is the header together with field 3, or else the header alone.
    let header = json!({"header": "idempotency-key"});
    assert_verdicts(
        keyed_by(json!([{"all": [header, {"protobuf": 3}]}, header])),
        &[
            (Request::grpc("k", field(3, "m")), NEW),
            (
                compressed("snappy", b"?").with("idempotency-key", "k"),
                INVALID,
            ),
            (
                compressed("gzip", &gzip(&[0; 9000])).with("idempotency-key", "k"),
                "8 payload-too-large",
            ),
            (Request::grpc("k", "\x0f"), INVALID),
            (Request::grpc("k", "\x18\x01"), INVALID),
            // Only here is the field certainly missing.
            (Request::grpc("k", ""), NEW),
        ],
    );
}

#[test]
fn a_number_in_one_field_hides_no_key_in_another_or_the_same() {
    // This is field 3 with a number instead of a string, which is no usable key.
    let number = &b"\x18\x01"[..];
    assert_verdicts(
        keyed_by(json!([{"header": "idempotency-key"}, {"protobuf": 3}, {"protobuf": 4}])),
        &[
            // Field 4 supplies the key.
            (keyless([number, number, &field(4, "k")].concat()), NEW),
            (keyless([number, number, &field(4, "k")].concat()), SAME),
            // No other source has a key.
            (keyless(number), INVALID),
            // The header says `l`, and the filter still finds the conflicting `m` beside the
            // number.
            (
                Request::grpc("l", [number, &field(3, "m")].concat()),
                INVALID,
            ),
            (
                Request::grpc("l", [&field(3, "m"), number].concat()),
                INVALID,
            ),
            (
                Request::grpc("l", [number, &field(4, "m")].concat()),
                INVALID,
            ),
            (
                Request::grpc("l", [number, &field(4, "l"), &field(4, "m")].concat()),
                INVALID,
            ),
            // The header supplies the key.
            (Request::grpc("l", number), NEW),
        ],
    );
}

#[test]
#[rustfmt::skip]
fn by_value_only_the_order_of_map_entries_is_ignored() {
    let (a, b, c) = (entry(4, "a", "1"), entry(4, "b", "2"), entry(4, "c", "3"));
    // A third field makes this no entry of a map.
    let longer = |key: &str| field(4, [field(1, key), field(2, "1"), field(3, "1")].concat());
    let as_key = |map: [&[u8]; 2]| field(5, [field(1, map.concat()), field(2, "")].concat());
    // Both entries have the key 1, which the second spells with a needless byte.
    let (one, one_padded) = (
        field(4, b"\x08\x01\x10\x01"),
        field(4, b"\x08\x81\x00\x10\x02"),
    );

    for (first, second, expected) in [
        // The entries are reordered: at the top, inside a value, and inside a key.
        ([&*a, &b, &c].concat(), [&*c, &a, &b].concat(), SAME),
        (entry(1, "x", [&*a, &b].concat()), entry(1, "x", [&*b, &a].concat()), SAME),
        ([as_key([&a, &c]), as_key([&b, &b])].concat(), [as_key([&c, &a]), as_key([&b, &b])].concat(), SAME),
        // Two values are swapped.
        ([&*a, &b].concat(), [entry(4, "a", "2"), entry(4, "b", "1")].concat(), OTHER),
        // With a repeated key the last entry wins, so the order counts.
        ([a.clone(), entry(4, "a", "2")].concat(), [entry(4, "a", "2"), a.clone()].concat(), OTHER),
        ([&*one, &one_padded].concat(), [&*one_padded, &one].concat(), OTHER),
        // These are no entries of one map.
        ([longer("a"), longer("b")].concat(), [longer("b"), longer("a")].concat(), OTHER),
        ([field(4, "a"), field(4, "b")].concat(), [field(4, "b"), field(4, "a")].concat(), OTHER),
        ([a.clone(), entry(5, "b", "2")].concat(), [entry(5, "b", "2"), a.clone()].concat(), OTHER),
    ] {
        let [first, second] = [first, second].map(|message| Request::grpc("k", message));
        assert_verdicts(
            by_value(),
            &[(first.clone(), NEW), (second.clone(), expected)],
        );

        // Compared by their bytes, all pairs differ.
        assert_verdicts(json!({}), &[(first, NEW), (second, OTHER)]);
    }
}

#[test]
fn maps_are_sorted_in_32_levels_and_deeper_ones_keep_their_order() {
    for (levels, expected) in [(32, SAME), (33, OTHER), (3000, OTHER)] {
        let [first, second] = [["a", "b"], ["b", "a"]].map(|keys| {
            let map = keys.map(|key| entry(4, key, "")).concat();
            Request::grpc("k", (1..levels).fold(map, |inner, _| field(1, inner)))
        });
        assert_verdicts(by_value(), &[(first, NEW), (second, expected)]);
    }
}

#[test]
fn what_is_no_protobuf_is_compared_by_its_bytes_and_counted() {
    let map = |keys: [&str; 2]| {
        let message = keys.map(|key| entry(4, key, "")).concat();
        Request::grpc("map", message).with("content-type", "application/grpc+flatbuffers")
    };
    let snappy = |bytes| compressed("snappy", bytes).with("idempotency-key", "snappy");
    let calls = [
        (Request::grpc("k", "\x0f1"), NEW),
        (Request::grpc("k", "\x0f1"), SAME),
        (Request::grpc("k", "\x0f2"), OTHER),
        (map(["a", "b"]), NEW),
        (map(["b", "a"]), OTHER),
        (snappy(b"1"), NEW),
        (snappy(b"1"), SAME),
        (snappy(b"2"), OTHER),
    ];

    for mut proxy in assert_verdicts(by_value(), &calls) {
        assert_eq!(
            proxy.count(Counter::FingerprintFallback),
            calls.len() as u64
        );
    }
}

/// `include` and `exclude` select parts of a JSON body. They don't apply to protobuf, so a change
/// in either field makes another request.
#[test]
fn pointers_leave_nothing_out_of_a_message() {
    for selection in ["include", "exclude"] {
        assert_verdicts(
            json!({"fingerprint": {"body": {"as": "value", selection: ["/1"]}}}),
            &[
                (
                    Request::grpc("k", [field(1, "a"), field(2, "a")].concat()),
                    NEW,
                ),
                (
                    Request::grpc("k", [field(1, "b"), field(2, "a")].concat()),
                    OTHER,
                ),
                (
                    Request::grpc("k", [field(1, "a"), field(2, "b")].concat()),
                    OTHER,
                ),
            ],
        );
    }
}

/// `fingerprint` changes from bytes to value and back, and `previous` lists the old spec.
#[test]
fn a_previous_spec_recognises_a_call() {
    let message = [entry(4, "b", ""), entry(4, "a", "")].concat();
    let (bytes, value) = (json!({}), by_value()["fingerprint"].clone());
    for (old, mut new) in [(bytes.clone(), value.clone()), (value, bytes)] {
        new["previous"] = json!([old]);
        let [before, _] = assert_verdicts(
            json!({"fingerprint": old}),
            &[(Request::grpc("k", &message), NEW)],
        );

        let rule = json!({"grpc": "protect", "fingerprint": new});
        let mut after = Proxy::new(&before.memory, &crate::configuration(&json!({}), &rule));
        let id = after.send(&Request::grpc("k", &message));
        assert_eq!((&*verdict(&after, id), after.executions.len()), (SAME, 0));
    }
}

#[test]
fn the_headers_of_an_attempt_never_count() {
    let call = Request::grpc("k", "").with("grpc-timeout", "5S");
    assert_verdicts(
        json!({"fingerprint": {"headers": ["grpc-timeout", "grpc-previous-rpc-attempts", "x-region"]}}),
        &[
            (call.clone(), NEW),
            (
                call.clone()
                    .with("grpc-timeout", "4S")
                    .with("grpc-previous-rpc-attempts", "1"),
                SAME,
            ),
            (call.with("x-region", "eu"), OTHER),
        ],
    );
}

#[test]
fn a_plain_request_with_the_same_bytes_is_another_request() {
    let plain = Request::post("k", grpc_frame("a"));
    assert_verdicts(json!({}), &[(plain, NEW), (Request::grpc("k", "a"), OTHER)]);
}
