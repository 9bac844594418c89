//! Tells where a policy of Envoy Gateway applies, and how the targets of other policies stand to that.

use std::collections::BTreeSet;

use idempotency_manifest::{Node, Placed};

use crate::rules::istio::pairs;
use crate::rules::mesh::index::{ById, Id, Index, id_of, is_same_namespace};
use crate::rules::mesh::workload::{labels_of, value_of};

/// A resource, or one listener or rule of it.
#[derive(Clone, Copy)]
pub struct Target<'m> {
    pub id: Id<'m>,
    pub section: Option<&'m str>,
    /// Why the policy may not be attached to it.
    pub doubt: Option<&'static str>,
}

/// Of several policies of a kind, a route gets the narrowest, and among equals the oldest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Narrower,
    Same,
    Wider,
}

/// Another policy that applies to some of the filter's routes.
pub struct Neighbour<'m> {
    pub policy: &'m Placed,
    pub target: Target<'m>,
    pub level: Level,
    pub doubt: Option<&'static str>,
}

pub struct Attachment<'m> {
    pub policy: &'m Placed,
    pub targets: Vec<Target<'m>>,
    /// The Gateways among the targets, and those of the routes among them.
    pub gateways: BTreeSet<Id<'m>>,
    /// The section of each target.
    own: ById<'m, Option<&'m str>>,
    /// The section of each parent of a target.
    parents: ById<'m, Option<&'m str>>,
    /// The set doesn't show the Gateway of some target.
    lacks_route: bool,
}

impl<'m> Attachment<'m> {
    pub fn of(index: &Index<'m>, policy: &'m Placed) -> Self {
        let targets = targets(index, policy);
        let routes = targets.iter().filter(|it| it.id.0 != "Gateway").map(|it| index.find(it.id));
        let parents: Vec<Target<'m>> = routes.clone().flatten().flat_map(parents).collect();
        let all = targets.iter().chain(&parents).map(|it| it.id);
        Self {
            policy,
            gateways: all.filter(|id| id.0 == "Gateway").collect(),
            own: targets.iter().map(|it| (it.id, it.section)).collect(),
            parents: parents.iter().map(|it| (it.id, it.section)).collect(),
            lacks_route: targets.is_empty() || routes.clone().any(|route| route.is_none()),
            targets,
        }
    }

