//! The operations of the manual, and their order for a seed.

use testkit::Rng;

use self::Operation::{
    AddListener, AddRoute, ChangeKeyPrefix, ChangeScope, MoveRoute, PreviousFile, Restart, SetMode,
    TuneRule, Upgrade,
};
use super::design::{Design, Mode};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Generates the file of 0.12.0 again.
    Upgrade,
    /// Restarts both Envoys with the file that they have.
    Restart,
    /// Adds a route in front. The third one removes them all.
    AddRoute,
    /// Adds a listener in front, or removes it.
    AddListener,
    /// Gives the payments' route another cluster and RBAC rule.
    MoveRoute,
    /// Switches settings that don't affect retries on or off.
    TuneRule,
    ChangeScope,
    ChangeKeyPrefix,
    SetMode(Mode),
    /// Goes back to the file from before the last operation.
    PreviousFile,
}

/// How an Envoy gets a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// An update of the listeners in the running Envoy.
    Lds,
    HotRestart,
    DrainAndRestart,
}

#[derive(Clone, Copy, Debug)]
pub struct Step {
    pub operation: Operation,
    /// For the Envoy with a static file.
    pub to_static: Delivery,
    /// For the Envoy that discovers its listeners and clusters.
    pub to_dynamic: Delivery,
}

/// The episodes of each round. An episode is a few operations, after which the rule is enforced.
const EPISODES: [&[Operation]; 8] = [
    &[AddRoute],
    &[AddListener],
    &[MoveRoute],
    &[TuneRule],
    &[ChangeScope, PreviousFile],
    &[SetMode(Mode::Shadow), SetMode(Mode::Enforce)],
    &[SetMode(Mode::Off), SetMode(Mode::Enforce)],
    &[SetMode(Mode::Removed), SetMode(Mode::Enforce)],
];

/// What the rounds after the first also have.
const FURTHER_EPISODES: [&[Operation]; 7] = [
    &[Restart],
    &[ChangeScope],
    &[ChangeKeyPrefix],
    &[AddRoute, PreviousFile],
    &[AddListener, PreviousFile],
    &[MoveRoute, PreviousFile],
    &[SetMode(Mode::Off), PreviousFile],
];

const RESTARTS: [Delivery; 2] = [Delivery::HotRestart, Delivery::DrainAndRestart];

impl Operation {
    /// Returns the design after this operation. `previous` is the one before `design`.
    pub const fn apply(self, mut design: Design, previous: Design) -> Design {
        match self {
            Upgrade | Restart => {}
            AddRoute => design.refund_routes = (design.refund_routes + 1) % 3,
            AddListener => design.has_back_office = !design.has_back_office,
            MoveRoute => design.is_for_members = !design.is_for_members,
            TuneRule => design.is_tuned = !design.is_tuned,
            ChangeScope => design.has_tenant_scope = !design.has_tenant_scope,
            ChangeKeyPrefix => design.has_second_prefix = !design.has_second_prefix,
            SetMode(mode) => design.mode = mode,
            PreviousFile => design = previous,
        }

        design
    }
}

/// The upgrade, and then each episode once. Every edit goes by LDS to one Envoy, and by a restart
/// to the other. Another module takes a restart of both, because an update that replaces it ends
/// the executions without a client: docs/reference/guarantees.md.
pub fn first_round(replaces_module: bool, rng: &mut Rng) -> Vec<Step> {
    let mut operations = vec![Upgrade, Restart];
    operations.extend(shuffled(&EPISODES, rng));

    operations
        .into_iter()
        .map(|operation| step(operation, replaces_module && operation == Upgrade, rng))
        .collect()
}

/// A round with more episodes, in which both Envoys may restart.
pub fn further_round(rng: &mut Rng) -> Vec<Step> {
    let episodes = [&EPISODES[..], &FURTHER_EPISODES].concat();

    shuffled(&episodes, rng)
        .into_iter()
        .map(|operation| step(operation, rng.one_in(4), rng))
        .collect()
}

/// The operations of all episodes, with the episodes in a random order.
fn shuffled(episodes: &[&[Operation]], rng: &mut Rng) -> Vec<Operation> {
    let mut episodes = episodes.to_vec();
    episodes.sort_by_cached_key(|_| rng.next());
    episodes.concat()
}

/// The static Envoy restarts in a random way. If the dynamic one restarts too, it takes the other
/// way.
fn step(operation: Operation, restarts_both: bool, rng: &mut Rng) -> Step {
    let index = rng.below(RESTARTS.len());
    let to_dynamic = if restarts_both || operation == Restart {
        RESTARTS[1 - index]
    } else {
        Delivery::Lds
    };

    Step {
        operation,
        to_static: RESTARTS[index],
        to_dynamic,
    }
}
