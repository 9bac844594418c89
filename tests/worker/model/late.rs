//! Tries every way in which a few messages to Redis can be delayed or lose their replies. The
//! danger is a claim or a renewal that Redis applies after its release: it would block the key
//! although no request is running.
//!
//! Each run has two workers and a fake Redis. The first worker gets a payment, and the second gets
//! two retries. A mishap is a message to Redis that is delayed or loses its replies. A careless
//! Redis carries out commands after their deadline.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::worker::host::PipeId;
use serde_json::json;
use simulation::proxy::Proxy;

use super::{RUNS, from_environment};
use crate::SECOND;
use crate::redis::{Redis, on_redis};

/// The worker's tick: a tenth of its time-out.
const STEP: Duration = Duration::from_millis(25);
/// A message's delay in milliseconds, and whether its replies arrive. The first is no mishap. The
/// delays lie around the worker's limits: it retries after 125 ms, and gives up after 250 ms.
const FATES: [(u64, bool); 6] = [
    (0, true),
    (0, false),
    (100, true),
    (125, false),
    (300, false),
    (10_000, false),
];
const CARELESS: bool = true;
const CAREFUL: bool = false;

/// The scenario for the first request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Story {
    /// Its client leaves, perhaps before the claim is answered.
    Leaves,
    /// Like `Leaves`, and the worker is replaced at once.
    Replaced,
    /// The service proves unreachable just after a renewal.
    NotSent,
    /// The service responds just after a renewal.
    Paid,
}

/// Enumerates all combinations of choices, one per run.
#[derive(Debug, Default)]
struct Choices {
    /// For each choice of this run, the option that it takes and the number of options.
    taken: Vec<(usize, usize)>,
    /// How many choices this run has made.
    at: usize,
}

impl Choices {
    /// Returns this run's option for the next choice. A new choice begins with its first option.
    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        if self.at == self.taken.len() {
            self.taken.push((0, of.len()));
        }
        self.at += 1;
        of[self.taken[self.at - 1].0]
    }

    /// Prepares the next run like an odometer: the last choice with options left takes its next
    /// one. Returns `false` when done.
    fn advance(&mut self) -> bool {
        self.at = 0;
        while let Some((chosen, of)) = self.taken.pop() {
            if chosen + 1 < of {
                self.taken.push((chosen + 1, of));
                return true;
            }
        }
        false
    }
}

/// A message on its way to Redis.
struct Message {
    due: Timestamp,
    /// The index of the worker that sent it.
    from: usize,
    pipe: PipeId,
    commands: Vec<u8>,
    is_answered: bool,
}

/// Two workers with an unreliable link to Redis.
struct Network<'a> {
    workers: [Proxy; 2],
    redis: Redis,
    messages: Vec<Message>,
    /// How many more messages may have a mishap.
    mishaps: u8,
    choices: &'a mut Choices,
}

impl Network<'_> {
    /// Advances the clock, runs both workers' timers, and moves their messages.
    fn pass(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            let [old, new] = &mut self.workers;
            old.pass(STEP);
            new.pass(Duration::ZERO);
            self.carry();
        }
    }

    /// Collects what the workers have sent, and lets Redis answer each message that is due.
    fn carry(&mut self) {
        loop {
            for from in 0..self.workers.len() {
                while let Some((pipe, commands)) = self.redis.take(&mut self.workers[from]) {
                    self.send(from, pipe, commands);
                }
            }
            let now = self.workers[0].memory.now();
            let Some(at) = self.messages.iter().position(|message| message.due <= now) else {
                return;
            };
            let Message {
                from,
                pipe,
                commands,
                is_answered,
                ..
            } = self.messages.remove(at);
            let replies = self.redis.answer(&commands, now);
            if is_answered && self.workers[from].host().pipes.contains_key(&pipe) {
                self.workers[from].receive_from(pipe, &replies);
            }
        }
    }

    /// Puts a message on its way, with one of [`FATES`].
    fn send(&mut self, from: usize, pipe: PipeId, commands: Vec<u8>) {
        let fates = if self.mishaps == 0 {
            &FATES[..1]
        } else {
            &FATES
        };
        let fate = self.choices.pick(fates);
        self.mishaps -= u8::from(fate != FATES[0]);
        let (delay, gets_replies) = fate;
        let due = self.workers[0]
            .memory
            .now()
            .after(Duration::from_millis(delay));
        // A connection preserves message order.
        let before = self
            .messages
            .iter()
            .rfind(|message| (message.from, message.pipe) == (from, pipe));
        let (due, is_answered) = before.map_or((due, gets_replies), |before| {
            (due.max(before.due), gets_replies && before.is_answered)
        });
        self.messages.push(Message {
            due,
            from,
            pipe,
            commands,
            is_answered,
        });
    }
}

