//! The store contract as a list of cases: the same list runs against every store.
//!
//! Each case gets a [`Subject`], uses fresh keys and advances time itself. It needs no existing data, so the list
//! can run repeatedly against one store.

use std::rc::Rc;
use std::time::Duration;

use idempotency::config::OnAbandoned;
use idempotency::record::codec::{ResponseEncoder, StoredResponse};
use idempotency::record::{ClaimTerms, Owner, Reason};
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::StoreKey;
use idempotency::store::{Claim, ClaimRef, ClaimReply, StoreError, Write, WriteReply};

/// A store under test, with a clock that only the test moves.
pub trait Subject {
    fn claim(&mut self, claim: &Claim) -> Result<ClaimReply, StoreError>;
    fn write(&mut self, claim_ref: &ClaimRef, write: &Write) -> Result<WriteReply, StoreError>;
    fn advance(&mut self, by: Duration);
}

/// A named case; it panics where the store breaks the contract.
pub type Case = (&'static str, fn(&mut dyn Subject));

macro_rules! cases {
    ($($name:ident),* $(,)?) => { &[$((stringify!($name), $name)),*] };
}

pub const CASES: &[Case] = cases![
    a_claim_that_finds_its_own_owner_is_claimed,
    elapsed_and_remaining_are_exact_to_the_millisecond,
    a_lease_ends_at_its_millisecond,
    an_abandoned_claim_is_retained_where_the_rule_says_so,
    its_own_owner_is_claimed_after_its_lease_too,
    an_in_flight_record_is_forgotten_at_its_expiry,
    a_record_outlives_its_lease,
    a_completed_record_is_answered_as_it_was_written,
    a_completed_record_expires_from_its_completion,
    empty_and_falsy_bodies_are_kept,
    a_tombstone_is_answered_as_a_tombstone,
    a_failed_record_is_answered_with_its_reason,
    a_failed_record_expires_from_its_failure,
    a_renewed_lease_holds_on,
    renewing_extends_the_record_too,
    renewing_keeps_the_attempt_and_its_start,
    a_stale_owner_changes_nothing,
    a_duplicate_cannot_release_the_claim,
    a_write_on_an_ended_record_is_stale_unless_it_made_it,
    a_repeated_operation_is_the_same_as_once,
    a_repeated_completion_does_not_extend_the_record,
    an_end_is_written_when_the_record_is_gone,
    renewing_re_creates_when_the_record_is_gone,
    releasing_nothing_is_applied,
    a_gone_record_that_somebody_took_is_stale,
    the_attempt_is_known_over_many_takeovers,
    a_release_forgets_a_first_attempt_and_no_earlier_one,
    parallel_payloads_under_one_key_execute_once,
    keys_do_not_touch_each_other,
    claims_and_completions_follow_on_each_other,
];

const LEASE: Duration = Duration::from_secs(60);
const LIFE: Duration = Duration::from_secs(3_600);
const MILLISECOND: Duration = Duration::from_millis(1);

/// Runs every case, printing its name first.
pub fn run_all(subject: &mut dyn Subject) {
    for (name, case) in CASES {
        println!("store contract: {name}");
        case(subject);
    }
}

/// Returns bytes that are unique across calls and runs.
fn unique<const N: usize>() -> [u8; N] {
    std::array::from_fn(|_| fastrand::u8(..))
}

fn fresh_key() -> StoreKey {
    StoreKey::from_bytes(unique())
}

fn fingerprint(of: u8) -> Fingerprint {
    Fingerprint::from_bytes([of; 32])
}

/// One caller's view of a key: a claim, and what may follow.
#[derive(Clone, Copy)]
struct Caller {
    key: StoreKey,
    owner: Owner,
    fingerprint: Fingerprint,
    on_abandoned: OnAbandoned,
    attempt: u32,
}

impl Caller {
    fn of(key: StoreKey) -> Self {
        Self {
            key,
            owner: Owner::from_bytes(unique()),
            fingerprint: fingerprint(1),
            on_abandoned: OnAbandoned::Takeover,
            attempt: 1,
        }
    }

    fn with_fingerprint(self, of: u8) -> Self {
        Self {
            fingerprint: fingerprint(of),
            ..self
        }
    }

    fn retaining(self) -> Self {
        Self {
            on_abandoned: OnAbandoned::Retain,
            ..self
        }
    }

    fn try_claim(
        &self,
        subject: &mut dyn Subject,
        lock_ttl: Duration,
        record_ttl: Duration,
    ) -> ClaimReply {
        let Self {
            key,
            owner,
            fingerprint,
            on_abandoned,
            ..
        } = *self;
        let terms = ClaimTerms {
            owner,
            fingerprint,
            lock_ttl,
            record_ttl,
            on_abandoned,
        };
        subject
            .claim(&Claim {
                key,
                terms,
                provenance: Default::default(),
            })
            .expect("the store answers")
    }

    fn claim(&self, subject: &mut dyn Subject) -> ClaimReply {
        self.try_claim(subject, LEASE, LIFE)
    }

    /// Claims the key and asserts the attempt number.
    fn claimed(mut self, subject: &mut dyn Subject, attempt: u32) -> Self {
        assert_eq!(self.claim(subject), ClaimReply::Claimed { attempt });
        self.attempt = attempt;
        self
    }

    fn write(&self, subject: &mut dyn Subject, write: &Write) -> WriteReply {
        let Self {
            key,
            owner,
            fingerprint,
            attempt,
            ..
        } = *self;
        subject
            .write(
                &ClaimRef {
                    key,
                    owner,
                    fingerprint,
                    attempt,
                },
                write,
            )
            .expect("the store answers")
    }

    fn apply(&self, subject: &mut dyn Subject, write: &Write) {
        assert_eq!(self.write(subject, write), WriteReply::Applied, "{write:?}");
    }
}

/// A new key, and the caller who has claimed it.
fn first_claim(subject: &mut dyn Subject) -> (StoreKey, Caller) {
    let key = fresh_key();
    (key, Caller::of(key).claimed(subject, 1))
}

fn response(status: u16, body: &[u8]) -> Rc<[u8]> {
    let headers = [
        (&b"content-type"[..], &b"text/plain"[..]),
        (b"x-twice", b"1"),
        (b"x-twice", b"2"),
    ];
    let mut encoder = ResponseEncoder::begin(status, headers, None).expect("headers fit");
    encoder.push(body);
    encoder.finish().into()
}

fn complete(response: &Rc<[u8]>) -> Write {
    Write::Complete {
        response: Rc::clone(response),
        record_ttl: LIFE,
    }
}

fn fail(reason: Reason) -> Write {
    Write::Fail {
        reason,
        failed_ttl: LIFE,
        error: None,
    }
}

const fn renew() -> Write {
    Write::Renew {
        lock_ttl: LEASE,
        record_ttl: LIFE,
    }
}

/// Every operation that may follow on a claim.
fn every_write() -> [Write; 4] {
    [
        renew(),
        complete(&response(299, b"stale")),
        fail(Reason::Timeout),
        Write::Release,
    ]
}

fn completed(fingerprint: Fingerprint, response: &[u8]) -> ClaimReply {
    ClaimReply::Completed {
        fingerprint,
        response: response.to_vec(),
    }
}

fn failed(reason: Reason) -> ClaimReply {
    ClaimReply::Failed {
        fingerprint: fingerprint(1),
        reason,
        request: String::new(),
    }
}

const fn in_flight(fingerprint: Fingerprint, elapsed: Duration, remaining: Duration) -> ClaimReply {
    ClaimReply::InFlight {
        fingerprint,
        elapsed,
        remaining,
    }
}

// The claim was applied and its reply lost.
fn a_claim_that_finds_its_own_owner_is_claimed(subject: &mut dyn Subject) {
    let (key, caller) = first_claim(subject);
    subject.advance(Duration::from_secs(1));
    caller.claimed(subject, 1);
    // Claiming again does not renew the lease.
    let beside = Caller::of(key).claim(subject);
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
            Caller::of(key).try_claim(subject, lease, LIFE),
            ClaimReply::Claimed { attempt: 1 }
        );
        let elapsed = Duration::from_millis(123);
        subject.advance(elapsed);
        assert_eq!(
            Caller::of(key).claim(subject),
            in_flight(fingerprint(1), elapsed, lease - elapsed)
        );
    }
}

