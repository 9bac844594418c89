//! Checks that Envoy keeps the metrics that the alerts and the dashboard need.

use envoy_model::automaton::Automaton;
use envoy_model::envoy::{KeptStats, ModuleSettings, StatsMatcher};
use envoy_yaml::{Filter, Manifest, Span};
use idempotency::metrics::{Counter, Gauge, Histogram};

use crate::codes::Code;
use crate::report::Report;

/// Envoy's own statistics of a Wasm plugin, behind `wasm.NAME.`.
const RELOADS: [&str; 4] = [
    "vm_reload",
    "vm_reload_success",
    "vm_reload_failure",
    "vm_reload_backoff",
];
/// By this, an alert tells a restarted Envoy's new failure from an old one.
const UPTIME: &str = "server.uptime";

/// Checks the `stats_matcher` of each bootstrap.
pub fn check(manifest: &Manifest, filter: &Filter, report: &mut Report) {
    for placed in &manifest.stats_matchers {
        let matcher = StatsMatcher::from(&placed.node);
        let at = (placed.path.as_str(), matcher.span());
        check_setting("stats_matcher", at, &matcher.kept(), filter, report);
    }
}

/// Warns if the setting of this name drops a metric that the filter's alerts or panels need.
pub fn check_setting(
    setting: &str,
    at: (&str, Span),
    kept: &KeptStats,
    filter: &Filter,
    report: &mut Report,
) {
    let (patterns, keeps_matches) = match kept {
        KeptStats::Only(patterns) => (patterns, true),
        KeptStats::AllBut(patterns) => (patterns, false),
    };

    let needed = needed_names(filter);
    let mut unmatched: Vec<&String> = needed.iter().collect();
    for pattern in patterns {
        let Some(automaton) = pattern.as_deref().and_then(Automaton::from_pattern) else {
            report.add_unchecked(format!("a pattern of {setting}"));
            continue;
        };
        unmatched.retain(|name| !automaton.takes(name.as_bytes()));
    }

    let mut hidden = needed
        .iter()
        .filter(|name| unmatched.contains(name) == keeps_matches);
    let Some(first) = hidden.next() else {
        return;
    };
    let others = match hidden.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };

    let own = format!("{}.idempotency.", namespace(filter));
    let prefixes = if filter.is_native {
        own
    } else {
        format!("{own} or wasm.")
    };
    report.warn(
        Code::HiddenMetrics,
        at,
        format!(
            "{setting} hides the metric {first}{others}, and alerts that need a hidden metric \
             never fire"
        ),
        format!("keep {UPTIME}, and the names that begin with {prefixes}"),
    );
}

/// The names as Envoy matches them, which is before it extracts tags.
fn needed_names(filter: &Filter) -> Vec<String> {
    let counters = Counter::ALL.iter().map(|counter| counter.name());
    let gauges = Gauge::ALL.iter().map(|gauge| gauge.name());
    let histograms = Histogram::ALL.iter().map(|histogram| histogram.name());

    let namespace = namespace(filter);
    let mut names: Vec<String> = counters
        .chain(gauges)
        .chain(histograms)
        .chain(filter.is_native.then_some("panics"))
        .map(|name| format!("{namespace}.idempotency.{name}"))
        .collect();

    if !filter.is_native {
        let plugin = ModuleSettings::new(filter).name().unwrap_or(&filter.name);
        names.extend(RELOADS.map(|name| format!("wasm.{plugin}.{name}")));
    }
    names.push(UPTIME.to_owned());
    names
}

fn namespace(filter: &Filter) -> &str {
    if !filter.is_native {
        return "wasmcustom";
    }

    let chosen = ModuleSettings::new(filter).native_metrics_namespace();
    chosen.unwrap_or("dynamicmodulescustom")
}
