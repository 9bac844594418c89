//! Plays random orders in which three credentials race for one key on three workers, with releases,
//! crashes, and lost writes and replies. A failure prints its seed.

use std::collections::BTreeMap;

use idempotency::store::StoreError;
use idempotency::store::redis::Answer;
use idempotency::worker::host::StreamId;
use serde_json::json;
use simulation::Rng;
use simulation::proxy::{Memory, Proxy, carry_out};
use simulation::reference::ReferenceStore;

use super::{by_token, payment};
use crate::SECOND;

const RUNS: u64 = 400;
const STEPS: usize = 150;
const TOKENS: [&str; 3] = ["a", "b", "c"];

/// A worker, and its requests with their tokens.
struct Racer {
    proxy: Proxy,
    tokens: BTreeMap<StreamId, &'static str>,
    /// How many of its executions the race has counted.
    counted: usize,
    /// Those that the service has not answered.
    running: Vec<StreamId>,
}

struct Race {
    rng: Rng,
    store: ReferenceStore,
    racers: Vec<Racer>,
    /// The executions that have charged, or still may.
    charges: usize,
    seen: BTreeMap<String, usize>,
}

impl Racer {
    fn new(proxy: Proxy) -> Self {
        Self {
            proxy,
            tokens: BTreeMap::new(),
            counted: 0,
            running: Vec::new(),
        }
    }
}

impl Race {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let rule = json!({"in_flight": rng.pick(&["reject", "wait"]), "lock_ttl": "6s"});
        let memory = Memory::default();
        memory.know_store();
        let first = Proxy::with_remote_store(&memory, &by_token(&json!({}), &rule));

        Self {
            rng,
            store: ReferenceStore::default(),
            racers: [first.another(), first.another(), first]
                .map(Racer::new)
                .into(),
            charges: 0,
            seen: BTreeMap::new(),
        }
    }

    fn step(&mut self) {
        let Self { rng, store, .. } = self;
        let racer = &mut self.racers[rng.below(3)];

        match rng.below(100) {
            0..15 => {
                let token = rng.pick(&TOKENS);
                racer
                    .tokens
                    .insert(racer.proxy.send(&payment(token)), token);
            }
            15..80 => {
                let Some(request) = racer.proxy.next_request() else {
                    return;
                };
                let now = racer.proxy.memory.now();
                let lost = Answer::Write(Err(StoreError::Unavailable));
                let answer = match rng.below(25) {
                    0 => lost,
                    1 => {
                        carry_out(store, &request.operation, now);
                        lost
                    }
                    _ => carry_out(store, &request.operation, now),
                };
                racer.proxy.answer(request.ticket, answer);
            }
            80..92 => {
                let Some(id) = racer.running.pop() else {
                    return;
                };
                let status = rng.pick(&[201, 500, 401, 401, 401, 403, 403]);
                self.charges -= usize::from(matches!(status, 401 | 403));
                racer.proxy.respond(id, status, racer.tokens[&id]);
            }
            92..99 => racer.proxy.pass(SECOND * rng.pick(&[1, 1, 7]) / 2),
            _ => {
                *racer = Racer::new(racer.proxy.another());
                *self.seen.entry("a crash".to_owned()).or_default() += 1;
            }
        }

        let begun = &racer.proxy.executions[racer.counted..];
        self.charges += begun.len();
        racer.running.extend(begun);
        racer.counted += begun.len();
    }

    /// Asserts that each response has gone to the token that it was made for, and counts the
    /// outcomes.
    fn check_responses(&mut self, seed: u64) {
        for racer in &self.racers {
            for (id, response) in &racer.proxy.received {
                let refusal = response.line("x-idempotency-refusal");
                if refusal.is_none() && response.is_whole {
                    assert_eq!(response.body, racer.tokens[id].as_bytes(), "seed {seed}");
                }

                let is_other = String::from_utf8_lossy(&response.body).contains("other_credential");
                let outcome = match refusal {
                    Some(_) if is_other => "other credential".to_owned(),
                    Some(kind) => kind.to_owned(),
                    None => response.status.to_string(),
                };
                *self.seen.entry(outcome).or_default() += 1;
            }
        }
    }
}

#[test]
fn racing_credentials_never_charge_twice() {
    let mut seen = BTreeMap::new();

    for seed in 0..RUNS {
        let mut race = Race {
            seen,
            ..Race::new(seed)
        };
        for _ in 0..STEPS {
            race.step();
            assert!(race.charges <= 1, "seed {seed}");
        }
        race.check_responses(seed);
        seen = race.seen;
    }

    for outcome in [
        "201",
        "401",
        "403",
        "in-flight",
        "other credential",
        "store-unavailable",
        "a crash",
    ] {
        assert!(seen.get(outcome) >= Some(&20), "{outcome}: {seen:?}");
    }
}
