//! Merges the warnings of one kind, and orders them by their harm, so that the worst is the last
//! that a terminal shows.

use std::collections::{BTreeMap, BTreeSet};

use idempotency_check::Code;

use crate::diagnostic::Diagnostic;

/// What happens if a warning is ignored. The variants rise in harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    /// No request is known to suffer.
    Minor,
    /// Some requests or retries fail.
    Failures,
    /// A risk that comes with the store or a rule that the user has chosen.
    ChosenRisk,
    /// A rule asks for detached execution, and doesn't get it.
    RunsInline,
    /// Retries may pass unprotected, although the rules seem to cover them.
    Unprotected,
}

impl Harm {
    /// The harm of a warning of `validate`. It lists every code, so that a new one needs a
    /// decision.
    #[rustfmt::skip]
    pub const fn from_code(code: Code) -> Self {
        match code {
            Code::HiddenMetrics | Code::PathNormalization | Code::RuleUnchecked => Self::Minor,

            Code::AmbiguousNumber | Code::BufferLimit | Code::Capabilities | Code::ChangedCoverage
            | Code::ChangedFingerprint | Code::ChangedFormat | Code::ChangedKey | Code::ChangedLimit
            | Code::ChangedNamespace | Code::ChangedPolicy | Code::ChangedProtect
            | Code::ChangedRoute | Code::ChangedScope | Code::ChangedStore | Code::ClusterHeader
            | Code::DirectCaller | Code::DirectFilters | Code::DirectPrefix | Code::DirectRoute
            | Code::DirectSkips | Code::DirectTarget | Code::DirectUnchecked | Code::Duplicate
            | Code::Environment | Code::ExecuteCircuitBreakers | Code::ExecuteCluster
            | Code::ExecuteContext | Code::ExecuteFilters | Code::ExecuteHttp2
            | Code::ExecuteListener | Code::ExecuteLoop | Code::ExecuteReport | Code::ExecuteRetries
            | Code::ExecuteRoutes | Code::ExecuteSocket | Code::ExecuteTimeout | Code::FailOpen
            | Code::FailurePolicy | Code::FilterDisabled | Code::FilterOrder | Code::GrpcHttp2
            | Code::GrpcLua | Code::GrpcRefused | Code::GrpcWeb | Code::Hedging
            | Code::IdleConnections | Code::InternalListener | Code::LinkDrained | Code::Mirroring
            | Code::ModulePath | Code::Namespace | Code::NativeAttribute | Code::NativeClaims
            | Code::NoFilter | Code::NoTarget | Code::NotCompared | Code::NotInserted
            | Code::OverloadManager | Code::PatchTarget | Code::PolicyConflict | Code::ReaderBetween
            | Code::ReaderMissing | Code::ReaderOrder | Code::ReaderSelection | Code::ReaderUnused
            | Code::RecordFormat | Code::RedisCluster | Code::RedisFailover | Code::RedisLinkFraming
            | Code::RedisLinkListener | Code::RedisLinkTcp
            | Code::RedisOpTimeout | Code::RedisPassword | Code::RedisSocket | Code::RedisUpstream
            | Code::RedisUrl | Code::RefusedStreams | Code::RemoteModule | Code::Rollout
            | Code::RouteRetries | Code::RouteRule | Code::RuleHosts | Code::RuleNotBefore
            | Code::RuleStatuses | Code::SamePrefix | Code::ScopeJwt | Code::StopIteration
            | Code::StorePerPod | Code::StoreServiceHttp2 | Code::StoreServiceToken
            | Code::StreamIdleTimeout | Code::TrustRouteRetries | Code::UnknownKind
            | Code::UnfilledVariable | Code::UnreadFile | Code::UpgradeFilters => Self::Failures,

            Code::Config | Code::ScopeForgeable | Code::SlowRelease | Code::StoreEviction
            | Code::StoreDurability | Code::StorePersistence | Code::StoreReplica
            | Code::OutputReadable => Self::ChosenRisk,

            Code::Bypassed | Code::GrpcTranscoder | Code::MatcherSkips | Code::RequestChanged
            | Code::RouteStale | Code::RuleMethod | Code::RulePath | Code::RuleUnreachable
            | Code::RuleUnrouted | Code::UncertainChange | Code::UnreadValue => Self::Unprotected,
        }
    }
}

/// The warnings in groups that are printed as one, without the repeats that aliases and copies
/// cause. Those about clusters are grouped by their topic, and the others if they are equal.
#[derive(Default)]
pub struct Warnings(BTreeMap<(Harm, String), BTreeSet<Diagnostic>>);

impl Warnings {
    pub fn add(&mut self, harm: Harm, warnings: impl IntoIterator<Item = Diagnostic>) {
        for warning in warnings {
            let group = (harm, warning.group().to_owned());
            self.0.entry(group).or_default().insert(warning);
        }
    }

    /// Returns one warning of each group, by their harm and then by their first line.
    pub fn into_sorted(self) -> Vec<Diagnostic> {
        let mut sorted = BTreeSet::new();
        for ((harm, _), warnings) in self.0 {
            sorted.extend(merge(warnings).map(|warning| (harm, warning)));
        }

        sorted.into_iter().map(|(_, warning)| warning).collect()
    }
}

/// Returns the first warning, with a list of the other places.
fn merge(mut warnings: BTreeSet<Diagnostic>) -> Option<Diagnostic> {
    let mut first = warnings.pop_first()?;

    let places: Vec<String> = warnings.iter().filter_map(place).collect();
    if !places.is_empty() {
        first.message += &format!("\n  the same applies to {}", places.join(", "));
    }
    Some(first)
}

fn place(warning: &Diagnostic) -> Option<String> {
    match (&warning.cluster, warning.line) {
        (Some(cluster), Some(line)) => Some(format!("{cluster} (line {line})")),
        (Some(cluster), None) => Some(cluster.clone()),
        (None, Some(line)) => Some(format!("line {line}")),
        (None, None) => None,
    }
}
