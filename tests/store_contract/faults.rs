//! The embedded table survives workers that crash in mid-operation, and damaged values.
//!
//! A step is one read or swap of shared data. A bucket has the records, a slot (`:s`) has one
//! response with a mark that names its record, and a ledger (`:l`) grants buckets the bytes for
//! their slots.

use idempotency::clock::Timestamp;
use idempotency::config::{SharedDataConfig, WhenFull};
use idempotency::record::Reason;
use idempotency::store::embedded::{Geometry, SharedDataStore};
use idempotency::store::{ClaimReply, Write, WriteReply};
use simulation::contract::operation::{
    LEASE, LIFE, Operation, Reply, at, claim, complete, replayed, response, write,
};
use simulation::fake_cas::FakeCas;

use crate::{config, open, worker_on};

/// A body's slot: the response and its mark.
fn slot_bytes(length: usize) -> u64 {
    const MARK_BYTES: u64 = 56;
    response(1, length).len() as u64 + MARK_BYTES
}

/// A table of eight records, with room for this many responses whose bodies have `length` bytes.
fn table_with_room_for(bodies: u64, length: usize, when_full: WhenFull) -> SharedDataConfig {
    let index = Geometry::for_records(8).index_bytes();
    config(8, index + bodies * slot_bytes(length), when_full)
}

/// Crashes a worker at `step`. Returns `false` if the operation finished first.
fn dies_in(
    cas: &FakeCas,
    config: &SharedDataConfig,
    operation: &Operation,
    now: Timestamp,
    step: usize,
) -> bool {
    let handle = cas.another_worker();
    let mut worker = worker_on(&handle, config);
    handle.reset();
    handle.die_at(step);
    operation.run(&mut worker, now);
    handle.steps() > step
}

/// The names of the slots that hold any bytes.
fn slots_in_use(cas: &FakeCas) -> Vec<String> {
    let slots = cas.names().into_iter().filter(|name| name.contains(":s"));
    slots
        .filter(|name| cas.get(name).is_some_and(|value| !value.is_empty()))
        .collect()
}

/// The body that a retry of this key gets, or `None` if its record has lost it.
fn replayed_body(
    store: &mut SharedDataStore<FakeCas>,
    key: u64,
    now: Timestamp,
) -> Option<Vec<u8>> {
    let (_, body, _) = replayed(&claim(key, 9).run(store, now));
    body
}

fn applied(reply: &Reply) -> bool {
    *reply == Reply::Write(Ok(WriteReply::Applied))
}

#[test]
fn a_worker_that_dies_leaves_the_operation_done_or_not() {
    let config = table_with_room_for(8, 100, WhenFull::Reject);
    let fail = write(
        1,
        1,
        Write::Fail {
            reason: Reason::Reset,
            failed_ttl: LIFE,
            error: None,
        },
    );

    for operation in [
        complete(1, 1, &response(1, 100)),
        fail,
        write(1, 1, Write::Release),
    ] {
        let mut last_was_done = false;
        // The worker dies one step later each time, until it gets through.
        for step in 0.. {
            let cas = FakeCas::default();
            let mut other = open(&cas, &config);
            claim(1, 1).run(&mut other, at(0));
            let dies = dies_in(&cas, &config, &operation, at(1), step);

            let reply = claim(1, 2).run(&mut other, at(2));
            let done = !matches!(reply, Reply::Claim(Ok(ClaimReply::InFlight { .. })));
            if let Reply::Claim(Ok(ClaimReply::Completed { .. })) = &reply {
                // A completed record always has its body.
                assert_eq!(replayed(&reply).1, Some(vec![1; 100]), "step {step}");
            }
            // If a crash leaves the operation done, so does every later one.
            assert!(done || !last_was_done, "step {step}: {reply:?}");
            last_was_done = done;
            if !dies {
                break;
            }
        }

        assert!(last_was_done, "{operation:?}");
    }
}

