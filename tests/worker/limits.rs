//! A configured limit is usable: traffic gets at least nine tenths of it. The filter keeps some
//! room back so that one caller can't take everything, which is why a test may accept less than
//! all.

use std::ops::{Range, RangeInclusive};

use idempotency::config::{self, MIN_BYTES_PER_RECORD};
use idempotency::metrics::Counter;
use serde_json::{Value, json};
use simulation::proxy::{Memory, Proxy, Request};

use crate::attacks::{EMBEDDED, EMBEDDED_DETACHED, MEBIBYTE, REDIS, Setting, Target};
use crate::{LAST_PIECE, MORE_FOLLOWS, SECOND, configuration};

/// Three rules. Under the first, each account of [`payment`] is a caller of its own. Under the
/// other two, all accounts share one scope.
fn crowds() -> [Value; 3] {
    [
        json!({}),
        json!({"scope": "shared"}),
        json!({"scope": [{"constant": "stripe"}]}),
    ]
}

/// Adds the settings of `more` to `rule`.
fn merged(mut rule: Value, more: Value) -> Value {
    rule.as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    rule
}

/// Request `number`, of one of a hundred accounts.
pub fn payment(number: usize) -> Request {
    Request::post(&format!("k{number}"), "b")
        .with("x-account-id", format!("account{}", number % 100))
}

/// A worker whose store has the limits in `store`.
pub fn limited(setting: Setting, store: Value, rule: Value) -> Target {
    Target::with_store(setting, json!({"shared_data": store}), json!({}), rule)
}

/// From nine tenths of `limit` to all of it.
fn nearly(limit: usize) -> RangeInclusive<usize> {
    (limit * 9).div_ceil(10)..=limit
}

impl Target {
    /// Sends a request, which the service answers with `bytes`. Returns whether it ran.
    pub fn pay(&mut self, request: &Request, bytes: usize) -> bool {
        let (id, outcome) = self.send(request);
        self.respond(id, 201, vec![b'x'; bytes]);
        outcome == "forwarded"
    }

    /// Sends payments from the number `from` on, each with a response of `bytes`, until one is
    /// refused. Returns how many ran.
    pub fn fill(&mut self, from: usize, bytes: usize) -> usize {
        (from..from + 100_000)
            .take_while(|number| self.pay(&payment(*number), bytes))
            .count()
    }

    pub fn is_replayed(&mut self, request: &Request) -> bool {
        self.send(request).1.starts_with("replayed 201")
    }
}

#[test]
fn max_records_of_redis_admits_exactly_that_many() {
    for rule in crowds() {
        for limit in [1, 10, 100, 3_000] {
            let mut target = limited(REDIS, json!({"max_records": limit}), rule.clone());
            let ran = target.fill(0, 10);

            // With a hundred callers, a limit above 100 may keep up to a tenth back.
            let has_many_callers = rule == json!({});
            if has_many_callers && limit > 100 {
                assert!(nearly(limit).contains(&ran), "{rule}: {ran} of {limit}");
            } else {
                assert_eq!(ran, limit, "{rule}");
            }

            // Further payments don't get past the limit either.
            (limit + 1..limit + 200).for_each(|number| _ = target.pay(&payment(number), 10));
            assert!(target.proxy.executions.len() <= limit, "{rule}: {limit}");
        }
    }
}

#[test]
fn max_records_of_the_embedded_table_fit() {
    for rule in crowds() {
        for limit in [1, 10, 64, 100, 1_000] {
            let mut target = limited(EMBEDDED, json!({"max_records": limit}), rule.clone());
            // The embedded store's hash table is larger than the limit, by at most a factor of two,
            // so that uneven hashes don't refuse a key early.
            let ran = target.fill(0, 10);
            assert!(
                (limit..=limit * 2).contains(&ran),
                "{rule}: {ran} of {limit}"
            );
            assert_eq!(
                (
                    target.proxy.executions.len(),
                    target.proxy.count(Counter::OverShare)
                ),
                (ran, 0)
            );
        }
    }
}

#[test]
fn max_bytes_keeps_that_many_bytes_of_responses() {
    const RECORDS: usize = 1_000;
    // The embedded table's index takes a part of `max_bytes`.
    for (setting, index) in [
        (EMBEDDED, RECORDS * MIN_BYTES_PER_RECORD as usize),
        (REDIS, 0),
    ] {
        for rule in crowds() {
            for (limit, bytes) in [(MEBIBYTE, 4_000), (16 * MEBIBYTE, 200_000)] {
                let mut target = limited(
                    setting,
                    json!({"max_records": RECORDS, "max_bytes": limit}),
                    rule.clone(),
                );
                // Ten more responses are sent than fit. All run, but not all are kept.
                let sent = limit / bytes + 10;
                for number in 0..sent {
                    assert!(target.pay(&payment(number), bytes));
                    target.proxy.memory.pass(SECOND);
                }

                let replayed = (0..sent)
                    .filter(|number| target.is_replayed(&payment(*number)))
                    .count();
                let kept = replayed * bytes;
                let allowed = *nearly(limit - index).start()..=limit;
                assert!(
                    allowed.contains(&kept),
                    "{setting:?} {rule}: {kept} of {limit}"
                );
                assert_eq!(target.proxy.executions.len(), sent);
            }
        }
    }
}

