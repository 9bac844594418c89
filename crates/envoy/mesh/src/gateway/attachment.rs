//! Tells where a policy of Envoy Gateway applies, and how that overlaps with the targets of other
//! policies.
//!
//! A section, as in `sectionName`, is one listener of a Gateway or one rule of a route. `None`
//! stands for the whole resource.

use std::collections::BTreeSet;
use std::ops::Deref;

use super::gateways::Gateway;
use super::listener::Listener;
use super::patch_policy::EnvoyPatchPolicy;
use super::policy::{BackendTrafficPolicy, EnvoyExtensionPolicy, Gate, Policy, SecurityPolicy};
use super::route::{Route, RouteRule};
use super::target::Target;
use crate::kubernetes::{ById, Id, Index, ResourceKind, Workload, may_be_same_namespace};

/// How much another policy's target spans, compared with that of the filter's policy. Of several
/// policies of a kind, a route gets the narrowest, and among equals the oldest.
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
    pub uncertainty: Option<&'static str>,
}

/// How a target of another policy stands to the filter's policy.
struct Relation {
    level: Level,
    /// Why the files don't prove the relation.
    uncertainty: Option<&'static str>,
}

impl Relation {
    fn certain(level: Level) -> Self {
        Self {
            level,
            uncertainty: None,
        }
    }

    fn uncertain(level: Level, reason: &'static str) -> Self {
        Self {
            level,
            uncertainty: Some(reason),
        }
    }
}

/// Where the policy that loads the filter applies.
pub struct Attachment<'m> {
    pub policy: EnvoyExtensionPolicy<'m>,
    pub targets: Vec<Target<'m>>,
    /// The Gateways among the targets, and those of the routes among them.
    pub gateways: BTreeSet<Id<'m>>,
    /// The section of each target.
    target_sections: ById<'m, Option<&'m str>>,
    /// The section of each parent of a target.
    parent_sections: ById<'m, Option<&'m str>>,
    /// Whether the files lack a targeted route, or show no target at all, so that not all Gateways
    /// are known.
    lacks_route: bool,
}

impl<'m> Attachment<'m> {
    /// Resolves the policy's targets, and the Gateways to which the routes among them are attached.
    pub fn new(index: &Index<'m>, policy: EnvoyExtensionPolicy<'m>) -> Self {
        let targets = policy.resolve_targets(index);

        let mut parents: Vec<Target<'m>> = Vec::new();
        let mut lacks_route = targets.is_empty();
        for target in targets.iter().filter(|target| !target.is_gateway()) {
            match index.find(target.id) {
                Some(route) => parents.extend(Route::from(route).parents()),
                None => lacks_route = true,
            }
        }

        let gateways = targets
            .iter()
            .chain(&parents)
            .filter(|target| target.is_gateway())
            .map(|gateway| gateway.id)
            .collect();

        Self {
            policy,
            gateways,
            target_sections: targets
                .iter()
                .map(|target| (target.id, target.section))
                .collect(),
            parent_sections: parents
                .iter()
                .map(|parent| (parent.id, parent.section))
                .collect(),
            lacks_route,
            targets,
        }
    }

