//! The storm's upstream, which records each execution and sends a unique, seeded response.
//!
//! An execution's [`Plan`] follows from the seed, the key and the execution's number. Its response
//! has a mark, so that the audit can tell which execution answered a client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use testkit::storm::history::{Execution, Fault, mark, repeated_to_length};
use testkit::storm::ledger::{Ledger, TRY_HEADER};
use testkit::*;

use super::clients::{ENVOY_HEADER, VARIANTS, request_body};

pub const EXECUTION_HEADER: &str = "x-execution";
/// The rules' `max_response_body_bytes`.
pub const MAX_KEPT: usize = 32 * 1024;
/// Marks a body that matches no variant.
const NO_VARIANT: u8 = 255;

#[derive(Default)]
pub struct Upstream {
    seed: u64,
    ledger: Arc<Ledger>,
    /// The number of upcoming complete responses that trap their VM.
    pub armed: AtomicUsize,
    /// Whether Redis is down. Some runs outlast the outage and lose their leases.
    pub redis_away: watch::Sender<bool>,
    /// After the storm, every run succeeds immediately.
    pub calm: AtomicBool,
}

/// How one run goes.
struct Plan {
    status: u16,
    length: usize,
    delay: Duration,
    end: PlannedEnd,
    /// If Redis is down, the run continues this long after it recovers.
    outlasts_redis: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PlannedEnd {
    Whole,
    Chunked,
    CutOff,
    Reset,
}

impl Upstream {
    pub fn new(seed: u64, ledger: Arc<Ledger>) -> Arc<Upstream> {
        Arc::new(Upstream {
            seed,
            ledger,
            ..Upstream::default()
        })
    }

    pub fn behaviour(self: &Arc<Self>) -> Behaviour {
        let upstream = Arc::clone(self);
        Behaviour::func(move |seen, nth| Arc::clone(&upstream).answer(seen, nth))
    }

    /// Records the `nth` run of a key in the ledger, and answers as its plan says.
    async fn answer(self: Arc<Self>, seen: Seen, nth: usize) -> Reply {
        // `by` is the ID of the client's try. A request that didn't arrive whole is no run.
        let Some(by) = seen
            .header(TRY_HEADER)
            .and_then(|by| by.parse().ok())
            .filter(|_| seen.complete)
        else {
            return Reply::hang_up();
        };

        let key = seen.header("idempotency-key").expect("a key").to_owned();
        let attempt = seen
            .header("x-idempotency-attempt")
            .map_or(1, |n| n.parse().expect("a number"));
        let variant = VARIANTS
            .into_iter()
            .find(|variant| request_body(&key, *variant) == seen.body);
        let variant = variant.unwrap_or(NO_VARIANT);

        let plan = self.plan(&key, nth);
        let start = self.ledger.clock.now();
        let broken = matches!(plan.end, PlannedEnd::CutOff | PlannedEnd::Reset);
        let (status, length) = (plan.status, plan.length);
        let run = Execution {
            nth,
            attempt,
            by,
            variant,
            start,
            answered: None,
            status,
            length,
            broken,
        };
        self.ledger
            .key(&key, |history| history.executions.push(run));

        // Simulate work. If Envoy cancels the request, the task ends here.
        tokio::time::sleep(plan.delay).await;
        if let Some(longer) = plan.outlasts_redis.filter(|_| *self.redis_away.borrow()) {
            let _ = self.redis_away.subscribe().wait_for(|away| !*away).await;
            tokio::time::sleep(longer).await;
        }
        self.ledger.answered(&key, nth);

        let mark = mark(&key, nth, variant);
        let body = repeated_to_length(&mark, plan.length);
        let reply = Reply::status(plan.status).header("content-type", "text/plain");
        let reply = reply.header(EXECUTION_HEADER, &mark);

        // A detached response skips the filter, so the header that traps would be stored, and every
        // replay would trap.
        let passes = !seen.path.starts_with("/detached");
        let reply = if plan.end == PlannedEnd::Whole && passes && self.traps() {
            let envoy = seen
                .header(ENVOY_HEADER)
                .and_then(|envoy| envoy.parse().ok())
                .expect("an Envoy");
            self.ledger
                .happened(Fault::TrapAtResponse(envoy), self.ledger.clock.now());
            reply.header("x-test-fault", "trap")
        } else {
            reply
        };

        let (begin, rest) = body.split_at(body.len() / 2);
        match plan.end {
            PlannedEnd::Whole => reply.chunk(body),
            PlannedEnd::Chunked => reply
                .no_content_length()
                .chunk(begin.to_vec())
                .chunk(rest.to_vec()),
            // The barrier flushes earlier chunks before the abort.
            PlannedEnd::CutOff => {
                let sent = Barrier::new();
                sent.open();
                reply
                    .no_content_length()
                    .chunk(begin.to_vec())
                    .wait(&sent)
                    .abort()
            }
            PlannedEnd::Reset => Reply::hang_up(),
        }
    }

    /// Uses up one of the `armed` traps, and returns whether there was one.
    fn traps(&self) -> bool {
        self.armed
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |armed| {
                armed.checked_sub(1)
            })
            .is_ok()
    }

    fn plan(&self, key: &str, nth: usize) -> Plan {
        let mut rng = Rng::new(mix(self.seed, &format!("{key}#{nth}")));
        let (delay, end) = (Duration::ZERO, PlannedEnd::Whole);
        let mut plan = Plan {
            status: 200,
            length: 200,
            delay,
            end,
            outlasts_redis: None,
        };
        if self.calm.load(Ordering::Relaxed) {
            return plan;
        }

        let millis = match rng.below(30) {
            // Longer than a lease.
            0 => 4000,
            1..5 => 200 + rng.below(600),
            _ => rng.below(40),
        };
        plan.delay = Duration::from_millis(millis as u64);
        let longer = Duration::from_millis(rng.below(1500) as u64);
        plan.outlasts_redis = rng.one_in(2).then_some(longer);
        plan.length = rng.pick(&[100, 200, 400, 3000, 20_000]);

        // The third run always succeeds, so that every key settles.
        let luck = if nth < 3 { rng.below(100) } else { 0 };
        match luck {
            0..50 => {}
            50..62 => plan.status = 201,
            62..68 => plan.status = rng.pick(&[400, 404]),
            68..75 => plan.status = 503,
            75..78 => plan.status = 429,
            78..85 => plan.status = 500,
            85..89 => plan.end = PlannedEnd::Reset,
            89..93 => plan.end = PlannedEnd::CutOff,
            93..95 => plan.length = MAX_KEPT + 1000,
            _ => plan.end = PlannedEnd::Chunked,
        }
        plan
    }
}

/// Derives a seed from a name (FNV-1a).
pub fn mix(seed: u64, name: &str) -> u64 {
    name.bytes()
        .fold(seed ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        })
}
