//! The Lua scripts that keep records in Redis, on a real Redis and its real clock.
//!
//! A claim has a `LEASE` of 60 s and a `LIFE` of an hour. A write creates a record that is missing.

use std::time::{Duration, Instant};

use idempotency::config::RecordFormat;
use idempotency::record::Reason;
use idempotency::store::redis::script::{COMPACT_SCRIPTS, SCRIPTS, Script, Scripts};
use idempotency::store::redis::{Answer, Operation};
use idempotency::store::{ClaimReply, StoreError, Write, WriteReply};
use testkit::RedisServer;
use testkit::redis_store::fixture::{
    LEASE, LIFE, Worker, claim, claim_for, claim_ref, complete, name,
};

/// Redis names a script by its SHA-1, and the filter has these hashes as constants.
#[test]
fn each_script_has_the_name_that_redis_gives_it() {
    let redis = RedisServer::start();
    assert!(
        [RecordFormat::Hash, RecordFormat::Compact].map(Scripts::writing)
            == [SCRIPTS, COMPACT_SCRIPTS]
    );

    for Scripts {
        claim,
        renew,
        complete,
        fail,
        release,
        upload,
        download,
        mark,
        look_up,
    } in [SCRIPTS, COMPACT_SCRIPTS]
    {
        let named = [
            claim, renew, complete, fail, release, upload, download, mark, look_up,
        ]
        .map(|script| script.sha1);
        let right = [
            claim, renew, complete, fail, release, upload, download, mark, look_up,
        ]
        .map(|Script { source, .. }| redis.command(&["SCRIPT", "LOAD", source]));
        assert_eq!(
            named.as_slice(),
            right.as_slice(),
            "put the right ones into src/store/redis/script.rs"
        );
    }
}

#[test]
fn only_one_of_many_commands_sends_the_text_of_a_missing_script() {
    let redis = RedisServer::start();
    let mut worker = Worker::for_server(&redis);
    worker.claim(claim(&claim_ref(0, 1))).unwrap();

    // Redis forgets the scripts, and then twenty claims need the same one.
    redis.command(&["SCRIPT", "FLUSH"]);
    redis.command(&["CONFIG", "RESETSTAT"]);
    for key in 1..=20 {
        worker.submit(claim(&claim_ref(key, 1)));
    }

    assert!(
        worker
            .run_all()
            .iter()
            .all(|(_, answer)| matches!(answer, Answer::Claim(Ok(_))))
    );
    // Only `EVAL` carries a script's text.
    assert!(
        redis
            .command(&["INFO", "commandstats"])
            .contains("cmdstat_eval:calls=1,")
    );
}

/// One Redis shows a record in each state. Each of these records has 11 fields.
#[test]
fn a_record_is_a_hash_that_an_operator_can_read() {
    let redis = RedisServer::start();
    let mut worker = Worker::for_server(&redis);
    assert_fields_in_flight(&redis, &mut worker);
    assert_fields_once_completed(&redis, &mut worker);
    assert_fields_once_failed(&redis, &mut worker);
    assert_a_release_leaves_nothing(&redis, &mut worker);
}

/// Claims key 1. The record's name has the key's 32 bytes, and its owner is 16 times 0xcd.
fn assert_fields_in_flight(redis: &RedisServer, worker: &mut Worker<'_>) {
    let holder = claim_ref(1, 0xcd);
    let fields = |names: &[&str]| redis.command(&[&["HMGET", &name(&holder)], names].concat());

    worker.claim(claim(&holder)).unwrap();
    assert_eq!(redis.command(&["KEYS", "*"]), name(&holder));
    assert_eq!(
        name(&holder),
        format!("idem:{}01{}", "00".repeat(7), "00".repeat(24))
    );
    assert_eq!(redis.command(&["HLEN", &name(&holder)]), "11");
    assert_eq!(
        fields(&[
            "v",
            "state",
            "owner",
            "attempt",
            "fingerprint",
            "fingerprint_version"
        ]),
        format!(
            "1\nin_flight\n{}\n1\n{}\n1",
            "cd".repeat(16),
            "01".repeat(32)
        )
    );

    let times = fields(&["created", "lease_until"]);
    let [created, lease_until] =
        [0, 1].map(|at| times.lines().nth(at).unwrap().parse::<u128>().unwrap());
    assert_eq!(lease_until - created, LEASE.as_millis());
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .as_millis();
    // `created` is Unix time in milliseconds. The 10 s allow for a slow machine.
    assert!(now.abs_diff(created) < 10_000, "{created}");
}

