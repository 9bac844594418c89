//! References from a policy to its targets, and from a route to its parents.

use envoy_yaml::Node;

use crate::kubernetes::{Id, Index, Resource, label_value, may_be_same_namespace, parse_labels};

const GATEWAY: &str = "Gateway";

/// A resource, or one listener or rule of it.
#[derive(Clone, Copy)]
pub struct Target<'m> {
    pub id: Id<'m>,
    pub section: Option<&'m str>,
    /// Why the policy may not be attached to it.
    pub uncertainty: Option<&'static str>,
}

impl<'m> Target<'m> {
    pub fn is_gateway(self) -> bool {
        self.id.0 == GATEWAY
    }

    /// Lists the names of all sections of `resource`, which this target refers to: the listeners of
    /// a Gateway, or the rules of a route. An unnamed one is `None`.
    pub fn sections_in(self, resource: Resource<'m>) -> Vec<Option<&'m str>> {
        let field = if self.is_gateway() {
            "listeners"
        } else {
            "rules"
        };

        resource
            .spec_list(field)
            .iter()
            .map(|section| section.text_field("name"))
            .collect()
    }
}

/// An entry of `targetRefs` or `parentRefs`.
#[derive(Clone, Copy)]
pub struct TargetRef<'m>(pub(super) &'m Node);

impl<'m> TargetRef<'m> {
    pub fn kind(self) -> &'m str {
        self.0.text_field("kind").unwrap_or(GATEWAY)
    }

    pub fn port(self) -> Option<u64> {
        self.0.get("port")?.integer()
    }

    /// Turns the reference into a target. `namespace` is that of the referring resource, and the
    /// default.
    pub fn resolve(self, namespace: &'m str) -> Target<'m> {
        let name = self.0.text_field("name").unwrap_or_default();
        let namespace = self.0.text_field("namespace").unwrap_or(namespace);

        Target {
            id: (self.kind(), name, namespace),
            section: self.0.text_field("sectionName"),
            uncertainty: None,
        }
    }
}

/// An entry of `targetSelectors`.
#[derive(Clone, Copy)]
pub struct TargetSelector<'m>(pub(super) &'m Node);

impl<'m> TargetSelector<'m> {
    pub fn kind(self) -> Option<&'m str> {
        self.0.text_field("kind")
    }

    /// Finds the resources that the selector matches by kind, labels and expressions. `namespace`
    /// is that of the policy; a match in another one is marked as uncertain.
    pub fn resolve(self, index: &Index<'m>, namespace: &str) -> Vec<Target<'m>> {
        let from = self.0.at(&["namespaces", "from"]).and_then(Node::text);
        let crosses_namespaces = from.is_some_and(|from| from != "Same");
        let labels = parse_labels(self.0.get("matchLabels"));
        let expressions = self.0.list("matchExpressions");

        let mut targets = Vec::new();
        for resource in index.labelled(self.kind().unwrap_or_default(), &labels) {
            let is_elsewhere = !may_be_same_namespace(namespace, resource.namespace());
            if is_elsewhere && !crosses_namespaces {
                continue;
            }

            if expressions
                .iter()
                .all(|expression| meets(resource, expression))
            {
                targets.push(Target {
                    id: resource.id(),
                    section: None,
                    uncertainty: is_elsewhere
                        .then_some("a policy in another namespace needs a ReferenceGrant"),
                });
            }
        }

        targets
    }
}

/// Whether the resource's labels meet an entry of `matchExpressions`.
fn meets(resource: Resource<'_>, expression: &Node) -> bool {
    let key = expression.text_field("key").unwrap_or_default();
    let value = label_value(&resource.labels(), key);
    let is_listed = value.is_some()
        && expression
            .list("values")
            .iter()
            .any(|listed| listed.text() == value);

    match expression.text_field("operator") {
        Some("In") => is_listed,
        Some("NotIn") => !is_listed,
        Some("DoesNotExist") => value.is_none(),
        Some(_) | None => value.is_some(),
    }
}
