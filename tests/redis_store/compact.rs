//! Compact records beside hashes: what they hold and take, and who can read them.
//!
//! A record has one of two forms: a Redis hash, which `SCRIPTS` write, or one string, which
//! `COMPACT_SCRIPTS` write. Both sets read both forms. A write creates a record that is missing. A
//! response of 300,000 bytes travels in parts.

use std::collections::BTreeMap;

use idempotency::record::{Provenance, Reason};
use idempotency::store::redis::compact::{HEAD_BYTES, fields, head_fields};
use idempotency::store::redis::script::{COMPACT_SCRIPTS, SCRIPTS, Scripts};
use idempotency::store::redis::{Answer, Operation};
use idempotency::store::{ClaimRef, ClaimReply, StoreError, Write, WriteReply};
use testkit::RedisServer;
use testkit::redis_store::compact::encode;
use testkit::redis_store::fixture::{LEASE, LIFE, claim, claim_ref, complete, name};

use crate::forms::{fields_of, get_string, in_both_forms, set_field, set_string, writer};

in_both_forms![
    a_record_keeps_its_form_whoever_writes_to_it,
    a_foreign_or_truncated_string_is_unreadable_and_stays,
    a_redis_that_refuses_writes_still_answers_from_both_forms,
];

const APPLIED: Result<WriteReply, StoreError> = Ok(WriteReply::Applied);
const RENEW: Write = Write::Renew {
    lock_ttl: LEASE,
    record_ttl: LIFE,
};
/// The commands that earlier releases have asked an ACL to allow. They suffice for hashes only.
const LEGACY_RIGHTS: &str = "+eval +evalsha +time +hmget +hget +exists +hset +hdel +del +pexpire";

fn completion(response: &[u8]) -> Write {
    Write::Complete {
        response: response.into(),
        record_ttl: LIFE,
    }
}

/// The reply to a claim that finds this response.
fn replay(response: &[u8]) -> Result<ClaimReply, StoreError> {
    Ok(ClaimReply::Completed {
        fingerprint: claim_ref(1, 1).fingerprint,
        response: response.to_vec(),
    })
}

/// A claim with the texts of a usual request: the name of its rule, and its ID.
fn claim_with_request_id(holder: &ClaimRef) -> Operation {
    let Operation::Claim(mut claim) = claim(holder) else {
        panic!()
    };
    let request = "5f0c6b1e-8a3d-4c57-9b21-7e4d2a90c3f8".to_owned();
    claim.provenance = Provenance {
        rule: "payments".to_owned(),
        trace: String::new(),
        request,
        labels: String::new(),
    }
    .into();
    Operation::Claim(claim)
}

/// Lets Redis's default user run these commands, beside those that the test itself needs.
fn allow(redis: &RedisServer, rights: &str) {
    let acl = format!("ACL SETUSER default reset on nopass ~idem:* +ping +echo +acl {rights}");
    assert_eq!(redis.command(&acl.split(' ').collect::<Vec<_>>()), "OK");
}

/// A record's fields, without what may differ between the forms: the format's version `v`, empty
/// fields, and the digits of the two times.
fn comparable_fields(redis: &RedisServer, holder: &ClaimRef) -> BTreeMap<String, Vec<u8>> {
    let mut found = fields_of(redis, &name(holder));
    found.retain(|field, value| field != "v" && !value.is_empty());
    for moment in ["created", "lease_until"] {
        found
            .entry(moment.to_owned())
            .and_modify(|digits| digits.fill(b'0'));
    }
    found
}

/// Decoding and encoding a compact record gives the same bytes. Its first `HEAD_BYTES` bytes have
/// all fields but the response.
fn assert_decodes_without_loss(value: &[u8]) {
    let mut all = fields(value).unwrap();
    assert_eq!(encode(&all), value);
    all.retain(|(field, _)| *field != "response");
    assert_eq!(
        head_fields(&value[..value.len().min(HEAD_BYTES)]),
        Some(all)
    );
}

#[test]
fn a_compact_record_has_the_fields_of_a_hash() {
    let redis = RedisServer::start();
    let fail = |reason| Write::Fail {
        reason,
        failed_ttl: LIFE,
        error: None,
    };
    let ends = [
        RENEW,
        completion(b"\0kept\xff"),
        completion(&[7; 9_000]),
        fail(Reason::Status(502)),
        fail(Reason::Reset),
    ];

    // Each write runs after its claim, and without one, as if Redis had lost the record.
    for (end, is_lost) in ends.iter().flat_map(|end| [(end, false), (end, true)]) {
        let holder = claim_ref(1, 0xcd);
        let [hash, compact] = [SCRIPTS, COMPACT_SCRIPTS].map(|form| {
            redis.command(&["FLUSHALL"]);
            let mut worker = writer(&redis, &form);
            if !is_lost {
                worker.claim(claim_with_request_id(&holder)).unwrap();
            }
            assert_eq!(worker.write(&holder, end.clone()), APPLIED);
            assert!(
                redis
                    .command(&["PTTL", &name(&holder)])
                    .parse::<i64>()
                    .unwrap()
                    > 0
            );

            comparable_fields(&redis, &holder)
        });
        assert_eq!(hash, compact);

        // The compact record was written last, so Redis still has it.
        assert_decodes_without_loss(&get_string(&redis, &name(&holder)).unwrap());
    }
}

