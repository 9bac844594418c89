//! Decides whether Envoy's router can send a claimed request twice on a route.
//!
//! `validate` reports each [`Risk`], and `--into` fixes it. Decision 23 in `docs/dev/decisions.md`
//! says which mechanism serves which case.

use envoy_yaml::Span;
use idempotency::config::{Config, Mode};

use super::retry_fields::RetryFields;
use super::retry_guard::RetryControl;
use super::route::{Levels, RetryPolicy, Route, RouteLevel, SAFE_RETRIES};
use super::route_retries::{GuardGap, RetryHeader, RetryHeaderKind, RetrySettings, RouteRetries};

/// What is meant to stop the retries of a claimed request on one route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mechanism {
    Guard,
    SingleAttempt,
    /// The limit of one attempt that the idempotency filter itself sets.
    Module,
    /// The route's own settings must be safe.
    None,
    /// The route or its chain keeps the manager's mechanism from working.
    Defeated(GuardGap),
}

/// The answer for one route.
#[derive(Debug)]
pub struct RetryVerdict<'m> {
    /// Whether the mechanism stops all retries, also those of the route's clusters.
    pub is_stopped: bool,
    /// Why it doesn't. `None` also if there is no mechanism.
    pub gap: Option<GuardGap>,
    pub risks: Vec<Risk<'m>>,
}

/// A setting by which a claimed request can run twice, or lose its result.
#[derive(Debug, Clone, Copy)]
pub enum Risk<'m> {
    HedgePolicy(Span),
    HedgeHeader(Span),
    Mirrors(Span),
    /// It retries a request that may have run.
    UnsafePolicy(RetryPolicy<'m>),
    UnsafeHeader(RetryHeader<'m>),
    UnreadablePolicy,
    /// It ends a try that may be executing.
    TryTimeout {
        setting: &'m str,
        span: Span,
    },
    /// The retries are safe, but a rule that distrusts them records a failure after one.
    Distrusted {
        /// The index of the first such rule.
        rule: usize,
        is_any_enforced: bool,
    },
}

impl RetryControl<'_> {
    /// Says what is left of this control on one route.
    pub fn on_route(
        &self,
        levels: &Levels<'_>,
        retries: &RouteRetries<'_>,
        has_second_filter: bool,
    ) -> Mechanism {
        let [route, ..] = *levels;
        let is_marked = Route::from(route).is_marked_for_safe_resets();

        match self {
            Self::ByModule | Self::None if Route::from(route).is_marked_as_guarded() => {
                Mechanism::Defeated(GuardGap::Missing)
            }
            Self::ByModule => Mechanism::Module,
            Self::SafeRetries(_) | Self::None => Mechanism::None,
            Self::Guard(guard) if !guard.applies_on(levels) => {
                Mechanism::Defeated(GuardGap::ChangedByRoute)
            }
            Self::Guard(_) if is_marked && retries.retries_unsafe_resets() => {
                Mechanism::Defeated(GuardGap::WronglyMarked)
            }
            // It overwrites the log line, one of the states by which both know a claimed request.
            Self::Guard(_) | Self::SingleAttempt(_) if has_second_filter => {
                Mechanism::Defeated(GuardGap::SecondFilter)
            }
            Self::Guard(_) => Mechanism::Guard,
            Self::SingleAttempt(_) => Mechanism::SingleAttempt,
        }
    }
}

impl<'m> RouteRetries<'m> {
    pub fn verdict(&self, mechanism: Mechanism, config: &Config) -> RetryVerdict<'m> {
        let gap = match mechanism {
            Mechanism::Guard => self.guard_gap(config),
            Mechanism::SingleAttempt => self.copying_gap(),
            Mechanism::Defeated(gap) => Some(gap),
            Mechanism::Module | Mechanism::None => None,
        };
        let is_stopped = mechanism != Mechanism::None && gap.is_none();

