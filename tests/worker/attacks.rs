//! One caller tries to exhaust a worker's shared resources. Other callers must be unaffected, with
//! any store and execution mode.
//!
//! The attacker is alice, the default caller, and the victim has another `x-account-id`. A caller
//! gets more of a resource only while it holds at most three times what is free, so a single
//! caller's share is three quarters.

use std::collections::BTreeMap;

use idempotency::metrics::{Counter, Gauge};
use idempotency::store::WriteReply;
use idempotency::store::redis::{Answer as StoreAnswer, Operation};
use idempotency::worker::host::{CalloutId, StreamId};
use serde_json::{Value, json};
use simulation::proxy::{Answer, Memory, Proxy, Request, carry_out};
use simulation::reference::ReferenceStore;

use crate::{SECOND, configuration};

pub const MEBIBYTE: usize = 1 << 20;
/// Requests of the victim under each attack: each runs once, and its retry gets the replay.
const REQUESTS: usize = 1_000;
/// Records that fit in the store.
const RECORDS: usize = 32_768;

/// The store and the execution mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Setting {
    pub is_redis: bool,
    pub is_detached: bool,
}

pub const EMBEDDED: Setting = Setting {
    is_redis: false,
    is_detached: false,
};
pub const EMBEDDED_DETACHED: Setting = Setting {
    is_redis: false,
    is_detached: true,
};
pub const REDIS: Setting = Setting {
    is_redis: true,
    is_detached: false,
};
pub const REDIS_DETACHED: Setting = Setting {
    is_redis: true,
    is_detached: true,
};
pub const SETTINGS: [Setting; 4] = [EMBEDDED, EMBEDDED_DETACHED, REDIS, REDIS_DETACHED];

/// A worker under attack.
pub struct Target {
    pub proxy: Proxy,
    pub redis: Option<ReferenceStore>,
    /// The requests that the service has, each with its callout if it is detached.
    running: BTreeMap<StreamId, Option<CalloutId>>,
}

impl Target {
    pub fn new(setting: Setting, limits: Value, rule: Value) -> Self {
        Self::with_store(
            setting,
            json!({"shared_data": {"max_records": RECORDS}}),
            limits,
            rule,
        )
    }

    /// `embedded` configures the store unless Redis is used.
    pub fn with_store(setting: Setting, embedded: Value, limits: Value, mut rule: Value) -> Self {
        let mut top = json!({"store": embedded, "limits": limits});
        if setting.is_detached {
            top["execute_cluster"] = json!("execute");
            rule["execution"] = json!("detached");
            rule["execute_timeout"] = json!("60s");
        }

        let memory = Memory::default();
        let (proxy, redis) = if setting.is_redis {
            top["store"] = json!({"redis": {"cluster": "redis"}});
            for (name, limit) in embedded["shared_data"].as_object().unwrap() {
                if name.starts_with("max_") {
                    top["store"]["redis"][name] = limit.clone();
                }
            }
            let proxy = Proxy::with_remote_store(&memory, &configuration(&top, &rule));
            (proxy, Some(ReferenceStore::default()))
        } else {
            (Proxy::new(&memory, &configuration(&top, &rule)), None)
        };

        Self {
            proxy,
            redis,
            running: BTreeMap::new(),
        }
    }

    /// Answers all pending Redis operations.
    pub fn settle(&mut self) {
        let Some(redis) = &mut self.redis else { return };
        while let Some(request) = self.proxy.next_request() {
            let answer = match &request.operation {
                // A probe asks whether Redis still has this owner's record.
                Operation::Probe(key, owner) => {
                    let is_there = redis
                        .0
                        .iter()
                        .any(|(found, record)| found == key && record.owner == *owner);
                    StoreAnswer::Write(Ok(if is_there {
                        WriteReply::Applied
                    } else {
                        WriteReply::Stale
                    }))
                }
                operation @ (Operation::Claim(_)
                | Operation::Write(..)
                | Operation::Mark(..)
                | Operation::LookUp(..)) => carry_out(redis, operation, self.proxy.memory.now()),
            };
            self.proxy.answer(request.ticket, answer);
        }
    }

    /// Sends a request and returns its outcome.
    pub fn send(&mut self, request: &Request) -> (StreamId, String) {
        let sent = self.proxy.host().callouts_sent;
        let id = self.proxy.send(request);
        self.settle();

        // A new callout is a detached execution. An inline one is in `executions`.
        let is_executed = if self.proxy.host().callouts_sent > sent {
            self.running.insert(
                id,
                self.proxy.host().callouts.last().map(|callout| callout.id),
            );
            true
        } else if self.proxy.executions.last() == Some(&id) {
            self.running.insert(id, None);
            true
        } else {
            false
        };

        (
            id,
            if is_executed {
                "forwarded".to_owned()
            } else {
                self.proxy.outcome(id)
            },
        )
    }

