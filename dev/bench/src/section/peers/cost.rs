//! What an entrant adds to its baseline, as JSON, as a table and as a chart.

use serde_json::{Value, json};

use super::RATE;
use super::entrants::Entrant;
use crate::load::Sample;
use crate::plot::{Bar, bar_chart};
use crate::turns::{Measured, round};

/// Added time for each request, in microseconds.
pub struct Cost<'a> {
    pub entrant: &'a Entrant,
    pub cpu: f64,
    pub cpu_with_redis: f64,
    /// The rest is at the fixed arrival rate.
    paced_cpu_with_redis: f64,
    p50: f64,
    p99: f64,
    carries_the_rate: bool,
}

fn with_servers(sample: &Sample) -> f64 {
    sample.cpu + sample.servers.iter().map(|(_, cpu)| cpu).sum::<f64>()
}

impl<'a> Cost<'a> {
    /// `None` if `SUBJECTS` left out the entrant or its baseline.
    pub fn from_measurements(
        entrant: &'a Entrant,
        loaded: &Measured,
        paced: &Measured,
    ) -> Option<Self> {
        let name = &entrant.subject.name;
        paced.sample_named(&entrant.subject.against)?;
        Some(Self {
            entrant,
            cpu: loaded.added_cpu(name),
            cpu_with_redis: loaded.added(name, with_servers),
            paced_cpu_with_redis: paced.added(name, with_servers),
            p50: paced.added(name, |sample| sample.p50),
            p99: paced.added(name, |sample| sample.p99),
            carries_the_rate: paced.sample_named(name)?.rate >= 0.95 * f64::from(RATE),
        })
    }

    pub fn name(&self) -> &str {
        &self.entrant.subject.name
    }

    pub fn json(&self) -> Value {
        let Entrant {
            subject,
            kind,
            lacks,
            race,
            redis_bytes,
        } = self.entrant;
        json!({
            "name": subject.name, "kind": format!("{kind:?}"), "against": subject.against, "lacks": lacks,
            "survives_the_race": race.is_survived(), "20_at_once": race.json(), "redis_bytes_per_record": redis_bytes,
            "added_cpu_us": round(self.cpu, 1), "added_cpu_with_redis_us": round(self.cpu_with_redis, 1),
            "at_fixed_rate": {
                "is_carried": self.carries_the_rate, "added_cpu_with_redis_us": round(self.paced_cpu_with_redis, 1),
                "added_p50_us": self.p50.round(), "added_p99_us": self.p99.round(),
            },
        })
    }
}

/// Formats the costs as Markdown.
pub fn table(costs: &[Cost]) -> String {
    let row = |cost: &Cost| {
        format!(
            "| {} | {} | {:.0} | {:.0} | {} | {:.0} | {:.0}{} |\n",
            cost.name(),
            if cost.entrant.race.is_survived() {
                "yes"
            } else {
                "no"
            },
            cost.cpu,
            cost.cpu_with_redis,
            cost.entrant
                .redis_bytes
                .map_or_else(|| "—".to_owned(), |bytes| bytes.to_string()),
            cost.p50,
            cost.p99,
            if cost.carries_the_rate {
                ""
            } else {
                " (falls behind the rate)"
            },
        )
    };
    let head = "| adds | survives the race | CPU, µs | with Redis's, µs | bytes in Redis | p50, µs | p99, µs |\n\
                |---|---|---|---|---|---|---|\n";
    head.to_owned() + &costs.iter().map(row).collect::<String>()
}

pub fn picture(costs: &[Cost]) -> String {
    let bar = |cost: &Cost| Bar {
        name: cost.name().to_owned()
            + if cost.entrant.race.is_survived() {
                ""
            } else {
                " (loses the race)"
            },
        parts: vec![cost.cpu, cost.cpu_with_redis - cost.cpu],
    };
    let bars: Vec<Bar> = costs.iter().map(bar).collect();
    bar_chart(
        "Processor time that protection adds to a request, µs",
        &["proxy or service", "Redis"],
        &bars,
    )
}