        // No mechanism stops a copy.
        let mut risks = Risk::from_copies(self.settings);
        if !is_stopped {
            risks.extend(self.risks_of_retries(config));
        } else if mechanism == Mechanism::Module {
            // The time limit of a try still ends the only one.
            let policies = self.policy().into_iter().chain(self.cluster_policies());
            risks.extend(policies.flat_map(Risk::from_try_limits));
        }

        RetryVerdict {
            is_stopped,
            gap,
            risks,
        }
    }

    fn risks_of_retries(&self, config: &Config) -> Vec<Risk<'m>> {
        if self.conditions().is_empty() {
            let is_unreadable = self.policy().is_some_and(RetryPolicy::is_unreadable);
            return Vec::from_iter(is_unreadable.then_some(Risk::UnreadablePolicy));
        }

        let mut risks = Vec::new();
        if let Some(policy) = self.active_policy() {
            risks.extend(Risk::from_conditions(policy, config));
        }
        // The policy's limits also apply if the conditions come from a header.
        risks.extend(self.policy().into_iter().flat_map(Risk::from_try_limits));
        for header in &self.headers {
            risks.extend(Risk::from_header(*header, config));
        }

        risks
    }
}

impl<'m> Risk<'m> {
    /// Lists the risks of the settings that a patch merges into routes. The first of the `levels`
    /// that has a setting decides.
    pub fn from_patch(levels: &[RouteLevel<'m>], config: &Config) -> Vec<Self> {
        let settings = RetrySettings::from_levels(levels);

        let mut risks = Self::from_policy(settings.policy, config);
        risks.extend(Self::from_copies(settings));
        risks
    }

    /// Lists the risks of a policy that nothing stops, such as that of a cluster.
    pub fn from_policy(policy: Option<RetryPolicy<'m>>, config: &Config) -> Vec<Self> {
        let Some(policy) = policy else {
            return Vec::new();
        };
        if !policy.allows_retries() || policy.retry_on().value.is_empty() {
            return Vec::new();
        }

        let mut risks = Vec::from_iter(Self::from_conditions(policy, config));
        risks.extend(Self::from_try_limits(policy));
        risks
    }

    fn from_conditions(policy: RetryPolicy<'m>, config: &Config) -> Option<Self> {
        if policy.retry_on().value.is_empty() {
            None
        } else if policy.unsafe_conditions().is_empty() {
            Self::from_safe_retries(config)
        } else {
            Some(Self::UnsafePolicy(policy))
        }
    }

    fn from_try_limits(policy: RetryPolicy<'m>) -> impl Iterator<Item = Self> {
        policy
            .try_limits()
            .map(|(setting, span)| Self::TryTimeout { setting, span })
    }

    fn from_header(header: RetryHeader<'m>, config: &Config) -> Option<Self> {
        let conditions = header.conditions();
        let is_safe = conditions.iter().all(|name| SAFE_RETRIES.contains(name));

        match header.kind {
            RetryHeaderKind::Conditions if is_safe => Self::from_safe_retries(config),
            RetryHeaderKind::Conditions => Some(Self::UnsafeHeader(header)),
            RetryHeaderKind::PerTryTimeout => Some(Self::TryTimeout {
                setting: header.name,
                span: header.span,
            }),
            RetryHeaderKind::Hedging => Some(Self::HedgeHeader(header.span)),
            RetryHeaderKind::MaxRetries => None,
        }
    }

    fn from_safe_retries(config: &Config) -> Option<Self> {
        let mut rules = config.rules.iter();

        Some(Self::Distrusted {
            rule: rules.position(|rule| rule.mode != Mode::Off && !rule.trust_route_retries)?,
            is_any_enforced: config
                .enforced_rules()
                .any(|rule| !rule.trust_route_retries),
        })
    }

    fn from_copies(settings: RetrySettings<'m>) -> Vec<Self> {
        let RetryFields {
            policy: _,
            hedging,
            mirrors,
        } = settings;

        let mut risks = Vec::from_iter(hedging.map(Self::HedgePolicy));
        risks.extend(mirrors.map(Self::Mirrors));
        risks
    }
}
