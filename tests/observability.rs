//! What `observability/` and its documents say agrees with the source, and with each other.
//!
//! Nothing runs here: the tests read the alert rules, the dashboard and the runbooks as text.
//! `tests/e2e/monitoring/` runs them on a real Prometheus.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use idempotency::metrics::{Counter, Gauge, Histogram};
use serde_json::Value;

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Name and type of every metric of the filter.
fn metrics() -> BTreeMap<&'static str, &'static str> {
    let counters = Counter::ALL.iter().map(|each| (each.name(), "counter"));
    let gauges = Gauge::ALL.iter().map(|each| (each.name(), "gauge"));
    let histograms = Histogram::ALL.iter().map(|each| (each.name(), "histogram"));
    counters.chain(gauges).chain(histograms).collect()
}

/// The name under which Prometheus has a metric of the filter.
fn in_prometheus(name: &str) -> String {
    format!("idempotency_{}", name.replace('.', "_"))
}

/// The names that a query may use.
fn series() -> BTreeSet<String> {
    let mut names: BTreeSet<String> = ["success", "failure", "backoff"]
        .map(|end| format!("envoy_wasm_idempotency_vm_reload_{end}"))
        .into();
    names.insert("envoy_wasm_idempotency_vm_reload".to_owned());
    names.insert("envoy_server_uptime".to_owned());
    // Only the native module has this metric.
    names.insert(in_prometheus("panics"));
    names.insert("idempotency_run_earlier_settings".to_owned());
    // `idempotency settle` serves these. The command's tests check their alerts.
    names.extend(
        ["open_records", "oldest_open_record_age_seconds", "store_up"]
            .map(|end| format!("idempotency_settle_{end}")),
    );
    // The counters of the chart's backstop, and the label by which Envoy Gateway tells them apart.
    names.extend(
        [
            "envoy_http_rbac_idempotency_backstop_",
            "envoy_http_rbac_shadow_denied",
            "envoy_rbac_http_prefix",
            "idempotency_backstop_",
        ]
        .map(str::to_owned),
    );
    // Made by Envoy as observability/by-rule.yaml says.
    names.insert("idempotency_by_rule".to_owned());

    for (name, kind) in metrics() {
        if kind == "histogram" {
            names.extend(
                ["bucket", "sum", "count"].map(|end| format!("{}_{end}", in_prometheus(name))),
            );
        } else {
            names.insert(in_prometheus(name));
        }
    }
    names
}

/// The words of a query that name a metric of the filter or of Envoy.
fn names_in(expr: &str) -> BTreeSet<String> {
    expr.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| word.starts_with("idempotency_") || word.starts_with("envoy_"))
        .map(str::to_owned)
        .collect()
}

struct Alert {
    name: String,
    severity: String,
    runbook: String,
    /// The alert's whole YAML.
    text: String,
}

/// Reads the alerts, up to the last group of the file, which only records sums.
fn alerts() -> Vec<Alert> {
    let rules = read("observability/alerts.yaml");
    let (rules, _) = rules
        .split_once("- name: idempotency-plugin-names")
        .unwrap();
    let alerts: Vec<Alert> = rules
        .split("  - alert: ")
        .skip(1)
        .map(|text| {
            // Returns the word that follows `mark`.
            let after = |mark: &str| {
                let rest = text
                    .split_once(mark)
                    .unwrap_or_else(|| panic!("{mark} in {text}"))
                    .1;
                rest.split([' ', '\n', ',']).next().unwrap().to_owned()
            };
            Alert {
                name: text.lines().next().unwrap().to_owned(),
                severity: after("severity: "),
                runbook: after("runbook_url: docs/runbooks/"),
                text: text.to_owned(),
            }
        })
        .collect();
    // The file has at least 18 alerts, so fewer would mean that this parser is broken.
    assert!(alerts.len() >= 18);
    alerts
}