    /// Sends a `POST /pay` of the attacker.
    fn attack(&mut self, key: &str) -> (StreamId, String) {
        self.send(&Request::post(key, "b"))
    }

    /// The service answers, if it has the request.
    pub fn respond(&mut self, id: StreamId, status: u16, body: impl AsRef<[u8]>) {
        match self.running.remove(&id) {
            None => return,
            Some(None) => self.proxy.respond(id, status, body),
            Some(Some(callout)) => {
                let status = status.to_string();
                let lines = [
                    (":status", status.as_str()),
                    ("x-idempotency-execution-details", "via_upstream"),
                    ("x-idempotency-execution-attempts", "1"),
                ];
                self.proxy
                    .end_callout(callout, Some(Answer::new(&lines, body)));
            }
        }
        self.settle();
    }

    pub fn pass_a_second(&mut self) {
        for _ in 0..10 {
            self.proxy.pass(SECOND / 10);
            self.settle();
        }
    }

    /// Request `number` of the victim.
    fn victims(number: usize) -> Request {
        Request::post(&format!("v{number}"), "amount=1").with("x-account-id", "victim")
    }

    /// Asserts that `REQUESTS` new payments of the victim run, and that their retries are replayed.
    pub fn assert_that_the_victim_is_served(&mut self) {
        for number in 0..REQUESTS {
            let (first, outcome) = self.send(&Self::victims(number));
            assert_eq!(outcome, "forwarded", "{number}");
            self.respond(first, 201, "paid");
            assert_eq!(self.proxy.outcome(first), "201 paid", "{number}");
        }

        for number in 0..REQUESTS {
            assert_eq!(
                self.send(&Self::victims(number)).1,
                "replayed 201 paid",
                "{number}"
            );
        }
    }
}

#[test]
fn a_caller_whose_duplicates_wait_leaves_places_for_others() {
    for setting in SETTINGS {
        let rule = json!({"in_flight": "wait", "wait_timeout": "60s", "lock_ttl": "60s"});
        let mut target = Target::new(setting, json!({"waiters": 64}), rule);

        // The attacker's duplicates wait until its share of the places is used up.
        target.attack("a");
        let refused = (0..100)
            .filter(|_| target.attack("a").1 == "409 in-flight")
            .count();
        // 49 of the 100 wait: three quarters of the 64 places, and the one that crosses that line.
        assert_eq!(refused, 51, "{setting:?}");

        // The victim's duplicates all get places. It sends ten at a time, to stay within its share
        // of the 15 places that are left.
        for begin in (0..REQUESTS).step_by(10) {
            let duplicates: Vec<_> = (begin..begin + 10)
                .map(|number| {
                    let (first, outcome) = target.send(&Target::victims(number));
                    assert_eq!(outcome, "forwarded", "{setting:?} {number}");
                    let (duplicate, outcome) = target.send(&Target::victims(number));
                    target.respond(first, 201, "paid");
                    assert_eq!(outcome, "held", "{setting:?} {number}");
                    duplicate
                })
                .collect();

            target.pass_a_second();
            for duplicate in duplicates {
                assert_eq!(
                    target.proxy.outcome(duplicate),
                    "replayed 201 paid",
                    "{setting:?}"
                );
            }
        }
    }
}

#[test]
fn a_caller_with_slow_detached_requests_leaves_memory_for_others() {
    for setting in SETTINGS.into_iter().filter(|setting| setting.is_detached) {
        let mut target = Target::new(setting, json!({"detached_bytes": 16 * MEBIBYTE}), json!({}));
        // Each execution reserves room for a response of 256 KiB, so a share of 12 MiB admits about
        // half of the 100.
        let refused =
            (0..100).filter(|number| target.attack(&format!("a{number}")).1 == "429 over-share");
        assert!((30..60).contains(&refused.count()), "{setting:?}");
        target.assert_that_the_victim_is_served();
    }
}

#[test]
fn a_caller_whose_bodies_never_end_leaves_room_for_others() {
    for setting in SETTINGS {
        let mut target = Target::new(setting, json!({"held_bytes": 2 * MEBIBYTE}), json!({}));
        let begin = |target: &mut Target, caller: &str| {
            let id = target
                .proxy
                .begin(&Request::post("a", "").with("x-account-id", caller));
            target.proxy.request_body(id, vec![b'x'; 100_000], false);
            target.proxy.outcome(id)
        };

        // The share of 1.5 MiB admits 16 bodies of 100,000 bytes.
        let begun: Vec<_> = (0..40).map(|_| begin(&mut target, "alice")).collect();
        assert!(
            begun[..16].iter().all(|outcome| outcome == "held"),
            "{setting:?}"
        );
        assert!(
            begun[16..]
                .iter()
                .all(|outcome| outcome == "429 over-share"),
            "{setting:?}"
        );

        target.assert_that_the_victim_is_served();

        // Ten other callers together fill the rest of `held_bytes`, and the last is refused.
        let outcomes: Vec<_> = (0..10)
            .map(|number| begin(&mut target, &number.to_string()))
            .collect();
        assert_eq!(
            (outcomes[0].as_str(), outcomes[9].as_str()),
            ("held", "503 execution-unavailable")
        );
    }
}

