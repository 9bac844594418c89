//! Samples the filter's counters in one Envoy, and draws their rates.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use idempotency_records::clock;

const INTERVAL: Duration = Duration::from_secs(2);
/// The time that the chart shows grows from `MIN_SPAN` to `MAX_SPAN`.
const MIN_SPAN: Duration = Duration::from_secs(10);
const MAX_SPAN: Duration = Duration::from_secs(300);
/// The size of the chart in the units of its SVG.
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 100.0;

/// Each line's name, and the counters that it sums. A name that ends with a dot stands for a group.
const LINES: [(&str, &[&str]); 3] = [
    ("executions", &["executed"]),
    ("replays", &["replayed"]),
    (
        "refusals",
        &[
            "conflicts",
            "mismatches",
            "failed_replies",
            "other_credential",
            "not_kept_replies",
            "store_full",
            "execution_unavailable",
            "over_share",
            "rejected.",
        ],
    ),
];

/// Returns Envoy's statistics, or a message for the operator.
pub type ReadStats = Box<dyn Fn() -> Result<Stats, Box<dyn std::error::Error>> + Send>;

/// Each counter and gauge by its name.
pub type Stats = BTreeMap<String, u64>;

type Counts = [u64; LINES.len()];

#[derive(Default)]
pub struct Traffic(Mutex<Samples>);

#[derive(Default)]
struct Samples {
    counts: VecDeque<(Instant, Counts)>,
    /// Why the latest sample is missing.
    failure: Option<String>,
}

pub struct Chart {
    pub lines: Vec<Line>,
    /// The rate at the upper edge, per second.
    pub top: u64,
    pub span: Duration,
    pub failure: Option<String>,
}

pub struct Line {
    pub name: &'static str,
    /// The sum over the chart.
    pub total: u64,
    pub points: String,
}

/// The growth of one line between two samples.
struct Step {
    /// The time of the later sample.
    at: Instant,
    growth: u64,
    /// The growth per second.
    rate: f64,
}

impl Traffic {
    /// Starts a thread that calls `read` every `INTERVAL`, until the returned value is dropped.
    pub fn start_sampling(read: ReadStats) -> Arc<Self> {
        let traffic = Arc::new(Self::default());
        let watched = Arc::downgrade(&traffic);
        thread::spawn(move || {
            while let Some(traffic) = watched.upgrade() {
                traffic.add(read().map_err(|error| error.to_string()), clock::now());
                thread::sleep(INTERVAL);
            }
        });
        traffic
    }

    /// Stores a sample of the counters, or why there is none, and drops those that are too old.
    fn add(&self, stats: Result<Stats, String>, now: Instant) {
        let counts = stats.and_then(|stats| {
            counts(&stats).ok_or_else(|| "it has no counters of the filter".to_owned())
        });

        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        samples
            .counts
            .retain(|(at, _)| now.duration_since(*at) < MAX_SPAN);
        match counts {
            Ok(counts) => {
                samples.counts.push_back((now, counts));
                samples.failure = None;
            }
            Err(why) => samples.failure = Some(why),
        }
    }

    /// Turns the samples into the points of each line, scaled to the highest rate.
    pub fn chart(&self, now: Instant) -> Chart {
        let samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let top = (0..LINES.len())
            .flat_map(|line| samples.steps(line))
            .map(|step| step.rate.ceil())
            .fold(1.0, f64::max);
        // A rate needs two samples, so the first point is at the second one.
        let span = match samples.counts.get(1) {
            Some((first, _)) => now.duration_since(*first).max(MIN_SPAN),
            None => MIN_SPAN,
        };

        let mut lines = Vec::new();
        for (index, (name, _)) in LINES.into_iter().enumerate() {
            let mut line = Line {
                name,
                total: 0,
                points: String::new(),
            };
            for step in samples.steps(index) {
                let age = now.duration_since(step.at).div_duration_f64(span);
                let x = WIDTH * (1.0 - age);
                let y = HEIGHT * (1.0 - step.rate / top);
                let _ = write!(line.points, "{x:.1},{y:.1} ");
                line.total = line.total.saturating_add(step.growth);
            }
            lines.push(line);
        }

        Chart {
            lines,
            top: top as u64,
            span,
            failure: samples.failure.clone(),
        }
    }
}