#[test]
fn a_compact_record_with_a_response_of_300_bytes_takes_at_most_650() {
    let redis = RedisServer::start();
    let mut worker = writer(&redis, &COMPACT_SCRIPTS);
    worker
        .claim(claim_with_request_id(&claim_ref(1, 1)))
        .unwrap();
    assert_eq!(
        worker.write(&claim_ref(1, 1), completion(&[7; 300])),
        APPLIED
    );
    // Redis allocates 448 bytes for a string of up to 442, and 186 more for the key. That is 634.
    assert!(get_string(&redis, &name(&claim_ref(1, 1))).unwrap().len() <= 442);
}

fn a_record_keeps_its_form_whoever_writes_to_it(form: &Scripts) {
    let (other, kind) = if *form == SCRIPTS {
        (COMPACT_SCRIPTS, "hash")
    } else {
        (SCRIPTS, "string")
    };
    let redis = RedisServer::start();
    let (mut first, mut second) = (writer(&redis, form), writer(&redis, &other));

    for (key, response) in [(1, vec![7; 10]), (2, vec![7; 300_000])] {
        let (holder, second_owner) = (claim_ref(key, 1), claim_ref(key, 2));
        assert_eq!(
            first.claim(claim(&holder)),
            Ok(ClaimReply::Claimed { attempt: 1 })
        );
        assert!(matches!(
            second.claim(claim(&second_owner)),
            Ok(ClaimReply::InFlight { .. })
        ));

        assert_eq!(second.write(&holder, RENEW), APPLIED);

        // The lease has ended, so the other writer takes over.
        set_field(&redis, &name(&holder), "lease_until", "1");
        assert_eq!(
            second.claim(claim(&second_owner)),
            Ok(ClaimReply::Claimed { attempt: 2 })
        );
        assert_eq!(
            first.write(&holder, completion(b"late")),
            Ok(WriteReply::Stale)
        );
        assert_eq!(second.write(&second_owner, completion(&response)), APPLIED);
        assert_eq!(redis.command(&["TYPE", &name(&holder)]), kind);

        for worker in [&mut first, &mut second] {
            assert!(worker.claim(claim(&claim_ref(key, 3))) == replay(&response));
        }
    }
}

fn a_foreign_or_truncated_string_is_unreadable_and_stays(form: &Scripts) {
    let (redis, holder) = (RedisServer::start(), claim_ref(1, 1));
    let key = name(&holder);
    // The damaged values are three foreign strings, and variants of a record in flight and of a
    // completed one.
    let mut damaged = vec![Vec::new(), b"1".to_vec(), vec![b'x'; 5_000]];
    for operation in [claim_with_request_id(&holder), complete(&holder, b"kept")] {
        writer(&redis, &COMPACT_SCRIPTS).run(operation);
        let whole = get_string(&redis, &key).unwrap();
        // The record is cut after its magic, around the end of its 70 fixed bytes, in its texts,
        // and before its last byte.
        damaged.extend([2, 69, 70, 80, whole.len() - 1].map(|length| whole[..length].to_vec()));
        // It gets a byte too many, or a wrong byte in its magic or its state.
        damaged.push([&whole[..], b"x"].concat());
        damaged.extend([1, 2].map(|at| [&whole[..at], &[3], &whole[at + 1..]].concat()));
    }

    let mut worker = writer(&redis, form);
    for value in damaged {
        set_string(&redis, &key, &value);
        assert_eq!((fields(&value), head_fields(&value)), (None, None));
        assert_eq!(
            worker.claim(claim(&claim_ref(1, 2))),
            Err(StoreError::Unreadable),
            "{value:?}"
        );
        for write in [RENEW, completion(b"other"), Write::Release] {
            assert_eq!(
                worker.write(&holder, write),
                Err(StoreError::Unreadable),
                "{value:?}"
            );
        }
        assert_eq!(get_string(&redis, &key), Some(value));
    }
}

