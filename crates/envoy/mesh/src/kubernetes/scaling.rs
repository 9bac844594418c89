//! The settings that decide how many pods there are.

use envoy_yaml::Node;

use super::resource::{Id, Resource, view};

view!(Autoscaler(Resource) = "HorizontalPodAutoscaler");

impl<'m> Autoscaler<'m> {
    pub fn scale_target(self) -> Option<Id<'m>> {
        let target = self.spec("scaleTargetRef")?;
        Some((
            target.text_field("kind")?,
            target.text_field("name")?,
            self.namespace(),
        ))
    }
}

/// The `spec` of a workload or an autoscaler, or the same fields in another resource.
#[derive(Clone, Copy)]
pub struct Scaling<'m> {
    pub resource: Resource<'m>,
    node: &'m Node,
}

impl<'m> Scaling<'m> {
    pub(crate) fn new(resource: Resource<'m>, node: &'m Node) -> Self {
        Self { resource, node }
    }

    pub fn from_spec(resource: Resource<'m>) -> Option<Self> {
        Some(Self {
            resource,
            node: resource.node().get("spec")?,
        })
    }

    pub fn replicas(self) -> Option<u64> {
        self.node.get("replicas")?.integer()
    }

    pub fn min_replicas(self) -> Option<u64> {
        self.node.get("minReplicas")?.integer()
    }

    pub fn max_replicas(self) -> Option<u64> {
        self.node.get("maxReplicas")?.integer()
    }
}
