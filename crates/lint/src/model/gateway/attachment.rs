//! Tells where a policy of Envoy Gateway applies, and how the targets of other policies stand to that.

use std::collections::BTreeSet;
use std::ops::Deref;

use super::gateways::Gateway;
use super::patch_policy::EnvoyPatchPolicy;
use super::policy::{BackendTrafficPolicy, EnvoyExtensionPolicy, Gate, Policy, SecurityPolicy};
use super::route::{Route, RouteRule};
use super::target::Target;
use crate::model::kubernetes::{ById, Id, Index, Kind, Workload, is_same_namespace};

/// Of several policies of a kind, a route gets the narrowest, and among equals the oldest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Narrower,
    Same,
    Wider,
}

/// Another policy that applies to some of the filter's routes.
pub struct Neighbour<'m, P> {
    pub policy: P,
    pub target: Target<'m>,
    pub level: Level,
    pub doubt: Option<&'static str>,
}

pub struct Attachment<'m> {
    pub policy: EnvoyExtensionPolicy<'m>,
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
    pub fn new(index: &Index<'m>, policy: EnvoyExtensionPolicy<'m>) -> Self {
        let targets = policy.resolve_targets(index);
        let routes = targets
            .iter()
            .filter(|it| !it.is_gateway())
            .map(|it| index.find(it.id));
        let parents: Vec<Target<'m>> = routes
            .clone()
            .flatten()
            .flat_map(|it| Route::from(it).parents())
            .collect();
        let all = targets.iter().chain(&parents).map(|it| it.id);
        Self {
            policy,
            gateways: all.filter(|id| id.0 == Gateway::KIND).collect(),
            own: targets.iter().map(|it| (it.id, it.section)).collect(),
            parents: parents.iter().map(|it| (it.id, it.section)).collect(),
            lacks_route: targets.is_empty() || routes.clone().any(|route| route.is_none()),
            targets,
        }
    }

    /// Those of its Gateways that the set has.
    pub fn known_gateways(&self, index: &Index<'m>) -> Vec<Gateway<'m>> {
        self.gateways
            .iter()
            .filter_map(|id| index.find(*id))
            .map(Gateway::from)
            .collect()
    }

    /// Whether the pods belong to one of its Gateways.
    pub fn has_workload(&self, workload: &Workload<'_>) -> bool {
        let name = workload.label("gateway.envoyproxy.io/owning-gateway-name");
        name.zip(workload.label("gateway.envoyproxy.io/owning-gateway-namespace"))
            .is_some_and(|(name, namespace)| {
                self.gateways
                    .iter()
                    .any(|id| id.1 == name && is_same_namespace(id.2, namespace))
            })
    }

    /// Those that patch a filter of the attached policy.
    pub fn patch_policies(&self, index: &Index<'m>) -> Vec<EnvoyPatchPolicy<'m>> {
        let all = index.all::<EnvoyPatchPolicy>();
        all.filter(|policy| {
            policy
                .operations()
                .any(|it| it.changes_filter_in(self.policy))
        })
        .collect()
    }

    /// Those that may decide on this gate for the filter's routes.
    pub fn security_policies(
        &self,
        index: &Index<'m>,
        gate: Gate,
    ) -> Vec<Neighbour<'m, SecurityPolicy<'m>>> {
        self.in_effect(index, gate.field)
    }

    /// Those that may decide on the retries of the filter's routes.
    pub fn retry_policies(
        &self,
        index: &Index<'m>,
    ) -> Vec<Neighbour<'m, BackendTrafficPolicy<'m>>> {
        self.in_effect(index, BackendTrafficPolicy::RETRY)
    }

    /// The other policies of a kind, once for each of their targets that concerns this one.
    pub fn neighbours<P>(&self, index: &Index<'m>) -> Vec<Neighbour<'m, P>>
    where
        P: Kind<'m> + Deref<Target = Policy<'m>> + Copy,
    {
        let mut found = Vec::new();
        for policy in index
            .all::<P>()
            .filter(|other| other.id() != self.policy.id())
        {
            found.extend(
                policy
                    .resolve_targets(index)
                    .into_iter()
                    .filter_map(|target| {
                        let (level, doubt) = self.level(index, target)?;
                        Some(Neighbour {
                            policy,
                            target,
                            level,
                            doubt: doubt.or(target.doubt),
                        })
                    }),
            );
        }
        found
    }

    /// Like [`Self::neighbours`], without the wider ones if every target has a policy of its own that replaces their `field`.
    fn in_effect<P>(&self, index: &Index<'m>, field: &str) -> Vec<Neighbour<'m, P>>
    where
        P: Kind<'m> + Deref<Target = Policy<'m>> + Copy,
    {
        let mut found = self.neighbours::<P>(index);
        let replacing = found.iter().filter(|it| {
            it.level == Level::Same && it.doubt.is_none() && it.policy.replaces(field)
        });
        let replaced: ById<'m, ()> = replacing.map(|it| (it.target.id, ())).collect();
        if !self.targets.is_empty()
            && self
                .targets
                .iter()
                .all(|it| replaced.get(it.id).next().is_some())
        {
            found.retain(|it| it.level != Level::Wider);
        }
        found
    }

    /// Whether the policy applies to a rule of a route.
    pub fn has_rule(&self, route: Route<'m>, rule: RouteRule<'_>) -> bool {
        let mut sections = self.own.get(route.id());
        self.targets.is_empty()
            || sections.any(|section| section.is_none() || *section == rule.name())
            || self.targets_parent(route)
    }

    fn targets_parent(&self, route: Route<'m>) -> bool {
        route.parents().any(|parent| {
            self.own
                .get(parent.id)
                .any(|own| may_share(*own, parent.section))
        })
    }

    fn level(&self, index: &Index<'m>, other: Target<'m>) -> Option<(Level, Option<&'static str>)> {
        let section_level = |own: &Option<&str>| match (*own, other.section) {
            (None, Some(_)) => Some(Level::Narrower),
            (Some(_), None) => Some(Level::Wider),
            (own, other) => (own == other).then_some(Level::Same),
        };
        if let Some(level) = self.own.get(other.id).filter_map(section_level).min() {
            return Some((level, None));
        }
        if self
            .parents
            .get(other.id)
            .any(|section| may_share(*section, other.section))
        {
            return Some((Level::Wider, None));
        }
        if other.is_gateway() {
            let doubt =
                "the filter's route is not in these files, so it may belong to another Gateway";
            return self.lacks_route.then_some((Level::Wider, Some(doubt)));
        }
        match index.find(other.id) {
            Some(route) => self
                .targets_parent(route.into())
                .then_some((Level::Narrower, None)),
            None => {
                let doubt =
                    "the policy's route is not in these files, so it may belong to another Gateway";
                let has_gateway = self
                    .gateways
                    .iter()
                    .any(|id| self.own.get(*id).next().is_some());
                has_gateway.then_some((Level::Narrower, Some(doubt)))
            }
        }
    }
}

fn may_share(one: Option<&str>, other: Option<&str>) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other)
}
