//! Reads the answer of Envoy's `/stats`.

use std::collections::BTreeMap;

use envoy_model::envoy::canonical_stats_name;

/// Counters and gauges, by the names that every version of Envoy agrees on.
#[derive(Clone)]
pub struct Stats(BTreeMap<String, u64>);

impl Stats {
    pub fn parse(text: &str) -> Self {
        let mut values = BTreeMap::<String, u64>::new();

        for (name, value) in text.lines().filter_map(|line| line.rsplit_once(": ")) {
            if let Ok(value) = value.parse() {
                let total = values.entry(canonical_stats_name(name)).or_default();
                *total = total.saturating_add(value);
            }
        }

        Self(values)
    }

    pub fn into_map(self) -> BTreeMap<String, u64> {
        self.0
    }

    pub fn get(&self, name: &str) -> Option<u64> {
        self.0.get(name).copied()
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// The sum of the statistics whose names end with `suffix`.
    pub fn sum(&self, suffix: &str) -> u64 {
        self.sum_where(|name| name.ends_with(suffix))
    }

    pub fn sum_where(&self, is_wanted: impl Fn(&str) -> bool) -> u64 {
        self.0
            .iter()
            .filter(|(name, _)| is_wanted(name))
            .fold(0, |total, (_, value)| total.saturating_add(*value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_envoy_1_36_read_as_those_of_1_40() {
        let stats = Stats::parse(
            "http.a://b:c..downstream_rq_active: 1\nhttp.a_b_c.downstream_rq_active: 2\n",
        );

        assert_eq!(stats.get("http.a_b_c.downstream_rq_active"), Some(3));
    }
}
