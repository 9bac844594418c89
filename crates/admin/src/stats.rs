//! Reads the answer of Envoy's `/stats`.

use std::collections::BTreeMap;

/// Counters and gauges by name.
pub struct Stats(BTreeMap<String, u64>);

impl Stats {
    pub fn parse(text: &str) -> Self {
        let values = text
            .lines()
            .filter_map(|line| line.split_once(": "))
            .filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?)))
            .collect();
        Self(values)
    }

    pub fn get(&self, name: &str) -> Option<u64> {
        self.0.get(name).copied()
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// The sum of the statistics whose names end with `suffix`.
    pub fn sum(&self, suffix: &str) -> u64 {
        self.0
            .iter()
            .filter(|(name, _)| name.ends_with(suffix))
            .map(|(_, value)| value)
            .sum()
    }
}