/// Completes key 1. The response takes the place of the lease.
fn assert_fields_once_completed(redis: &RedisServer, worker: &mut Worker<'_>) {
    let holder = claim_ref(1, 0xcd);
    let fields = |names: &[&str]| redis.command(&[&["HMGET", &name(&holder)], names].concat());

    worker.run(complete(&holder, b"kept"));
    assert_eq!(
        fields(&["state", "response", "lease_until", "reason"]),
        "completed\nkept\n\n"
    );
    assert_eq!(redis.command(&["HLEN", &name(&holder)]), "11");
}

/// Claims and fails key 2. The reason takes the place of the lease.
fn assert_fields_once_failed(redis: &RedisServer, worker: &mut Worker<'_>) {
    let failed = claim_ref(2, 0xcd);
    worker.claim(claim(&failed)).unwrap();
    worker
        .write(
            &failed,
            Write::Fail {
                reason: Reason::ClientGone,
                failed_ttl: LIFE,
                error: None,
            },
        )
        .unwrap();
    assert_eq!(
        redis.command(&["HMGET", &name(&failed), "state", "reason"]),
        "failed\nclient_gone"
    );
    assert_eq!(redis.command(&["HLEN", &name(&failed)]), "11");
}

/// Releases key 3 before and after its claim. The first release doesn't hinder the claim.
fn assert_a_release_leaves_nothing(redis: &RedisServer, worker: &mut Worker<'_>) {
    worker.write(&claim_ref(3, 1), Write::Release).unwrap();
    worker.claim(claim(&claim_ref(3, 1))).unwrap();
    worker.write(&claim_ref(3, 1), Write::Release).unwrap();
    assert_eq!(redis.command(&["EXISTS", &name(&claim_ref(3, 1))]), "0");
}

/// Asserts that the key's record has this long to live, less at most 10 s for the test itself.
#[track_caller]
fn assert_lives(redis: &RedisServer, key: u64, expected: Duration) {
    let left: i64 = redis
        .command(&["PTTL", &name(&claim_ref(key, 1))])
        .parse()
        .unwrap();
    let expected = i64::try_from(expected.as_millis()).unwrap();
    assert!(
        (expected - 10_000..=expected).contains(&left),
        "key {key}: {left} instead of {expected}"
    );
}

/// Every record expires, however it was created.
#[test]
fn every_write_sets_the_records_end() {
    let redis = RedisServer::start();
    let mut worker = Worker::for_server(&redis);
    let second = Duration::from_secs(1);

    // A record lives for its `record_ttl`, or for its lease if that is longer.
    worker.claim(claim(&claim_ref(1, 1))).unwrap();
    assert_lives(&redis, 1, LIFE);
    worker.claim(claim_for(&claim_ref(2, 1), 2 * LIFE)).unwrap();
    assert_lives(&redis, 2, 2 * LIFE);

    // The same holds for a renewal. Each row has its `lock_ttl` and `record_ttl`, and the life.
    for (lock_ttl, record_ttl, life) in [(LEASE, 50 * second, LEASE), (LEASE, 5 * LIFE, 5 * LIFE)] {
        // The first renewal creates the record, and the second updates it.
        for _ in 0..2 {
            assert_eq!(
                worker.write(
                    &claim_ref(3, 1),
                    Write::Renew {
                        lock_ttl,
                        record_ttl
                    }
                ),
                Ok(WriteReply::Applied)
            );
            assert_lives(&redis, 3, life);
        }
        worker.write(&claim_ref(3, 1), Write::Release).unwrap();
    }

    let complete = Write::Complete {
        response: (*b"kept").into(),
        record_ttl: 90 * second,
    };
    let fail = Write::Fail {
        reason: Reason::Reset,
        failed_ttl: 90 * second,
        error: None,
    };
    // Keys 4 and 6 have a claim. For keys 5 and 7, the write creates the record.
    redis.in_flight(4);
    redis.in_flight(6);
    for (key, write) in [(4, &complete), (5, &complete), (6, &fail), (7, &fail)] {
        assert_eq!(
            worker.write(&claim_ref(key, 1), write.clone()),
            Ok(WriteReply::Applied)
        );
        assert_lives(&redis, key, 90 * second);
    }
}

