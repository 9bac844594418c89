//! A large response is uploaded to Redis in parts, and is read back in parts.
//!
//! The first step completes the record with a tombstone. The parts follow, in fields named `part…`,
//! and retries wait for them until `response_until`.

use idempotency::record::Reason;
use idempotency::record::codec::{ResponseEncoder, StoredResponse};
use idempotency::store::redis::Answer;
use idempotency::store::redis::script::Scripts;
use idempotency::store::{ClaimRef, ClaimReply, StoreError, Write, WriteReply};
use testkit::RedisServer;
use testkit::redis_store::fixture::{
    LEASE, LIFE, Worker, claim, claim_ref, claim_reply, complete, name, only, write_reply,
};
use testkit::replicated::Replicated;

use crate::forms::{fields_of, in_both_forms, set_field, writer};

in_both_forms![
    an_uploaded_record_is_the_same_as_one_written_at_once,
    a_retry_waits_for_the_response_and_then_gets_its_tombstone,
    a_full_redis_ends_a_cut_off_upload,
    a_renewal_keeps_retries_waiting_until_one_has_got_the_tombstone,
    a_redis_that_refuses_writes_still_shows_that_a_cut_off_upload_has_run,
    only_the_owner_goes_on_with_an_upload_or_ends_it,
    an_upload_survives_a_lost_reply_or_an_emptied_redis_at_any_step,
    a_response_that_changes_while_it_is_read_is_not_replayed,
    a_retry_right_after_the_outcome_is_replayed_on_a_free_path,
];

/// The size of a body that is too large for one command.
const IN_PARTS: usize = 300_000;

/// An encoded response whose body has `size` bytes. Their value changes every 256 bytes, so that a
/// misplaced part shows.
fn response_of(size: usize) -> Vec<u8> {
    let mut encoder =
        ResponseEncoder::begin(201, [(&b"location"[..], &b"/payments/1"[..])], None).unwrap();
    encoder.push(
        &(0..size as u32)
            .map(|at| at.to_le_bytes()[1])
            .collect::<Vec<u8>>(),
    );
    encoder.finish()
}

/// The names of the record's fields.
fn fields(redis: &RedisServer, holder: &ClaimRef) -> Vec<String> {
    fields_of(redis, &name(holder)).into_keys().collect()
}

#[track_caller]
fn assert_no_part_is_left(redis: &RedisServer, holder: &ClaimRef) {
    let names = fields(redis, holder);
    assert!(names.iter().all(|field| !field.starts_with("part")));
}

/// Claims a key, and abandons the upload of its response after the first part.
fn begin_upload(redis: &RedisServer, form: &Scripts, holder: &ClaimRef, response: &[u8]) {
    let mut worker = writer(redis, form);
    worker.claim(claim(holder)).unwrap();
    worker.submit(complete(holder, response));
    while !fields_of(redis, &name(holder)).contains_key("part:bytes") {
        let replies = worker.send();
        assert_eq!(worker.receive(&replies), []);
    }
}

/// Moves the end of the time in which retries wait for the response into the past.
fn end_the_wait(redis: &RedisServer, holder: &ClaimRef) {
    set_field(redis, &name(holder), "response_until", "1");
}

/// Claims key 1 as another owner.
fn retry(redis: &RedisServer) -> ClaimReply {
    Worker::for_server(redis)
        .claim(claim(&claim_ref(1, 9)))
        .unwrap()
}

/// Returns the response that a retry of key 1 gets.
fn stored(redis: &RedisServer) -> Vec<u8> {
    let ClaimReply::Completed { response, .. } = retry(redis) else {
        panic!("{:?}", retry(redis))
    };
    response
}

fn an_uploaded_record_is_the_same_as_one_written_at_once(form: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = writer(&redis, form);
    for (key, size) in [(1, IN_PARTS), (2, 10)] {
        worker.claim(claim(&claim_ref(key, 1))).unwrap();
        assert_eq!(
            write_reply(worker.run(complete(&claim_ref(key, 1), &response_of(size)))),
            Ok(WriteReply::Applied)
        );
        assert!(
            redis
                .command(&["PTTL", &name(&claim_ref(key, 1))])
                .parse::<i64>()
                .unwrap()
                > 0
        );
    }

    assert_eq!(
        fields(&redis, &claim_ref(1, 1)),
        fields(&redis, &claim_ref(2, 1))
    );
    assert!(stored(&redis) == response_of(IN_PARTS));
}

