//! Writes on a record that has expired, or that never existed.

use std::time::Duration;

use idempotency::record::Reason;
use idempotency::store::{Write, WriteReply};

use super::fixtures::{
    Caller, LEASE, LIFE, MILLISECOND, complete, completed, every_write, fail, failed, fingerprint,
    first_claim, fresh_key, in_flight, renew, response,
};
use super::{Case, Subject};

pub const CASES: &[Case] = cases![
    an_end_is_written_when_the_record_is_gone,
    renewing_re_creates_when_the_record_is_gone,
    releasing_nothing_is_applied,
    a_gone_record_that_somebody_took_is_stale,
];

fn an_end_is_written_when_the_record_is_gone(subject: &mut dyn Subject) {
    let kept = response(200, b"kept");
    let why = Reason::Reset;

    for (end, reply) in [
        (complete(&kept), completed(fingerprint(1), &kept)),
        (fail(why), failed(why)),
    ] {
        // The record never existed, as when a request fails open.
        let unclaimed = Caller::with_key(fresh_key());
        unclaimed.apply(subject, &end);
        assert_eq!(Caller::with_key(unclaimed.key).claim(subject), reply);
        // Expired, and not yet swept away.
        let (key, caller) = first_claim(subject);
        subject.advance(LIFE);
        caller.apply(subject, &end);
        subject.advance(LIFE - MILLISECOND);
        assert_eq!(Caller::with_key(key).claim(subject), reply);
        subject.advance(MILLISECOND);
        Caller::with_key(key).claimed(subject, 1);
    }
}

fn renewing_re_creates_when_the_record_is_gone(subject: &mut dyn Subject) {
    let (key, _) = first_claim(subject);
    subject.advance(LEASE);
    let second = Caller::with_key(key).claimed(subject, 2);
    subject.advance(LIFE);
    second.apply(subject, &renew());
    let reply = Caller::with_key(key).claim(subject);
    assert_eq!(reply, in_flight(fingerprint(1), Duration::ZERO, LEASE));
    second.claimed(subject, 2);
    subject.advance(LEASE);
    Caller::with_key(key).claimed(subject, 3);
}

fn releasing_nothing_is_applied(subject: &mut dyn Subject) {
    let key = fresh_key();
    Caller::with_key(key).apply(subject, &Write::Release);
    let caller = Caller::with_key(key).claimed(subject, 1);
    subject.advance(LIFE);
    caller.apply(subject, &Write::Release);
    Caller::with_key(key).claimed(subject, 1);
}

fn a_gone_record_that_somebody_took_is_stale(subject: &mut dyn Subject) {
    for write in every_write() {
        let (key, first) = first_claim(subject);
        subject.advance(LIFE);
        Caller::with_key(key)
            .with_fingerprint(2)
            .claimed(subject, 1);
        assert_eq!(first.write(subject, &write), WriteReply::Stale, "{write:?}");
        assert_eq!(
            Caller::with_key(key).claim(subject),
            in_flight(fingerprint(2), Duration::ZERO, LEASE)
        );
    }
}
