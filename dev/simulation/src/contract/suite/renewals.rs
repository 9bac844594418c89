//! Renewals of a lease.

use std::time::Duration;

use super::fixtures::{
    Caller, LEASE, LIFE, MILLISECOND, fingerprint, first_claim, in_flight, renew,
};
use super::{Case, Subject};

pub const CASES: &[Case] = cases![
    a_renewed_lease_holds_on,
    renewing_extends_the_record_too,
    renewing_keeps_the_attempt_and_its_start,
];

fn a_renewed_lease_holds_on(subject: &mut dyn Subject) {
    let (key, caller) = first_claim(subject);
    for _ in 0..3 {
        subject.advance(LEASE - MILLISECOND);
        caller.apply(subject, &renew());
    }
    subject.advance(LEASE - MILLISECOND);
    let reply = Caller::with_key(key).claim(subject);
    assert_eq!(
        reply,
        in_flight(fingerprint(1), (LEASE - MILLISECOND) * 4, MILLISECOND)
    );
    subject.advance(MILLISECOND);
    Caller::with_key(key).claimed(subject, 2);
}

fn renewing_extends_the_record_too(subject: &mut dyn Subject) {
    let (key, caller) = first_claim(subject);
    subject.advance(LIFE - MILLISECOND);
    caller.apply(subject, &renew());
    subject.advance(LIFE - MILLISECOND);
    Caller::with_key(key).claimed(subject, 2);
}

fn renewing_keeps_the_attempt_and_its_start(subject: &mut dyn Subject) {
    let (key, _) = first_claim(subject);
    subject.advance(LEASE);
    let second = Caller::with_key(key).claimed(subject, 2);
    subject.advance(Duration::from_secs(10));
    second.apply(subject, &renew());
    second.claimed(subject, 2);
    let reply = Caller::with_key(key).claim(subject);
    assert_eq!(
        reply,
        in_flight(fingerprint(1), Duration::from_secs(10), LEASE)
    );
}