#[test]
fn a_lease_runs_out_in_redis_own_time() {
    const SHORT: Duration = Duration::from_millis(200);
    let redis = RedisServer::start();
    let mut worker = Worker::for_server(&redis);

    let began = Instant::now();
    assert_eq!(
        worker.claim(claim_for(&claim_ref(1, 1), SHORT)),
        Ok(ClaimReply::Claimed { attempt: 1 })
    );
    let claimed = Instant::now();

    // A second owner asks until it takes over.
    let mut reply = worker.claim(claim(&claim_ref(1, 2))).unwrap();
    while let ClaimReply::InFlight {
        elapsed, remaining, ..
    } = reply
    {
        assert_eq!(elapsed + remaining, SHORT);
        assert!(
            claimed.elapsed() < testkit::PATIENCE,
            "the lease does not end"
        );
        std::thread::sleep(Duration::from_millis(5));
        reply = worker.claim(claim(&claim_ref(1, 2))).unwrap();
    }

    assert_eq!(reply, ClaimReply::Claimed { attempt: 2 });
    assert!(began.elapsed() >= SHORT);
    assert_eq!(
        worker.write(&claim_ref(1, 1), Write::Release),
        Ok(WriteReply::Stale)
    );
}

#[test]
fn a_record_ends_in_redis_own_time() {
    let redis = RedisServer::start();
    let mut worker = Worker::for_server(&redis);
    let record_ttl = Duration::from_millis(150);
    let began = Instant::now();
    worker
        .write(
            &claim_ref(1, 1),
            Write::Complete {
                response: (*b"kept").into(),
                record_ttl,
            },
        )
        .unwrap();

    // The same key is claimed again until it counts as new.
    while worker.claim(claim(&claim_ref(1, 2))).unwrap() != (ClaimReply::Claimed { attempt: 1 }) {
        assert!(
            began.elapsed() < testkit::PATIENCE,
            "the record does not end"
        );
        std::thread::sleep(Duration::from_millis(5));
    }

    // Redis counts whole milliseconds.
    assert!(began.elapsed() + Duration::from_millis(2) >= record_ttl);
}

/// One write of each kind.
fn every_write() -> [Write; 4] {
    [
        Write::Renew {
            lock_ttl: LEASE,
            record_ttl: LIFE,
        },
        Write::Complete {
            response: (*b"kept").into(),
            record_ttl: LIFE,
        },
        Write::Fail {
            reason: Reason::Reset,
            failed_ttl: LIFE,
            error: None,
        },
        Write::Release,
    ]
}

/// Whatever this version did not write is refused, and left as it is.
#[test]
fn what_is_unreadable_is_never_absent() {
    let redis = RedisServer::start();
    let mut worker = Worker::for_server(&redis);
    // Whether there is a claim first, and the command that damages its key.
    for (is_claimed, what) in [
        (false, "SET KEY 1"),
        (false, "RPUSH KEY 1"),
        (false, "HSET KEY state in_flight"),
        (true, "HSET KEY v 2"),
        (true, "HSET KEY state paused"),
        (true, "HDEL KEY owner"),
        (true, "HDEL KEY lease_until"),
        (true, "HSET KEY state failed"),
        (true, "HSET KEY attempt first"),
    ] {
        let key = name(&claim_ref(1, 1));
        redis.command(&["DEL", &key]);
        if is_claimed {
            redis.in_flight(1);
        }
        redis.command(&what.replace("KEY", &key).split(' ').collect::<Vec<_>>());
        let before = dump(&redis, &key);

        // Neither the owner nor a stranger gets anything done.
        for owner in [1, 2] {
            assert_eq!(
                worker.claim(claim(&claim_ref(1, owner))),
                Err(StoreError::Unreadable),
                "{what}"
            );
            for write in every_write() {
                assert_eq!(
                    worker.write(&claim_ref(1, owner), write),
                    Err(StoreError::Unreadable),
                    "{what}"
                );
            }
        }

        assert_eq!(dump(&redis, &key), before, "{what}");
    }
}

/// Returns a key's value without its TTL.
fn dump(redis: &RedisServer, key: &str) -> String {
    match redis.command(&["TYPE", key]).as_str() {
        "hash" => redis.command(&["HGETALL", key]),
        "list" => redis.command(&["LRANGE", key, "0", "-1"]),
        "string" => redis.command(&["GET", key]),
        other => other.to_owned(),
    }
}

