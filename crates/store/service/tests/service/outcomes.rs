//! What the store service tells a filter when Redis fails, or when the filter's connection is old.
//!
//! `NoUpstreamHost` says that a command was never sent, and `UpstreamFailure` that it may have run.
//! A farewell message asks the filter to open a new stream.

use std::time::Duration;

use idempotency::store::redis::service::{PATH, status};
use idempotency::store::redis::{Cause, Fault};
use idempotency_store_service::Limits;
use testkit::{Port, Redis, Relay, ServiceStream};

use crate::instance::{Instance, assert_claimed, claim, patient};

const FAREWELL: &str = "+GOAWAY\r\n";

/// The next reply's fault. A failed probe of Redis may put the farewell before it.
async fn fault(stream: &mut ServiceStream) -> Fault {
    let mut reply = stream.reply().await.unwrap();
    if reply == FAREWELL {
        reply = stream.reply().await.unwrap();
    }
    Fault::from_error(reply.strip_prefix('-').expect(&reply).as_bytes())
}

#[tokio::test]
async fn a_command_without_a_connection_is_not_sent() {
    // Nothing listens where Redis should be.
    let closed = Port::new();
    let instance = Instance::start(closed.addr(), patient()).await;
    let mut stream = ServiceStream::greeted_with(instance.addr, "125").await;
    stream.send(&claim(1));
    assert_eq!(
        fault(&mut stream).await,
        Fault::Unavailable(Cause::NoUpstreamHost)
    );
}

#[tokio::test]
async fn a_command_without_a_reply_may_have_run_and_one_that_waited_behind_it_never_does() {
    let redis = Redis::start().await;
    let instance = Instance::start(
        redis.addr(),
        Limits {
            commands: 1,
            ..patient()
        },
    )
    .await;
    instance.wait_metric("redis_up", 1).await;
    let mut stream = ServiceStream::greeted_with(instance.addr, "2000").await;

    // Only one command may be at Redis, so the second claim waits behind the first.
    redis.pause();
    let mut message = Vec::new();
    for number in [1, 2] {
        idempotency::store::redis::resp::encode_command(&mut message, &claim(number));
    }
    stream.send_message(&message);
    assert_eq!(
        fault(&mut stream).await,
        Fault::Unavailable(Cause::UpstreamFailure)
    );
    assert_eq!(
        fault(&mut stream).await,
        Fault::Unavailable(Cause::NoUpstreamHost)
    );

    // A later claim runs, but the one that waited has never reached Redis.
    redis.resume();
    instance.wait_metric("redis_up", 1).await;
    assert_claimed(
        &ServiceStream::greeted(instance.addr)
            .await
            .ask(&claim(3))
            .await,
        3,
    );
    assert_eq!(redis.ask(&["EXISTS", "idem:2"]).await, "0");
    assert_eq!(instance.refusals("overloaded").await, 1);
    assert_eq!(
        instance
            .metric("commands_total{outcome=\"no_reply\"}")
            .await,
        1
    );
}

#[tokio::test]
async fn a_command_that_waits_for_memory_past_its_timeout_is_not_sent() {
    let redis = Redis::start().await;
    let relay = Relay::to(redis.addr()).await;
    // The service has memory for one claim, but not for two.
    let one_claim = claim(1).concat().len() * 3 / 2;
    let limits = Limits {
        message_bytes: one_claim,
        command_bytes: one_claim,
        ..patient()
    };
    let instance = Instance::start(relay.addr(), limits).await;
    instance.wait_metric("redis_up", 1).await;
    let mut holder = ServiceStream::greeted(instance.addr).await;
    let mut hasty = ServiceStream::greeted_with(instance.addr, "125").await;

    // The holder's claim gets no reply, so it keeps the memory that the next claim needs.
    relay.mute(redis.addr());
    holder.send(&claim(1));
    redis.wait_reply("EXISTS idem:1", ":1").await;
    hasty.send(&claim(2));
    // The farewell follows a failed probe of Redis, which takes far longer than the 125 ms of
    // `hasty`.
    assert_eq!(hasty.reply().await.as_deref(), Ok(FAREWELL));

    // The cut ends the holder's claim and frees the memory, too late for the other claim.
    relay.cut();
    assert_eq!(
        fault(&mut hasty).await,
        Fault::Unavailable(Cause::NoUpstreamHost)
    );
    assert_eq!(instance.refusals("overloaded").await, 1);
}

#[tokio::test]
async fn an_old_connection_says_farewell_and_still_answers() {
    let redis = Redis::start().await;
    let instance = Instance::with_age(redis.addr(), patient(), Duration::from_secs(2)).await;
    let mut stream = ServiceStream::greeted(instance.addr).await;

    // A filter that takes the service for the link names no timeout, and understands neither the
    // greeting nor the farewell.
    let mut plain = ServiceStream::open(instance.addr, PATH, &[]).await.unwrap();

    // After two seconds, the greeted stream gets the farewell, and the plain one is ended.
    assert_eq!(stream.reply().await.as_deref(), Ok(FAREWELL));
    assert_claimed(&stream.ask(&claim(1)).await, 1);
    assert_eq!(plain.reply().await, Err(status::UNAVAILABLE));

    drop((stream, plain));
    instance.wait_metric("connections", 0).await;
}