impl Samples {
    /// The steps of the line that has this index in [`LINES`].
    fn steps(&self, line: usize) -> impl Iterator<Item = Step> {
        let pairs = self.counts.iter().zip(self.counts.iter().skip(1));
        pairs.filter_map(move |((from, before), (to, after))| {
            let before = *before.get(line)?;
            let after = *after.get(line)?;
            // Counters restart with Envoy.
            let growth = after.checked_sub(before).unwrap_or(after);
            Some(Step {
                at: *to,
                growth,
                rate: growth as f64 / to.duration_since(*from).as_secs_f64(),
            })
        })
    }
}

/// Sums the filter's counters, for each of `LINES`. Returns `None` if there are
/// none, of either the Wasm or the native module.
fn counts(stats: &Stats) -> Option<Counts> {
    let counters: Vec<(&str, u64)> = stats
        .iter()
        .filter_map(|(name, value)| Some((own_name(name)?, *value)))
        .collect();
    if counters.is_empty() {
        return None;
    }
    Some(LINES.map(|(_, parts)| sum(&counters, parts)))
}

/// The name of one of the filter's counters, without its prefixes.
fn own_name(name: &str) -> Option<&str> {
    let name = ["wasmcustom.", "dynamicmodulescustom."]
        .iter()
        .find_map(|build| name.strip_prefix(build))?;
    name.strip_prefix("idempotency.")
}

/// The sum of the counters that `parts` name, as in [`LINES`].
fn sum(counters: &[(&str, u64)], parts: &[&str]) -> u64 {
    let mut total = 0_u64;
    for (name, value) in counters {
        let is_part = parts
            .iter()
            .any(|part| name == part || (part.ends_with('.') && name.starts_with(part)));
        if is_part {
            total = total.saturating_add(*value);
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stats(executed: u64) -> Result<Stats, String> {
        let counters = [
            ("wasmcustom.idempotency.executed", executed),
            (
                "dynamicmodulescustom.idempotency.rejected.missing_key",
                executed / 10,
            ),
            ("wasmcustom.idempotency.rule.pay.executed", 9),
            ("wasmcustom.idempotency.mismatches.recipe", 9),
        ];

        Ok(Stats::from(
            counters.map(|(name, value)| (name.to_owned(), value)),
        ))
    }

    #[test]
    fn the_chart_has_rates_and_outlives_a_restart_of_envoy() {
        let (traffic, start) = (Traffic::default(), clock::now());
        for (second, stats) in [
            (0, stats(100)),
            (2, stats(120)),
            (4, Err("gone".into())),
            (6, stats(20)),
        ] {
            traffic.add(stats, start + Duration::from_secs(second));
        }

        let Chart {
            lines,
            top,
            failure,
            ..
        } = traffic.chart(start + Duration::from_secs(6));
        assert_eq!((top, failure), (10, None));
        assert_eq!(
            lines.iter().map(|line| line.total).collect::<Vec<_>>(),
            [40, 0, 4]
        );
        assert_eq!(lines[0].points, "180.0,0.0 300.0,50.0 ");
    }

    #[test]
    fn old_samples_are_dropped_and_a_failure_is_reported() {
        let (traffic, start) = (Traffic::default(), clock::now());
        for second in 0..1_000 {
            traffic.add(stats(second), start + Duration::from_secs(second));
        }
        traffic.add(
            Ok(Stats::from([("server.live".to_owned(), 1)])),
            start + Duration::from_secs(1_000),
        );
        let chart = traffic.chart(start + Duration::from_secs(1_000));
        assert_eq!(
            (chart.lines[0].total, chart.failure.as_deref()),
            (298, Some("it has no counters of the filter"))
        );
    }
}