#[test]
fn every_alert_has_its_runbook_and_its_row_and_asks_for_metrics_that_exist() {
    let (known, index) = (series(), read("docs/runbooks/README.md"));
    let mut pages = BTreeSet::from(["README.md".to_owned()]);
    for alert in alerts() {
        let Alert {
            name,
            severity,
            runbook,
            text,
        } = &alert;

        let (page, anchor) = runbook.split_once('#').unwrap();
        assert_eq!(
            anchor,
            name.to_lowercase(),
            "{name} links to its own heading"
        );
        assert_runbook_is_complete(name, page);
        assert_index_has_row(&index, name, severity, runbook);
        assert!(
            ["critical", "warning"].contains(&severity.as_str()),
            "{name}: {severity}"
        );

        let unknown: Vec<_> = names_in(text).difference(&known).cloned().collect();
        assert!(unknown.is_empty(), "{name}: {unknown:?}");
        pages.insert(page.to_owned());
    }

    // The folder has no page that no alert leads to.
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/runbooks");
    let there = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert_eq!(there.collect::<BTreeSet<_>>(), pages);
}

/// Under the alert's heading, the page says what the alert means, then gives a command, and then
/// says what to do.
fn assert_runbook_is_complete(name: &str, page: &str) {
    let text = read(&format!("docs/runbooks/{page}"));
    let (_, rest) = text
        .split_once(&format!("\n## {name}\n"))
        .unwrap_or_else(|| panic!("{page} has no heading {name}"));
    let section = rest.split("\n## ").next().unwrap();

    let (meaning, rest) = section
        .split_once("```sh\n")
        .unwrap_or_else(|| panic!("{name} has no command"));
    let (command, steps) = rest.split_once("```\n").unwrap();

    // 40 bytes are about a sentence.
    assert!(meaning.trim().len() > 40, "{name}: what it means");
    assert!(steps.trim().len() > 40, "{name}: what to do");
    assert!(
        ["idempotency ", "redis-cli ", "helm ", "curl "]
            .iter()
            .any(|tool| command.starts_with(tool)),
        "{name} must begin with a tool that an operator has"
    );
}

/// The index has a row for the alert, with its severity and a link to the runbook.
fn assert_index_has_row(index: &str, name: &str, severity: &str, runbook: &str) {
    let row = format!("\n| [`{name}`]({runbook}) | {severity} |");
    assert!(index.contains(&row), "{name}");
}

/// Each counter `retained.REASON` counts the records that have failed for that reason.
#[test]
fn the_alert_on_failed_records_adds_up_every_reason() {
    let alert = alerts()
        .into_iter()
        .find(|alert| alert.name == "IdempotencyFailedRecordsRising")
        .unwrap();
    for (name, _) in metrics()
        .into_iter()
        // The alert is about executions, and a forgotten key has none.
        .filter(|(name, _)| name.starts_with("retained.") && *name != "retained.forgotten")
    {
        let term = format!("increase({}[10m])", in_prometheus(name));
        assert_eq!(
            alert.text.matches(&term).count(),
            2,
            "{term} must be both in the alert's ratio of failures and in its count of them"
        );
    }
}

#[test]
fn the_alert_on_a_single_record_watches_every_reason_in_each_way() {
    let alert = alerts()
        .into_iter()
        .find(|alert| alert.name == "IdempotencyRecordNeedsDecision")
        .unwrap();

    for name in metrics().into_keys() {
        if !name.starts_with("retained.") && name != "failed_replies" {
            continue;
        }

        let name = in_prometheus(name);
        // A counter fires the alert if it has risen, if its series is new, or if its Envoy has just
        // started. The last two ways each ask whether it is above 0.
        assert!(alert.text.contains(&format!("increase({name}[15m]) > 0")));
        assert!(alert.text.contains(&format!("{name}[10m] offset 15m")));
        assert_eq!(alert.text.matches(&format!("{name} > 0")).count(), 2);
    }
}

/// Google's managed Prometheus refuses such a query.
#[test]
fn no_alert_and_no_panel_selects_a_metric_by_a_pattern() {
    for alert in alerts() {
        assert!(!alert.text.contains("__name__"), "{}", alert.name);
    }
    assert!(!read("observability/dashboard.json").contains("__name__"));
}