    /// The other policies of a kind, once for each of their targets that concerns this one.
    pub fn neighbours(&self, index: &Index<'m>, kind: &str) -> Vec<Neighbour<'m>> {
        let others = index.of_kind(kind).filter(|other| id_of(other) != id_of(self.policy));
        let of_policy = |policy| {
            targets(index, policy).into_iter().filter_map(move |target| {
                let (level, doubt) = self.level(index, target)?;
                Some(Neighbour { policy, target, level, doubt: doubt.or(target.doubt) })
            })
        };
        others.flat_map(of_policy).collect()
    }

    /// Like [`Self::neighbours`], without the wider ones if every target has a policy of its own that replaces their `setting`.
    pub fn in_effect(&self, index: &Index<'m>, kind: &str, setting: &str) -> Vec<Neighbour<'m>> {
        let mut found = self.neighbours(index, kind);
        let replaces = |it: &&Neighbour<'m>| {
            let has = |name| it.policy.node.at(&["spec", name]).is_some();
            it.level == Level::Same && it.doubt.is_none() && (has(setting) || !has("mergeType"))
        };
        let replaced: ById<'m, ()> = found.iter().filter(replaces).map(|it| (it.target.id, ())).collect();
        if !self.targets.is_empty() && self.targets.iter().all(|it| replaced.get(it.id).next().is_some()) {
            found.retain(|it| it.level != Level::Wider);
        }
        found
    }

    /// Whether the policy applies to a rule of a route.
    pub fn has_rule(&self, route: &'m Placed, rule: &Node) -> bool {
        let mut sections = self.own.get(id_of(route));
        self.targets.is_empty()
            || sections.any(|section| section.is_none() || *section == rule.text_of("name"))
            || self.has_parent_of(route)
    }

    fn has_parent_of(&self, route: &'m Placed) -> bool {
        parents(route).any(|parent| self.own.get(parent.id).any(|own| may_share(*own, parent.section)))
    }

    fn level(&self, index: &Index<'m>, other: Target<'m>) -> Option<(Level, Option<&'static str>)> {
        let of_section = |own: &Option<&str>| match (*own, other.section) {
            (None, Some(_)) => Some(Level::Narrower),
            (Some(_), None) => Some(Level::Wider),
            (own, other) => (own == other).then_some(Level::Same),
        };
        if let Some(level) = self.own.get(other.id).filter_map(of_section).min() {
            return Some((level, None));
        }
        if self.parents.get(other.id).any(|section| may_share(*section, other.section)) {
            return Some((Level::Wider, None));
        }
        if other.id.0 == "Gateway" {
            let doubt = "the filter's route is not in these files, so it may belong to another Gateway";
            return self.lacks_route.then_some((Level::Wider, Some(doubt)));
        }
        match index.find(other.id) {
            Some(route) => self.has_parent_of(route).then_some((Level::Narrower, None)),
            None => {
                let doubt = "the policy's route is not in these files, so it may belong to another Gateway";
                let has_gateway = self.gateways.iter().any(|id| self.own.get(*id).next().is_some());
                has_gateway.then_some((Level::Narrower, Some(doubt)))
            }
        }
    }
}

/// What a route is attached to.
pub fn parents(route: &Placed) -> impl Iterator<Item = Target<'_>> {
    let namespace = route.identity().1;
    route.node.list_at(&["spec", "parentRefs"]).iter().map(move |parent| reference(parent, namespace))
}

fn reference<'m>(node: &'m Node, namespace: &'m str) -> Target<'m> {
    let (kind, name) = (node.text_of("kind").unwrap_or("Gateway"), node.text_of("name").unwrap_or_default());
    let id = (kind, name, node.text_of("namespace").unwrap_or(namespace));
    Target { id, section: node.text_of("sectionName"), doubt: None }
}

fn targets<'m>(index: &Index<'m>, policy: &'m Placed) -> Vec<Target<'m>> {
    let (node, namespace) = (&policy.node, policy.identity().1);
    let named = node.list_at(&["spec", "targetRefs"]).iter().chain(node.at(&["spec", "targetRef"]));
    let mut found: Vec<Target<'m>> = named.map(|target| reference(target, namespace)).collect();
    for selector in node.list_at(&["spec", "targetSelectors"]) {
        let from = selector.at(&["namespaces", "from"]).and_then(Node::text).unwrap_or("Same");
        let kind = selector.text_of("kind").unwrap_or_default();
        for resource in index.labelled(kind, &pairs(selector.get("matchLabels"))) {
            let is_near = is_same_namespace(namespace, resource.identity().1);
            if (is_near || from != "Same")
                && selector.list("matchExpressions").iter().all(|it| meets(resource, it))
            {
                let doubt = (!is_near).then_some("a policy in another namespace needs a ReferenceGrant");
                found.push(Target { id: id_of(resource), section: None, doubt });
            }
        }
    }
    found
}

fn meets(resource: &Placed, expression: &Node) -> bool {
    let value = value_of(&labels_of(resource), expression.text_of("key").unwrap_or_default());
    let is_listed = value.is_some() && expression.list("values").iter().any(|it| it.text() == value);
    match expression.text_of("operator") {
        Some("In") => is_listed,
        Some("NotIn") => !is_listed,
        Some("DoesNotExist") => value.is_none(),
        Some(_) | None => value.is_some(),
    }
}

fn may_share(one: Option<&str>, other: Option<&str>) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other)
}