fn a_lease_ends_at_its_millisecond(subject: &mut dyn Subject) {
    let (key, _) = first_claim(subject);
    subject.advance(LEASE - MILLISECOND);
    let last = Caller::of(key).claim(subject);
    assert_eq!(
        last,
        in_flight(fingerprint(1), LEASE - MILLISECOND, MILLISECOND)
    );
    subject.advance(MILLISECOND);
    Caller::of(key).claimed(subject, 2);
}

fn an_abandoned_claim_is_retained_where_the_rule_says_so(subject: &mut dyn Subject) {
    let (key, _) = first_claim(subject);
    subject.advance(LEASE);
    // Another request never takes over, whatever its rule says.
    for caller in [
        Caller::of(key).retaining(),
        Caller::of(key).with_fingerprint(2),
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
    Caller::of(key).claimed(subject, 2);
}

fn its_own_owner_is_claimed_after_its_lease_too(subject: &mut dyn Subject) {
    let (_, caller) = first_claim(subject);
    subject.advance(LEASE);
    caller.retaining().claimed(subject, 1);
}

/// Every claim expires, even if writes are lost.
/// See getsentry/sentry#1509.
fn an_in_flight_record_is_forgotten_at_its_expiry(subject: &mut dyn Subject) {
    let (key, _) = first_claim(subject);
    subject.advance(LIFE - MILLISECOND);
    let reply = Caller::of(key).retaining().claim(subject);
    assert_eq!(
        reply,
        ClaimReply::Abandoned {
            fingerprint: fingerprint(1),
            request: String::new()
        }
    );
    subject.advance(MILLISECOND);
    Caller::of(key)
        .with_fingerprint(2)
        .retaining()
        .claimed(subject, 1);
}

fn a_record_outlives_its_lease(subject: &mut dyn Subject) {
    let key = fresh_key();
    let reply = Caller::of(key).try_claim(subject, LEASE, MILLISECOND);
    assert_eq!(reply, ClaimReply::Claimed { attempt: 1 });
    subject.advance(LEASE - MILLISECOND);
    let last = Caller::of(key).claim(subject);
    assert_eq!(
        last,
        in_flight(fingerprint(1), LEASE - MILLISECOND, MILLISECOND)
    );
    subject.advance(MILLISECOND);
    Caller::of(key).claimed(subject, 1);
}

fn a_completed_record_is_answered_as_it_was_written(subject: &mut dyn Subject) {
    let (key, caller) = first_claim(subject);
    let response = response(201, b"{\"id\":1}");
    caller.apply(subject, &complete(&response));
    for again in [caller, Caller::of(key), Caller::of(key).retaining()] {
        assert_eq!(again.claim(subject), completed(fingerprint(1), &response));
    }
    subject.advance(LEASE);
    assert_eq!(
        Caller::of(key).claim(subject),
        completed(fingerprint(1), &response)
    );
}

/// The record's life starts at its completion.
/// On when `record_ttl` begins, see restatedev/restate#1324.
/// On a key after its expiry, see ietf-wg-httpapi/idempotency#35 and apache/iceberg#14196.
fn a_completed_record_expires_from_its_completion(subject: &mut dyn Subject) {
    let key = fresh_key();
    let caller = Caller::of(key);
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
        Caller::of(key).claim(subject),
        completed(fingerprint(1), &response)
    );
    subject.advance(MILLISECOND);
    Caller::of(key).with_fingerprint(2).claimed(subject, 1);
}

