//! No parser of untrusted input is quadratic: four times the input takes about four times as long.
//!
//! Both sizes are timed alternately in thread CPU time, and the fastest run counts, so machine load
//! does not matter. The bound lies between 4 (linear) and 16 (quadratic) to allow for cache misses
//! and sorting.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "clippy.toml allows them only inside test functions"
)]

use std::hint::black_box;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::config::{Config, KeyFormat, KeyPolicy, KeySyntax, load};
use idempotency::http::headers::{HeaderBlock, RequestHead};
use idempotency::record::codec::{ResponseEncoder, StoredResponse};
use idempotency::request::fingerprint::FingerprintHasher;
use idempotency::request::key::parse_key;
use idempotency::request::key_sources::read_key;
use idempotency::request::policy::{RouteOverride, decide_coverage, protocol_bypass};
use idempotency::request::scope::resolve_scope;
use idempotency::response::outcome::upstream_outcome;
use idempotency::response::replay::kept_headers;
use idempotency::response::reply::restore_headers;
use idempotency::store::outbox::Outbox;
use idempotency::store::redis::resp::{decode, encode_command};
use idempotency::store::redis::{Command, Context, PendingCommand, Pipeline, SCRIPTS};
use idempotency::store::{Claim, ClaimRef, ClaimReply, Store, StoreError, Write, WriteReply};
use prost::Message as _;
use testkit::grpc::{field, frame};
use testkit::record::{NoAttributes, claim_ref};

/// How many times as long the fourfold input may take.
const BOUND: f64 = 10.0;
const REPEATS: u32 = 4;
/// Shorter measurements are dominated by clock and cache noise.
const SHORTEST: Duration = Duration::from_micros(50);
/// A size grows to at most this many times its start.
const MAX_GROWTH: usize = 64;

/// `prepare` makes an input of a size, and `work` is timed on it. Sizes grow until there is
/// something to measure.
fn assert_linear<I>(what: &str, start: usize, prepare: impl Fn(usize) -> I, work: impl Fn(&I)) {
    let mut size = start;
    loop {
        let (small, large) = (prepare(size), prepare(4 * size));
        let time = |input: &I| {
            let begin = thread_time();
            work(input);
            thread_time().saturating_sub(begin)
        };

        let (mut small_time, mut large_time) = (Duration::MAX, Duration::MAX);
        for _ in 0..REPEATS {
            small_time = small_time.min(time(&small));
            large_time = large_time.min(time(&large));
            // A run this slow is not repeated, since that would only prolong the test.
            if large_time > Duration::from_secs(5) {
                break;
            }
        }

        let ratio = large_time.as_secs_f64() / small_time.as_secs_f64().max(1e-9);
        // A run that is too short to measure is repeated at twice the size.
        if small_time < SHORTEST && ratio < BOUND && size < start * MAX_GROWTH {
            size *= 2;
            continue;
        }

        println!(
            "{what}: {small_time:?} at {size}, {large_time:?} at {}: {ratio:.1} times",
            4 * size
        );
        assert!(
            ratio < BOUND,
            "{what}: {small_time:?} at {size}, {large_time:?} at {}",
            4 * size
        );
        return;
    }
}

/// Returns this thread's CPU time.
fn thread_time() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: `time` is valid for writes.
    assert_eq!(
        unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) },
        0
    );
    Duration::new(
        time.tv_sec.unsigned_abs(),
        u32::try_from(time.tv_nsec).unwrap(),
    )
}

