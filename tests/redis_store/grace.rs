//! After an outage, the owner of an expired lease has time to write before a retry takes over.
//!
//! This grace period is 3 s. A single server grants it only if the retry's worker suspects an
//! outage. A shard of a cluster grants it once for each expired lease.
//!
//! All tests use key 1: owner 1 claims it first, and owner 2 retries.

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

/// Starts a cluster of one server, which has all 16,384 slots.
fn start_shard() -> RedisServer {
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

    shard
}

/// Starts a server that forbids `INFO`, so the scripts can't tell whether it is a shard.
fn start_server_without_info() -> RedisServer {
    let redis = RedisServer::start();
    redis.command(&["ACL", "SETUSER", "default", "-info"]);
    redis
}

/// Ends the lease on key 1, by moving its end to this many milliseconds after 1970.
fn expire_lease(redis: &RedisServer, millis: &str) {
    set_field(redis, &name(&claim_ref(1, 1)), "lease_until", millis);
}

/// Ends the grace of key 1, by moving its end to 3 ms after 1970. That is after the end of each
/// lease that these tests expire.
fn expire_grace(redis: &RedisServer) {
    set_field(redis, &name(&claim_ref(1, 1)), "grace_until", "3");
}

/// Claims key 1 as a second owner, from a new worker.
fn retry(redis: &RedisServer, form: &Scripts, suspects_outage: bool) -> ClaimReply {
    let mut worker = writer(redis, form);
    let command = Command::Operation {
        ticket: 1,
        operation: claim(&claim_ref(1, 2)),
    };
    let mut pending = PendingCommand::new(command, worker.now, &worker.context);
    if suspects_outage {
        pending.suspect_outage();
    }
    worker.pipeline.submit(pending);
    claim_reply(only(worker.run_all(), 1)).unwrap()
}

fn a_single_server_takes_over_at_once_unless_the_worker_suspects_an_outage(form: &Scripts) {
    let redis = RedisServer::start();
    writer(&redis, form).claim(claim(&claim_ref(1, 1))).unwrap();
    expire_lease(&redis, "1");
    assert!(matches!(
        retry(&redis, form, SUSPECTS_OUTAGE),
        ClaimReply::InFlight { .. }
    ));
    assert_eq!(retry(&redis, form, SUSPECTS_NOTHING), TAKEN_OVER);
}

fn on_a_shard_each_expired_lease_has_a_grace_of_its_own(form: &Scripts) {
    let (shard, possible_shard) = (start_shard(), start_server_without_info());

    // A known shard takes over even if the worker suspects an outage, which may be another shard's.
    pass_two_graces(&shard, form);
    assert_eq!(retry(&shard, form, SUSPECTS_OUTAGE), TAKEN_OVER);
    assert_a_release_needs_no_grace(&shard, form);

    pass_two_graces(&possible_shard, form);
    assert_eq!(retry(&possible_shard, form, SUSPECTS_NOTHING), TAKEN_OVER);
    assert_a_release_needs_no_grace(&possible_shard, form);
}

/// Owner 1 claims key 1, and renews it once. Both leases expire, and each gets a grace that ends.
fn pass_two_graces(redis: &RedisServer, form: &Scripts) {
    let holder = claim_ref(1, 1);
    writer(redis, form).claim(claim(&holder)).unwrap();
    expire_lease(redis, "1");
    assert_retries_get_a_grace(redis, form);
    expire_grace(redis);

    let renew = Write::Renew {
        lock_ttl: LEASE,
        record_ttl: LIFE,
    };
    assert_eq!(
        writer(redis, form).write(&holder, renew),
        Ok(WriteReply::Applied)
    );
    expire_lease(redis, "2");
    assert_retries_get_a_grace(redis, form);
    expire_grace(redis);
}

/// The first retry begins the grace of 3 s, and the second finds it running.
fn assert_retries_get_a_grace(redis: &RedisServer, form: &Scripts) {
    for _ in 0..2 {
        let ClaimReply::InFlight { remaining, .. } = retry(redis, form, SUSPECTS_NOTHING) else {
            panic!("taken over")
        };
        assert!(remaining.as_millis() <= 3_000);
    }
}

/// Owner 2 has taken over, and releases the key. The record stays, so the next claim is attempt 3.
fn assert_a_release_needs_no_grace(redis: &RedisServer, form: &Scripts) {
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
        expire_lease(&redis, "1");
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