/// An empty body is a body, and a large one is kept whole.
/// See Sidarthapati/one_day_delivery#61.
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
            Caller::of(key).claim(subject),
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
        Caller::of(key)
            .claimed(subject, 1)
            .apply(subject, &complete(&tombstone));
        let reply = Caller::of(key).claim(subject);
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
        assert_eq!(Caller::of(key).claim(subject), failed(reason));
        subject.advance(LEASE);
        for again in [caller, Caller::of(key), Caller::of(key).with_fingerprint(2)] {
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
    assert_eq!(Caller::of(key).claim(subject), failed(Reason::Reset));
    subject.advance(MILLISECOND);
    Caller::of(key).claimed(subject, 1);
}

fn a_renewed_lease_holds_on(subject: &mut dyn Subject) {
    let (key, caller) = first_claim(subject);
    for _ in 0..3 {
        subject.advance(LEASE - MILLISECOND);
        caller.apply(subject, &renew());
    }
    subject.advance(LEASE - MILLISECOND);
    let reply = Caller::of(key).claim(subject);
    assert_eq!(
        reply,
        in_flight(fingerprint(1), (LEASE - MILLISECOND) * 4, MILLISECOND)
    );
    subject.advance(MILLISECOND);
    Caller::of(key).claimed(subject, 2);
}

