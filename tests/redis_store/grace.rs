//! After an outage, the owner of an expired lease has time to write before a retry takes over.
//!
//! That time is the grace, of 3 s. A single server grants it only if the retry's worker suspects an
//! outage. A shard of a cluster grants it once for each expired lease, and notes its end in
//! `grace_until`. Setting such a field to 1, 2 or 3 ms after 1970 ends the lease or the grace.
//! `claim_ref(1, 2)` is the claim of owner 2 on key 1.

use idempotency::store::redis::script::Scripts;
use idempotency::store::redis::{Command, PendingCommand};
use idempotency::store::{ClaimReply, Write, WriteReply};
use testkit::RedisServer;
use testkit::redis_store::fixture::{LEASE, LIFE, claim, claim_ref, claim_reply, name, only};

use crate::forms::{in_both_forms, set_field, writer};

in_both_forms![
    a_single_server_takes_over_at_once_unless_the_worker_suspects_an_outage,
    on_a_shard_each_expired_lease_has_a_grace_of_its_own,
    a_takeover_that_redis_refuses_is_no_store_error,
];

const TAKEN_OVER: ClaimReply = ClaimReply::Claimed { attempt: 2 };

// What the worker of a retry believes about Redis.
const SUSPECTS_OUTAGE: bool = true;
const SUSPECTS_NOTHING: bool = false;

/// One server with every slot, or one that doesn't say whether it is part of a cluster.
fn servers_that_may_be_shards() -> [RedisServer; 2] {
    let bus = testkit::Port::new();
    let shard = RedisServer::start_with(&[
        "--cluster-enabled",
        "yes",
        "--cluster-port",
        &bus.number().to_string(),
    ]);
    shard.command(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);

    let began = std::time::Instant::now();
    while !shard
        .command(&["CLUSTER", "INFO"])
        .contains("cluster_state:ok")
    {
        assert!(
            began.elapsed() < testkit::PATIENCE,
            "the cluster does not form"
        );
        std::thread::sleep(std::time::Duration::from_millis(20));
    }

    let silent = RedisServer::start();
    silent.command(&["ACL", "SETUSER", "default", "-info"]);
    [shard, silent]
}

/// Claims key 1 as a second owner, from a new worker.
fn retry(redis: &RedisServer, form: &Scripts, suspects_outage: bool) -> ClaimReply {
    let mut worker = writer(redis, form);
    let command = Command::Operation {
        ticket: 1,
        operation: claim(&claim_ref(1, 2)),
    };
    let mut job = PendingCommand::new(command, worker.now, &worker.context);
    if suspects_outage {
        job.suspect_outage();
    }
    worker.pipeline.submit(job);
    claim_reply(only(worker.run_all(), 1)).unwrap()
}

fn a_single_server_takes_over_at_once_unless_the_worker_suspects_an_outage(form: &Scripts) {
    let redis = RedisServer::start();
    writer(&redis, form).claim(claim(&claim_ref(1, 1))).unwrap();
    set_field(&redis, &name(&claim_ref(1, 1)), "lease_until", "1");
    assert!(matches!(
        retry(&redis, form, SUSPECTS_OUTAGE),
        ClaimReply::InFlight { .. }
    ));
    assert_eq!(retry(&redis, form, SUSPECTS_NOTHING), TAKEN_OVER);
}

fn on_a_shard_each_expired_lease_has_a_grace_of_its_own(form: &Scripts) {
    for (redis, is_known_shard) in servers_that_may_be_shards().iter().zip([true, false]) {
        let holder = claim_ref(1, 1);
        let set = |field, value| set_field(redis, &name(&holder), field, value);
        writer(redis, form).claim(claim(&holder)).unwrap();

        // Two leases expire in turn, with a renewal between them.
        for lease_until in ["1", "2"] {
            set("lease_until", lease_until);
            // The first retry begins the grace, and the second finds it running.
            for _ in 0..2 {
                let ClaimReply::InFlight { remaining, .. } = retry(redis, form, SUSPECTS_NOTHING)
                else {
                    panic!("taken over")
                };
                assert!(remaining.as_millis() <= 3_000);
            }
            set("grace_until", "3");
            if lease_until == "1" {
                let renew = Write::Renew {
                    lock_ttl: LEASE,
                    record_ttl: LIFE,
                };
                assert_eq!(
                    writer(redis, form).write(&holder, renew),
                    Ok(WriteReply::Applied)
                );
            }
        }

        // The second grace is over. A known shard takes over even if the worker suspects an outage,
        // since that may be another shard's.
        assert_eq!(retry(redis, form, is_known_shard), TAKEN_OVER);

        // A takeover that is released leaves its record, so the next claim is attempt 3.
        assert_eq!(
            writer(redis, form).write(&claim_ref(1, 2), Write::Release),
            Ok(WriteReply::Applied)
        );
        let next = writer(redis, form).claim(claim(&claim_ref(1, 3)));
        assert_eq!(
            next,
            Ok(ClaimReply::Claimed { attempt: 3 }),
            "a release needs no grace"
        );
    }
}

/// After a store error, `on_store_error: allow` would forward each retry.
fn a_takeover_that_redis_refuses_is_no_store_error(form: &Scripts) {
    // Each command makes Redis refuse the takeover's write.
    for refusal in [
        &["ACL", "SETUSER", "default", "-hset", "-set"][..],
        &["CONFIG", "SET", "min-replicas-to-write", "1"],
        &["CONFIG", "SET", "maxmemory", "1"],
    ] {
        let redis = RedisServer::start();
        writer(&redis, form).claim(claim(&claim_ref(1, 1))).unwrap();
        set_field(&redis, &name(&claim_ref(1, 1)), "lease_until", "1");
        redis.command(refusal);
        assert!(
            matches!(
                retry(&redis, form, SUSPECTS_NOTHING),
                ClaimReply::InFlight { .. }
            ),
            "{refusal:?}"
        );
    }
}
