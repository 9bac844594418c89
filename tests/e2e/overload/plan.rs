//! The storm's generator: a seed decides the set-up, the faults and the requests of a round.
//!
//! In a round, a burst of requests hits one worker while the service holds other executions. One
//! heavy caller has large responses to write and to replay. `Speed::new` takes the Mbit/s and the
//! round trip in ms of the wire, which is the path to Redis.

use std::fmt;
use std::time::Duration;

use testkit::redis_cluster::SHARDS;
use testkit::{Rng, Speed};

use super::audit::MIB;
use super::clients::Flaw;
use super::overload_testbed::Execution;
use super::service::{Payment, SMALL};
use super::storage::Kind;

/// The number of requests in a burst.
pub const BURST: usize = 2000;
/// The default of `max_response_body_bytes`.
const MAX_KEPT: usize = 256 * 1024;
/// Responses up to this total fit one caller's share of each budget, and what a replaced
/// configuration can hand over.
const MAX_FITTING: usize = 28 * MIB;
/// The same for all responses in the embedded table, whose parts fill unevenly.
const MAX_FITTING_TABLE: usize = 16 * MIB;
const CALLERS: usize = 50;

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    // The wire delivers nothing for this long.
    Stall(Duration),
    // The shard with this number is stopped for this long.
    Hang(usize, Duration),
    // Envoy gets a new configuration.
    Push,
}

#[derive(Clone)]
pub struct Round {
    pub seed: u64,
    pub kind: Kind,
    pub execution: Execution,
    pub speed: Speed,
    /// The bytes of the heavy caller's new responses, and of its replays.
    pub writes: usize,
    pub replays: usize,
    /// When the held executions end, counted from the burst.
    pub release: Duration,
    /// Each with its time, counted from the burst. At most one stall and one hang.
    pub faults: Vec<(Duration, Fault)>,
}

/// The payments of a round.
pub struct Load {
    /// Finished before the burst.
    pub completed: Vec<Payment>,
    /// Running when the burst comes.
    pub held: Vec<Payment>,
    pub burst: Vec<(Payment, Flaw)>,
}

impl Round {
    /// The short storm: every store, execution, speed and fault at least once.
    #[rustfmt::skip]
    pub fn fixed() -> Vec<Round> {
        use Execution::{Detached, Inline};
        use Fault::{Hang, Push, Stall};
        let round = |seed, kind, execution, speed, bytes, faults: &[(u64, Fault)]| {
            let faults = faults
                .iter()
                .map(|(at, fault)| (millis(*at), *fault))
                .collect();
            Round {
                seed,
                kind,
                execution,
                speed,
                writes: bytes,
                replays: bytes,
                release: millis(400),
                faults,
            }
        };

        let hang = [(0, Stall(millis(100))), (300, Hang(1, millis(1000)))];
        vec![
            round(1, Kind::Server, Inline, Speed::new(10, 20), MIB, &[]),
            round(2, Kind::Server, Detached, Speed::new(100, 5), 8 * MIB, &[(0, Push), (500, Stall(millis(1700)))]),
            round(3, Kind::Cluster, Inline, Speed::new(1000, 1), 8 * MIB, &hang),
            round(4, Kind::Embedded, Inline, Speed::UNLIMITED, 8 * MIB, &[(0, Push)]),
            round(5, Kind::Embedded, Detached, Speed::UNLIMITED, 8 * MIB, &[]),
        ]
    }

    /// Every other round on Redis writes compact records.
    pub fn is_compact(&self) -> bool {
        self.kind != Kind::Embedded && self.seed.is_multiple_of(2)
    }

    pub fn random(seed: u64) -> Round {
        let mut rng = Rng::new(seed);
        // A value that is listed more often is drawn more often.
        let kind = rng.pick(&[
            Kind::Embedded,
            Kind::Server,
            Kind::Server,
            Kind::Server,
            Kind::Cluster,
            Kind::Cluster,
        ]);
        let execution = rng.pick(&[Execution::Inline, Execution::Detached]);
        let speed = Speed::new(rng.pick(&[10, 100, 1000]), rng.pick(&[0, 1, 5, 10, 20]));
        let speed = if kind == Kind::Embedded {
            Speed::UNLIMITED
        } else {
            speed
        };

        // The heavy caller's bytes: a few MiB, or what the wire carries in some seconds.
        let mut volume = || match kind {
            Kind::Embedded => rng.pick(&[0, 8, 8, 24]) * MIB,
            Kind::Server | Kind::Cluster => speed
                .bytes_in(millis(rng.pick(&[0, 1000, 3000, 8000])))
                .min(24 * MIB),
        };
        let (mut writes, replays) = (volume(), volume());
        // More than the budgets. A detached rule would refuse to start that many executions.
        if speed.megabits >= 100 && execution == Execution::Inline && rng.one_in(4) {
            writes = 96 * MIB;
        }

        let mut faults = Vec::new();
        let length = |rng: &mut Rng| millis(rng.pick(&[100, 200, 500, 1000, 2000, 5000]));
        if kind != Kind::Embedded && !rng.one_in(3) {
            faults.push(Fault::Stall(length(&mut rng)));
        }
        if kind == Kind::Cluster && !rng.one_in(3) {
            faults.push(Fault::Hang(rng.below(SHARDS), length(&mut rng)));
        }
        faults.extend(vec![Fault::Push; rng.pick(&[0, 0, 1, 3])]);
        let mut moment = || millis(rng.pick(&[0, 100, 500, 2000]) + rng.below(100) as u64);
        let mut faults: Vec<_> = faults.into_iter().map(|fault| (moment(), fault)).collect();
        faults.sort_by_key(|(at, _)| *at);

        Round {
            seed,
            kind,
            execution,
            speed,
            writes,
            replays,
            release: moment(),
            faults,
        }
    }

