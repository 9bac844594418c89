//! Decides whether it is safe to close the `INBOUND` listeners, the only choice that Envoy offers
//! short of closing all.

use std::collections::BTreeSet;

use envoy_model::envoy::{ConnectionManager, Handovers, Listener};
use envoy_yaml::Manifest;

use crate::error::Error;

/// What a safe drain closes, and the statistics that show its progress.
#[derive(Default)]
pub struct Plan {
    pub closed: Vec<String>,
    /// Without the listeners that only Envoy itself calls.
    pub left_open: Vec<String>,
    pub closed_scopes: Scopes,
    pub open_scopes: Scopes,
    pub has_filter: bool,
    /// The listeners of `--keep-open`, each with its label.
    pub kept_open: Vec<(String, Scopes)>,
    /// Whether a listener that stays open has a `redis_proxy`, as the filter's link has.
    pub has_redis_link: bool,
}

/// What the names of some listeners' statistics begin with.
#[derive(Default)]
pub struct Scopes {
    pub of_connections: BTreeSet<String>,
    pub of_requests: BTreeSet<String>,
}

impl Scopes {
    fn add(&mut self, manifest: &Manifest, listener: Listener<'_>) {
        self.of_connections.insert(listener.stats_scope());

        for manager in ConnectionManager::all_of(manifest, listener) {
            self.of_requests.insert(manager.stats_scope());
        }
    }

    pub fn contains(&self, scope: &str) -> bool {
        self.of_connections.contains(scope) || self.of_requests.contains(scope)
    }
}

/// What a listener is for, as far as the drain cares.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It takes requests that the filter may cover, so it must close.
    Protected,
    /// The user says that running requests need it.
    KeptOpen,
    /// The filter reaches its store or the service through it.
    OfFilter,
    Other,
}

impl Plan {
    /// Refuses unless all protected listeners close, and none that running requests need.
    pub fn new(handovers: &Handovers<'_>, keep_open: &[String]) -> Result<Self, Error> {
        let manifest = handovers.manifest;
        check_names(manifest, keep_open)?;

        let check = Check {
            handovers,
            keep_open,
        };
        let mut plan = Self {
            has_filter: !manifest.filters.is_empty(),
            ..Self::default()
        };
        let mut faults = Vec::new();

        for listener in Listener::all(manifest) {
            let role = check.role_of(listener);
            faults.extend(wrong_direction(listener, role));
            if role == Role::Protected {
                faults.extend(check.open_sources(listener));
            }

            if listener.is_inbound().value {
                plan.closed.push(listener.label());
                plan.closed_scopes.add(manifest, listener);
                continue;
            }

            plan.open_scopes.add(manifest, listener);
            plan.has_redis_link |= listener.redis_proxy().is_some();
            if role == Role::KeptOpen {
                let mut scopes = Scopes::default();
                scopes.add(manifest, listener);
                plan.kept_open.push((listener.label(), scopes));
            }
            if role != Role::OfFilter && !listener.is_internal() {
                plan.left_open.push(listener.label());
            }
        }

        if faults.is_empty() && plan.closed.is_empty() {
            faults.push(
                "no listener is INBOUND, so the drain would close nothing\n  -> set \
                traffic_direction: INBOUND on the listeners that your clients connect to"
                    .to_owned(),
            );
        }
        if !faults.is_empty() {
            return Err(refusal(&faults));
        }
        Ok(plan)
    }

    /// Says that a closed listener shares its statistics with one that stays open, if one does.
    pub(super) fn describe_shared_prefixes(&self) -> Option<String> {
        let closed = &self.closed_scopes;
        let mut prefixes = BTreeSet::new();
        for scope in closed.of_connections.iter().chain(&closed.of_requests) {
            if self.open_scopes.contains(scope) {
                prefixes.extend(scope.split_once('.').map(|(_, prefix)| prefix));
            }
        }

        (!prefixes.is_empty()).then(|| {
            format!(
                "a listener that stays open shares the stat_prefix {} with a listener that the drain \
                 closes. The drain can't tell their traffic apart, so it may wait for both\n  -> give each \
                 listener and each connection manager its own stat_prefix",
                Vec::from_iter(prefixes).join(" and ")
            )
        })
    }
}

