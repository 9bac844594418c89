//! Writes that must change nothing: those of another owner, and repeated ones.

use std::time::Duration;

use idempotency::record::Reason;
use idempotency::store::{ClaimReply, Write, WriteReply};

use super::fixtures::{
    Caller, LEASE, LIFE, complete, completed, every_write, fail, failed, fingerprint, first_claim,
    fresh_key, in_flight, renew, response,
};
use super::{Case, Subject};

pub const CASES: &[Case] = cases![
    a_stale_owner_changes_nothing,
    a_duplicate_cannot_release_the_claim,
    a_write_on_an_ended_record_is_stale_unless_it_made_it,
    a_repeated_operation_is_the_same_as_once,
    a_repeated_completion_does_not_extend_the_record,
];

// Only the acquirer ends a claim.
fn a_stale_owner_changes_nothing(subject: &mut dyn Subject) {
    for write in every_write() {
        let (key, first) = first_claim(subject);
        subject.advance(LEASE);
        let second = Caller::with_key(key).claimed(subject, 2);
        assert_eq!(first.write(subject, &write), WriteReply::Stale, "{write:?}");
        let beside = Caller::with_key(key).claim(subject);
        assert_eq!(beside, in_flight(fingerprint(1), Duration::ZERO, LEASE));
        let kept = response(200, b"second");
        second.apply(subject, &complete(&kept));
        assert_eq!(first.write(subject, &write), WriteReply::Stale, "{write:?}");
        assert_eq!(
            Caller::with_key(key).claim(subject),
            completed(fingerprint(1), &kept)
        );
        // The first owner stays stale after the second lease expires.
        let (key, first) = first_claim(subject);
        subject.advance(LEASE);
        Caller::with_key(key).claimed(subject, 2);
        subject.advance(LEASE);
        assert_eq!(first.write(subject, &write), WriteReply::Stale, "{write:?}");
        Caller::with_key(key).claimed(subject, 3);
    }
}

// The cleanup of a rejected duplicate leaves the claim alone.
fn a_duplicate_cannot_release_the_claim(subject: &mut dyn Subject) {
    let (key, holder) = first_claim(subject);
    let duplicate = Caller::with_key(key).with_fingerprint(2);
    assert_eq!(
        duplicate.claim(subject),
        in_flight(fingerprint(1), Duration::ZERO, LEASE)
    );
    assert_eq!(duplicate.write(subject, &Write::Release), WriteReply::Stale);
    assert_eq!(
        Caller::with_key(key).claim(subject),
        in_flight(fingerprint(1), Duration::ZERO, LEASE)
    );
    let kept = response(200, b"kept");
    holder.apply(subject, &complete(&kept));
    assert_eq!(duplicate.claim(subject), completed(fingerprint(1), &kept));
    assert_eq!(duplicate.write(subject, &Write::Release), WriteReply::Stale);
    assert_eq!(
        Caller::with_key(key).claim(subject),
        completed(fingerprint(1), &kept)
    );
}

fn a_write_on_an_ended_record_is_stale_unless_it_made_it(subject: &mut dyn Subject) {
    let kept = response(200, b"kept");
    let reason = Reason::Status(500);

    for (end, reply) in [
        (complete(&kept), completed(fingerprint(1), &kept)),
        (fail(reason), failed(reason)),
    ] {
        for write in every_write() {
            let caller = Caller::with_key(fresh_key()).claimed(subject, 1);
            caller.apply(subject, &end);
            let own = if write.kind() == end.kind() {
                WriteReply::Applied
            } else {
                WriteReply::Stale
            };
            assert_eq!(caller.write(subject, &write), own);
            assert_eq!(
                Caller::with_key(caller.key).write(subject, &write),
                WriteReply::Stale
            );
            // The record is unchanged, even by a repeated final write with different bytes.
            assert_eq!(Caller::with_key(caller.key).claim(subject), reply);
        }
    }
}

// A reply may be lost, the operation is sent again.
fn a_repeated_operation_is_the_same_as_once(subject: &mut dyn Subject) {
    let kept = response(200, b"kept");
    // Without a takeover, a late result is still stored.
    for (delay, times) in [(Duration::ZERO, 3), (LEASE, 1)] {
        for (write, reply) in [
            (renew(), in_flight(fingerprint(1), delay, LEASE)),
            (complete(&kept), completed(fingerprint(1), &kept)),
            (fail(Reason::ClientGone), failed(Reason::ClientGone)),
            (Write::Release, ClaimReply::Claimed { attempt: 1 }),
        ] {
            let (key, caller) = first_claim(subject);
            subject.advance(delay);
            for _ in 0..times {
                caller.apply(subject, &write);
            }
            assert_eq!(Caller::with_key(key).claim(subject), reply);
        }
    }
}

fn a_repeated_completion_does_not_extend_the_record(subject: &mut dyn Subject) {
    let (key, caller) = first_claim(subject);
    let kept = complete(&response(200, b"kept"));
    caller.apply(subject, &kept);
    subject.advance(LIFE / 2);
    caller.apply(subject, &kept);
    subject.advance(LIFE / 2);
    Caller::with_key(key).claimed(subject, 1);
}
