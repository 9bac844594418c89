//! The count of the bytes that callers have in Redis.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::share::Caller;
use idempotency::store::usage::Usage;
use testkit::fake_cas::FakeCas;

#[test]
fn workers_share_the_bytes_in_redis_fairly_in_bounded_memory() {
    const LIMIT: u64 = 1 << 20;
    let (shared, ttl) = (FakeCas::default(), Duration::from_secs(60));
    let worker = || Usage::new(Box::new(shared.another_worker()), "redis", LIMIT);
    let mut workers = [(); 4].map(|()| worker());
    let (heavy, mut held, mut now) = (Caller::from_number(1), 0, Timestamp::default());
    for number in 2..20_000 {
        now = Timestamp::from_millis(number);
        let worker = &mut workers[number as usize % 4];
        held += if worker.take(heavy, 100, ttl, now) { 100 } else { 0 };
        assert!(worker.take(Caller::from_number(number), 10, ttl, now), "{number}");
    }
    assert!((LIMIT * 2 / 3..LIMIT * 3 / 4).contains(&held), "{held}");
    assert!(shared.peak_bytes() < 8 << 10);
    assert!(!worker().take(heavy, 100, ttl, now), "a new configuration knows the count");
    // The responses have expired, and each worker has a large one at the same time.
    let later = now.after(ttl * 9 / 8);
    assert_eq!(
        workers.map(|mut worker| worker.take(heavy, LIMIT / 3, ttl, later)),
        [true, true, false, false]
    );
}
