//! Whether the output of `protect` sustains a high rate of payments on a large store.
//!
//! The section fails if a payment is refused or runs twice, if memory grows, or if a long
//! transaction in PostgreSQL more than doubles the p99 latency.

mod deployment;
mod payments;
mod phase;
mod plan;
mod store;

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::Postgres;

use self::deployment::{Deployment, Folder};
use self::payments::Payments;
use self::phase::{Phase, p99_millis};
use self::plan::Plan;
use self::store::Store;
use crate::{Bench, Fallible};

const MAX_P99_RATIO: f64 = 2.0;
/// In a full run, a leak of 20 bytes for each payment exceeds this.
const MAX_MEMORY_GROWTH: u64 = 16 << 20;
/// Records with this TTL outlast the run.
const LONG_TTL: Duration = Duration::from_hours(12);

pub fn measure(bench: &Bench) -> Fallible<Value> {
    let plan = Plan::from_environment()?;
    let mut results = json!({});
    let mut failures = Vec::new();

    // A run is long, so one store's failure must not cost the figures of the other.
    for name in &plan.stores {
        println!("\n{name}");
        match measure_store(bench, &plan, name) {
            Ok(result) => results[name] = result,
            Err(error) => failures.push(format!("{name}: {error}")),
        }
    }

    if !failures.is_empty() {
        return Err(failures.join("\n").into());
    }
    Ok(results)
}

fn measure_store(bench: &Bench, plan: &Plan, name: &str) -> Fallible<Value> {
    let store = Store::start(name, plan)?;
    let folder = Folder::protect(plan, &store, bench.upstream)?;

    // The seeded records are copies of one that the filter has written.
    folder.deploy()?.store_one_payment()?;
    let seeding = Instant::now();
    let lasting_records = |rate| plan.records.saturating_sub(plan.payments_at(rate));
    store.bulk_load(|| store.seed(lasting_records(plan.rate), LONG_TTL, plan.rate));
    println!("seeded in {} s", seeding.elapsed().as_secs());

    let deployment = folder.deploy()?;
    let mut payments = Payments::connect(deployment.port());
    let max_rate = payments.measure_max_rate(plan.warm_up())?;
    let rate = plan.sustainable_rate(max_rate);
    println!("at most {max_rate} payments/s, running {rate}/s");
    payments.saturate(plan.warm_up())?;

    let missing = lasting_records(rate) - lasting_records(plan.rate);
    store.seed(missing, LONG_TTL, rate);
    // The surplus expires during the seeding, the warm-up and the listing.
    store.seed(plan.payments_at(rate) * 3 / 2, Duration::ZERO, rate);
    store.finish_maintenance();

    let mut trial = Trial {
        plan,
        deployment: &deployment,
        payments,
        rate,
        result: json!({
            "seconds": plan.duration.as_secs(),
            "target_rate": plan.rate,
            "max_rate": max_rate,
            "rate": rate,
        }),
        failures: Vec::new(),
    };
    trial.run(&store)?;
    if let Store::Postgres(_) = store {
        trial.run_beside_list(&folder)?;
    }

    println!("{:#}", trial.result);
    if !trial.failures.is_empty() {
        return Err(trial.failures.join("; ").into());
    }
    Ok(trial.result)
}

/// The load on one store, with its figures and the limits that it has exceeded.
struct Trial<'a> {
    plan: &'a Plan,
    deployment: &'a Deployment,
    payments: Payments,
    rate: u32,
    result: Value,
    failures: Vec<String>,
}

impl Trial<'_> {
    /// Runs the load. PostgreSQL's transaction is open for the middle half, so that the run also
    /// covers the vacuum that follows it.
    fn run(&mut self, store: &Store) -> Fallible<()> {
        let size_before = store.size()?;
        self.run_phase("warm_up", self.plan.warm_up())?;

        let quarter = self.plan.duration / 4;
        let first = self.run_phase("first_quarter", quarter)?;
        let middle = match store {
            Store::Postgres(server) => self.run_beside_transaction(server, 2 * quarter)?,
            Store::Redis(_) => self.run_phase("middle_half", 2 * quarter)?,
        };
        let last = self.run_phase("last_quarter", quarter)?;

        let size_after = store.size()?;
        self.result["size_before"] = size_before.to_json();
        self.result["size_after"] = size_after.to_json();
        self.result["p99_ms"] = p99_millis(&[&first, &middle, &last]).into();

        self.check_memory(&first, &last);
        if let Store::Postgres(_) = store {
            self.check_latency(p99_millis(&[&middle]), p99_millis(&[&first, &last]));
            self.check_sweeps(size_after.records.saturating_sub(size_before.records));
        }
        Ok(())
    }

    /// Holds a snapshot, as `pg_dump` does.
    fn run_beside_transaction(&mut self, server: &Postgres, time: Duration) -> Fallible<Phase> {
        let mut holder = server.hold("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1");
        let phase = self.run_phase("open_transaction", time)?;
        if holder.exited().is_some() {
            return Err("the transaction ended early: lower CAPACITY_SECONDS".into());
        }

        server.release();
        Ok(phase)
    }

    /// This phase is separate, or it would raise the latency that the transaction is compared with.
    fn run_beside_list(&mut self, folder: &Folder) -> Fallible<()> {
        let mut list = folder.start_list();
        self.run_phase("list_newest", self.plan.duration / 10)?;

        let status = list.exited();
        self.result["list_has_finished"] = status.is_some().into();
        if status.is_some_and(|status| !status.success()) {
            self.failures.push(format!("list: {}", list.log_tail()));
        }
        Ok(())
    }

    fn run_phase(&mut self, name: &str, time: Duration) -> Fallible<Phase> {
        let shots = self.payments.send_at_rate(self.rate, time);
        let shots = shots.map_err(|error| format!("{name}: {error}"))?;
        let phase = Phase::new(shots, self.deployment.resident_bytes());
        self.payments.check_replays()?;

        println!("{name}: {}", phase.to_json());
        self.result["phases"][name] = phase.to_json();
        if !phase.has_kept_up() {
            let failure = format!("{name}: payments queued up: lower CAPACITY_RATE");
            self.failures.push(failure);
        }
        Ok(phase)
    }

    fn check_memory(&mut self, first: &Phase, last: &Phase) {
        for (process, bytes) in &last.resident_bytes {
            let growth = bytes.saturating_sub(first.resident_bytes[process]);
            if growth > MAX_MEMORY_GROWTH {
                let failure = format!("the memory of {process} grew by {} MiB", growth >> 20);
                self.failures.push(failure);
            }
        }
    }

    fn check_latency(&mut self, with_transaction: f64, without: f64) {
        self.result["p99_ms_with_transaction"] = with_transaction.into();
        self.result["p99_ms_without_transaction"] = without.into();
        if with_transaction > MAX_P99_RATIO * without {
            self.failures.push(format!(
                "the p99 is {with_transaction} ms with the open transaction, and {without} ms without"
            ));
        }
    }

    /// A sweeper that fell behind would make the latency look better than it is. Redis is not
    /// checked: it finds expired keys by sampling, and so keeps many of them for a while.
    fn check_sweeps(&mut self, added_rows: u64) {
        if added_rows > self.plan.payments_at(self.rate) / 10 {
            let failure = format!("the table grew by {added_rows} rows");
            self.failures.push(failure);
        }
    }
}
