//! Finds the embedded store on proxies that have several pods.

use std::collections::BTreeSet;

use envoy_mesh::kubernetes::{Autoscaler, ById, Index, Resource, Scaling, Workload};
use envoy_yaml::Filter;
use idempotency::config::{Config, StoreConfig};
use idempotency_check::Code;
use idempotency_check::Report;

use super::severity::error_unless;

/// Why a proxy has several pods, and why that may be uncertain.
pub struct SeveralPods {
    cause: String,
    uncertainty: Option<&'static str>,
}

impl SeveralPods {
    /// Finds the most certain reason why one of the `workloads` has several pods.
    pub fn from_workloads<'m>(index: &Index<'m>, workloads: &[&Workload<'m>]) -> Option<Self> {
        let scalers: ById<'m, Autoscaler<'m>> = index
            .all::<Autoscaler>()
            .filter_map(|scaler| Some((scaler.scale_target()?, scaler)))
            .collect();

        let mut found = Vec::new();
        let mut owners = BTreeSet::new();
        for workload in workloads {
            let scalings = scalers
                .get(workload.resource.id())
                .filter_map(|scaler| Scaling::from_spec(**scaler));
            found.extend(scalings.filter_map(Self::from_autoscaler));

            if workload.is_daemon_set() {
                found.push(Self::on_each_node(workload.resource));
            } else if let Some(owner) = workload.pod_owner() {
                let is_first_pod = owners.insert((owner, workload.namespace));
                if !is_first_pod {
                    found.push(Self {
                        cause: format!("{owner} has several pods"),
                        uncertainty: None,
                    });
                }
            } else {
                found.extend(Scaling::from_spec(workload.resource).and_then(Self::from_replicas));
            }
        }

        Self::most_certain(found)
    }

    pub fn from_replicas(scaling: Scaling<'_>) -> Option<Self> {
        let count = above_one(scaling.replicas())?;
        Some(Self {
            cause: format!("{} has {count} replicas", scaling.resource.title()),
            uncertainty: None,
        })
    }

    pub fn from_autoscaler(scaling: Scaling<'_>) -> Option<Self> {
        let count = above_one(scaling.max_replicas())?;
        let uncertainty = above_one(scaling.min_replicas())
            .is_none()
            .then_some("the load decides how many there are");
        Some(Self {
            cause: format!("{} allows {count} replicas", scaling.resource.title()),
            uncertainty,
        })
    }

    pub fn on_each_node(resource: Resource<'_>) -> Self {
        Self {
            cause: format!("{} has a pod on each node", resource.title()),
            uncertainty: Some("the cluster may have one node"),
        }
    }

    pub fn most_certain(found: impl IntoIterator<Item = Self>) -> Option<Self> {
        found
            .into_iter()
            .min_by_key(|several| several.uncertainty.is_some())
    }

    pub fn or_uncertain(self, uncertainty: Option<&'static str>) -> Self {
        Self {
            uncertainty: self.uncertainty.or(uncertainty),
            ..self
        }
    }
}

fn above_one(count: Option<u64>) -> Option<u64> {
    count.filter(|count| *count > 1)
}

/// Reports a filter that uses the embedded store on a proxy with several pods.
pub fn check(several: Option<SeveralPods>, filter: &Filter, config: &Config, report: &mut Report) {
    let is_embedded = matches!(config.store, StoreConfig::SharedData(_))
        && config.active_rules().next().is_some();

    if is_embedded && let Some(SeveralPods { cause, uncertainty }) = several {
        error_unless(
            report,
            uncertainty,
            Code::StorePerPod,
            (&filter.path, filter.plugin.span_at("store")),
            format!(
                "{cause}, and each pod has its own embedded store: a retry that reaches another pod runs again"
            ),
            "keep the records in Redis: docs/deploy/store-service.md",
        );
    }
}