#[test]
fn the_limit_of_waiters_lets_that_many_wait() {
    for rule in crowds() {
        for limit in [10, 500] {
            let waits = merged(rule.clone(), json!({"in_flight": "wait"}));
            let mut target = Target::new(EMBEDDED, json!({"waiters": limit}), waits);
            // A hundred payments keep running, and 600 duplicates of them ask to wait.
            (0..100).for_each(|number| _ = target.send(&payment(number)));

            let waiting = (0..600)
                .filter(|number| target.send(&payment(number % 100)).1 == "held")
                .count();
            assert!(
                nearly(limit).contains(&waiting),
                "{rule}: {waiting} of {limit}"
            );
            assert_eq!(target.proxy.executions.len(), 100);
        }
    }
}

#[test]
fn held_bytes_holds_that_many_bytes_of_requests() {
    for rule in crowds() {
        for limit in [10, 200] {
            let mut target =
                Target::new(EMBEDDED, json!({"held_bytes": limit * 1_000}), rule.clone());
            // 300 requests each send 1,000 bytes, and all are held before the first one ends.
            let streams: Vec<_> = (0..300)
                .map(|number| target.proxy.begin(&payment(number)))
                .collect();

            streams
                .iter()
                .for_each(|id| target.proxy.request_body(*id, [b'x'; 1_000], MORE_FOLLOWS));
            streams
                .iter()
                .for_each(|id| target.proxy.request_body(*id, "", LAST_PIECE));

            let ran = target.proxy.executions.len();
            assert!(nearly(limit).contains(&ran), "{rule}: {ran} of {limit}");
        }
    }
}

#[test]
fn detached_bytes_runs_that_many_bytes_of_executions() {
    for rule in crowds() {
        for limit in [10, 200] {
            // Each execution reserves these 2,000 bytes.
            let sizes = json!({"max_request_body_bytes": 1, "max_response_body_bytes": 1_999});
            let mut target = Target::new(
                EMBEDDED_DETACHED,
                json!({"detached_bytes": limit * 2_000}),
                merged(rule.clone(), sizes),
            );
            (0..300).for_each(|number| _ = target.send(&payment(number)));
            let ran = target.proxy.host().callouts_sent as usize;
            assert!(nearly(limit).contains(&ran), "{rule}: {ran} of {limit}");
        }
    }
}

#[test]
fn captured_bytes_captures_that_many_bytes_of_responses() {
    const BYTES: usize = 20_000;
    for rule in crowds() {
        for head in [&[("content-length", "20000")][..], &[]] {
            let mut target = Target::new(
                EMBEDDED,
                json!({"captured_bytes": 100 * BYTES}),
                rule.clone(),
            );
            let streams: Vec<_> = (0..120)
                .map(|number| target.send(&payment(number)).0)
                .collect();

            // 120 responses are under way at once, and the budget has room for 100.
            for id in &streams {
                target.proxy.response_head(*id, 201, head, MORE_FOLLOWS);
                (0..5).for_each(|_| {
                    target
                        .proxy
                        .response_body(*id, [b'x'; BYTES / 5], MORE_FOLLOWS)
                });
            }
            streams
                .iter()
                .for_each(|id| target.proxy.response_body(*id, "", LAST_PIECE));

            let kept = (0..120)
                .filter(|number| target.is_replayed(&payment(*number)))
                .count();
            assert!(nearly(100).contains(&kept), "{rule} {head:?}: {kept}");
            assert_eq!(target.proxy.executions.len(), 120);
        }
    }
}

#[test]
fn the_shared_scope_gets_nine_tenths_and_leaves_room_for_other_rules() {
    let rules = json!([
        {"name": "hook", "match": {"path": {"exact": "/hook"}}, "scope": "shared"},
        {"name": "rest", "scope": [{"header": "x-account-id"}]},
    ]);
    let top = json!({"rules": rules, "store": {"shared_data": {"max_records": 64}}});
    let mut proxy = Proxy::new(&Memory::default(), &configuration(&top, &json!({})));

    (0..100).for_each(|number| _ = proxy.send(&payment(number).with(":path", "/hook")));
    assert!(
        nearly(64).contains(&proxy.executions.len()),
        "{}",
        proxy.executions.len()
    );

    // The rule `rest` still has room.
    assert_eq!(proxy.retry("b"), "forwarded");
}