pub fn refusal(faults: &[String]) -> Error {
    Error::refused(format!(
        "nothing was changed, because the drain would not be safe:\n{}\nTo restart this Envoy without a \
         drain, first take it out of your load balancer, and then wait longer than your slowest request \
         takes.",
        faults.join("\n")
    ))
}

fn check_names(manifest: &Manifest, keep_open: &[String]) -> Result<(), Error> {
    for name in keep_open {
        if name.is_empty() || !Listener::all(manifest).any(|listener| listener.is_called(name)) {
            let labels: Vec<_> = Listener::all(manifest).map(Listener::label).collect();
            return Err(Error::usage(format!(
                "--keep-open {name}: Envoy has no such listener. Its listeners are {}",
                labels.join(", ")
            )));
        }
    }

    Ok(())
}

fn wrong_direction(listener: Listener<'_>, role: Role) -> Option<String> {
    let title = listener.title();

    match (role, listener.is_inbound().value) {
        (Role::Protected, false) => Some(format!(
            "{title} is not INBOUND, so it would keep accepting requests during the drain\n  -> set \
             traffic_direction: INBOUND on this listener. If only your service uses the listener, for its \
             own calls, pass --keep-open {} instead",
            listener.label()
        )),
        (Role::KeptOpen, true) => Some(format!(
            "{title} is INBOUND, so Envoy can't keep it open during a drain\n  -> set traffic_direction: \
             OUTBOUND on this listener if only your service uses it. If your clients use it, leave out \
             --keep-open {}",
            listener.label()
        )),
        (Role::OfFilter, true) => Some(format!(
            "{title} is INBOUND, but the filter needs it to stay open until the running requests have \
             finished\n  -> remove traffic_direction from this listener"
        )),
        (Role::Protected, true) | (Role::KeptOpen | Role::OfFilter, false) | (Role::Other, _) => {
            None
        }
    }
}

struct Check<'a> {
    handovers: &'a Handovers<'a>,
    keep_open: &'a [String],
}

impl Check<'_> {
    fn role_of(&self, listener: Listener<'_>) -> Role {
        let manifest = self.handovers.manifest;
        let mut filters = manifest.filters.iter();
        let managers = ConnectionManager::all_of(manifest, listener);

        if self.keep_open.iter().any(|name| listener.is_called(name)) {
            Role::KeptOpen
        } else if managers
            .iter()
            .any(|manager| may_have_filter(manifest, *manager))
        {
            Role::Protected
        } else if filters.any(|filter| self.handovers.is_called_by(filter, listener)) {
            Role::OfFilter
        } else {
            Role::Other
        }
    }

    /// Describes each listener that stays open and leads to `protected`, also through others.
    fn open_sources(&self, protected: Listener<'_>) -> Vec<String> {
        let mut faults = Vec::new();
        let mut seen = BTreeSet::from([protected.path()]);
        let mut pending = self.handovers.sources_of(protected);

        while let Some(source) = pending.pop() {
            // The filter's own listeners carry only requests that the drain waits for.
            if !seen.insert(source.path()) || self.role_of(source) == Role::OfFilter {
                continue;
            }
            pending.extend(self.handovers.sources_of(source));

            if !source.is_inbound().value {
                faults.push(format!(
                    "{} is not INBOUND, and can hand connections to {}. The first listener would stay open \
                     during the drain, so its requests could be cut off, or could bypass the filter and run \
                     twice\n  -> set traffic_direction: INBOUND on both listeners",
                    source.title(),
                    protected.title()
                ));
            }
        }

        faults
    }
}

/// If the dump shows no filter, or not the place of each, any manager may have one.
fn may_have_filter(manifest: &Manifest, manager: ConnectionManager<'_>) -> bool {
    let is_here = |(chain, _): (usize, usize)| {
        ConnectionManager::from_index(manifest, chain)
            .is_some_and(|other| other.path() == manager.path())
    };

    let mut filters = manifest.filters.iter();
    manifest.filters.is_empty() || filters.any(|filter| filter.chain.is_none_or(is_here))
}