fn a_retry_waits_for_the_response_and_then_gets_its_tombstone(form: &Scripts) {
    let (redis, holder) = (RedisServer::start(), claim_ref(1, 1));
    begin_upload(&redis, form, &holder, &response_of(IN_PARTS));

    assert!(matches!(retry(&redis), ClaimReply::InFlight { .. }));

    end_the_wait(&redis, &holder);
    let tombstone = stored(&redis);
    let tombstone = StoredResponse::decode(&tombstone).unwrap();
    // The tombstone has the status and the one header, `location`.
    assert_eq!(
        (tombstone.status, tombstone.body, tombstone.headers.len()),
        (201, None, 1)
    );
}

fn a_renewal_keeps_retries_waiting_until_one_has_got_the_tombstone(form: &Scripts) {
    let (redis, holder) = (RedisServer::start(), claim_ref(1, 1));
    let renew = || {
        writer(&redis, form).write(
            &holder,
            Write::Renew {
                lock_ttl: LEASE,
                record_ttl: LIFE,
            },
        )
    };

    // The wait has ended, but no retry has seen that. A renewal still extends it.
    begin_upload(&redis, form, &holder, &response_of(IN_PARTS));
    end_the_wait(&redis, &holder);
    assert_eq!(renew(), Ok(WriteReply::Applied));
    assert!(matches!(retry(&redis), ClaimReply::InFlight { .. }));

    // Once a retry has got the tombstone, that is final: neither a renewal nor the late response
    // changes it.
    end_the_wait(&redis, &holder);
    let tombstone = stored(&redis);
    assert_eq!(renew(), Ok(WriteReply::Stale));
    let late = writer(&redis, form).run(complete(&holder, &response_of(IN_PARTS)));
    assert_eq!(write_reply(late), Ok(WriteReply::AppliedAsTombstone));
    assert_eq!(stored(&redis), tombstone);
    assert_no_part_is_left(&redis, &holder);
}

