//! Plays random sequences of requests, store operations and faults on the shipped worker, and
//! checks the filter's guarantees after every step.
//!
//! `MODEL_SEED`, `MODEL_RUNS` and `MODEL_STEPS` change the budget. A failure prints the seed that
//! repeats it and the shortest sequence of steps found that still fails.
//!
//! A `World` holds simulated Envoys with their clients, a service and a store. It takes one `Step`
//! at a time, and its oracle checks the guarantees. At the end, `settle` stops the faults and lets
//! everything finish, and `probe` checks that no key is stuck. A `Mistake` is a deliberate bug that
//! the model must detect.

mod late;
mod link;
mod mistakes;
mod oracle;
mod search;
mod steps;
mod store;
mod workers;
mod world;

use std::cell::Cell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

use oracle::{Broken, Verdict, Violation, broken};
use simulation::Rng;
use steps::Step;
use store::Mistake;
use world::{Settings, Tally, World};

const RUNS: u64 = 500;
const STEPS: u64 = 160;

/// A run that violated a guarantee.
struct Failure {
    seed: u64,
    settings: Settings,
    steps: Vec<Step>,
    violation: Violation,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { broken, why } = &self.violation;
        writeln!(f, "{broken:?}: {why}")?;
        writeln!(f, "with {:?}", self.settings)?;
        writeln!(f, "after {} steps:", self.steps.len())?;
        for Step { action, meets } in &self.steps {
            writeln!(
                f,
                "    {action:?}{}",
                meets.map_or(String::new(), |meets| format!(", inside: {meets:?}"))
            )?;
        }
        write!(
            f,
            "again: MODEL_SEED={} MODEL_RUNS=1 cargo test --test worker model::random",
            self.seed
        )
    }
}

/// Runs one seed. Returns the event counts and the highest execution count of any key.
fn run(seed: u64, steps: u64, mistake: Option<Mistake>) -> Result<(Tally, usize), Box<Failure>> {
    let mut rng = Rng::new(seed);
    let settings = Settings::random(&mut rng, mistake);
    let (mut taken, mut next_id) = (Vec::new(), 0);
    let mut world = World::new(&settings);

    let verdict = judge(|| {
        for _ in 0..steps {
            let step = world.choose(&mut rng, next_id);
            // A step and the action that interrupts it may each start a request.
            next_id += 2;
            taken.push(step);
            world.step(step)?;
        }
        world.settle()?;
        world.probe()
    });

    let Err(violation) = verdict else {
        return Ok((std::mem::take(&mut world.tally), world.most_executions()));
    };
    let (steps, violation) = shorten(&settings, taken, violation);
    Err(Box::new(Failure {
        seed,
        settings,
        steps,
        violation,
    }))
}

/// Converts a proxy or worker panic into a violation. It silences the panic, which shrinking
/// repeats many times.
fn judge(act: impl FnOnce() -> Verdict) -> Verdict {
    thread_local!(static IS_QUIET: Cell<bool> = const { Cell::new(false) });
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !IS_QUIET.get() {
                usual(info);
            }
        }));
    });

    IS_QUIET.set(true);
    let verdict = catch_unwind(AssertUnwindSafe(act));
    IS_QUIET.set(false);
    verdict.unwrap_or_else(|panic| {
        let why = panic.downcast_ref::<String>().cloned();
        broken(
            Broken::Punished,
            why.or_else(|| panic.downcast_ref::<&str>().map(|why| (*why).to_owned()))
                .unwrap_or_default(),
        )
    })
}

/// Plays these steps again in a new world.
fn repeat(settings: &Settings, steps: &[Step]) -> Verdict {
    judge(|| {
        let mut world = World::new(settings);
        steps.iter().try_for_each(|step| world.step(*step))?;
        world.settle()?;
        world.probe()
    })
}

/// Removes steps as long as the same guarantee is violated: first half of them at a time, then ever
/// shorter stretches.
fn shorten(
    settings: &Settings,
    mut steps: Vec<Step>,
    mut violation: Violation,
) -> (Vec<Step>, Violation) {
    let mut length = steps.len().div_ceil(2);
    while length > 0 {
        let mut at = 0;
        while at < steps.len() {
            let end = (at + length).min(steps.len());
            let shorter = [&steps[..at], &steps[end..]].concat();
            match repeat(settings, &shorter) {
                Err(found) if found.broken == violation.broken => {
                    (steps, violation) = (shorter, found)
                }
                Ok(()) | Err(_) => at = end,
            }
        }
        length /= 2;
    }
    (steps, violation)
}

fn from_environment(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| {
        value
            .parse()
            .unwrap_or_else(|_| panic!("{name}={value} is not a number"))
    })
}

/// The events that a full set of runs must have seen.
const HAPPENS: [&str; 18] = [
    "a claim was handed over",
    "a client left",
    "a configuration was pushed",
    "a reply is lost",
    "a request waited for the service",
    "a response met a full spill",
    "a takeover ran",
    "a thread died",
    "a worker left an end behind",
    "an Envoy crashed",
    "an answer came twice",
    "an operation is lost",
    "an operation was carried out late",
    "executed",
    "executed unprotected",
    "refused: abandoned",
    "the store was away",
    "two threads met in shared data",
];

#[test]
fn a_seed_repeats_its_run() {
    for seed in 1..20 {
        let [first, second] =
            [(); 2].map(|()| run(seed, STEPS, None).map_err(|failure| failure.to_string()));
        assert_eq!(first, second);
    }
}

/// `make test` leaves these tests to `make test-rest`, because of their sizes.
mod large {
    use super::*;

    #[test]
    fn random_interleavings_break_no_guarantee() {
        let (seed, runs) = (
            from_environment("MODEL_SEED", 1),
            from_environment("MODEL_RUNS", RUNS),
        );
        let steps = from_environment("MODEL_STEPS", STEPS);
        println!("MODEL_SEED={seed} MODEL_RUNS={runs} MODEL_STEPS={steps}");

        let (mut tally, mut most_executions) = (Tally::new(), 0);
        for seed in seed..seed.saturating_add(runs) {
            match run(seed, steps, None) {
                Ok((happened, executions)) => {
                    happened
                        .into_iter()
                        .for_each(|(what, times)| *tally.entry(what).or_default() += times);
                    most_executions = most_executions.max(executions);
                }
                Err(failure) => panic!("{failure}"),
            }
        }

        println!("{tally:#?}\nat most {most_executions} executions of one key");
        // A smaller budget than the default may miss the rare events.
        if runs >= RUNS && steps >= STEPS {
            assert_every_event_happened(&tally, most_executions);
        }
    }

    /// The runs prove something only if each kind of event has happened several times, and if some
    /// key has run more than once, as it may after a release.
    fn assert_every_event_happened(tally: &Tally, most_executions: usize) {
        for what in HAPPENS {
            assert!(
                tally.get(what).is_some_and(|times| *times >= 5),
                "{what}: {:?}",
                tally.get(what)
            );
        }
        assert!(most_executions > 1, "no key was ever executed again");
    }
}