/// A record that lacks its response is refused in the same way, and is checked on the same Redis.
#[test]
fn fingerprints_of_another_version_are_not_compared() {
    let redis = RedisServer::start();
    let mut worker = Worker::for_server(&redis);
    let holder = claim_ref(1, 1);
    worker.claim(claim(&holder)).unwrap();

    redis.command(&["HSET", &name(&holder), "fingerprint_version", "9"]);
    assert_eq!(
        worker.claim(claim(&claim_ref(1, 2))),
        Err(StoreError::Unreadable)
    );

    // Writes still go by the owner: a stranger's release is stale, and the owner's applies.
    assert_eq!(
        worker.write(&claim_ref(1, 2), Write::Release),
        Ok(WriteReply::Stale)
    );
    assert_eq!(
        worker.write(&holder, Write::Release),
        Ok(WriteReply::Applied)
    );

    assert_a_completed_record_without_its_response_is_unreadable(&redis, &mut worker);
}

fn assert_a_completed_record_without_its_response_is_unreadable(
    redis: &RedisServer,
    worker: &mut Worker<'_>,
) {
    let holder = claim_ref(1, 1);
    worker.run(complete(&holder, b"kept"));
    redis.command(&["HDEL", &name(&holder), "response"]);
    assert_eq!(
        worker.claim(claim(&claim_ref(1, 2))),
        Err(StoreError::Unreadable)
    );
}

#[test]
fn a_time_that_goes_back_makes_no_negative_time() {
    let redis = RedisServer::start();
    let mut worker = Worker::for_server(&redis);
    // The record was created in the far future, as it seems after Redis's clock was set back.
    redis.command(&["HSET", &redis.in_flight(1), "created", "99999999999999"]);
    let reply = worker.claim(claim(&claim_ref(1, 2))).unwrap();
    assert!(
        matches!(
            reply,
            ClaimReply::InFlight {
                elapsed: Duration::ZERO,
                ..
            }
        ),
        "{reply:?}"
    );
}

#[test]
fn an_attempt_does_not_wrap() {
    let redis = RedisServer::start();
    let mut worker = Worker::for_server(&redis);
    // The record is at the last attempt, and its lease has ended.
    redis.command(&[
        "HSET",
        &redis.in_flight(1),
        "attempt",
        &u32::MAX.to_string(),
        "lease_until",
        "1",
    ]);
    // Owner 2 takes over, and then repeats its claim.
    for owner in [2, 2] {
        let reply = worker.claim(claim(&claim_ref(1, owner)));
        assert_eq!(reply, Ok(ClaimReply::Claimed { attempt: u32::MAX }));
    }
}

#[test]
fn the_documented_commands_are_all_an_acl_has_to_allow() {
    let redis = RedisServer::start();
    let user = "ACL SETUSER filter on nopass ~idem:* +eval +evalsha +time +hmget +hget +exists +hset +hdel +del \
                +pexpire";
    redis.command(&user.split_whitespace().collect::<Vec<_>>());
    let holder = claim_ref(1, 1);
    let mut worker = Worker::for_server(&redis);

    // One operation of each kind.
    #[rustfmt::skip]
    let steps = [
        claim(&holder),
        claim(&claim_ref(1, 2)),
        Operation::Write(holder, Write::Renew { lock_ttl: LEASE, record_ttl: LIFE }),
        complete(&holder, b"kept"),
        claim(&claim_ref(1, 2)),
        Operation::Write(claim_ref(2, 1), Write::Fail { reason: Reason::Reset, failed_ttl: LIFE, error: None }),
        claim(&claim_ref(3, 1)),
        Operation::Write(claim_ref(3, 1), Write::Release),
    ];
    for operation in steps {
        worker.submit(operation);
    }

    // Each message goes out as the user `filter`, behind an `AUTH`.
    let mut answers = Vec::new();
    while !worker.pipeline.is_idle() {
        let mut message = Vec::new();
        idempotency::store::redis::resp::encode_command(&mut message, &["AUTH", "filter", "any"]);
        message.extend(
            worker
                .pipeline
                .next_message(&mut worker.context, worker.now),
        );
        let replies = redis.call(&message);
        let replies = replies
            .strip_prefix(b"+OK\r\n")
            .unwrap_or_else(|| panic!("{}", replies.escape_ascii()));
        answers.extend(worker.receive(replies));
    }

    // Each of the eight operations has succeeded.
    assert_eq!(answers.len(), 8);
    for (_, answer) in answers {
        assert!(
            matches!(
                answer,
                Answer::Claim(Ok(_)) | Answer::Write(Ok(WriteReply::Applied))
            ),
            "{answer:?}"
        );
    }
}