/// A worker reserves room for a body, writes it, and then publishes it by making its record refer
/// to it. If the worker dies before that, the room is taken back when another body needs it.
#[test]
fn a_leaked_reservation_is_found_within_half_a_minute() {
    let config = table_with_room_for(1, 100, WhenFull::Reject);
    let mut published = 0;
    for step in 0.. {
        let cas = FakeCas::default();
        let mut other = open(&cas, &config);
        claim(1, 1).run(&mut other, at(0));
        let dies = dies_in(
            &cas,
            &config,
            &complete(1, 1, &response(1, 100)),
            at(1),
            step,
        );

        // Six other keys ask for the one body's room, five seconds apart.
        let mut kept = 0;
        for key in 2..=7 {
            let now = at(5 * key);
            claim(key, key).run(&mut other, now);
            kept += u64::from(applied(
                &complete(key, key, &response(key, 100)).run(&mut other, now),
            ));
        }

        // Exactly one body is kept: the dead worker's if it was published, and otherwise another's.
        let reply = claim(1, 9).run(&mut other, at(40));
        let first_is_kept = matches!(reply, Reply::Claim(Ok(ClaimReply::Completed { .. })));
        published += u64::from(first_is_kept);
        assert_eq!(kept, u64::from(!first_is_kept), "step {step}");
        assert!(
            cas.peak_bytes() <= config.max_bytes,
            "step {step}: {} bytes",
            cas.peak_bytes()
        );
        assert_eq!(slots_in_use(&cas).len(), 1, "step {step}");
        if !dies {
            break;
        }
    }

    // The loop has also reached the steps after which the body is published.
    assert!(published > 0);
}

#[test]
fn nothing_is_left_of_a_dead_worker_when_its_record_is_gone() {
    let config = table_with_room_for(8, 100, WhenFull::Reject);
    let completion = complete(1, 1, &response(1, 100));
    // How the record ends: it expires, or the next attempt ends it in some way.
    #[rustfmt::skip]
    let ends: [&[Operation]; 5] = [
        &[],
        &[write(1, 2, Write::Release)],
        &[write(1, 2, Write::Fail { reason: Reason::Reset, failed_ttl: LIFE, error: None })],
        &[complete(1, 2, &idempotency::record::codec::ResponseEncoder::tombstone(204, []).unwrap().into())],
        &[complete(1, 2, &response(2, 50))],
    ];

    for end in ends {
        for step in 0.. {
            let cas = FakeCas::default();
            let mut other = open(&cas, &config);
            claim(1, 1).run(&mut other, at(0));
            if !dies_in(&cas, &config, &completion, at(1), step) {
                break;
            }

            claim(1, 2).run(&mut other, at(LEASE.as_secs() + 1));
            for operation in end {
                operation.run(&mut other, at(LEASE.as_secs() + 2));
            }

            // Long after key 1 has expired, a claim of key 2 removes it from their bucket.
            claim(2, 9).run(&mut other, at(3 * LIFE.as_secs()));
            assert_eq!(
                slots_in_use(&cas),
                Vec::<String>::new(),
                "step {step}, {end:?}"
            );
        }
    }
}

#[test]
fn a_stale_completion_takes_its_bytes_and_its_reservation_back() {
    let config = table_with_room_for(1, 100, WhenFull::Reject);
    let mut stale = 0;
    // The takeover is tried at each of the completion's first 12 steps.
    for step in 0..12 {
        let cas = FakeCas::default();
        let mut other = open(&cas, &config);
        let now = at(LEASE.as_secs());
        claim(1, 1).run(&mut other, at(0));

        // At this step of the completion, another owner takes over.
        let handle = cas.another_worker();
        let mut worker = worker_on(&handle, &config);
        let mut taker = open(&cas, &config);
        handle.after_steps(step, move || drop(claim(1, 2).run(&mut taker, now)));

        // A takeover that comes too late leaves nothing to check.
        if complete(1, 1, &response(1, 100)).run(&mut worker, now)
            != Reply::Write(Ok(WriteReply::Stale))
        {
            continue;
        }

        // The table has room for one body, so the new owner's fits only if the stale one is gone.
        stale += 1;
        assert_eq!(slots_in_use(&cas), Vec::<String>::new(), "step {step}");
        assert!(
            applied(&complete(1, 2, &response(2, 100)).run(&mut other, now)),
            "step {step}"
        );
        assert!(cas.peak_bytes() <= config.max_bytes);
    }

    // The takeover must have come in time at several steps, or the loop has checked too little.
    assert!(stale > 4, "{stale}");
}

