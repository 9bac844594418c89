//! The size of a record in a PostgreSQL whose records expire as fast as they arrive.
//!
//! Time is compressed: records live for seconds, and autovacuum looks every second instead of every
//! minute. So the dead rows between two vacuums are a larger share of the table than with the
//! defaults.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::Postgres;

use super::BUSY;
use super::database::Database;
use super::instance::{Instance, Rule};
use crate::load::{Load, Setting};
use crate::turns::median;
use crate::{Bench, Fallible};

const TTL: Duration = Duration::from_secs(20);
const ARRIVALS: u32 = 600;
const STEP: Duration = Duration::from_secs(2);
/// The last of them is measured.
const LIFETIMES: u32 = 3;

pub fn measure(bench: &Bench, command: &Path) -> Fallible<Value> {
    let database = Database::Postgres(Postgres::start_with(&["autovacuum_naptime=1"]));
    let rule = Rule::With(json!({ "record_ttl": format!("{}s", TTL.as_secs()), "lock_ttl": "5s" }));
    let instance = Instance::start(
        bench,
        "steady",
        command,
        &rule,
        &["--store", &database.address()],
        None,
    )?;

    let mut load = Load::connect(
        &instance.subject,
        Setting {
            rate: Some(ARRIVALS),
            ..BUSY
        },
    );
    let (start, mut weights) = (Instant::now(), Vec::new());
    while start.elapsed() < TTL * LIFETIMES {
        load.run(STEP)?;
        if start.elapsed() > TTL * (LIFETIMES - 1) {
            weights.push(database.weigh()?);
        }
    }
    drop(load);
    instance.stop();

    let records = median(weights.iter().map(|(records, _)| *records as f64).collect()).round();
    let bytes = median(
        weights
            .iter()
            .map(|(records, size)| (size / records) as f64)
            .collect(),
    )
    .round();
    let parts = database.parts()?;
    println!("  postgres, steady: {bytes} bytes for each of {records} records; at the end {parts}");
    Ok(json!({ "records": records, "bytes": bytes, "at_the_end": parts }))
}
