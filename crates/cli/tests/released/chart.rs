//! The chart has each released value, with its default. The test target `mesh` also renders
//! `chart-values.txt`.

use serde_json::Value;
use testkit::{deep_merge, documents_of};

use crate::build::{Build, NEWEST};
use crate::fixture::{Facts, assert_kept, fixture};

/// A file of the build's chart, parsed.
fn values(build: Build, file: &str) -> Value {
    let path = build
        .source()
        .join("deploy/helm/envoy-idempotency")
        .join(file);
    documents_of(path.to_str().unwrap()).remove(0)
}

/// The targets that the chart's schema allows.
fn targets(build: Build) -> Vec<String> {
    let schema = values(build, "values.schema.json");
    let names = schema["properties"]["target"]["enum"]
        .as_array()
        .unwrap()
        .iter();
    names
        .filter_map(Value::as_str)
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Adds one fact for each leaf of the values, with its path and its default.
fn add_defaults(path: &str, values: &Value, facts: &mut Facts) {
    match values.as_object().filter(|members| !members.is_empty()) {
        Some(members) => members
            .iter()
            .for_each(|(name, value)| add_defaults(&format!("{path}.{name}"), value, facts)),
        None => drop(facts.insert(format!("{path} is {values}"))),
    }
}

#[tokio::test]
async fn the_chart_has_every_released_value_with_its_default() {
    let observe = async |build| {
        let mut facts = Facts::new();
        add_defaults("", &values(build, "values.yaml"), &mut facts);
        facts
    };
    assert!(assert_kept(NEWEST, "chart", observe).await > 50);
}

#[tokio::test]
async fn the_chart_has_an_example_for_every_released_target() {
    let with_example = |build, target: &str| {
        let mut all = values(build, "values.yaml");
        deep_merge(&mut all, &values(build, &format!("examples/{target}.yaml")));
        all
    };
    // The fixture has one line for each target: its name, and all values of its example.
    let record = async |build| {
        targets(build)
            .iter()
            .map(|target| format!("{target} {}\n", with_example(build, target)))
            .collect()
    };
    let released = fixture(NEWEST, "chart-values", record).await;
    // Istio's gateway, sidecar and waypoint, and Envoy Gateway.
    assert_eq!(released.lines().count(), 4);
    for (target, _) in released.lines().map(|line| line.split_once(' ').unwrap()) {
        assert_eq!(with_example(Build::Today, target)["target"], target);
    }
}