    /// Whether the limits let the filter keep every response.
    pub fn fits(&self) -> bool {
        match self.kind {
            Kind::Embedded => self.writes + self.replays <= MAX_FITTING_TABLE,
            Kind::Server | Kind::Cluster => self.writes <= MAX_FITTING,
        }
    }

    pub fn has_push(&self) -> bool {
        self.faults
            .iter()
            .any(|(_, fault)| matches!(fault, Fault::Push))
    }

    pub fn load(&self) -> Load {
        let mut rng = Rng::new(!self.seed);
        // These payments are completed before the burst.
        let stored: Vec<_> = (0..CALLERS).map(|_| ordinary(&mut rng)).collect();
        let running = |rng: &mut Rng| {
            Payment {
                length: SMALL,
                ..ordinary(rng)
            }
            .held()
        };
        // Both kinds still run at the burst. Duplicates of the first wait, and those of the second
        // get 409.
        let awaited: Vec<_> = (0..20).map(|_| running(&mut rng).awaited()).collect();
        let guarded: Vec<_> = (0..10).map(|_| running(&mut rng)).collect();
        let (writes, replays) = (heavy(&mut rng, self.writes), heavy(&mut rng, self.replays));

        // The burst has the heavy caller's retries, and ordinary requests at random places between
        // them.
        let mut burst: Vec<_> = replays
            .iter()
            .map(|payment| (payment.clone(), Flaw::None))
            .collect();
        while burst.len() < BURST {
            let any = |rng: &mut Rng, of: &[Payment]| of[rng.below(of.len())].clone();
            // Of 20 requests, 8 are new, 5 are retries, 4 wait, 1 conflicts, 1 has another body,
            // and 1 no key.
            let request = match rng.below(20) {
                0..8 => (ordinary(&mut rng), Flaw::None),
                8..13 => (any(&mut rng, &stored), Flaw::None),
                13..17 => (any(&mut rng, &awaited), Flaw::None),
                17 => (any(&mut rng, &guarded), Flaw::None),
                18 => (any(&mut rng, &stored), Flaw::OtherBody),
                _ => (ordinary(&mut rng), Flaw::NoKey),
            };
            burst.insert(rng.below(burst.len() + 1), request);
        }

        let held = writes
            .into_iter()
            .map(Payment::held)
            .chain(awaited)
            .chain(guarded)
            .collect();
        Load {
            completed: [stored, replays].concat(),
            held,
            burst,
        }
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {}: {:?}, {:?}",
            self.seed, self.kind, self.execution
        )?;
        if self.kind != Kind::Embedded {
            write!(
                f,
                ", {} Mbit/s, {:?}",
                self.speed.megabits, self.speed.round_trip
            )?;
        }

        write!(
            f,
            ", {} KiB end at {:?}, {} KiB replayed",
            self.writes >> 10,
            self.release,
            self.replays >> 10
        )?;
        self.faults
            .iter()
            .try_for_each(|(at, fault)| write!(f, ", {fault:?} at {at:?}"))
    }
}

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A payment of one of many callers, mostly with a small response.
fn ordinary(rng: &mut Rng) -> Payment {
    let length = match rng.below(50) {
        0 => 10_000 + rng.below(20_000),
        1..6 => 1000 + rng.below(3000),
        _ => SMALL,
    };
    Payment::new(&format!("caller-{}", rng.below(CALLERS)), length)
}

/// Payments of the heavy caller whose responses have about this many bytes together.
fn heavy(rng: &mut Rng, mut bytes: usize) -> Vec<Payment> {
    let mut payments = Vec::new();
    while bytes > 0 {
        let length = if rng.one_in(2) {
            MAX_KEPT
        } else {
            MAX_KEPT - rng.below(MAX_KEPT * 3 / 4)
        };
        payments.push(Payment::new("heavy", length));
        bytes = bytes.saturating_sub(length);
    }
    payments
}
