//! What a patch for the proxies' pods must keep, because it replaces whole annotations.

use std::time::Duration;

use envoy_yaml::Node;
use serde_json::{Map, Value};

use super::pod::CONTAINER;
use crate::kubernetes::Workload;

#[derive(PartialEq, Eq)]
pub struct PodSettings<'m> {
    /// The content of `proxy.istio.io/config`, and of `sidecar.istio.io/userVolumeMount`.
    pub proxy_config: Map<String, Value>,
    pub proxy_mounts: Map<String, Value>,
    pub grace_period: Duration,
    /// The service's containers that stop without a delay.
    pub without_pre_stop: Vec<&'m str>,
    pub has_readiness_probe: bool,
}

/// The name of an annotation that is no mapping in YAML or JSON.
pub struct UnreadableAnnotation(pub &'static str);

impl<'m> Workload<'m> {
    pub fn pod_settings(&self) -> Result<PodSettings<'m>, UnreadableAnnotation> {
        let containers = self.pod.list_at(&["spec", "containers"]).iter();
        let containers =
            containers.filter(|container| container.text_field("name") != Some(CONTAINER));
        let seconds = self
            .pod
            .at(&["spec", "terminationGracePeriodSeconds"])
            .and_then(Node::integer);

        Ok(PodSettings {
            proxy_config: self.mapping("proxy.istio.io/config")?,
            proxy_mounts: self.mapping("sidecar.istio.io/userVolumeMount")?,
            grace_period: Duration::from_secs(seconds.unwrap_or_default()),
            has_readiness_probe: containers
                .clone()
                .any(|container| container.get("readinessProbe").is_some()),
            without_pre_stop: containers
                .filter(|container| container.at(&["lifecycle", "preStop"]).is_none())
                .filter_map(|container| container.text_field("name"))
                .collect(),
        })
    }

    fn mapping(
        &self,
        annotation: &'static str,
    ) -> Result<Map<String, Value>, UnreadableAnnotation> {
        let documents = self
            .annotation(annotation)
            .map(Node::parse_embedded)
            .transpose();
        let documents = documents.map_err(|_| UnreadableAnnotation(annotation))?;

        match documents.unwrap_or_default().first().map(Node::to_json) {
            Some(Value::Object(members)) => Ok(members),
            Some(Value::Null) | None => Ok(Map::new()),
            Some(_) => Err(UnreadableAnnotation(annotation)),
        }
    }
}