fn renewing_extends_the_record_too(subject: &mut dyn Subject) {
    let (key, caller) = first_claim(subject);
    subject.advance(LIFE - MILLISECOND);
    caller.apply(subject, &renew());
    subject.advance(LIFE - MILLISECOND);
    Caller::of(key).claimed(subject, 2);
}

fn renewing_keeps_the_attempt_and_its_start(subject: &mut dyn Subject) {
    let (key, _) = first_claim(subject);
    subject.advance(LEASE);
    let second = Caller::of(key).claimed(subject, 2);
    subject.advance(Duration::from_secs(10));
    second.apply(subject, &renew());
    second.claimed(subject, 2);
    let reply = Caller::of(key).claim(subject);
    assert_eq!(
        reply,
        in_flight(fingerprint(1), Duration::from_secs(10), LEASE)
    );
}

// Only the acquirer ends a claim.
fn a_stale_owner_changes_nothing(subject: &mut dyn Subject) {
    for write in every_write() {
        let (key, first) = first_claim(subject);
        subject.advance(LEASE);
        let second = Caller::of(key).claimed(subject, 2);
        assert_eq!(first.write(subject, &write), WriteReply::Stale, "{write:?}");
        let beside = Caller::of(key).claim(subject);
        assert_eq!(beside, in_flight(fingerprint(1), Duration::ZERO, LEASE));
        let kept = response(200, b"second");
        second.apply(subject, &complete(&kept));
        assert_eq!(first.write(subject, &write), WriteReply::Stale, "{write:?}");
        assert_eq!(
            Caller::of(key).claim(subject),
            completed(fingerprint(1), &kept)
        );
        // The first owner stays stale after the second lease expires.
        let (key, first) = first_claim(subject);
        subject.advance(LEASE);
        Caller::of(key).claimed(subject, 2);
        subject.advance(LEASE);
        assert_eq!(first.write(subject, &write), WriteReply::Stale, "{write:?}");
        Caller::of(key).claimed(subject, 3);
    }
}

// The cleanup of a rejected duplicate leaves the claim alone.
fn a_duplicate_cannot_release_the_claim(subject: &mut dyn Subject) {
    let (key, holder) = first_claim(subject);
    let duplicate = Caller::of(key).with_fingerprint(2);
    assert_eq!(
        duplicate.claim(subject),
        in_flight(fingerprint(1), Duration::ZERO, LEASE)
    );
    assert_eq!(duplicate.write(subject, &Write::Release), WriteReply::Stale);
    assert_eq!(
        Caller::of(key).claim(subject),
        in_flight(fingerprint(1), Duration::ZERO, LEASE)
    );
    let kept = response(200, b"kept");
    holder.apply(subject, &complete(&kept));
    assert_eq!(duplicate.claim(subject), completed(fingerprint(1), &kept));
    assert_eq!(duplicate.write(subject, &Write::Release), WriteReply::Stale);
    assert_eq!(
        Caller::of(key).claim(subject),
        completed(fingerprint(1), &kept)
    );
}

