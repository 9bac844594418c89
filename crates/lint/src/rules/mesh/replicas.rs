//! Finds the embedded store on proxies that have several pods.

use std::collections::BTreeSet;

use idempotency::config::{Config, StoreConfig};
use idempotency_manifest::{Filter, Node, Placed};

use super::index::{ById, Index, id_of, is_same_namespace};
use super::verdict::{judge, title};
use super::workload::Workload;
use crate::codes::Code;
use crate::report::Report;
use crate::rules::envoy_gateway::attachment::Attachment;
use crate::rules::envoy_gateway::envoy_proxy::Settings;
use crate::rules::istio::proxies::{Proxies, Proxy};

/// Why a proxy has several pods, and a doubt about it.
type Several = (String, Option<&'static str>);

pub fn check_istio<'m>(
    index: &Index<'m>,
    proxies: &Proxies<'_, 'm>,
    own: (&Filter, &Config),
    report: &mut Report,
) {
    let is_sticky = |rule: &Placed| rule.node.any(&|node| node.get("consistentHash").is_some());
    let doubt = if proxies.are_all() {
        Some("the resource selects every pod, and these may get no covered requests")
    } else if proxies.kind == Proxy::Sidecar && index.of_kind("DestinationRule").any(is_sticky) {
        Some("consistentHash of a DestinationRule may keep a retry on its pod, until the pods change")
    } else {
        None
    };
    let several = of_workloads(index, &proxies.workloads).map(|(cause, own)| (cause, own.or(doubt)));
    report_several(several, own, report);
}

pub fn check_envoy_gateway<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    settings: &[Settings<'m>],
    own: (&Filter, &Config),
    report: &mut Report,
) {
    let is_its = |workload: &&Workload<'m>| {
        let owner = |part| workload.label(&format!("gateway.envoyproxy.io/owning-gateway-{part}"));
        owner("name").zip(owner("namespace")).is_some_and(|(name, namespace)| {
            attachment.gateways.iter().any(|id| id.1 == name && is_same_namespace(id.2, namespace))
        })
    };
    let workloads: Vec<_> = index.workloads.iter().filter(is_its).collect();
    let found = settings.iter().filter_map(of_settings).chain(of_workloads(index, &workloads));
    report_several(found.min_by_key(|(_, doubt)| doubt.is_some()), own, report);
}

fn of_settings(settings: &Settings<'_>) -> Option<Several> {
    let get = |name| settings.get(&["provider", "kubernetes", name]);
    let (cause, doubt) = get("envoyHpa")
        .and_then(|(proxy, scaler)| of_scaler(proxy, scaler))
        .or_else(|| get("envoyDaemonSet").map(|(proxy, _)| on_each_node(proxy)))
        .or_else(|| get("envoyDeployment").and_then(|(proxy, deployment)| of_replicas(proxy, deployment)))?;
    Some((cause, doubt.or(settings.doubt)))
}

fn of_workloads<'m>(index: &Index<'m>, workloads: &[&Workload<'m>]) -> Option<Several> {
    let scaled = |scaler: &'m Placed| {
        let target = scaler.node.at(&["spec", "scaleTargetRef"])?;
        Some(((target.text_of("kind")?, target.text_of("name")?, scaler.identity().1), scaler))
    };
    let scalers: ById<'m, &Placed> = index.of_kind("HorizontalPodAutoscaler").filter_map(scaled).collect();
    let (mut found, mut owners) = (Vec::new(), BTreeSet::new());
    for Workload { resource, namespace, .. } in workloads {
        found.extend(scalers.get(id_of(resource)).filter_map(|it| of_scaler(it, it.node.get("spec")?)));
        let owner = resource.node.list_at(&["metadata", "ownerReferences"]).first();
        found.extend(match (resource.kind(), owner.and_then(|it| it.text_of("name"))) {
            ("DaemonSet", _) => Some(on_each_node(resource)),
            ("Pod", Some(owner)) => {
                (!owners.insert((owner, namespace))).then(|| (format!("{owner} has several pods"), None))
            }
            _ => resource.node.get("spec").and_then(|spec| of_replicas(resource, spec)),
        });
    }
    found.into_iter().min_by_key(|(_, doubt)| doubt.is_some())
}

fn of_replicas(resource: &Placed, spec: &Node) -> Option<Several> {
    Some((format!("{} has {} replicas", title(resource), above_one(spec, "replicas")?), None))
}

fn of_scaler(resource: &Placed, spec: &Node) -> Option<Several> {
    let doubt = above_one(spec, "minReplicas").is_none().then_some("the load decides how many there are");
    Some((format!("{} allows {} replicas", title(resource), above_one(spec, "maxReplicas")?), doubt))
}

fn on_each_node(resource: &Placed) -> Several {
    (format!("{} has a pod on each node", title(resource)), Some("the cluster may have one node"))
}

fn above_one(spec: &Node, name: &str) -> Option<u64> {
    spec.get(name)?.integer().filter(|count| *count > 1)
}

fn report_several(several: Option<Several>, (filter, config): (&Filter, &Config), report: &mut Report) {
    let is_embedded =
        matches!(config.store, StoreConfig::SharedData(_)) && config.active_rules().next().is_some();
    if let Some((cause, doubt)) = several.filter(|_| is_embedded) {
        judge(
            report,
            doubt,
            Code::StorePerPod,
            (&filter.path, filter.plugin.span_at("store")),
            format!(
                "{cause}, and each pod has its own embedded store: a retry that reaches another pod runs again"
            ),
            "keep the records in Redis: docs/store-service.md",
        );
    }
}