#[test]
fn a_path_in_the_scope_gives_a_caller_no_further_share() {
    let scope = json!([{"header": "x-account-id"}, {"property": ["request", "url_path"]}]);
    let store = json!({"shared_data": {"max_records": 256}});
    let mut target = Target::with_store(EMBEDDED, store, json!({}), json!({"scope": scope}));
    let mut send = |request: Request, path: usize| {
        let (id, outcome) =
            target.send(&request.attribute("request/url_path", format!("/sessions/{path}")));
        target.respond(id, 404, "");
        outcome
    };

    // Each path is another scope, so the one key makes a new record each time, until alice's share
    // is used up.
    let outcomes: Vec<_> = (0..2_000)
        .map(|path| send(Request::post("a", "b"), path))
        .collect();
    assert_eq!(
        (outcomes[1].as_str(), outcomes[1_999].as_str()),
        ("forwarded", "429 over-share")
    );

    assert_eq!(send(Target::victims(0), 0), "forwarded");
}

#[test]
fn the_redirects_of_a_caller_count_towards_its_share() {
    for setting in SETTINGS {
        let store = json!({"shared_data": {"max_records": 256}});
        let mut target = Target::with_store(setting, store, json!({}), json!({}));

        // Alice gets far more redirects than the store has records.
        for number in 0..1_000 {
            let (id, _) = target.send(&Request::post(&format!("a{number}"), "b"));
            target.respond(id, 307, "");
        }

        target.pass_a_second();
        // No write is left waiting, Redis is within its limit, and the victim still gets a record.
        assert_eq!(target.proxy.gauge(Gauge::Outbox), 0, "{setting:?}");
        assert!(
            target
                .redis
                .as_ref()
                .is_none_or(|redis| redis.0.len() <= 256),
            "{setting:?}"
        );
        assert_eq!(
            target.send(&Target::victims(0)).1,
            "forwarded",
            "{setting:?}"
        );
    }
}

/// The bytes arrive during the claim, after it, or while the request waits as a duplicate.
#[test]
fn bodies_that_are_not_compared_count_towards_the_share_while_they_are_held() {
    // Each row says whether all 40 requests have one key, and has the sizes of the body's parts
    // before and after the store's answer. The share of 1.5 MiB holds fewer than half of the
    // bodies.
    for (is_duplicate, early, late) in
        [(false, 100_000, 1), (false, 1, 100_000), (true, 1, 100_000)]
    {
        let rule = json!({"fingerprint": {"body": false}, "in_flight": "wait"});
        let mut target = Target::new(REDIS, json!({"held_bytes": 2 * MEBIBYTE}), rule);

        let mut outcomes = Vec::new();
        for number in 0..40 {
            let key = if is_duplicate {
                "a".to_owned()
            } else {
                format!("a{number}")
            };
            let id = target.proxy.begin(&Request::post(&key, ""));
            for length in [early, late] {
                target.proxy.request_body(id, vec![b'x'; length], false);
                target.settle();
            }
            outcomes.push(target.proxy.outcome(id));
        }

        assert_eq!(
            (outcomes[0].as_str(), outcomes[39].as_str()),
            ("held", "429 over-share"),
            "{early}"
        );

        // No body has ended, so nothing has run. Where the keys differ, `a39` was refused, and must
        // be free.
        target.pass_a_second();
        assert_eq!(target.proxy.executions.len(), 0);
        assert_eq!(
            target.send(&Request::post("a39", "")).1,
            "forwarded",
            "the key of a refused request is free"
        );
        assert_eq!(target.send(&Target::victims(0)).1, "forwarded");
    }
}

