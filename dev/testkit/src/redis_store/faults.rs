//! Faults of a real Redis or its link never yield a false answer or a second execution.

use std::time::Duration;

use idempotency::store::redis::script::Scripts;
use idempotency::store::redis::{Answer, Cause, Operation};
use idempotency::store::{ClaimRef, ClaimReply, StoreError, Write, WriteReply};

use super::Call;
use super::fixture::{
    LIFE, TIMEOUT, Worker, answers, claim, claim_ref, claim_reply, complete, name, only, response,
    write_reply,
};
use crate::redis::RedisServer;

cases![redis_fault_tests in faults:
    scripts_flushed_between_claim_and_completion_lose_nothing,
    out_of_memory_is_no_answer_and_changes_nothing,
    a_redis_that_refuses_takes_no_claim,
    a_claim_whose_reply_is_lost_finds_itself,
    an_operation_that_comes_too_late_does_nothing,
    a_worker_learns_the_clock_of_redis_from_its_replies,
    one_unreadable_record_spoils_nobody_elses_answer,
    what_was_never_sent_was_not_executed_and_an_overdue_reply_ends_the_stream,
    a_large_response_is_whole_however_it_is_cut,
    a_probe_changes_nothing_and_fails_where_writes_fail,
];

const CLAIMED: Result<ClaimReply, StoreError> = Ok(ClaimReply::Claimed { attempt: 1 });

fn scripts_flushed_between_claim_and_completion_lose_nothing(call: Call, scripts: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = Worker::with_scripts(&redis, call, *scripts);
    let holder = claim_ref(1, 1);
    assert_eq!(worker.claim(claim(&holder)), CLAIMED);

    redis.command(&["SCRIPT", "FLUSH"]);
    let kept = response(b"kept");
    for key in 2..40 {
        worker.submit(claim(&claim_ref(key, 1)));
    }
    worker.submit(complete(&holder, &kept));
    let answers = worker.run_all();
    assert_eq!(answers.len(), 39);
    assert!(
        answers
            .iter()
            .all(|(_, answer)| matches!(answer, Answer::Claim(Ok(_)) | Answer::Write(Ok(_))))
    );

    let fingerprint = holder.fingerprint;
    assert_eq!(
        worker.claim(claim(&claim_ref(1, 2))),
        Ok(ClaimReply::Completed {
            fingerprint,
            response: kept
        })
    );
}