fn a_redis_that_refuses_writes_still_answers_from_both_forms(form: &Scripts) {
    let redis = RedisServer::start();
    let large = vec![7; 300_000];
    // In each form, three keys from `first` on are in flight, completed, and completed with a large
    // response.
    for (first, form) in [(10, SCRIPTS), (20, COMPACT_SCRIPTS)] {
        for operation in [
            claim(&claim_ref(first, 1)),
            complete(&claim_ref(first + 1, 1), b"kept"),
            complete(&claim_ref(first + 2, 1), &large),
        ] {
            writer(&redis, &form).run(operation);
        }
    }

    // Either setting makes Redis refuse writes. The new key 1 is refused, and the others are
    // answered.
    for setting in ["maxmemory", "min-replicas-to-write"] {
        redis.command(&["CONFIG", "SET", setting, "1"]);
        let retry = |key| writer(&redis, form).claim(claim(&claim_ref(key, 2)));
        assert_eq!(retry(1), Err(StoreError::Unavailable), "{setting}");
        for first in [10, 20] {
            assert!(
                matches!(retry(first), Ok(ClaimReply::InFlight { .. })),
                "{setting}"
            );
            assert!(
                retry(first + 1) == replay(b"kept") && retry(first + 2) == replay(&large),
                "{setting}"
            );
        }
        redis.command(&["CONFIG", "SET", setting, "0"]);
    }
}

#[test]
fn a_record_that_an_acl_hides_is_unreadable_and_the_other_form_works() {
    let redis = RedisServer::start();
    writer(&redis, &SCRIPTS).run(complete(&claim_ref(1, 1), b"hash"));
    writer(&redis, &COMPACT_SCRIPTS).run(complete(&claim_ref(2, 1), b"compact"));
    let retries = |form| [1, 2].map(|key| writer(&redis, &form).claim(claim(&claim_ref(key, 2))));

    // With the commands of one form only, the record of the other is unreadable.
    for form in [SCRIPTS, COMPACT_SCRIPTS] {
        allow(&redis, LEGACY_RIGHTS);
        assert_eq!(
            retries(form),
            [replay(b"hash"), Err(StoreError::Unreadable)]
        );
        allow(&redis, "+eval +evalsha +time +exists +set +getrange");
        assert_eq!(
            retries(form),
            [Err(StoreError::Unreadable), replay(b"compact")]
        );
    }

    // Without the commands for strings, a compact writer can neither claim nor probe. A writer of
    // hashes can.
    allow(&redis, LEGACY_RIGHTS);
    let new = |form| writer(&redis, &form).claim(claim(&claim_ref(3, 1)));
    assert_eq!(new(COMPACT_SCRIPTS), Err(StoreError::Unavailable));
    let probe = Operation::Probe(claim_ref(4, 1).key, claim_ref(4, 1).owner);
    assert_eq!(
        writer(&redis, &COMPACT_SCRIPTS).run(probe),
        Answer::Write(Err(StoreError::Unavailable))
    );
    assert_eq!(new(SCRIPTS), Ok(ClaimReply::Claimed { attempt: 1 }));
}

#[test]
fn the_documented_commands_suffice_for_compact_records() {
    let (redis, holder) = (RedisServer::start(), claim_ref(1, 1));
    allow(
        &redis,
        &format!("{LEGACY_RIGHTS} +set +getrange +setrange +strlen"),
    );
    let (mut worker, large) = (writer(&redis, &COMPACT_SCRIPTS), vec![7; 300_000]);
    worker.claim(claim(&holder)).unwrap();
    assert_eq!(
        worker.run(Operation::Probe(holder.key, holder.owner)),
        Answer::Write(APPLIED)
    );
    for write in [RENEW, Write::Release, RENEW, completion(&large)] {
        assert_eq!(worker.write(&holder, write), APPLIED);
    }
    assert!(worker.claim(claim(&claim_ref(1, 2))) == replay(&large));
}

/// In the usual case, the scripts need only one `SET` for the claim, one for the completion, and
/// one `GETRANGE` in all.
#[test]
fn a_usual_execution_takes_the_shortcuts() {
    let (redis, holder) = (RedisServer::start(), claim_ref(1, 1));
    let mut worker = writer(&redis, &COMPACT_SCRIPTS);
    worker.claim(claim(&holder)).unwrap();
    assert_eq!(worker.write(&holder, completion(b"kept")), APPLIED);
    let calls = redis.command(&["INFO", "commandstats"]);
    assert!(
        calls.contains("cmdstat_set:calls=2,") && calls.contains("cmdstat_getrange:calls=1,"),
        "{calls}"
    );
    assert_eq!(worker.claim(claim(&claim_ref(1, 2))), replay(b"kept"));
}
