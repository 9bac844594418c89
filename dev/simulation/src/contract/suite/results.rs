//! Completed and failed records: what they answer, and for how long.

use std::rc::Rc;
use std::time::Duration;

use idempotency::record::Reason;
use idempotency::record::codec::{ResponseEncoder, StoredResponse};
use idempotency::store::{ClaimReply, Write};

use super::fixtures::{
    Caller, LEASE, MILLISECOND, complete, completed, fail, failed, fingerprint, first_claim,
    fresh_key, response,
};
use super::{Case, Subject};

pub const CASES: &[Case] = cases![
    a_completed_record_is_answered_as_it_was_written,
    a_completed_record_expires_from_its_completion,
    empty_and_falsy_bodies_are_kept,
    a_tombstone_is_answered_as_a_tombstone,
    a_failed_record_is_answered_with_its_reason,
    a_failed_record_expires_from_its_failure,
];

fn a_completed_record_is_answered_as_it_was_written(subject: &mut dyn Subject) {
    let (key, caller) = first_claim(subject);
    let response = response(201, b"{\"id\":1}");
    caller.apply(subject, &complete(&response));
    for again in [
        caller,
        Caller::with_key(key),
        Caller::with_key(key).retaining(),
    ] {
        assert_eq!(again.claim(subject), completed(fingerprint(1), &response));
    }
    subject.advance(LEASE);
    assert_eq!(
        Caller::with_key(key).claim(subject),
        completed(fingerprint(1), &response)
    );
}

/// The record's life starts at its completion.
/// On a key after its expiry, see ietf-wg-httpapi/idempotency#35 and apache/iceberg#14196.
fn a_completed_record_expires_from_its_completion(subject: &mut dyn Subject) {
    let key = fresh_key();
    let caller = Caller::with_key(key);
    let life = Duration::from_secs(100);
    assert_eq!(
        caller.try_claim(subject, LEASE, life),
        ClaimReply::Claimed { attempt: 1 }
    );
    subject.advance(Duration::from_secs(50));
    let response = response(200, b"kept");
    caller.apply(
        subject,
        &Write::Complete {
            response: Rc::clone(&response),
            record_ttl: life,
        },
    );
    subject.advance(life - MILLISECOND);
    assert_eq!(
        Caller::with_key(key).claim(subject),
        completed(fingerprint(1), &response)
    );
    subject.advance(MILLISECOND);
    Caller::with_key(key)
        .with_fingerprint(2)
        .claimed(subject, 1);
}

/// An empty body is a body, and a large one is kept whole.
fn empty_and_falsy_bodies_are_kept(subject: &mut dyn Subject) {
    let large: Vec<u8> = (0..=u16::MAX).flat_map(u16::to_le_bytes).collect();
    let bodies = [&b"\"\""[..], b"0", b"null", b"{}", &large].map(|body| response(200, body));
    let without_headers = ResponseEncoder::begin(204, [], None)
        .expect("fits")
        .finish()
        .into();
    for kept in [response(204, b""), response(201, b""), without_headers]
        .iter()
        .chain(&bodies)
    {
        let (key, caller) = first_claim(subject);
        caller.apply(subject, &complete(kept));
        assert_eq!(
            Caller::with_key(key).claim(subject),
            completed(fingerprint(1), kept)
        );
    }
}

fn a_tombstone_is_answered_as_a_tombstone(subject: &mut dyn Subject) {
    for headers in [
        vec![],
        vec![(&b"location"[..], &b"/payments/1"[..]), (b"etag", b"\"1\"")],
    ] {
        let key = fresh_key();
        let tombstone: Rc<[u8]> = ResponseEncoder::tombstone(201, headers.clone())
            .expect("fits")
            .into();
        Caller::with_key(key)
            .claimed(subject, 1)
            .apply(subject, &complete(&tombstone));
        let reply = Caller::with_key(key).claim(subject);
        let ClaimReply::Completed { response, .. } = reply else {
            panic!("{reply:?}")
        };
        let decoded = StoredResponse::decode(&response).expect("a tombstone");
        assert_eq!(
            (decoded.status, decoded.body, decoded.headers),
            (201, None, headers)
        );
    }
}

fn a_failed_record_is_answered_with_its_reason(subject: &mut dyn Subject) {
    for reason in Reason::ALL {
        let (key, caller) = first_claim(subject);
        caller.apply(subject, &fail(reason));
        assert_eq!(Caller::with_key(key).claim(subject), failed(reason));
        subject.advance(LEASE);
        for again in [
            caller,
            Caller::with_key(key),
            Caller::with_key(key).with_fingerprint(2),
        ] {
            assert_eq!(again.claim(subject), failed(reason));
        }
    }
}

fn a_failed_record_expires_from_its_failure(subject: &mut dyn Subject) {
    let (key, caller) = first_claim(subject);
    subject.advance(Duration::from_secs(30));
    let failed_ttl = Duration::from_secs(7_200);
    caller.apply(
        subject,
        &Write::Fail {
            reason: Reason::Reset,
            failed_ttl,
            error: None,
        },
    );
    subject.advance(failed_ttl - MILLISECOND);
    assert_eq!(Caller::with_key(key).claim(subject), failed(Reason::Reset));
    subject.advance(MILLISECOND);
    Caller::with_key(key).claimed(subject, 1);
}
