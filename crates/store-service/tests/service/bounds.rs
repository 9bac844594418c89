//! Each bound of the store service holds, and frees what it has counted.
//!
//! The service stands between filters and Redis. A filter sends its Redis commands on a gRPC
//! *stream*, which the service greets. `patient()` has the default bounds and a long `patience`,
//! the time that a peer may stall. `claim(n)` is the command that claims key `n`.

use std::time::Duration;

use idempotency::store::redis::service::{PATH, TIMEOUT_METADATA, status};
use idempotency_store_service::Limits;
use testkit::{PATIENCE, Redis, ServiceStream, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::instance::{Instance, assert_claimed, claim, complete, patient};

async fn assert_closed(mut socket: TcpStream) {
    // A reset is a close, too.
    let _ = tokio::time::timeout(PATIENCE, socket.read_to_end(&mut Vec::new()))
        .await
        .expect("a close");
}

#[tokio::test]
async fn bad_input_ends_only_its_own_stream_after_the_replies_that_are_owed() {
    let redis = Redis::start().await;
    let instance = Instance::start(redis.addr(), patient()).await;
    let mut bystander = ServiceStream::greeted(instance.addr).await;

    // A frame has a flag for compression, four bytes of length, and Redis commands. These are in
    // turn: compressed, no array, cut short, a number for a word, and a byte over 20 MiB.
    let cases: [(&[u8], u32); 5] = [
        (b"\x01\0\0\0\0", status::INVALID_ARGUMENT),
        (b"\0\0\0\0\x06PING\r\n", status::INVALID_ARGUMENT),
        (b"\0\0\0\0\x04*1\r\n", status::INVALID_ARGUMENT),
        (b"\0\0\0\0\x08*1\r\n:1\r\n", status::INVALID_ARGUMENT),
        (b"\0\x01\x40\0\x01", status::RESOURCE_EXHAUSTED),
    ];
    for (number, (bytes, status)) in cases.into_iter().enumerate() {
        let mut stream = ServiceStream::greeted(instance.addr).await;
        stream.send(&claim(number));
        stream.send_raw(bytes);
        assert_claimed(&stream.reply().await.unwrap(), number);
        assert_eq!(stream.reply().await, Err(status), "{number}");
    }

    // A stream with a timeout that is no number, or with another path, isn't opened.
    let refusal = async |path, timeout| {
        ServiceStream::open(instance.addr, path, &[(TIMEOUT_METADATA, timeout)])
            .await
            .err()
    };
    assert_eq!(refusal(PATH, "soon").await, Some(status::INVALID_ARGUMENT));
    assert_eq!(refusal("/metrics", "1").await, Some(status::UNIMPLEMENTED));

    // A connection that speaks HTTP/1.1 is closed.
    let mut http1 = TcpStream::connect(instance.addr).await.unwrap();
    http1
        .write_all(b"POST /idempotency/redis HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    assert_closed(http1).await;

    // The stream that was open all along still works. "malformed" counts four frames and the
    // timeout.
    assert_claimed(&bystander.ask(&claim(9)).await, 9);
    for (reason, count) in [
        ("malformed", 5),
        ("message_too_large", 1),
        ("wrong_path", 1),
        ("not_http2", 1),
    ] {
        assert_eq!(instance.refusals(reason).await, count, "{reason}");
    }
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

#[tokio::test]
async fn peers_that_stall_lose_what_they_hold() {
    const RESPONSE_BYTES: usize = 100_000;

    let redis = Redis::start().await;
    let limits = Limits {
        stream_reply_bytes: 1 << 20,
        patience: Duration::from_secs(2),
        ..patient()
    };
    let instance = Instance::start(redis.addr(), limits).await;

    // One peer sends nothing, one opens no stream, and one stops within a message.
    let silent = TcpStream::connect(instance.addr).await.unwrap();
    let mut without_stream = TcpStream::connect(instance.addr).await.unwrap();
    // These bytes are the preface of HTTP/2, and an empty SETTINGS frame.
    without_stream
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .await
        .unwrap();
    let mut unfinished = ServiceStream::greeted(instance.addr).await;
    // The frame announces 4,096 bytes, and has two.
    unfinished.send_raw(b"\0\0\0\x10\0*1");

    // The fourth asks for a large response again and again, and reads none of the replies.
    let mut deaf = ServiceStream::greeted(instance.addr).await;
    assert!(
        deaf.ask(&complete(1, &"x".repeat(RESPONSE_BYTES)))
            .await
            .contains("applied")
    );
    (0..40).for_each(|_| deaf.send(&claim(1)));

    assert_closed(silent).await;
    assert_closed(without_stream).await;
    assert_eq!(unfinished.reply().await, Err(status::UNAVAILABLE));
    eventually("the stream is given up", async || {
        instance.refusals("unread_replies").await == 1
    })
    .await;
    instance.wait_metric("streams", 0).await;
    // Only about ten of the 40 replies fit into `stream_reply_bytes`.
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