#[test]
fn the_dashboard_is_tied_to_no_data_source_and_shows_every_metric() {
    let dashboard: Value = serde_json::from_str(&read("observability/dashboard.json")).unwrap();
    assert!(
        dashboard.get("uid").is_none() && dashboard.get("id").is_none(),
        "with an ID, importing this dashboard could replace another one"
    );

    assert_data_source_is_a_variable(&dashboard);
    let shown = check_panels(&dashboard);

    // Every metric of the filter is on some panel.
    for (name, kind) in metrics() {
        let name = in_prometheus(name);
        let name = if kind == "histogram" {
            format!("{name}_bucket")
        } else {
            name
        };
        assert!(shown.contains(&name), "{name} is on no panel");
    }
}

/// The first variable is the data source, and wherever a data source is named, it is that variable.
/// The other variables ask for metrics that exist.
fn assert_data_source_is_a_variable(dashboard: &Value) {
    let variables = dashboard["templating"]["list"].as_array().unwrap();
    assert_eq!(
        (&variables[0]["name"], &variables[0]["type"]),
        (&"datasource".into(), &"datasource".into())
    );
    assert_eq!(variables[0]["query"], "prometheus");

    let mut found = vec![];
    sources(dashboard, &mut found);
    // The dashboard names a data source in over 60 places, so fewer would mean a broken search.
    assert!(found.len() > 60);
    assert!(
        found.iter().all(|source| source["uid"] == "${datasource}"),
        "{found:?}"
    );

    // Each further variable takes its values from metrics that exist.
    for variable in &variables[1..] {
        let names = names_in(variable["query"]["query"].as_str().unwrap());
        assert!(
            !names.is_empty() && names.is_subset(&series()),
            "{variable}"
        );
    }
}

/// Collects the value of each field `datasource`, at any depth.
fn sources<'a>(value: &'a Value, found: &mut Vec<&'a Value>) {
    match value {
        Value::Object(fields) => {
            found.extend(fields.get("datasource"));
            fields.values().for_each(|field| sources(field, found));
        }
        Value::Array(items) => items.iter().for_each(|item| sources(item, found)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Checks each panel's place, queries and link. Returns the names of the metrics that they show.
fn check_panels(dashboard: &Value) -> BTreeSet<String> {
    let panels = dashboard["panels"].as_array().unwrap();
    assert_ids_are_unique(panels);
    assert_panels_fit_the_grid(panels);

    let (known, mut shown) = (series(), BTreeSet::new());
    for panel in panels {
        let title = panel["title"].as_str().unwrap();
        for target in panel["targets"].as_array().into_iter().flatten() {
            let expr = target["expr"].as_str().unwrap();
            let names = names_in(expr);
            assert!(
                !names.is_empty() && names.is_subset(&known),
                "{title}: {expr}"
            );
            // Each selector of a query obeys the variables `job` and `instance`.
            let selectors = expr
                .matches("{job=~\"$job\",instance=~\"$instance\"")
                .count();
            assert_eq!(selectors, expr.matches('{').count(), "{title}: {expr}");
            assert!(
                panel["description"]
                    .as_str()
                    .is_some_and(|text| text.len() > 10),
                "{title}"
            );
            shown.extend(names);
        }

        // Each panel but a heading links to a page that exists. `tests/documents/links.rs` checks
        // the anchors.
        if panel["type"] != "row" {
            let runbook = panel["links"][0]["url"].as_str().unwrap();
            assert!(
                Path::new(env!("CARGO_MANIFEST_DIR"))
                    .join(runbook.split('#').next().unwrap())
                    .is_file(),
                "{title}: {runbook}"
            );
        }
    }

    shown
}

fn assert_ids_are_unique(panels: &[Value]) {
    let ids: BTreeSet<u64> = panels
        .iter()
        .map(|panel| panel["id"].as_u64().unwrap())
        .collect();
    assert_eq!(ids.len(), panels.len());
}

/// The panels fit Grafana's 24 columns, and don't overlap.
fn assert_panels_fit_the_grid(panels: &[Value]) {
    let mut cells = BTreeSet::new();
    for panel in panels {
        let title = panel["title"].as_str().unwrap();
        let side = |name: &str| panel["gridPos"][name].as_u64().unwrap();
        assert!(side("x") + side("w") <= 24, "{title}");
        for x in side("x")..side("x") + side("w") {
            for y in side("y")..side("y") + side("h") {
                assert!(cells.insert((x, y)), "{title} lies on another panel");
            }
        }
    }
}