fn a_write_on_an_ended_record_is_stale_unless_it_made_it(subject: &mut dyn Subject) {
    let (kept, reason) = (response(200, b"kept"), Reason::Status(500));
    for (end, reply) in [
        (complete(&kept), completed(fingerprint(1), &kept)),
        (fail(reason), failed(reason)),
    ] {
        for write in every_write() {
            let caller = Caller::of(fresh_key()).claimed(subject, 1);
            caller.apply(subject, &end);
            let own = if write.kind() == end.kind() {
                WriteReply::Applied
            } else {
                WriteReply::Stale
            };
            assert_eq!(caller.write(subject, &write), own);
            assert_eq!(
                Caller::of(caller.key).write(subject, &write),
                WriteReply::Stale
            );
            // The record is unchanged, even by a repeated final write with different bytes.
            assert_eq!(Caller::of(caller.key).claim(subject), reply);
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
            assert_eq!(Caller::of(key).claim(subject), reply);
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
    Caller::of(key).claimed(subject, 1);
}

fn an_end_is_written_when_the_record_is_gone(subject: &mut dyn Subject) {
    let (kept, why) = (response(200, b"kept"), Reason::Reset);
    for (end, reply) in [
        (complete(&kept), completed(fingerprint(1), &kept)),
        (fail(why), failed(why)),
    ] {
        // The record never existed, as when a request fails open.
        let unclaimed = Caller::of(fresh_key());
        unclaimed.apply(subject, &end);
        assert_eq!(Caller::of(unclaimed.key).claim(subject), reply);
        // Expired, and not yet swept away.
        let (key, caller) = first_claim(subject);
        subject.advance(LIFE);
        caller.apply(subject, &end);
        subject.advance(LIFE - MILLISECOND);
        assert_eq!(Caller::of(key).claim(subject), reply);
        subject.advance(MILLISECOND);
        Caller::of(key).claimed(subject, 1);
    }
}

fn renewing_re_creates_when_the_record_is_gone(subject: &mut dyn Subject) {
    let (key, _) = first_claim(subject);
    subject.advance(LEASE);
    let second = Caller::of(key).claimed(subject, 2);
    subject.advance(LIFE);
    second.apply(subject, &renew());
    let reply = Caller::of(key).claim(subject);
    assert_eq!(reply, in_flight(fingerprint(1), Duration::ZERO, LEASE));
    second.claimed(subject, 2);
    subject.advance(LEASE);
    Caller::of(key).claimed(subject, 3);
}

fn releasing_nothing_is_applied(subject: &mut dyn Subject) {
    let key = fresh_key();
    Caller::of(key).apply(subject, &Write::Release);
    let caller = Caller::of(key).claimed(subject, 1);
    subject.advance(LIFE);
    caller.apply(subject, &Write::Release);
    Caller::of(key).claimed(subject, 1);
}

fn a_gone_record_that_somebody_took_is_stale(subject: &mut dyn Subject) {
    for write in every_write() {
        let (key, first) = first_claim(subject);
        subject.advance(LIFE);
        Caller::of(key).with_fingerprint(2).claimed(subject, 1);
        assert_eq!(first.write(subject, &write), WriteReply::Stale, "{write:?}");
        assert_eq!(
            Caller::of(key).claim(subject),
            in_flight(fingerprint(2), Duration::ZERO, LEASE)
        );
    }
}

fn the_attempt_is_known_over_many_takeovers(subject: &mut dyn Subject) {
    let key = fresh_key();
    for attempt in 1..=20 {
        Caller::of(key).claimed(subject, attempt);
        subject.advance(LEASE);
    }
}

fn a_release_forgets_a_first_attempt_and_no_earlier_one(subject: &mut dyn Subject) {
    let key = fresh_key();
    Caller::of(key)
        .with_fingerprint(2)
        .claimed(subject, 1)
        .apply(subject, &Write::Release);
    Caller::of(key).retaining().claimed(subject, 1);
    subject.advance(LEASE);
    let second = Caller::of(key).claimed(subject, 2);
    second.apply(subject, &Write::Release);
    second.apply(subject, &Write::Release);
    // The first attempt may have run with its own payload.
    assert_eq!(
        Caller::of(key).with_fingerprint(2).claim(subject),
        ClaimReply::Abandoned {
            fingerprint: fingerprint(1),
            request: String::new()
        }
    );
    Caller::of(key).claimed(subject, 3);
}

/// Exactly one of two payloads is executed and replayed.
/// See jcagarcia/grape-idempotency#4.
fn parallel_payloads_under_one_key_execute_once(subject: &mut dyn Subject) {
    let (key, first) = first_claim(subject);
    let second = Caller::of(key).with_fingerprint(2);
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
    for caller in [Caller::of(key), Caller::of(key).with_fingerprint(2)] {
        assert_eq!(caller.claim(subject), completed(fingerprint(1), &kept));
    }
}

fn keys_do_not_touch_each_other(subject: &mut dyn Subject) {
    let callers: Vec<Caller> = (0..40)
        .map(|_| Caller::of(fresh_key()).claimed(subject, 1))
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
        let reply = Caller::of(caller.key).claim(subject);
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
        let caller = Caller::of(key).with_fingerprint(round).claimed(subject, 1);
        let kept = response(200, &vec![round; usize::from(round) * 50]);
        caller.apply(subject, &complete(&kept));
        assert_eq!(
            Caller::of(key).claim(subject),
            completed(fingerprint(round), &kept)
        );
        subject.advance(LIFE);
    }
}