#[test]
fn a_slot_with_other_bytes_answers_a_tombstone_with_the_status() {
    let config = table_with_room_for(8, 100, WhenFull::Reject);
    let cas = FakeCas::default();
    let mut store = open(&cas, &config);
    for key in [1, 2] {
        claim(key, key).run(&mut store, at(0));
        assert!(applied(
            &complete(key, key, &response(key, 100)).run(&mut store, at(0))
        ));
    }

    let [first, second] = &slots_in_use(&cas)[..] else {
        panic!("two slots")
    };
    let (one, other) = (cas.get(first).unwrap(), cas.get(second).unwrap());
    let mut torn = one.clone();
    torn[40] ^= 1;

    // One slot gets the other's bytes, a changed bit, a part of its own, or nonsense. Only its
    // record loses its body.
    for value in [&other[..], &torn, &one[1..], &one[..50], b"x", b""] {
        cas.overwrite(first, value);
        let replays = [1, 2].map(|key| replayed_body(&mut store, key, at(1)));
        assert_eq!(
            replays.iter().filter(|body| body.is_none()).count(),
            1,
            "{replays:?}"
        );
    }
    for key in [1, 2] {
        let (status, _, _) = replayed(&claim(key, 9).run(&mut store, at(1)));
        assert_eq!(status, 201);
    }

    // With its bytes restored, both bodies are back.
    cas.overwrite(first, &one);
    for key in [1, 2] {
        assert_eq!(
            replayed_body(&mut store, key, at(1)),
            Some(vec![key as u8; 100])
        );
    }
}

#[test]
fn a_reused_slot_replays_its_own_record_only() {
    let config = table_with_room_for(8, 100, WhenFull::Reject);
    let cas = FakeCas::default();
    let mut store = open(&cas, &config);

    // In each round, the eight records of the last have expired, and new ones take their slots.
    for round in 0..50 {
        let now = at(round * LIFE.as_secs());
        for key in 1..=8 {
            let number = round * 8 + key;
            assert_eq!(
                claim(number, number).run(&mut store, now),
                Reply::Claim(Ok(ClaimReply::Claimed { attempt: 1 }))
            );
            assert!(applied(
                &complete(number, number, &response(number, 100)).run(&mut store, now)
            ));
        }

        for key in 1..=8 {
            let number = round * 8 + key;
            assert_eq!(
                replayed_body(&mut store, number, now),
                Some(vec![number as u8; 100])
            );
        }
        assert_eq!(slots_in_use(&cas).len(), 8);
    }

    // The geometry, a bucket, a ledger, and a slot for each of the eight records.
    assert_eq!(cas.keys(), 11);
}

#[test]
fn a_ledger_that_cannot_be_read_gives_no_room() {
    let config = table_with_room_for(8, 100, WhenFull::EvictCompleted);
    let cas = FakeCas::default();
    let mut store = open(&cas, &config);
    // A body of 400 bytes makes the bucket ask the ledger for room, which creates the ledger.
    claim(1, 1).run(&mut store, at(0));
    complete(1, 1, &response(1, 400)).run(&mut store, at(0));
    let ledger = cas
        .names()
        .into_iter()
        .find(|name| name.contains(":l"))
        .unwrap();

    // With a damaged ledger, a new body is not kept, and the old one stays.
    for (key, foreign) in [(2, &b""[..]), (3, b"x"), (4, &[0; 24])] {
        cas.overwrite(&ledger, foreign);
        claim(key, key).run(&mut store, at(0));
        let reply = complete(key, key, &response(key, 400)).run(&mut store, at(0));
        assert_eq!(reply, Reply::Write(Ok(WriteReply::AppliedAsTombstone)));
        assert_eq!(replayed_body(&mut store, 1, at(1)), Some(vec![1; 400]));
        let (status, body, _) = replayed(&claim(key, 9).run(&mut store, at(1)));
        assert_eq!((status, body), (201, None));
    }
}
