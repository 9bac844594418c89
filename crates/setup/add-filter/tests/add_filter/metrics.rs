//! `insert` warns, with a line number, if the user's `stats_matcher` hides the filter's metrics.

use serde_json::json;

use crate::harness::{http1, protect, shop};

#[test]
fn a_stats_matcher_that_hides_the_metrics_gets_a_warning() {
    let mut bootstrap = shop(&json!({}), &http1());
    bootstrap["stats_config"] = json!({"stats_matcher": {"reject_all": true}});

    let warnings = protect(&bootstrap, json!({})).unwrap().warnings;

    let found = warnings
        .iter()
        .find(|warning| warning.message.contains("[hidden-metrics]"));
    assert!(
        found.is_some_and(|found| found.line.is_some()),
        "{warnings:?}"
    );
}
