//! Alternates subjects over several rounds, and reports medians and their ratios.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::load::{Load, Sample, Setting, Subject};
use crate::{Fallible, text};

/// The number and length of rounds.
#[derive(Debug, Clone, Copy)]
pub struct Effort {
    pub rounds: u32,
    pub time: Duration,
}

/// Every subject under one setting, as medians over the rounds.
pub struct Measured {
    pub setting: Setting,
    rows: Vec<(Subject, Sample)>,
    /// The per-round samples of each row.
    samples: Vec<Vec<Sample>>,
}

/// Measures all subjects under one setting.
pub fn take_turns(subjects: &[Subject], setting: Setting, effort: Effort) -> Fallible<Measured> {
    println!(
        "\n{:?}: {} worker(s), {} connection(s), bodies of {} B{}",
        setting.protocol,
        setting.workers,
        setting.connections,
        setting.body,
        setting
            .rate
            .map_or_else(String::new, |rate| format!(", {rate} arrivals/s"))
    );

    let subjects = &chosen(subjects);
    let mut samples: Vec<Vec<Sample>> = subjects.iter().map(|_| Vec::new()).collect();
    subjects
        .iter()
        .try_for_each(|subject| subject.prepare(setting.body))?;
    let mut loads: Vec<Load> = subjects
        .iter()
        .map(|subject| Load::connect(subject, setting))
        .collect();
    let mut order: Vec<usize> = (0..loads.len()).collect();

    // The speed of a shared machine changes within a second, so the turns are short. Each
    // connection still sends several requests.
    let turn = Duration::from_millis(
        setting
            .connections
            .max(if setting.rate.is_some() { 100 } else { 32 })
            .into(),
    );

    for round in 0..=effort.rounds {
        let end = Instant::now() + effort.time * u32::try_from(loads.len())?;
        while Instant::now() < end {
            fastrand::shuffle(&mut order);
            order.iter().try_for_each(|at| loads[*at].run(turn))?;
        }
        for (load, samples) in loads.iter_mut().zip(&mut samples) {
            let sample = load.take_sample();
            // The first round is the warm-up.
            if round > 0 {
                samples.push(sample);
            }
        }
    }

    let rows = subjects
        .iter()
        .cloned()
        .zip(samples.iter().map(|samples| medians(samples)))
        .collect();
    let measured = Measured {
        setting,
        rows,
        samples,
    };
    print!("{}", measured.table());
    Ok(measured)
}

/// `SUBJECTS` leaves out all others, so that a profiler sees one kind of request.
fn chosen(subjects: &[Subject]) -> Vec<Subject> {
    let names = text("SUBJECTS");
    let is_named = |subject: &&Subject| {
        names
            .as_ref()
            .is_none_or(|names| names.split(',').any(|name| name == subject.name))
    };
    subjects.iter().filter(is_named).cloned().collect()
}

/// Returns the median of each figure.
pub fn medians(samples: &[Sample]) -> Sample {
    let middle = |part: fn(&Sample) -> f64| median(samples.iter().map(part).collect());
    let server = |at: usize| median(samples.iter().map(|sample| sample.servers[at].1).collect());
    let servers = samples
        .first()
        .into_iter()
        .flat_map(|sample| &sample.servers);
    Sample {
        rate: middle(|sample| sample.rate),
        p50: middle(|sample| sample.p50),
        p99: middle(|sample| sample.p99),
        cpu: middle(|sample| sample.cpu),
        servers: servers
            .enumerate()
            .map(|(at, (name, _))| (*name, server(at)))
            .collect(),
    }
}

/// Returns the median, or the upper median for an even count.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

impl Measured {
    /// A subject's medians.
    pub fn sample_named(&self, name: &str) -> Option<&Sample> {
        self.rows
            .iter()
            .find(|(subject, _)| subject.name == name)
            .map(|(_, sample)| sample)
    }

    /// Returns the median of the processor time that a subject takes more than its baseline, in
    /// microseconds.
    pub fn added_cpu(&self, name: &str) -> f64 {
        self.added(name, |sample| sample.cpu)
    }

    /// Returns the median difference between a subject's figure and its baseline's.
    pub fn added(&self, name: &str, figure: fn(&Sample) -> f64) -> f64 {
        let subjects = self
            .rows
            .iter()
            .map(|(subject, _)| subject)
            .filter(|subject| subject.name == name);
        let rounds = subjects.flat_map(|subject| self.with_baseline(subject, figure));
        median(rounds.map(|(own, other)| own - other).collect())
    }

    /// Returns the median ratio of a subject's figure to its baseline's.
    fn times(&self, subject: &Subject, figure: fn(&Sample) -> f64) -> f64 {
        median(
            self.with_baseline(subject, figure)
                .into_iter()
                .map(|(own, other)| own / other)
                .collect(),
        )
    }

    /// Returns a subject's figure and its baseline's for each round.
    fn with_baseline(&self, subject: &Subject, figure: fn(&Sample) -> f64) -> Vec<(f64, f64)> {
        let of = |name: &str| {
            let row = self
                .rows
                .iter()
                .position(|(subject, _)| subject.name == name);
            row.into_iter()
                .flat_map(|row| &self.samples[row])
                .map(figure)
        };
        of(&subject.name).zip(of(&subject.against)).collect()
    }

    /// Formats the results for the terminal.
    fn table(&self) -> String {
        let mut text = format!(
            "  {:<28} {:>10} {:>9} {:>9} {:>8}   {}\n",
            "", "requests/s", "p50 µs", "p99 µs", "cpu µs", "requests/s and cpu, times that of"
        );
        for (subject, sample) in &self.rows {
            let servers: Vec<String> = sample
                .servers
                .iter()
                .map(|(name, cpu)| format!("; {name} {cpu:.0} µs"))
                .collect();
            text += &format!(
                "  {:<28} {:>10.0} {:>9.0} {:>9.0} {:>8.0}   {:.2} {:.2} {}{}\n",
                subject.name,
                sample.rate,
                sample.p50,
                sample.p99,
                sample.cpu,
                self.times(subject, |sample| sample.rate),
                self.times(subject, |sample| sample.cpu),
                subject.against,
                servers.concat()
            );
        }
        text
    }

    pub fn json(&self) -> Value {
        let rows: Vec<Value> = self
            .rows
            .iter()
            .map(|(subject, sample)| {
                let mut row = json!({
                    "name": subject.name, "requests_per_second": sample.rate.round(),
                    "p50_us": sample.p50, "p99_us": sample.p99, "cpu_us": round(sample.cpu, 1),
                    "share": round(self.times(subject, |sample| sample.rate), 3), "share_of": subject.against,
                    "cpu_times": round(self.times(subject, |sample| sample.cpu), 2),
                });
                for (name, cpu) in &sample.servers {
                    row["servers_cpu_us"][name] = json!(round(*cpu, 1));
                }
                row
            })
            .collect();

        json!({
            "workers": self.setting.workers, "connections": self.setting.connections, "body_bytes": self.setting.body,
            "protocol": format!("{:?}", self.setting.protocol), "arrivals_per_second": self.setting.rate,
            "subjects": rows,
        })
    }
}

/// Rounds to this many decimal places.
pub fn round(value: f64, places: i32) -> f64 {
    let factor = 10f64.powi(places);
    (value * factor).round() / factor
}
