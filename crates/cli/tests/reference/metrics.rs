//! Generates docs/reference/metrics.md from the filter's table, and from what the store service and
//! `settle` expose.

use std::collections::BTreeSet;
use std::net::TcpListener;

use idempotency::config;
use idempotency::metrics::{Counter, Gauge, Histogram, names_by_rule};
use testkit::StoreService;
use testkit::cli::Cli;
use testkit::files::read;

use crate::page::{self, ReferenceEntry, code_list, item, paragraph};

#[tokio::test]
async fn the_page_is_current() {
    let entries = [
        filter_metrics(),
        vec![by_rule()],
        store_service_metrics().await,
        settle_metrics(),
    ];
    page::check("docs/reference/metrics.md", entries.concat());
}

/// Each metric of the filter, with its doc comment in the source as its meaning.
fn filter_metrics() -> Vec<ReferenceEntry> {
    let source = read("src/metrics.rs");
    let counters = Counter::ALL.iter().map(|each| (each.name(), "counter"));
    let gauges = Gauge::ALL.iter().map(|each| (each.name(), "gauge"));
    let histograms = Histogram::ALL.iter().map(|each| (each.name(), "histogram"));
    let entry = |(name, kind): (&str, &str)| {
        let meaning = doc_comment(&source, &format!(" = \"{name}\","));
        let series = format!("idempotency_{}", name.replace('.', "_"));
        (
            name.to_owned(),
            item(&format!("**`{name}`** ({kind}, `{series}`). {meaning}")),
        )
    };
    counters
        .chain(gauges)
        .chain(histograms)
        .map(entry)
        .collect()
}

/// The comment above the line that ends like this.
fn doc_comment(source: &str, end: &str) -> String {
    // The lines before it, from the bottom up, without the beginning of the line itself.
    let above = source.split_once(end).unwrap().0.lines().rev().skip(1);
    let mut lines: Vec<&str> = above
        .map_while(|line| line.trim().strip_prefix("/// "))
        .collect();
    assert!(!lines.is_empty(), "no comment describes{end}");
    lines.reverse();
    lines.join(" ")
}

/// The outcomes that `metrics.per_rule` counts. Each is the second part of a metric's name.
fn by_rule() -> ReferenceEntry {
    let config = br#"{
        "store": {"shared_data": {}},
        "metrics": {"per_rule": true},
        "rules": [{"name": "a", "scope": "shared"}]
    }"#;
    let names = names_by_rule(&config::load(config).unwrap());
    let outcomes = code_list(names.iter().map(|name| name.split('.').nth(1).unwrap()));
    (
        "by_rule".to_owned(),
        paragraph(&format!("The outcomes are {outcomes}.")),
    )
}

async fn store_service_metrics() -> Vec<ReferenceEntry> {
    // The service has all its metrics before its store has answered.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let service = StoreService::spawn(StoreService::command(
        Cli::path(),
        silent.local_addr().unwrap(),
    ))
    .await;
    exposed(&service.admin_get("/metrics").await.text())
}

fn settle_metrics() -> Vec<ReferenceEntry> {
    let metrics = idempotency_settle::Metrics::default();
    // The gauges are exposed only after a pass over a store.
    metrics.end_pass(Some(idempotency_settle::Census::default()));
    exposed(&metrics.text())
}

/// Reads the text format of Prometheus, or of OpenMetrics.
fn exposed(text: &str) -> Vec<ReferenceEntry> {
    let family = |family: &str| {
        // A family has the line "NAME HELP", the line "# TYPE NAME KIND", and its samples.
        let mut lines = family.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
        // A sample has at most one label, as in `name{label="value"}`. `le` only names a bucket.
        let labels = lines.filter_map(|line| line.split(['{', '}']).nth(1)?.split_once('='));
        let labels: BTreeSet<_> = labels.filter(|(label, _)| *label != "le").collect();
        let mut meaning = format!("{}.", help.trim_end_matches('.'));
        if let Some((label, _)) = labels.first() {
            let values = code_list(labels.iter().map(|(_, value)| value.trim_matches('"')));
            meaning += &format!(" The label `{label}` is one of {values}.");
        }
        // OpenMetrics leaves this suffix out of a counter's family.
        let suffix = if kind == "counter" && !name.ends_with("_total") {
            "_total"
        } else {
            ""
        };
        entry(format!("{name}{suffix}"), kind, &meaning)
    };
    text.split("# HELP ").skip(1).map(family).collect()
}

fn entry(name: String, kind: &str, meaning: &str) -> ReferenceEntry {
    let text = item(&format!("**`{name}`** ({kind}). {meaning}"));
    (name, text)
}