// An error is neither "claimed" nor "taken".
fn out_of_memory_is_no_answer_and_changes_nothing(call: Call, scripts: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = Worker::with_scripts(&redis, call, *scripts);
    let holder = claim_ref(1, 1);
    assert_eq!(worker.claim(claim(&holder)), CLAIMED);

    // Without memory, a claim and a completion fail, but a release still works.
    redis.command(&["CONFIG", "SET", "maxmemory", "1"]);
    assert_eq!(
        worker.claim(claim(&claim_ref(2, 1))),
        Err(StoreError::Unavailable)
    );
    assert_eq!(
        worker.write(&holder, Write::Release),
        Ok(WriteReply::Applied)
    );
    let write = Write::Complete {
        response: (*b"kept").into(),
        record_ttl: LIFE,
    };
    assert_eq!(
        worker.write(&holder, write.clone()),
        Err(StoreError::Unavailable)
    );
    assert_eq!(worker.context.take_causes(), [Cause::OutOfMemory]);

    redis.command(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_eq!(redis.command(&["DBSIZE"]), "0");
    assert_eq!(worker.write(&holder, write), Ok(WriteReply::Applied));
}

/// See redis/redis#8623, redis/redis#9926 and mike-marcacci/node-redlock#11.
fn a_redis_that_refuses_takes_no_claim(call: Call, scripts: &Scripts) {
    for (arguments, cause) in [
        // A replica without a primary serves what it has.
        (["--replicaof", "127.0.0.1 1"], Cause::ReadOnly),
        (["--min-replicas-to-write", "1"], Cause::NoReplicas),
    ] {
        let redis = RedisServer::start_with(&arguments);
        let mut worker = Worker::with_scripts(&redis, call, *scripts);
        assert_eq!(
            worker.claim(claim(&claim_ref(1, 1))),
            Err(StoreError::Unavailable)
        );
        assert_eq!(worker.context.take_causes(), [cause]);
    }

    let redis = RedisServer::start();
    let mut worker = Worker::with_scripts(&redis, call, *scripts);
    let ticket = worker.submit(claim(&claim_ref(1, 1)));
    worker.send();
    let refused = worker.receive(b"-NOAUTH Authentication required.\r\n");
    assert_eq!(
        claim_reply(only(refused, ticket)),
        Err(StoreError::Unavailable)
    );
    assert_eq!(worker.context.take_causes(), [Cause::NotAllowed]);
}

// Repeating a claim whose reply was lost finds the same claim.
fn a_claim_whose_reply_is_lost_finds_itself(call: Call, scripts: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = Worker::with_scripts(&redis, call, *scripts);
    worker.claim(claim(&claim_ref(9, 1))).unwrap();
    let ticket = worker.submit(claim(&claim_ref(1, 1)));
    worker.send();
    assert_eq!(worker.lose(), []);
    assert_eq!(claim_reply(only(worker.run_all(), ticket)), CLAIMED);

    // After two lost replies the result is unknown, so the outbox writes or releases it.
    let tickets = [
        worker.submit(complete(&claim_ref(1, 1), b"kept")),
        worker.submit(claim(&claim_ref(2, 1))),
    ];
    worker.send();
    assert_eq!(worker.lose(), []);
    worker.send();
    let lost = worker.lose();
    assert!(
        lost.iter()
            .map(|(ticket, _)| ticket)
            .all(|ticket| tickets.contains(ticket))
            && lost.len() == 2
    );
    for (_, answer) in lost {
        assert!(
            matches!(
                answer,
                Answer::Claim(Err(StoreError::Unavailable))
                    | Answer::Write(Err(_))
                    | Answer::UploadInterrupted
            ),
            "{answer:?}"
        );
    }

    assert_eq!(
        worker.write(&claim_ref(2, 1), Write::Release),
        Ok(WriteReply::Applied)
    );
    assert_eq!(worker.claim(claim(&claim_ref(2, 2))), CLAIMED);
}

/// A delayed operation arrives after its caller has timed out.
fn an_operation_that_comes_too_late_does_nothing(call: Call, scripts: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = Worker::with_scripts(&redis, call, *scripts);
    worker.claim(claim(&claim_ref(9, 1))).unwrap();
    for script in [scripts.renew, scripts.complete] {
        redis.command(&["SCRIPT", "LOAD", script.source]);
    }

    let renew = Operation::Write(
        claim_ref(1, 1),
        Write::Renew {
            lock_ttl: LIFE,
            record_ttl: LIFE,
        },
    );
    for late in [
        claim(&claim_ref(1, 1)),
        renew,
        complete(&claim_ref(1, 1), b"kept"),
    ] {
        worker.submit(late);
        let delayed = worker
            .pipeline
            .next_message(&mut worker.context, worker.now);
        std::thread::sleep(TIMEOUT);
        assert!(redis.call(&delayed).ends_with(b"$4\r\nlate\r\n"));
        assert_eq!(redis.command(&["EXISTS", &name(&claim_ref(1, 1))]), "0");
        worker.now = worker.now.after(TIMEOUT);
        worker.lose();
    }
}

fn a_worker_learns_the_clock_of_redis_from_its_replies(call: Call, scripts: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = Worker::with_scripts(&redis, call, *scripts);

    let ticket = worker.submit(claim(&claim_ref(1, 1)));
    let first = worker.send();
    assert!(
        first.ends_with(b"late\r\n") || first.starts_with(b"-NOSCRIPT"),
        "{}",
        first.escape_ascii()
    );
    let mut answered = worker.receive(&first);
    answered.extend(worker.run_all());
    assert_eq!(claim_reply(only(answered, ticket)), CLAIMED);

    // From then on one round trip is enough.
    let ticket = worker.submit(claim(&claim_ref(2, 1)));
    let replies = worker.send();
    assert_eq!(claim_reply(only(worker.receive(&replies), ticket)), CLAIMED);
}

fn one_unreadable_record_spoils_nobody_elses_answer(call: Call, scripts: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = Worker::with_scripts(&redis, call, *scripts);
    redis.command(&["SET", &name(&claim_ref(2, 1)), "1"]);
    for key in 1..=3 {
        worker.submit(claim(&claim_ref(key, 1)));
    }
    let mut answers = worker.run_all();
    answers.sort_by_key(|(ticket, _)| *ticket);
    let answers: Vec<_> = answers
        .into_iter()
        .map(|(_, answer)| claim_reply(answer))
        .collect();
    assert_eq!(answers, [CLAIMED, Err(StoreError::Unreadable), CLAIMED]);
}

fn what_was_never_sent_was_not_executed_and_an_overdue_reply_ends_the_stream(
    call: Call,
    scripts: &Scripts,
) {
    let redis = RedisServer::start();
    let mut worker = Worker::with_scripts(&redis, call, *scripts);
    let ticket = worker.submit(claim(&claim_ref(1, 1)));
    let mut settled = Vec::new();
    worker.now = worker.now.after(TIMEOUT);
    assert!(
        worker
            .pipeline
            .on_tick(&worker.context, worker.now, &mut settled)
    );
    assert_eq!(only(answers(settled), ticket), Answer::NotSent);

    let ticket = worker.submit(claim(&claim_ref(2, 1)));
    worker.send();
    worker.now = worker.now.after(TIMEOUT / 2);
    let mut settled = Vec::new();
    // A tick may run before replies that have already arrived.
    assert!(
        worker
            .pipeline
            .on_tick(&worker.context, worker.now, &mut settled)
    );

    worker.now = worker.now.after(Duration::from_millis(10));
    assert!(
        !worker
            .pipeline
            .on_tick(&worker.context, worker.now, &mut settled)
    );
    assert_eq!(worker.lose(), []);
    assert_eq!(claim_reply(only(worker.run_all(), ticket)), CLAIMED);
}

fn a_large_response_is_whole_however_it_is_cut(call: Call, scripts: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = Worker::with_scripts(&redis, call, *scripts);
    let kept = response(
        &(0..3_000_000_u32)
            .map(|at| at.to_le_bytes()[1])
            .collect::<Vec<u8>>(),
    );
    assert_eq!(
        write_reply(worker.run(complete(&claim_ref(1, 1), &kept))),
        Ok(WriteReply::Applied)
    );

    let ticket = worker.submit(claim(&claim_ref(1, 2)));
    let mut answered = Vec::new();
    while !worker.pipeline.is_idle() {
        for piece in worker.send().chunks(16_384) {
            answered.extend(worker.receive(piece));
        }
    }

    let fingerprint = claim_ref(1, 1).fingerprint;
    let completed = ClaimReply::Completed {
        fingerprint,
        response: kept,
    };
    assert!(claim_reply(only(answered, ticket)) == Ok(completed));
}

fn a_probe_changes_nothing_and_fails_where_writes_fail(call: Call, scripts: &Scripts) {
    let redis = RedisServer::start();
    let mut worker = Worker::with_scripts(&redis, call, *scripts);
    assert_eq!(worker.claim(claim(&claim_ref(1, 1))), CLAIMED);

    let mut probe = |of: ClaimRef| write_reply(worker.run(Operation::Probe(of.key, of.owner)));
    let claims = [claim_ref(1, 1), claim_ref(1, 2), claim_ref(2, 1)];
    let dump = format!("DUMP {}\r\n", name(&claim_ref(1, 1)));
    let content = || (redis.command(&["DBSIZE"]), redis.call(dump.as_bytes()));
    let before = content();

    for setting in ["maxmemory", "min-replicas-to-write"] {
        redis.command(&["CONFIG", "SET", setting, "1"]);
        assert_eq!(
            claims.map(&mut probe),
            [Err(StoreError::Unavailable); 3],
            "{setting}"
        );
        redis.command(&["CONFIG", "SET", setting, "0"]);
        assert_eq!(
            claims.map(&mut probe),
            [WriteReply::Applied, WriteReply::Stale, WriteReply::Stale].map(Ok)
        );
    }

    assert_eq!(content(), before);
}