    /// The policy's Gateways that the set has.
    pub fn known_gateways(&self, index: &Index<'m>) -> Vec<Gateway<'m>> {
        self.gateways
            .iter()
            .filter_map(|id| index.find(*id))
            .map(Gateway::from)
            .collect()
    }

    /// Whether the pods belong to one of the policy's Gateways.
    pub fn has_workload(&self, workload: &Workload<'_>) -> bool {
        let Some(owner_name) = workload.label("gateway.envoyproxy.io/owning-gateway-name") else {
            return false;
        };
        let Some(owner_namespace) =
            workload.label("gateway.envoyproxy.io/owning-gateway-namespace")
        else {
            return false;
        };

        self.gateways.iter().any(|&(_, name, namespace)| {
            name == owner_name && may_be_same_namespace(namespace, owner_namespace)
        })
    }

    /// The patch policies that change a filter of the attached policy.
    pub fn patch_policies(&self, index: &Index<'m>) -> Vec<EnvoyPatchPolicy<'m>> {
        index
            .all::<EnvoyPatchPolicy>()
            .filter(|policy| {
                policy
                    .operations()
                    .any(|operation| operation.changes_filter_in(self.policy))
            })
            .collect()
    }

    /// The policies that may decide on one kind of access check, `gate`, for the filter's routes.
    pub fn security_policies(
        &self,
        index: &Index<'m>,
        gate: Gate,
    ) -> Vec<Neighbour<'m, SecurityPolicy<'m>>> {
        self.neighbours_in_effect(index, gate.field)
    }

    /// The policies that may decide on the retries of the filter's routes.
    pub fn retry_policies(
        &self,
        index: &Index<'m>,
    ) -> Vec<Neighbour<'m, BackendTrafficPolicy<'m>>> {
        self.neighbours_in_effect(index, BackendTrafficPolicy::RETRY)
    }

    /// The policies that may decide on the admission control of the filter's routes.
    pub fn admission_policies(
        &self,
        index: &Index<'m>,
    ) -> Vec<Neighbour<'m, BackendTrafficPolicy<'m>>> {
        self.neighbours_in_effect(index, BackendTrafficPolicy::ADMISSION)
    }

    /// Finds the other policies of kind `P` that may share a route with the filter's policy. A
    /// policy is listed once for each such target.
    pub fn neighbours<P>(&self, index: &Index<'m>) -> Vec<Neighbour<'m, P>>
    where
        P: ResourceKind<'m> + Deref<Target = Policy<'m>> + Copy,
    {
        let mut found = Vec::new();

        for policy in index.all::<P>() {
            if policy.id() == self.policy.id() {
                continue;
            }

            for target in policy.resolve_targets(index) {
                if let Some(relation) = self.relation(index, target) {
                    found.push(Neighbour {
                        policy,
                        target,
                        level: relation.level,
                        uncertainty: relation.uncertainty.or(target.uncertainty),
                    });
                }
            }
        }

        found
    }

    /// Finds the neighbours whose `field` may take effect. Wider policies are left out if each of
    /// the filter's targets has a policy of its own that overrides that field.
    fn neighbours_in_effect<P>(&self, index: &Index<'m>, field: &str) -> Vec<Neighbour<'m, P>>
    where
        P: ResourceKind<'m> + Deref<Target = Policy<'m>> + Copy,
    {
        let mut found = self.neighbours::<P>(index);

        let replaced: ById<'m, ()> = found
            .iter()
            .filter(|neighbour| neighbour.level == Level::Same && neighbour.uncertainty.is_none())
            .filter(|neighbour| neighbour.policy.replaces(field))
            .map(|neighbour| (neighbour.target.id, ()))
            .collect();
        let is_replaced_everywhere = !self.targets.is_empty()
            && self
                .targets
                .iter()
                .all(|target| replaced.contains(target.id));
        if is_replaced_everywhere {
            found.retain(|neighbour| neighbour.level != Level::Wider);
        }

        found
    }

    /// Whether the policy applies to a rule of a route. If the files show none of its targets, it
    /// is assumed to.
    pub fn has_rule(&self, route: Route<'m>, rule: RouteRule<'_>) -> bool {
        let mut sections = self.target_sections.get(route.id());
        self.targets.is_empty()
            || sections.any(|section| section.is_none() || *section == rule.name())
            || self.targets_parent(route)
    }

    /// Whether the policy targets a Gateway or listener to which the route is attached.
    fn targets_parent(&self, route: Route<'m>) -> bool {
        route.parents().any(|parent| {
            self.target_sections
                .get(parent.id)
                .any(|section| may_share(*section, parent.section))
        })
    }

    /// Decides whether another policy's target is narrower than, the same as or wider than the
    /// targets of the filter's policy. Returns `None` if they share no route.
    fn relation(&self, index: &Index<'m>, target: Target<'m>) -> Option<Relation> {
        let narrowest = self
            .target_sections
            .get(target.id)
            .filter_map(|section| section_level(*section, target.section))
            .min();
        if let Some(level) = narrowest {
            return Some(Relation::certain(level));
        }

        let is_parent = self
            .parent_sections
            .get(target.id)
            .any(|section| may_share(*section, target.section));
        if is_parent {
            return Some(Relation::certain(Level::Wider));
        }

        if target.is_gateway() {
            let reason =
                "the filter's route is not in these files, so it may belong to another Gateway";
            return self
                .lacks_route
                .then_some(Relation::uncertain(Level::Wider, reason));
        }

        if let Some(route) = index.find(target.id).map(Route::from) {
            return (self.targets_parent(route) && !is_refused(index, route))
                .then_some(Relation::certain(Level::Narrower));
        }

        let reason =
            "the policy's route is not in these files, so it may belong to another Gateway";
        let targets_gateway = self
            .gateways
            .iter()
            .any(|id| self.target_sections.contains(*id));
        targets_gateway.then_some(Relation::uncertain(Level::Narrower, reason))
    }
}

/// Whether the files show that no listener accepts the route.
fn is_refused<'m>(index: &Index<'m>, route: Route<'m>) -> bool {
    route.parents().all(|parent| {
        let mut listeners = Listener::from_target(index, parent).peekable();
        listeners.peek().is_some() && listeners.all(|listener| listener.refuses(route))
    })
}

/// Compares the neighbour's section of a resource with the filter's, where `None` stands for the
/// whole resource. Returns `None` for two different sections.
fn section_level(of_filter: Option<&str>, of_neighbour: Option<&str>) -> Option<Level> {
    match (of_filter, of_neighbour) {
        (None, Some(_)) => Some(Level::Narrower),
        (Some(_), None) => Some(Level::Wider),
        _ => (of_filter == of_neighbour).then_some(Level::Same),
    }
}

/// Whether two sections of one resource may have a route in common.
fn may_share(left: Option<&str>, right: Option<&str>) -> bool {
    left.is_none() || right.is_none() || left == right
}