/// The rule `hook` takes its key from `webhook-id`, and `rest` from the usual header.
#[test]
fn a_spelling_does_not_lead_to_an_equally_strict_rule() {
    let rules = json!([
        {"name": "hook", "match": {"path": {"exact": "/hook"}}, "header": "webhook-id", "scope": "shared"},
        {"name": "rest", "scope": [{"header": "x-account-id"}]},
    ]);
    let mut proxy = Proxy::new(
        &Memory::default(),
        &configuration(&json!({"rules": rules}), &json!({})),
    );

    // These are all one event under `hook`, so only the first runs. Under `rest`, each would be
    // new.
    for (key, path) in [
        ("a", "/hook"),
        ("b", "/hook"),
        ("c", "/hook;x"),
        ("d", "/%68ook"),
    ] {
        proxy.send(
            &Request::post(key, "b")
                .with("webhook-id", "evt_1")
                .with(":path", path),
        );
    }

    // This path is under `hook` if the service resolves `..`, and under `rest` if it doesn't.
    let ambiguous = proxy.send(
        &Request::post("f", "b")
            .with("webhook-id", "evt_2")
            .with(":path", "/x/../hook"),
    );

    assert_eq!(
        (proxy.outcome(ambiguous).as_str(), proxy.executions.len()),
        ("400 invalid-request", 1)
    );
}

#[test]
fn spellings_of_one_token_have_one_share() {
    let store = json!({"shared_data": {"max_records": 256}});
    let mut target = Target::with_store(
        EMBEDDED,
        store,
        json!({}),
        json!({"scope": [{"authorization": true}]}),
    );

    // Alice varies the spaces in her token. If each spelling had a share, her failures would fill
    // the table.
    for number in 0..3_000 {
        let token = format!("Bearer{}alice", " ".repeat(1 + number % 100));
        let (id, _) =
            target.send(&Request::post(&format!("a{number}"), "b").with("authorization", token));
        target.respond(id, 500, "");
    }

    assert_eq!(
        target
            .send(&Target::victims(0).with("authorization", "Bearer victim"))
            .1,
        "forwarded"
    );
}

/// A mark is a header that only the filter may set for the service.
#[test]
fn a_get_loses_forged_marks() {
    let mut proxy = crate::proxy();
    let id = proxy.send(
        &Request::post("k", "")
            .with(":method", "GET")
            .with("x-idempotency-attempt", "7"),
    );
    assert_eq!(proxy.forwarded[&id].line("x-idempotency-attempt"), None);
}

/// `make test` leaves these tests to `make test-rest`, because of their sizes.
mod large {
    use super::*;

    #[test]
    fn a_caller_that_fills_the_store_with_keys_is_refused_alone() {
        // Inline execution is enough here. Redis has no `when_full`, so its value is unused.
        for (setting, when_full) in [(EMBEDDED, "evict_completed"), (REDIS, "")] {
            let store = json!({"shared_data": {"max_records": RECORDS, "when_full": when_full}});
            let mut target = Target::with_store(setting, store, json!({}), json!({}));

            let mut refused = 0;
            // The attacker sends 1.75 times as many keys as the store holds.
            for number in 0..RECORDS * 7 / 4 {
                if number % 16 == 0 {
                    // Now and then the service answers 503, which releases the key and takes no
                    // room.
                    let (busy, _) = target.attack(&format!("busy{number}"));
                    target.respond(busy, 503, "");
                }
                let (id, outcome) = target.attack(&format!("a{number}"));
                refused += usize::from(outcome == "429 over-share");
                // The record of a failure stays, however full the table is.
                target.respond(id, 500, "");
            }

            // The attacker has reached its share, and many of its keys were refused.
            assert!(refused > RECORDS / 8, "{setting:?}: {refused}");
            target.assert_that_the_victim_is_served();
            let counters =
                [Counter::StoreFull, Counter::Evictions].map(|counter| target.proxy.count(counter));
            assert_eq!(counters, [0, 0], "{setting:?}");
        }
    }

    #[test]
    fn a_caller_that_fills_the_table_with_answers_loses_its_own() {
        for setting in SETTINGS {
            for when_full in ["reject", "evict_completed"] {
                let store = json!({"shared_data": {"max_records": 8192, "max_bytes": 8 * MEBIBYTE, "when_full": when_full}});
                let mut target = Target::with_store(setting, store, json!({}), json!({}));

                // The attacker's responses have 20 MB, in a store of 8 MiB.
                for number in 0..100 {
                    let (id, _) = target.attack(&format!("a{number}"));
                    target.respond(id, 200, vec![b'x'; 200_000]);
                }

                target.assert_that_the_victim_is_served();

                let retries: Vec<_> = (0..100)
                    .map(|number| target.attack(&format!("a{number}")).1)
                    .collect();
                let count = |start| {
                    retries
                        .iter()
                        .filter(|outcome| outcome.starts_with(start))
                        .count()
                };
                let (kept, lost) = (count("replayed 200"), count("409 response-not-kept"));
                // Her share of 6 MiB holds at most 32 of them. The other keys are refused, and none
                // runs again.
                assert!(
                    (1..=32).contains(&kept) && kept + lost == 100,
                    "{setting:?}: {kept} + {lost}"
                );
            }
        }
    }
}
