//! Several attempts, payloads and keys after each other.

use std::rc::Rc;
use std::time::Duration;

use idempotency::record::Reason;
use idempotency::store::{ClaimReply, Write, WriteReply};

use super::fixtures::{
    Caller, LEASE, LIFE, complete, completed, fail, failed, fingerprint, first_claim, fresh_key,
    in_flight, renew, response,
};
use super::{Case, Subject};

pub const CASES: &[Case] = cases![
    the_attempt_is_known_over_many_takeovers,
    a_release_forgets_a_first_attempt_and_no_earlier_one,
    parallel_payloads_under_one_key_execute_once,
    keys_do_not_touch_each_other,
    claims_and_completions_follow_on_each_other,
];

fn the_attempt_is_known_over_many_takeovers(subject: &mut dyn Subject) {
    let key = fresh_key();
    for attempt in 1..=20 {
        Caller::with_key(key).claimed(subject, attempt);
        subject.advance(LEASE);
    }
}

fn a_release_forgets_a_first_attempt_and_no_earlier_one(subject: &mut dyn Subject) {
    let key = fresh_key();
    Caller::with_key(key)
        .with_fingerprint(2)
        .claimed(subject, 1)
        .apply(subject, &Write::Release);
    Caller::with_key(key).retaining().claimed(subject, 1);
    subject.advance(LEASE);
    let second = Caller::with_key(key).claimed(subject, 2);
    second.apply(subject, &Write::Release);
    second.apply(subject, &Write::Release);
    // The first attempt may have run with its own payload.
    assert_eq!(
        Caller::with_key(key).with_fingerprint(2).claim(subject),
        ClaimReply::Abandoned {
            fingerprint: fingerprint(1),
            request: String::new()
        }
    );
    Caller::with_key(key).claimed(subject, 3);
}

/// Exactly one of two payloads is executed and replayed.
fn parallel_payloads_under_one_key_execute_once(subject: &mut dyn Subject) {
    let (key, first) = first_claim(subject);
    let second = Caller::with_key(key).with_fingerprint(2);
    assert_eq!(
        second.claim(subject),
        in_flight(fingerprint(1), Duration::ZERO, LEASE)
    );
    let kept = response(200, b"first");
    first.apply(subject, &complete(&kept));
    assert_eq!(
        second.write(subject, &complete(&response(200, b"second"))),
        WriteReply::Stale
    );
    for caller in [
        Caller::with_key(key),
        Caller::with_key(key).with_fingerprint(2),
    ] {
        assert_eq!(caller.claim(subject), completed(fingerprint(1), &kept));
    }
}

fn keys_do_not_touch_each_other(subject: &mut dyn Subject) {
    let callers: Vec<Caller> = (0..40)
        .map(|_| Caller::with_key(fresh_key()).claimed(subject, 1))
        .collect();
    let kept: Vec<Rc<[u8]>> = (0..40u8)
        .map(|number| response(200, &[number; 100]))
        .collect();
    for (number, (caller, kept)) in callers.iter().zip(&kept).enumerate() {
        match number % 4 {
            0 => caller.apply(subject, &complete(kept)),
            1 => caller.apply(subject, &fail(Reason::Status(500))),
            2 => caller.apply(subject, &Write::Release),
            _ => caller.apply(subject, &renew()),
        }
    }
    for (number, (caller, kept)) in callers.iter().zip(&kept).enumerate() {
        let reply = Caller::with_key(caller.key).claim(subject);
        let expected = match number % 4 {
            0 => completed(fingerprint(1), kept),
            1 => failed(Reason::Status(500)),
            2 => ClaimReply::Claimed { attempt: 1 },
            _ => in_flight(fingerprint(1), Duration::ZERO, LEASE),
        };
        assert_eq!(reply, expected, "caller {number}");
    }
}

// A record that expires between two reads results in a new claim.
fn claims_and_completions_follow_on_each_other(subject: &mut dyn Subject) {
    let key = fresh_key();
    for round in 0..10u8 {
        let caller = Caller::with_key(key)
            .with_fingerprint(round)
            .claimed(subject, 1);
        let kept = response(200, &vec![round; usize::from(round) * 50]);
        caller.apply(subject, &complete(&kept));
        assert_eq!(
            Caller::with_key(key).claim(subject),
            completed(fingerprint(round), &kept)
        );
        subject.advance(LIFE);
    }
}
