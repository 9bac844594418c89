//! Checks that the rollout of a mesh's proxies can't make a request run twice.

use std::time::Duration;

use idempotency::config::{Config, Mode, OnAbandoned, StoreConfig};

use super::Report;
use crate::manifest::{Filter, Host, Manifest, Node, Placed};

const ISTIOS_DRAIN: Duration = Duration::from_secs(5);

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let (stops, setting, drain) = match (filter.host, manifest.resource_of(filter).map(Placed::kind)) {
        (Host::Istio, _) | (Host::Envoy, Some("EnvoyFilter")) => (
            "Istio stops Envoy 5 s after the drain begins",
            "terminationDrainDuration in the pods' annotation proxy.istio.io/config",
            manifest.resources.iter().filter_map(|resource| drain_of_istio(&resource.node)).min(),
        ),
        (Host::EnvoyGateway, _) => (
            "Envoy Gateway stops Envoy 60 s after the drain begins",
            "shutdown.drainTimeout of the EnvoyProxy",
            manifest
                .of_kind("EnvoyProxy")
                .filter_map(|proxy| duration(proxy.node.at(&["spec", "shutdown", "drainTimeout"])?))
                .min(),
        ),
        (Host::None | Host::Envoy, _) => return,
    };
    let mut rules = config.rules.iter().enumerate();
    let Some((index, rule)) =
        rules.find(|(_, rule)| rule.mode != Mode::Off && rule.on_abandoned != OnAbandoned::Retain)
    else {
        return;
    };
    let cause = match drain {
        Some(drain) if drain > ISTIOS_DRAIN && drain >= longest_timeout(manifest) => return,
        Some(drain) => format!("a drain time of {} s is too short for a slow request", drain.as_secs_f64()),
        None => format!("this file sets no drain time, and by default {stops}"),
    };
    let embedded = match config.store {
        StoreConfig::SharedData(_) => "; only records in Redis outlive their pod",
        StoreConfig::Redis(_) => "",
    };
    report.warn(
        "rollout",
        (&filter.path, filter.plugin.setting_line(index, "on_abandoned")),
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

/// The longest timeout of the file's mesh routes.
fn longest_timeout(manifest: &Manifest) -> Duration {
    let services = manifest.of_kind("VirtualService").flat_map(|it| it.node.list_at(&["spec", "http"]));
    let rules = manifest.of_kind("HTTPRoute").flat_map(|it| it.node.list_at(&["spec", "rules"]));
    let timeouts = services.filter_map(|route| route.get("timeout"));
    let timeouts = timeouts.chain(rules.filter_map(|rule| rule.at(&["timeouts", "request"])));
    timeouts.filter_map(duration).max().unwrap_or_default()
}

fn duration(node: &Node) -> Option<Duration> {
    humantime::parse_duration(node.text()?).ok()
}