#[test]
fn a_record_in_redis_counts_for_as_long_as_it_stays() {
    let rule = json!({"record_ttl": "1000s", "failed_ttl": "10000s"});
    // Ten records fill the store. A row says how many more fit at once, and after 1,100 s: a 503
    // leaves no record, a 201's has expired by then, and a 500's has not.
    for (status, at_once, later) in [(503, 10, 10), (201, 0, 10), (500, 0, 0)] {
        let mut target = limited(REDIS, json!({"max_records": 10}), rule.clone());
        for number in 0..10 {
            let (id, _) = target.send(&payment(number));
            target.respond(id, status, "");
        }

        // The payments from 100 on, and from 200 on, have keys that are still unused.
        assert_eq!(target.fill(100, 1), at_once, "{status}");
        target.proxy.memory.pass(SECOND * 1_100);
        assert_eq!(
            (target.fill(200, 1), target.proxy.executions.len()),
            (later, 10 + at_once + later),
            "{status}"
        );
    }
}

/// The configuration states how many keys a second its store can sustain. The test sends that rate
/// for one `record_ttl`, so that all records are in the store at once, and none may be lost.
#[test]
fn the_advertised_rates_of_the_embedded_store_are_replayed() {
    let store = json!({"max_records": 4_096, "max_bytes": 4 * MEBIBYTE});
    let rule = json!({"record_ttl": "1000s"});
    let whole = configuration(&json!({"store": {"shared_data": store}}), &rule);
    let config = config::load(whole.to_string().as_bytes()).unwrap();
    // 4,096 records in 1,000 s are 409 in 100 s.
    assert_eq!(config.sustained_keys_per_100_seconds(), Some(409));
    assert_eq!(
        config.capacity_note().unwrap(),
        "while responses average at most 574 bytes with their headers, and 1.22 at 2048 bytes (max_bytes); \
         one of several callers gets three quarters of that"
    );

    // These are the note's two rates, 4.09 and 1.22 a second, for 1,000 s.
    for (keys, bytes) in [(4_090, 574), (1_220, 2_048)] {
        for accounts in [1, 100] {
            // As the note says, a single caller gets three quarters of the rate.
            let keys = if accounts == 1 { keys * 3 / 4 } else { keys };
            let request =
                |number| payment(number).with("x-account-id", format!("{}", number % accounts));
            let mut target = limited(EMBEDDED, store.clone(), rule.clone());

            for number in 0..keys {
                assert!(
                    target.pay(&request(number), bytes),
                    "{bytes} {accounts}: {number}"
                );
                // The payments are spread over 999 s, so the first record has not yet expired.
                target.proxy.memory.pass(SECOND * 999 / keys as u32);
            }

            assert_eq!(
                (
                    target.proxy.executions.len(),
                    target.proxy.count(Counter::Tombstones)
                ),
                (keys, 0)
            );
            assert!(target.is_replayed(&request(0)) && target.is_replayed(&request(keys - 1)));
        }
    }
}

/// A limit of the store, and responses with which to fill it.
struct Capacity {
    store: Value,
    /// How many responses fit.
    responses: usize,
    /// The size of each response.
    bytes: usize,
}

#[test]
#[rustfmt::skip]
fn the_limits_follow_a_redis_that_lost_its_records() {
    for capacity in [
        Capacity { store: json!({"max_records": 10}), responses: 10, bytes: 1 },
        Capacity { store: json!({"max_records": 1_000}), responses: 1_000, bytes: 1 },
        Capacity { store: json!({"max_bytes": MEBIBYTE}), responses: 104, bytes: 10_000 },
    ] {
        // Redis loses its records when it is full, and when it is only partly full.
        assert_room_returns_after_losing(capacity.responses, &capacity);
        assert_room_returns_after_losing(capacity.responses * 2 / 5, &capacity);
    }
}

/// Stores `lost` records and deletes them behind the worker's back. The whole capacity must become
/// available again, and no more than that. Each batch of payments starts at a new multiple of
/// 10,000, so that its keys are unused.
fn assert_room_returns_after_losing(lost: usize, capacity: &Capacity) {
    let (store, limit, bytes) = (&capacity.store, capacity.responses, capacity.bytes);
    let mut target = limited(REDIS, store.clone(), json!({"scope": "shared"}));
    assert_eq!(count_kept(&mut target, 0..lost, bytes), lost, "{store}");

    target.redis.as_mut().unwrap().0.clear();

    // The first batch uses the room that was free before the loss.
    let mut kept = count_kept(&mut target, 10_000..10_000 + limit - lost, bytes);
    // The worker needs a moment to notice the loss. The second batch asks for the room of the lost
    // records, and for ten more.
    (0..3).for_each(|_| target.pass_a_second());
    kept += count_kept(&mut target, 20_000..20_010 + lost, bytes);
    assert!(
        nearly(limit).contains(&kept),
        "{store} after {lost}: {kept}"
    );

    // The new records are not taken for lost, so the store stays full.
    (0..20).for_each(|_| target.pass_a_second());
    assert_eq!(
        count_kept(&mut target, 30_000..30_010, bytes),
        0,
        "{store} after {lost}"
    );
    assert!(target.proxy.executions.len() >= lost + kept);
}

/// Sends these payments, and counts those that run and are then replayed.
fn count_kept(target: &mut Target, numbers: Range<usize>, bytes: usize) -> usize {
    numbers
        .filter(|number| {
            target.pay(&payment(*number), bytes) && target.is_replayed(&payment(*number))
        })
        .count()
}
