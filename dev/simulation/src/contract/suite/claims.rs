//! Claims, and when their leases and records end.

use std::time::Duration;

use idempotency::store::ClaimReply;

use super::fixtures::{
    Caller, LEASE, LIFE, MILLISECOND, fingerprint, first_claim, fresh_key, in_flight,
};
use super::{Case, Subject};

pub const CASES: &[Case] = cases![
    a_claim_that_finds_its_own_owner_is_claimed,
    elapsed_and_remaining_are_exact_to_the_millisecond,
    a_lease_ends_at_its_millisecond,
    an_abandoned_claim_is_retained_where_the_rule_says_so,
    its_own_owner_is_claimed_after_its_lease_too,
    an_in_flight_record_is_forgotten_at_its_expiry,
    a_record_outlives_its_lease,
];

// The claim was applied and its reply lost.
fn a_claim_that_finds_its_own_owner_is_claimed(subject: &mut dyn Subject) {
    let (key, caller) = first_claim(subject);
    subject.advance(Duration::from_secs(1));
    caller.claimed(subject, 1);
    // Claiming again does not renew the lease.
    let beside = Caller::with_key(key).claim(subject);
    assert_eq!(
        beside,
        in_flight(
            fingerprint(1),
            Duration::from_secs(1),
            Duration::from_secs(59)
        )
    );
}

// 500 ms and 1500 ms are not rounded.
fn elapsed_and_remaining_are_exact_to_the_millisecond(subject: &mut dyn Subject) {
    for lease in [500, 1_500] {
        let key = fresh_key();
        let lease = Duration::from_millis(lease);
        assert_eq!(
            Caller::with_key(key).try_claim(subject, lease, LIFE),
            ClaimReply::Claimed { attempt: 1 }
        );
        let elapsed = Duration::from_millis(123);
        subject.advance(elapsed);
        assert_eq!(
            Caller::with_key(key).claim(subject),
            in_flight(fingerprint(1), elapsed, lease - elapsed)
        );
    }
}

fn a_lease_ends_at_its_millisecond(subject: &mut dyn Subject) {
    let (key, _) = first_claim(subject);
    subject.advance(LEASE - MILLISECOND);
    let last = Caller::with_key(key).claim(subject);
    assert_eq!(
        last,
        in_flight(fingerprint(1), LEASE - MILLISECOND, MILLISECOND)
    );
    subject.advance(MILLISECOND);
    Caller::with_key(key).claimed(subject, 2);
}

fn an_abandoned_claim_is_retained_where_the_rule_says_so(subject: &mut dyn Subject) {
    let (key, _) = first_claim(subject);
    subject.advance(LEASE);
    // Another request never takes over, whatever its rule says.
    for caller in [
        Caller::with_key(key).retaining(),
        Caller::with_key(key).with_fingerprint(2),
    ]
    .repeat(2)
    {
        assert_eq!(
            caller.claim(subject),
            ClaimReply::Abandoned {
                fingerprint: fingerprint(1),
                request: String::new()
            }
        );
    }
    // The current rule decides, not the one that made the claim.
    Caller::with_key(key).claimed(subject, 2);
}

fn its_own_owner_is_claimed_after_its_lease_too(subject: &mut dyn Subject) {
    let (_, caller) = first_claim(subject);
    subject.advance(LEASE);
    caller.retaining().claimed(subject, 1);
}

/// Every claim expires, even if writes are lost.
fn an_in_flight_record_is_forgotten_at_its_expiry(subject: &mut dyn Subject) {
    let (key, _) = first_claim(subject);
    subject.advance(LIFE - MILLISECOND);
    let reply = Caller::with_key(key).retaining().claim(subject);
    assert_eq!(
        reply,
        ClaimReply::Abandoned {
            fingerprint: fingerprint(1),
            request: String::new()
        }
    );
    subject.advance(MILLISECOND);
    Caller::with_key(key)
        .with_fingerprint(2)
        .retaining()
        .claimed(subject, 1);
}

fn a_record_outlives_its_lease(subject: &mut dyn Subject) {
    let key = fresh_key();
    let reply = Caller::with_key(key).try_claim(subject, LEASE, MILLISECOND);
    assert_eq!(reply, ClaimReply::Claimed { attempt: 1 });
    subject.advance(LEASE - MILLISECOND);
    let last = Caller::with_key(key).claim(subject);
    assert_eq!(
        last,
        in_flight(fingerprint(1), LEASE - MILLISECOND, MILLISECOND)
    );
    subject.advance(MILLISECOND);
    Caller::with_key(key).claimed(subject, 1);
}