/// Returns two workers that have both used Redis before. The first has no request left.
fn warmed_up_workers() -> ([Proxy; 2], Redis) {
    let (mut old, mut redis) = on_redis(json!({}), json!({}));
    let mut new = old.another();
    for worker in [&mut old, &mut new] {
        worker.post("another", "b");
        redis.serve(worker);
    }
    let other = old.executions[0];
    old.respond(other, 503, "");
    redis.serve(&mut old);
    ([old, new], redis)
}

/// Returns what the last retry must get, given whether the first request and the first retry have
/// reached the service. If both have, the payment ran twice and no outcome is right.
fn expected_outcome(story: Story, first_ran: bool, retry_ran: bool) -> Option<&'static str> {
    match (first_ran, retry_ran) {
        (true, true) => None,
        (false, false) => Some("forwarded"),
        (true, false) if story == Story::Paid => Some("replayed 201 paid"),
        (true, false) => Some("424 failed"),
        (false, true) => Some("replayed 201 paid"),
    }
}

/// Runs one scenario with up to `mishaps` faulty messages. Returns any violation.
fn run(choices: &mut Choices, mishaps: u8, is_careless: bool) -> Result<(), String> {
    let (workers, mut redis) = warmed_up_workers();
    redis.ignores_time = is_careless;

    let story = choices.pick(&[Story::Leaves, Story::Replaced, Story::NotSent, Story::Paid]);
    let mut network = Network {
        workers,
        redis,
        messages: Vec::new(),
        mishaps,
        choices,
    };

    // The first request is claimed. Two stories go on without mishaps until its renewal, after 20
    // s.
    let first = network.workers[0].post("k", "b");
    let is_renewed = matches!(story, Story::NotSent | Story::Paid);
    if is_renewed {
        network.mishaps = 0;
        network.carry();
        network.workers[0].memory.pass(SECOND * 20);
        network.workers[0].pass(STEP);
        network.mishaps = mishaps;
    }
    network.carry();

    // Its story happens, after one of these delays.
    let later = network.choices.pick(&[0, 100, 150, 250]);
    network.pass(Duration::from_millis(later));
    let mut has_run = network.workers[0].executions.contains(&first);
    match story {
        Story::Paid => network.workers[0].respond(first, 201, "paid"),
        Story::NotSent => {
            has_run = false;
            network.workers[0].respond_as(first, ("no_healthy_upstream", None), 503);
        }
        Story::Leaves | Story::Replaced => {
            if network.workers[0].is_open(first) {
                network.workers[0].disconnect(first);
            }
        }
    }
    if story == Story::Replaced {
        network.workers[0].end();
    }

    // The first retry goes to the other worker.
    let retried = network.choices.pick(&[0, 200]);
    network.pass(Duration::from_millis(retried));
    let second = network.workers[1].post("k", "b");
    network.pass(SECOND);
    let ran_again = network.workers[1].executions.contains(&second);
    if ran_again {
        network.workers[1].respond(second, 201, "paid");
    }

    network.mishaps = 0;
    // Wait until even the slowest message has arrived.
    network.workers[0].memory.pass(SECOND * 10);
    network.pass(SECOND * 2);

    // The last retry shows what the record says. It may run only if nothing has run before.
    let third = network.workers[1].post("k", "b");
    network.carry();
    let outcome = network.workers[1].outcome(third);
    let is_right = expected_outcome(story, has_run, ran_again) == Some(outcome.as_str());
    if is_right {
        Ok(())
    } else {
        Err(format!(
            "{story:?}, ran {has_run} and {ran_again}, then {outcome}"
        ))
    }
}

/// Returns the number of runs, or the first failure.
fn run_all(mishaps: u8, is_careless: bool) -> Result<u32, String> {
    let (mut choices, mut runs) = (Choices::default(), 1);
    loop {
        run(&mut choices, mishaps, is_careless)
            .map_err(|why| format!("run {runs}, {:?}: {why}", choices.taken))?;
        if !choices.advance() {
            return Ok(runs);
        }
        runs += 1;
    }
}

#[test]
fn late_messages_neither_block_a_key_nor_run_it_twice() {
    // A run has one mishap. Two take half a minute in all, so only a raised `MODEL_RUNS` asks for
    // them.
    let mishaps = if from_environment("MODEL_RUNS", RUNS) > RUNS {
        2
    } else {
        1
    };
    let runs = run_all(mishaps, CAREFUL).unwrap_or_else(|why| panic!("{why}"));
    println!("{runs} runs");
    // Fewer runs would mean that the enumeration has lost its choices.
    assert!(runs > 500);
}

/// This shows that the test above can fail.
#[test]
fn the_model_detects_a_redis_that_ignores_deadlines() {
    println!(
        "{}",
        run_all(1, CARELESS).expect_err("a claim that Redis applies too late must be detected")
    );
}