/// Loads a configuration whose only rule has these settings.
fn plugin(rule: &str) -> Config {
    let json =
        format!(r#"{{"store": {{"shared_data": {{}}}}, "rules": [{{"name": "r", {rule}}}]}}"#);
    load(json.as_bytes()).unwrap_or_else(|errors| panic!("{errors}"))
}

/// Makes `count` headers, each from its index.
fn lines(count: usize, line: impl Fn(usize) -> (String, String)) -> HeaderBlock {
    HeaderBlock::from_pairs((0..count).map(line))
}

#[test]
fn the_key_header() {
    let policy = KeyPolicy {
        max_length: usize::MAX,
        format: KeyFormat::Any,
        syntax: KeySyntax::Lenient,
    };

    // Each piece is repeated inside a quoted key, which is a String of RFC 8941.
    for (what, piece) in [
        ("a key", "a"),
        ("a String", "\\\""),
        ("parameters", "\";a=1;b=\"x"),
        ("spaces", " "),
        ("display strings", "\";a=%\"%c3%bc\";b=\""),
    ] {
        let prepare = |size: usize| format!("\"k{}\"", piece.repeat(size)).into_bytes();
        assert_linear(what, 1_000, prepare, |line| {
            drop(black_box(parse_key([line.as_slice()], &policy)))
        });
    }

    assert_linear(
        "key lines",
        1_000,
        |size| vec![&b"k"[..]; size],
        |lines| drop(black_box(parse_key(lines.iter().copied(), &policy))),
    );
}

/// Returns the work that the filter does with a request's head: the fingerprint, the scope and the
/// choice of the rule.
fn work_on_a_head() -> impl Fn(&HeaderBlock) {
    let config = plugin(
        r#""scope": [{"header": "x-account"}], "max_scope_length": 255, "fingerprint": {"headers": ["x-part"]},
           "match": {"path": {"regex": "/(a|b|[^?]+/)*(c+)+d"}}"#,
    );
    move |headers: &HeaderBlock| {
        let rule = &config.rules[0];
        let head = RequestHead {
            headers,
            attributes: &NoAttributes,
        };
        let mut hasher = FingerprintHasher::start(rule, &head);
        hasher.update_body(b"x");
        black_box(hasher.finish());
        let _ = black_box(resolve_scope(rule, &head));
        black_box(protocol_bypass(headers));
        let authority = head.authority();
        black_box(decide_coverage(
            &config.rules,
            b"POST",
            &authority,
            head.path_and_query(),
            &RouteOverride::None,
        ));
    }
}

/// A head that has only this path and query.
fn target(path: String) -> HeaderBlock {
    HeaderBlock::from_pairs([(":path", path)])
}

#[test]
fn requests() {
    assert_linear_in_the_query();
    assert_linear_in_the_path();
    assert_linear_in_the_headers();
}

/// The fingerprint sorts the pairs of a query.
fn assert_linear_in_the_query() {
    let take = &work_on_a_head();

    assert_linear(
        "one name",
        1_000,
        |size| target(format!("/p?{}", "a=1&".repeat(size))),
        take,
    );
    let descending = |size: usize| {
        (0..size)
            .rev()
            .map(|at| format!("n{at:07}=1&"))
            .collect::<String>()
    };
    assert_linear(
        "many names",
        1_000,
        |size| target(format!("/p?{}", descending(size))),
        take,
    );
    assert_linear(
        "empty pairs",
        1_000,
        |size| target(format!("/p?{}", "&".repeat(size))),
        take,
    );
}

fn assert_linear_in_the_path() {
    let take = &work_on_a_head();

    // Paths on which a regex engine that backtracks would be slow.
    assert_linear(
        "a path that nearly matches",
        300,
        |size| target(format!("/{}", "c".repeat(size))),
        take,
    );
    assert_linear(
        "segments",
        300,
        |size| target(format!("/{}e", "a/".repeat(size))),
        take,
    );
}

fn assert_linear_in_the_headers() {
    let take = &work_on_a_head();

    assert_linear(
        "lines",
        300,
        |size| lines(size, |at| ("x-part".to_owned(), at.to_string())),
        take,
    );

    let scopes = |size| HeaderBlock::from_pairs([("x-account", "a".repeat(size))]);
    assert_linear("a scope", 10_000, scopes, take);
    let options = |size| {
        HeaderBlock::from_pairs([("connection", "a,".repeat(size)), ("upgrade", "x".into())])
    };
    assert_linear("connection options", 1_000, options, take);
    let authority =
        |size| HeaderBlock::from_pairs([(":authority", format!("a{}", ":1".repeat(size)))]);
    assert_linear("an authority", 10_000, authority, take);
}

#[test]
fn keys_in_bodies_without_a_canonical_form() {
    let config =
        plugin(r#""scope": "shared", "key": {"from": [{"body": "/a/id"}, {"form": "id"}]}"#);
    let headers = HeaderBlock::from_pairs([("content-type", "application/x-www-form-urlencoded")]);
    let head = RequestHead {
        headers: &headers,
        attributes: &NoAttributes,
    };

    // Each body is a `{`, the repeated piece and a `%`, so it is neither valid JSON nor a valid
    // form.
    for piece in [
        "[",
        "\"a\":{",
        "\"a\":{\"id\":1},",
        "\"\\n\":0,",
        "\\\"",
        "}{",
        "id=1&",
    ] {
        let prepare = |size: usize| format!("{{{}%", piece.repeat(size)).into_bytes();
        assert_linear(piece, 1_000, prepare, |body| {
            drop(black_box(read_key(&config.rules[0], &head, body)))
        });
    }
}

#[test]
fn grpc_messages() {
    // Multiples of a prime put the keys of a map out of order.
    const PRIME: usize = 7919;

    let config = plugin(
        r#""scope": "shared", "grpc": "protect", "key": {"from": [{"protobuf": 3}]}, "fingerprint": {"body": {"as": "value"}}"#,
    );
    let headers = HeaderBlock::from_pairs([
        ("content-type", "application/grpc"),
        ("grpc-encoding", "deflate"),
    ]);
    // Fingerprints a message, and asserts that it was compared as a value.
    let take = |body: &Vec<u8>| {
        let head = RequestHead {
            headers: &headers,
            attributes: &NoAttributes,
        };
        let mut hasher = FingerprintHasher::start(&config.rules[0], &head);
        hasher.update_body(body);
        assert_eq!(hasher.finish().unfit, None);
    };

    // Protobuf writes a map's entry as a message with the key in field 1 and the value in field 2.
    let entry =
        |key: usize, value: &[u8]| field(1, [field(1, key.to_string()), field(2, value)].concat());
    let map = |size: usize| {
        (0..size)
            .flat_map(|key| entry(key * PRIME % size, b""))
            .collect::<Vec<_>>()
    };
    assert_linear("map entries", 300, |size| frame(map(size)), take);
    let nested = |size| {
        frame((0..size).fold(Vec::new(), |inner, _| {
            [entry(1, &inner), entry(0, b"")].concat()
        }))
    };
    assert_linear("nested maps", 100, nested, take);

    // These bytes are the fields 1 and 2 without content, and then a group within a group.
    assert_linear(
        "empty messages",
        500,
        |size| frame(b"\x0a\0\x12\0".repeat(size)),
        take,
    );
    assert_linear(
        "groups",
        500,
        |size| frame(b"\x0b\x13\x14\x0c".repeat(size)),
        take,
    );

    let deflated = |size| {
        let digits: String = (0..size).map(|number: usize| number.to_string()).collect();
        let bytes = miniz_oxide::deflate::compress_to_vec_zlib(&field(1, digits), 1);
        // A frame's first byte says that it is compressed.
        [&[1], &frame(bytes)[1..]].concat()
    };
    assert_linear("a compressed message", 4000, deflated, take);
}

#[test]
fn header_maps_and_response_heads() {
    let config = plugin(r#""scope": "shared", "keep_response_headers": ["set-cookie"]"#);
    let bytes = |size| {
        lines(size, |at| (format!("n{at}"), String::new()))
            .as_bytes()
            .to_vec()
    };
    assert_linear("a header map", 300, bytes, |bytes| {
        black_box(HeaderBlock::parse(bytes.clone()).is_ok());
    });

    let keep =
        |headers: &HeaderBlock| _ = black_box(kept_headers(headers, &config.rules[0]).count());
    assert_linear(
        "a response's lines",
        800,
        |size| lines(size, |at| (format!("n{at}"), "v".into())),
        keep,
    );
    let named = |size: usize| {
        let options: Vec<String> = (0..size).map(|at| format!("m{at}")).collect();
        let options = [("connection".to_owned(), options.join(","))];
        HeaderBlock::from_pairs(
            options
                .into_iter()
                .chain((0..size).map(|at| (format!("n{at}"), String::new()))),
        )
    };
    assert_linear("lines and connection options", 800, named, keep);

    // The same names with two values: the replay's own head, and the one that Envoy has made of it.
    let heads = |size| {
        let of = |value: &str| lines(size, |at| (format!("n{at:07}"), value.to_owned()));
        (of("own"), of("made"))
    };
    assert_linear("a replay's head", 800, heads, |(own, made)| {
        drop(black_box(restore_headers(own, made)))
    });
}

#[test]
fn kept_responses() {
    // A response with `size` chunks and `size` headers, but at most 60,000 headers.
    let encoded = |size: usize| {
        let name = b"n";
        let mut encoder = ResponseEncoder::begin(
            200,
            (0..size.min(60_000)).map(|_| (&name[..], &b"v"[..])),
            None,
        )
        .unwrap();
        (0..size).for_each(|_| encoder.push(b"chunk"));
        encoder.finish()
    };
    assert_linear("decoding", 1_000, encoded, |bytes| {
        _ = black_box(StoredResponse::decode(bytes).is_ok())
    });
    assert_linear(
        "encoding",
        300,
        |size| size,
        |size| drop(black_box(encoded(*size))),
    );
}

#[test]
fn error_texts_of_a_proxy() {
    let config = plugin(r#""scope": "shared""#);
    let rule = &config.rules[0];

    // This reason reports no loss, so the search goes on to the end of the text. The fourfold text
    // fits in the 16 KiB that are searched.
    let piece =
        "upstream connect error or disconnect/reset before headers. reset reason: overflow. ";
    assert_linear(
        "a proxy's text",
        48,
        |size| piece.repeat(size),
        |body| _ = black_box(upstream_outcome(rule, 500, None, body.as_bytes())),
    );
}

#[test]
fn redis_answers() {
    for (what, piece) in [
        ("integers", ":1\r\n"),
        ("bulks", "$3\r\nabc\r\n"),
        ("arrays", "*2\r\n:1\r\n*1\r\n+a\r\n"),
        ("errors", "-ERR no\r\n"),
        ("ended lines", "+\r"),
    ] {
        assert_linear(
            what,
            300,
            |size: usize| piece.repeat(size).into_bytes(),
            |body| {
                let mut rest = body.as_slice();
                while let Ok((value, after)) = decode(rest) {
                    black_box(value);
                    rest = after;
                }
            },
        );
    }
}

#[test]
fn a_redis_answer_in_many_pieces() {
    assert_linear(
        "a long reply in many pieces",
        100_000,
        |size| {
            [
                // The reply's last string lacks a byte, so each piece finds it incomplete.
                format!("*2\r\n:1\r\n${}\r\n", size + 1).into_bytes(),
                vec![b'a'; size],
            ]
            .concat()
        },
        |reply| {
            let mut context = Context::new(String::new(), SCRIPTS, Duration::from_secs(1));
            let (mut pipeline, now) = (Pipeline::default(), Timestamp::from_millis(1_000));
            pipeline.submit(PendingCommand::new(Command::Eviction(0), now, &context));
            assert!(!pipeline.next_message(&mut context, now).is_empty());
            for piece in reply.chunks(1_000) {
                assert!(pipeline.on_data(piece.to_vec(), &mut context, now, &mut Vec::new()));
            }
        },
    );
}

#[test]
fn a_long_line_from_redis() {
    assert_linear(
        "a long line",
        10_000,
        |size| [b"+".to_vec(), vec![b'a'; size]].concat(),
        |bytes| {
            black_box(decode(bytes).is_ok());
        },
    );
}

#[test]
fn a_redis_command_with_many_arguments() {
    assert_linear(
        "a command",
        300,
        |size| vec![b"argument"; size],
        |argv| {
            encode_command(&mut Vec::new(), argv);
        },
    );
}

#[test]
#[rustfmt::skip]
fn configurations() {
    let rules =
        |rules: &str| format!(r#"{{"store": {{"shared_data": {{}}}}, "rules": [{rules}]}}"#);
    let rule = |settings: &str| {
        rules(&format!(
            r#"{{"name": "r", "scope": "shared", {settings}}}"#
        ))
    };
    let strange = format!("\"{}#\": 1", "\\u00e9".repeat(10));
    let twice = r#""drop_response_headers": [ITEMS], "keep_response_headers": [ITEMS]"#;
    let exact = r#"{"name": "r#", "scope": "shared", "match": {"path": {"exact": "/#"}}}"#;
    let load_text = |json: &String| drop(black_box(load(json.as_bytes())));

    // Each row has a name, the first size, a configuration and an item. The items replace ITEMS,
    // and each item's index replaces its #.
    for (what, start, whole, item) in [
        ("unknown members", 1_000, "{ITEMS}".to_owned(), r#""unknown#": #"#),
        ("members of strange names", 100, "{ITEMS}".to_owned(), &strange),
        ("header names", 1_000, rule(r#""drop_response_headers": [ITEMS]"#), r#""x-#""#),
        ("header names twice", 1_000, rule(twice), r#""x-#""#),
        ("scope parts", 1_000, rules(r#"{"name": "r", "scope": [ITEMS]}"#), r#"{"header": "x-#"}"#),
        ("hosts", 1_000, rule(r#""match": {"hosts": [ITEMS]}"#), r#""h#.example""#),
        ("rules", 1_500, rules("ITEMS"), exact),
        ("rules with mistakes", 200, rules("ITEMS"), r#"{"name": "r#", "scope": #, "nme": 1, "lock_ttl": #}"#),
    ] {
        let items = |size: usize| {
            (0..size)
                .map(|at| item.replace('#', &at.to_string()))
                .collect::<Vec<_>>()
        };
        assert_linear(
            what,
            start,
            |size| whole.replace("ITEMS", &items(size).join(",")),
            load_text,
        );
    }

    assert_linear("brackets", 300, |size| "[".repeat(size), load_text);
    assert_linear(
        "a long text",
        10_000,
        |size| format!("{{\"store\": \"{}\"}}", "\\n".repeat(size)),
        load_text,
    );
}

#[test]
fn a_configuration_as_a_protobuf_struct() {
    // Each member is unknown, and gives an error.
    let tree = |size: usize| {
        let value = |at: usize| prost_types::Value {
            kind: Some(prost_types::value::Kind::NumberValue(f64::from(
                u32::try_from(at).unwrap(),
            ))),
        };
        let fields = (0..size)
            .map(|at| (format!("unknown{at}"), value(at)))
            .collect();
        prost_types::Struct { fields }.encode_to_vec()
    };
    let load_bytes = |bytes: &Vec<u8>| {
        let errors = load(bytes).unwrap_err();
        assert!(
            errors.0.len() > 1_000,
            "too few errors for the members: {errors}"
        );
    };
    assert_linear("a struct", 1_000, tree, load_bytes);
}

/// A store that fails every write.
struct Down;

impl Store for Down {
    fn claim(&mut self, _claim: &Claim, _now: Timestamp) -> Result<ClaimReply, StoreError> {
        Err(StoreError::Unavailable)
    }

    fn write(
        &mut self,
        _hold: &ClaimRef,
        _write: &Write,
        _now: Timestamp,
    ) -> Result<WriteReply, StoreError> {
        Err(StoreError::Unavailable)
    }
}

#[test]
fn outboxes() {
    let config = plugin(r#""scope": "shared""#);
    let now = Timestamp::from_millis(1_000);
    // The bytes in which an outbox that ends leaves `size` pending writes to its successor.
    let spilled = |size: usize| {
        let mut outbox = Outbox::new(1 << 20);
        for at in 0..size {
            outbox.push(
                claim_ref(at as u64, 1),
                Write::Release,
                &config.rules[0],
                now,
                &mut |_| {},
            );
        }
        outbox.spill(&[], u64::MAX, now).bytes
    };

    assert_linear("what an outbox left", 3_000, spilled, |bytes| {
        let mut outbox = Outbox::new(1 << 20);
        outbox.adopt(bytes, now, &mut |_| {});
        while outbox.flush(&mut Down, now, &mut |_| {}) {}
        assert!(outbox.take_due(now).is_none());

        // The store is down, so all writes are still pending. Each comes due once as time passes.
        let (mut later, mut out) = (now.after(Duration::from_secs(1)), 0);
        while outbox.take_due(later).is_some() {
            later = later.after(Duration::from_secs(1));
            out += 1;
        }
        assert_eq!(out, outbox.len());
    });
}
