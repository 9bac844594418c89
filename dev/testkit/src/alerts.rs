//! Feeds real scrapes to the shipped alert rules, on a virtual clock.

use std::collections::BTreeMap;
use std::process::Command;

use serde_json::{Value, json};

use crate::envoy::Envoy;
use crate::envoy::config::repository;
use crate::process::run;
use crate::prometheus::tools;

/// The filter's counters and gauges in one scrape.
#[derive(Debug)]
pub struct Scrape(BTreeMap<String, f64>);

/// The metrics of one proxy, with a sample for each minute.
pub struct Timeline {
    series: BTreeMap<String, Vec<f64>>,
    minutes: u32,
}

impl Envoy {
    pub async fn scrape(&self) -> Scrape {
        Scrape::parse(&self.admin_get("/stats/prometheus").await)
    }
}

impl Scrape {
    pub fn parse(text: &str) -> Self {
        let mut values = BTreeMap::new();
        for line in text.lines().filter(|line| line.starts_with("idempotency_")) {
            if let Some((name, value)) = line.split_once("{} ") {
                values.insert(name.to_owned(), value.parse().unwrap());
            }
        }

        assert!(!values.is_empty(), "no metrics of the filter in {text}");
        Self(values)
    }

    /// Takes a name as the filter spells it, such as `capacity.records`.
    pub fn get(&self, name: &str) -> u64 {
        self.0[&format!("idempotency_{}", name.replace('.', "_"))] as u64
    }

    /// The gauge `capacity.NAME` in percent of its limit, or 0 if that is not known yet.
    pub fn percent_full(&self, name: &str) -> u64 {
        let used = self.get(&format!("capacity.{name}"));
        let limit = self.get(&format!("capacity.{name}_limit"));
        (used * 100).checked_div(limit).unwrap_or_default()
    }
}

impl Timeline {
    pub fn starting_with(scrape: &Scrape) -> Self {
        let series = scrape
            .0
            .iter()
            .map(|(name, value)| (name.clone(), vec![*value]));
        Self {
            series: series.collect(),
            minutes: 0,
        }
    }

    /// Lets `minutes` pass, in which each metric moves evenly to its value in `scrape`. A limit
    /// has its new value from the start.
    pub fn advance(&mut self, minutes: u32, scrape: &Scrape) {
        for (name, samples) in &mut self.series {
            let end = scrape.0[name];
            let start = if name.ends_with("_limit") {
                end
            } else {
                *samples.last().unwrap()
            };

            for minute in 1..=minutes {
                samples.push(start + (end - start) * f64::from(minute) / f64::from(minutes));
            }
        }
        self.minutes += minutes;
    }

    /// Fails unless exactly these alerts have fired within the last `minutes`.
    #[track_caller]
    pub fn assert_fired(&self, minutes: u32, alerts: &[&str]) {
        let expected: Vec<Value> = alerts
            .iter()
            .map(|alert| json!({"labels": format!("{{alertname=\"{alert}\"}}"), "value": 1}))
            .collect();
        let seconds = minutes * 60 - 1;
        let test = json!({
            "rule_files": [repository().join("observability/alerts.yaml")],
            "tests": [{
                "interval": "1m",
                "input_series": self.input_series(),
                "promql_expr_test": [{
                    "expr": format!("max by (alertname) (max_over_time(ALERTS{{alertstate='firing'}}[{seconds}s]))"),
                    "eval_time": format!("{}m", self.minutes),
                    "exp_samples": expected,
                }],
            }],
        });

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, test.to_string()).unwrap();
        run(Command::new(tools().join("promtool"))
            .args(["test", "rules"])
            .arg(file.path()));
    }

    fn input_series(&self) -> Vec<Value> {
        let mut input = Vec::new();
        for (name, samples) in &self.series {
            let values: Vec<String> = samples.iter().map(f64::to_string).collect();
            input.push(json!({
                "series": format!("{name}{{job='envoy',instance='a'}}"),
                "values": values.join(" "),
            }));
        }
        input
    }
}
