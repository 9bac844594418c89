//! Checks that the rollout of a mesh's proxies can't make a request run twice.

use std::time::Duration;

use idempotency::config::{Config, Mode, OnAbandoned, StoreConfig};
use idempotency_manifest::{Filter, Node};

use super::index::Index;
use super::workload::Workload;
use crate::codes::Code;
use crate::report::Report;
use crate::rules::envoy_gateway::envoy_proxy::Settings;
use crate::rules::istio::proxies::Proxies;

const ISTIOS_DRAIN: Duration = Duration::from_secs(5);

/// The annotation of a pod wins over the settings of the mesh. `longest` is the longest timeout of the filter's routes.
pub fn check_istio(
    index: &Index<'_>,
    proxies: &Proxies<'_, '_>,
    longest: Duration,
    own: (&Filter, &Config),
    report: &mut Report,
) {
    let of_kinds = |kinds: &[&str]| {
        kinds.iter().flat_map(|kind| index.of_kind(kind)).filter_map(|it| drain_of_istio(&it.node)).min()
    };
    let of_mesh = of_kinds(&["ConfigMap", "IstioOperator"]);
    let of_pods = |workload: &&Workload<'_>| drain_of_istio(workload.pod).or(of_mesh);
    // A patch of a Deployment has no labels to select it by, and a Gateway passes annotations on to its pods.
    let of_patches = || {
        let patches = index.workloads.iter().filter(|it| it.labels.is_empty());
        patches.filter_map(|it| drain_of_istio(it.pod)).chain(of_kinds(&["Gateway"])).min().or(of_mesh)
    };
    let drain = proxies.workloads.iter().map(of_pods).min().flatten().or_else(of_patches);
    let texts = (
        "Istio stops Envoy 5 s after the drain begins",
        "terminationDrainDuration in the pods' annotation proxy.istio.io/config",
    );
    check(drain, longest, texts, own, report);
}

pub fn check_envoy_gateway(
    settings: &[Settings<'_>],
    longest: Duration,
    own: (&Filter, &Config),
    report: &mut Report,
) {
    let drain = settings.iter().map(|it| duration(it.get(&["shutdown", "drainTimeout"])?.1)).min().flatten();
    let texts =
        ("Envoy Gateway stops Envoy 60 s after the drain begins", "shutdown.drainTimeout of the EnvoyProxy");
    check(drain, longest, texts, own, report);
}

fn check(
    drain: Option<Duration>,
    longest: Duration,
    (stops, setting): (&str, &str),
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    let mut rules = config.rules.iter().enumerate();
    let Some((index, rule)) =
        rules.find(|(_, rule)| rule.mode != Mode::Off && rule.on_abandoned != OnAbandoned::Retain)
    else {
        return;
    };
    let cause = match drain {
        Some(drain) if drain > ISTIOS_DRAIN && drain >= longest => return,
        Some(drain) => format!("a drain time of {} s is too short for a slow request", drain.as_secs_f64()),
        None => format!("these files set no drain time for the filter's pods, and by default {stops}"),
    };
    let embedded = match config.store {
        StoreConfig::SharedData(_) => "; only records in Redis outlive their pod",
        StoreConfig::Redis(_) => "",
    };
    report.warn(
        Code::Rollout,
        (&filter.path, filter.plugin.setting_span(index, "on_abandoned")),
        format!("{cause}: if a rollout cuts off a request, rule {} lets its retry run again", rule.name),
        format!("set on_abandoned: retain, or set {setting} above the longest request{embedded}"),
    );
}

/// Finds the setting at any depth, also in the YAML of an annotation or of the mesh's ConfigMap.
fn drain_of_istio(node: &Node) -> Option<Duration> {
    const SETTING: &str = "terminationDrainDuration";
    if node.text().is_some_and(|text| text.contains(SETTING)) {
        let documents = node.parse_embedded().unwrap_or_default();
        return documents.iter().filter(|document| document.text().is_none()).find_map(drain_of_istio);
    }
    let mut children = node.items().iter().chain(node.members().iter().map(|(_, member)| member));
    node.get(SETTING).and_then(duration).or_else(|| children.find_map(drain_of_istio))
}

pub fn duration(node: &Node) -> Option<Duration> {
    humantime::parse_duration(node.text()?).ok()
}