fn a_redis_that_refuses_writes_still_shows_that_a_cut_off_upload_has_run(form: &Scripts) {
    let (redis, holder) = (RedisServer::start(), claim_ref(1, 1));
    begin_upload(&redis, form, &holder, &response_of(IN_PARTS));
    end_the_wait(&redis, &holder);
    // A Redis that can't write can't make the tombstone final, so the retry waits.
    redis.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    assert!(matches!(retry(&redis), ClaimReply::InFlight { .. }));
    redis.command(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    assert_eq!(StoredResponse::decode(&stored(&redis)).unwrap().body, None);
}

fn a_full_redis_ends_a_cut_off_upload(form: &Scripts) {
    let (redis, holder) = (RedisServer::start(), claim_ref(1, 1));
    begin_upload(&redis, form, &holder, &response_of(IN_PARTS));
    end_the_wait(&redis, &holder);
    redis.command(&["CONFIG", "SET", "maxmemory", "1"]);
    assert_eq!(StoredResponse::decode(&stored(&redis)).unwrap().body, None);
    assert_no_part_is_left(&redis, &holder);
}

fn only_the_owner_goes_on_with_an_upload_or_ends_it(form: &Scripts) {
    let (holder, stranger) = (claim_ref(1, 1), claim_ref(1, 2));
    let write = |size| Write::Complete {
        response: response_of(size).into(),
        record_ttl: LIFE,
    };
    let fail = Write::Fail {
        reason: Reason::Truncated,
        failed_ttl: LIFE,
        error: None,
    };

    // Each row has the write that ends a cut-off upload, and the size of the body that is then
    // stored.
    for (end, size) in [
        (write(IN_PARTS), Some(IN_PARTS)),
        (write(200_000), Some(200_000)),
        (write(10), Some(10)),
        (fail, None),
    ] {
        let redis = RedisServer::start();
        begin_upload(&redis, form, &holder, &response_of(IN_PARTS));

        let mut worker = writer(&redis, form);
        assert_eq!(worker.write(&stranger, end.clone()), Ok(WriteReply::Stale));
        assert_eq!(worker.write(&holder, Write::Release), Ok(WriteReply::Stale));
        assert_eq!(worker.write(&holder, end), Ok(WriteReply::Applied));

        assert!(
            fields(&redis, &holder)
                .iter()
                .all(|field| !field.starts_with("part") && field != "response_until")
        );
        let stored = stored(&redis);
        assert_eq!(
            StoredResponse::decode(&stored)
                .unwrap()
                .body
                .map(<[u8]>::len),
            size
        );
        assert!(size.is_none_or(|size| stored == response_of(size)));
    }
}

fn an_upload_survives_a_lost_reply_or_an_emptied_redis_at_any_step(form: &Scripts) {
    for is_emptied in [false, true] {
        // The fault comes after this many round trips of the upload.
        for step in 0..6 {
            let redis = RedisServer::start();
            let mut worker = writer(&redis, form);
            worker.claim(claim(&claim_ref(1, 1))).unwrap();
            let ticket = worker.submit(complete(&claim_ref(1, 1), &response_of(2_000_000)));
            for _ in 0..step {
                let replies = worker.send();
                assert_eq!(worker.receive(&replies), []);
            }

            if is_emptied {
                redis.command(&["FLUSHALL"]);
            } else {
                // Redis runs the next command, but its reply is lost with the stream.
                worker.send();
                assert_eq!(worker.lose(), []);
            }

            assert_eq!(
                only(worker.run_all(), ticket),
                Answer::Write(Ok(WriteReply::Applied))
            );
            assert!(stored(&redis) == response_of(2_000_000), "step {step}");
        }
    }
}

fn a_response_that_changes_while_it_is_read_is_not_replayed(form: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = writer(&redis, form);
    worker.run(complete(&claim_ref(1, 1), &response_of(IN_PARTS)));

    let mut reader = writer(&redis, form);
    let ticket = reader.submit(claim(&claim_ref(1, 9)));
    // The reader goes on until it has got a first part of the body. No other reply has 10,000
    // bytes.
    let mut replies = Vec::new();
    while replies.len() < 10_000 {
        replies = reader.send();
        assert_eq!(reader.receive(&replies), []);
    }

    // Another owner's record replaces the one that is being read.
    redis.command(&["FLUSHALL"]);
    worker.run(complete(&claim_ref(1, 2), &response_of(IN_PARTS)));
    assert_eq!(
        claim_reply(only(reader.run_all(), ticket)),
        Err(StoreError::Interrupted)
    );
}

#[test]
fn the_documented_commands_suffice_for_parts() {
    let acl = "ACL SETUSER default reset on nopass ~idem:* +eval +evalsha +time +hmget +hget +exists +hset +hdel +del +pexpire +ping +echo";
    let redis = RedisServer::start();
    redis.command(&acl.split_whitespace().collect::<Vec<_>>());
    Worker::for_server(&redis).run(complete(&claim_ref(1, 1), &response_of(IN_PARTS)));
    assert!(stored(&redis) == response_of(IN_PARTS));
}

/// Redis makes a temporary copy of the response, and sends the parts from that. So it reads the
/// record's field with only two calls of `HGET`, and the copy is gone afterwards.
#[test]
fn redis_reads_a_huge_response_twice_however_many_parts_it_sends() {
    let redis = RedisServer::start();
    Worker::for_server(&redis).run(complete(&claim_ref(1, 1), &response_of(3_000_000)));
    redis.command(&["CONFIG", "RESETSTAT"]);
    assert!(stored(&redis) == response_of(3_000_000));
    assert!(
        redis
            .command(&["INFO", "commandstats"])
            .contains("cmdstat_hget:calls=2,")
    );
    assert_eq!(redis.command(&["DBSIZE"]), "1");

    // A Redis without memory for the copy still replays.
    redis.command(&["CONFIG", "SET", "maxmemory", "1"]);
    assert!(stored(&redis) == response_of(3_000_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_get_no_copy_of_a_huge_response_and_replay_it_after_a_failover() {
    let redis = Replicated::start(&[]).await;
    let (primary, replica) = (redis.primary.blocking(), redis.replica.blocking());
    Worker::for_server(primary).run(complete(&claim_ref(1, 1), &response_of(1_000_000)));

    // The reader goes on until the primary has made its temporary copy, a second key.
    let mut reader = Worker::for_server(primary);
    let ticket = reader.submit(claim(&claim_ref(1, 9)));
    while primary.command(&["DBSIZE"]) == "1" {
        let replies = reader.send();
        assert_eq!(reader.receive(&replies), []);
    }

    // The replica has all of the primary's writes, and still only the record.
    redis.catch_up().await;
    assert_eq!(replica.command(&["DBSIZE"]), "1");
    assert!(matches!(
        claim_reply(only(reader.run_all(), ticket)),
        Ok(ClaimReply::Completed { .. })
    ));

    replica.command(&["REPLICAOF", "NO", "ONE"]);
    assert!(stored(replica) == response_of(1_000_000));
}

/// A retry that follows a large completion on the same stream gets the replay, and not "in flight".
fn a_retry_right_after_the_outcome_is_replayed_on_a_free_path(form: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = writer(&redis, form);
    // A first large response has already gone over this stream.
    worker.run(complete(&claim_ref(2, 1), &response_of(100_000)));
    worker.claim(claim(&claim_ref(1, 1))).unwrap();

    worker.now = worker.now.after(LEASE);
    worker.submit(complete(&claim_ref(1, 1), &response_of(250_000)));
    let ticket = worker.submit(claim(&claim_ref(1, 9)));
    let (_, answer) = worker
        .run_all()
        .into_iter()
        .find(|(answered, _)| *answered == ticket)
        .unwrap();

    assert!(matches!(
        claim_reply(answer),
        Ok(ClaimReply::Completed { .. })
    ));
}
