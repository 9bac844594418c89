//! Each bound of the store service holds, and frees what it has counted.

use std::time::Duration;

use idempotency::store::redis::service::{PATH, TIMEOUT_METADATA, status};
use idempotency_store_service::Limits;
use testkit::{PATIENCE, Redis, ServiceStream, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::instance::{Instance, assert_claimed, claim, complete, patient};

/// The size of the response that a peer asks for and doesn't read.
const RESPONSE_BYTES: usize = 100_000;

async fn assert_closed(mut socket: TcpStream) {
    // A reset is a close, too.
    let _ = tokio::time::timeout(PATIENCE, socket.read_to_end(&mut Vec::new()))
        .await
        .expect("a close");
}

/// All kinds of bad input go to one service, while the stream `bystander` stays open.
#[tokio::test]
async fn bad_input_ends_only_its_own_stream_after_the_replies_that_are_owed() {
    let redis = Redis::start().await;
    let instance = Instance::start(redis.addr(), patient()).await;
    let mut bystander = ServiceStream::greeted(instance.addr).await;

    assert_a_bad_frame_ends_its_stream(&instance).await;
    assert_a_bad_timeout_or_path_opens_no_stream(&instance).await;
    assert_http1_is_closed(&instance).await;

    // The stream that was open all along still works, with a key that no other has claimed.
    assert_claimed(&bystander.ask(&claim(9)).await, 9);

    for (reason, count) in [
        // Four frames and the timeout "soon" are malformed.
        ("malformed", 5),
        ("message_too_large", 1),
        ("wrong_path", 1),
        ("not_http2", 1),
    ] {
        assert_eq!(instance.refusals(reason).await, count, "{reason}");
    }
}

/// Each stream sends a valid claim and then a bad frame. It gets the claim's reply, and then the
/// status that ends it.
async fn assert_a_bad_frame_ends_its_stream(instance: &Instance) {
    // A frame has a flag for compression, four bytes of length, and Redis commands.
    let cases: [(&[u8], u32); 5] = [
        // The frame is compressed.
        (b"\x01\0\0\0\0", status::INVALID_ARGUMENT),
        // The command is no array.
        (b"\0\0\0\0\x06PING\r\n", status::INVALID_ARGUMENT),
        // The array lacks its one word.
        (b"\0\0\0\0\x04*1\r\n", status::INVALID_ARGUMENT),
        // The word is a number instead of a string.
        (b"\0\0\0\0\x08*1\r\n:1\r\n", status::INVALID_ARGUMENT),
        // The length is one byte over 20 MiB.
        (b"\0\x01\x40\0\x01", status::RESOURCE_EXHAUSTED),
    ];
    for (number, (bytes, status)) in cases.into_iter().enumerate() {
        let mut stream = ServiceStream::greeted(instance.addr).await;
        stream.send(&claim(number));
        stream.send_raw(bytes);
        assert_claimed(&stream.reply().await.unwrap(), number);
        assert_eq!(stream.reply().await, Err(status), "{number}");
    }
}

async fn assert_a_bad_timeout_or_path_opens_no_stream(instance: &Instance) {
    let refusal = async |path, timeout| {
        ServiceStream::open(instance.addr, path, &[(TIMEOUT_METADATA, timeout)])
            .await
            .err()
    };
    assert_eq!(refusal(PATH, "soon").await, Some(status::INVALID_ARGUMENT));
    assert_eq!(refusal("/metrics", "1").await, Some(status::UNIMPLEMENTED));
}

async fn assert_http1_is_closed(instance: &Instance) {
    let mut http1 = TcpStream::connect(instance.addr).await.unwrap();
    http1
        .write_all(b"POST /idempotency/redis HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    assert_closed(http1).await;
}

#[tokio::test]
async fn streams_and_connections_above_their_bounds_are_refused_until_one_leaves() {
    let redis = Redis::start().await;
    let instance = Instance::start(
        redis.addr(),
        Limits {
            connections: 2,
            streams: 1,
            ..patient()
        },
    )
    .await;

    // The second stream is one too many.
    let first = ServiceStream::greeted(instance.addr).await;
    assert_eq!(
        ServiceStream::open(instance.addr, PATH, &[]).await.err(),
        Some(status::RESOURCE_EXHAUSTED)
    );

    // Once the refused stream's connection has gone, `idle` is the second one, and a third is
    // closed.
    instance.wait_metric("connections", 1).await;
    let idle = TcpStream::connect(instance.addr).await.unwrap();
    assert_closed(TcpStream::connect(instance.addr).await.unwrap()).await;
    assert_eq!(
        (
            instance.refusals("too_many_streams").await,
            instance.refusals("too_many_connections").await
        ),
        (1, 1)
    );

    // With both gone, there is room again.
    drop((first, idle));
    instance.wait_metric("connections", 0).await;
    instance.wait_metric("streams", 0).await;
    assert_claimed(
        &ServiceStream::greeted(instance.addr)
            .await
            .ask(&claim(1))
            .await,
        1,
    );
}

#[tokio::test]
async fn commands_above_the_bounds_wait_and_keep_their_order() {
    let redis = Redis::start().await;
    let limits = Limits {
        message_bytes: 20_000,
        command_bytes: 20_000,
        commands: 2,
        stream_commands: 3,
        ..patient()
    };
    let instance = Instance::start(redis.addr(), limits).await;

    let mut streams = [
        ServiceStream::greeted(instance.addr).await,
        ServiceStream::greeted(instance.addr).await,
    ];

    // Each stream sends 100 claims at once, although only three of them may be pending.
    (0..200).for_each(|number| streams[number % 2].send(&claim(number)));
    for number in 0..200 {
        assert_claimed(&streams[number % 2].reply().await.unwrap(), number);
    }
}

/// Four peers stall in different ways at the same time, so the test waits for `patience` only once.
#[tokio::test]
async fn peers_that_stall_lose_what_they_hold() {
    let redis = Redis::start().await;
    let limits = Limits {
        stream_reply_bytes: 1 << 20,
        patience: Duration::from_secs(2),
        ..patient()
    };
    let instance = Instance::start(redis.addr(), limits).await;

    let silent = TcpStream::connect(instance.addr).await.unwrap();
    let without_stream = connect_without_a_stream(&instance).await;
    let mut unfinished = stop_within_a_message(&instance).await;
    let _deaf = ask_without_reading(&instance).await;

    assert_closed(silent).await;
    assert_closed(without_stream).await;
    assert_eq!(unfinished.reply().await, Err(status::UNAVAILABLE));
    eventually("the stream is given up", async || {
        instance.refusals("unread_replies").await == 1
    })
    .await;
    instance.wait_metric("streams", 0).await;
    // Only about ten of the 40 replies fit into the 1 MiB of `stream_reply_bytes`. So about 30
    // are refused, and 20 leaves a margin.
    assert!(instance.refusals("replies_too_large").await >= 20);

    // A peer that reads still gets the large response.
    assert!(
        ServiceStream::greeted(instance.addr)
            .await
            .ask(&claim(1))
            .await
            .len()
            > RESPONSE_BYTES
    );
}

async fn connect_without_a_stream(instance: &Instance) -> TcpStream {
    let mut without_stream = TcpStream::connect(instance.addr).await.unwrap();
    // These bytes are the preface of HTTP/2, and an empty SETTINGS frame.
    without_stream
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .await
        .unwrap();
    without_stream
}

async fn stop_within_a_message(instance: &Instance) -> ServiceStream {
    let mut unfinished = ServiceStream::greeted(instance.addr).await;
    // The frame announces 4,096 bytes, and has two.
    unfinished.send_raw(b"\0\0\0\x10\0*1");
    unfinished
}

/// Stores a large response under key 1, asks for it 40 times, and reads none of the replies.
async fn ask_without_reading(instance: &Instance) -> ServiceStream {
    let mut deaf = ServiceStream::greeted(instance.addr).await;
    assert!(
        deaf.ask(&complete(1, &"x".repeat(RESPONSE_BYTES)))
            .await
            .contains("applied")
    );
    // Each claim of the completed key is answered with its response: 40 make 4 MB.
    (0..40).for_each(|_| deaf.send(&claim(1)));
    deaf
}
