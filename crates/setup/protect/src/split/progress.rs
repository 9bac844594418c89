//! Says which file of a swap to give Envoy next, and which to put back if it rejects one.

use std::ops::ControlFlow;

use super::part::PartKind;

/// One swap on its way. Each step is safe by itself, because requests arrive in between, and a
/// signal leaves Envoy with the files that it has by then.
pub struct Progress {
    parts: Vec<PartKind>,
    state: State,
}

/// What to do with the part of this index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Give Envoy its new text, and wait until requests get that.
    Load(usize),
    /// Put the earlier text in place of one that Envoy has rejected. Envoy keeps the valid clusters
    /// of such a file, and its dump may show a rejected filter. No request gets either.
    Restore(usize),
    /// Give Envoy its earlier text, and wait until requests get that.
    Undo(usize),
}

/// Why Envoy doesn't have the change. Each text is a clause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// Nothing was changed. Envoy would take the files, but no client would get their rules.
    Draining,
    /// Envoy serves with its earlier configuration.
    Rejected(String),
    /// The same, although Envoy has found no fault in the change.
    Impossible(String),
    /// Envoy may have a part of the change.
    Unknown(String),
}

#[derive(Clone)]
enum State {
    Loading(usize),
    Restoring(usize, Failure),
    /// The last of these is undone first.
    Undoing(Vec<usize>, Failure),
    Failed(Failure),
}

impl Progress {
    pub fn new(parts: impl IntoIterator<Item = PartKind>) -> Self {
        Self {
            parts: parts.into_iter().collect(),
            state: State::Loading(0),
        }
    }

    /// The next step, or the result of the swap.
    pub fn step(&self) -> ControlFlow<Result<(), Failure>, Step> {
        match &self.state {
            State::Loading(index) if *index == self.parts.len() => ControlFlow::Break(Ok(())),
            State::Loading(index) => ControlFlow::Continue(Step::Load(*index)),
            State::Restoring(index, _) => ControlFlow::Continue(Step::Restore(*index)),
            State::Undoing(left, failure) => match left.last() {
                Some(index) => ControlFlow::Continue(Step::Undo(*index)),
                None => ControlFlow::Break(Err(failure.clone())),
            },
            State::Failed(failure) => ControlFlow::Break(Err(failure.clone())),
        }
    }

    /// Takes the result of that step.
    pub fn advance(&mut self, result: Result<(), Failure>) {
        self.state = match (self.state.clone(), result) {
            (State::Failed(failure), _)
            | (_, Err(failure @ (Failure::Unknown(_) | Failure::Draining))) => {
                State::Failed(failure)
            }
            (State::Loading(index), Ok(())) => State::Loading(index + 1),
            (State::Loading(index), Err(failure @ Failure::Rejected(_))) => {
                State::Restoring(index, failure)
            }
            (State::Loading(index), Err(failure @ Failure::Impossible(_)))
            | (State::Restoring(index, failure), _) => State::Undoing(self.to_undo(index), failure),
            (State::Undoing(mut left, failure), Ok(())) => {
                left.pop();
                State::Undoing(left, failure)
            }
            (State::Undoing(..), Err(Failure::Rejected(why) | Failure::Impossible(why))) => {
                State::Failed(Failure::Unknown(format!(
                    "a part of the change has failed, and so has the return to the earlier configuration: {why}"
                )))
            }
        };
    }

    /// The parts to undo once the first `loaded` ones are live. A payment that has taken a new route
    /// for clients still needs what that route leads to.
    fn to_undo(&self, loaded: usize) -> Vec<usize> {
        let live = || self.parts.iter().take(loaded);
        let has_new_routes = live().any(|kind| *kind == PartKind::Routes);
        let is_needed =
            |kind| has_new_routes && matches!(kind, PartKind::Clusters | PartKind::ExecutionRoutes);

        let undone = live().enumerate().filter(|(_, kind)| !is_needed(**kind));
        undone.map(|(index, _)| index).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::PartKind::{Clusters, ExecutionRoutes, Filter, Routes};
    use super::Step::{Load, Restore, Undo};
    use super::*;

    const PARTS: [PartKind; 5] = [Clusters, Filter, ExecutionRoutes, Routes, Routes];

    fn rejected() -> Failure {
        Failure::Rejected("rejected".to_owned())
    }

    /// Returns the steps and the result, if these steps fail.
    fn swap(failures: &[(Step, Failure)]) -> (Vec<Step>, Result<(), Failure>) {
        let mut progress = Progress::new(PARTS);
        let mut steps = Vec::new();

        loop {
            let step = match progress.step() {
                ControlFlow::Continue(step) => step,
                ControlFlow::Break(result) => return (steps, result),
            };
            let failure = failures.iter().find(|(failing, _)| *failing == step);
            progress.advance(failure.map_or(Ok(()), |(_, failure)| Err(failure.clone())));
            steps.push(step);
        }
    }

    #[test]
    fn the_parts_are_loaded_in_their_order() {
        assert_eq!(swap(&[]), ((0..5).map(Load).collect(), Ok(())));
    }

    #[test]
    fn a_rejected_part_is_restored_and_the_earlier_ones_are_undone_from_the_last() {
        let steps = vec![Load(0), Load(1), Load(2), Restore(2), Undo(1), Undo(0)];

        assert_eq!(
            swap(&[(Load(2), rejected())]),
            (steps.clone(), Err(rejected()))
        );
        assert_eq!(
            swap(&[(Load(2), rejected()), (Restore(2), rejected())]),
            (steps, Err(rejected()))
        );
    }

    #[test]
    fn what_a_new_route_leads_to_stays() {
        let full_disk = Failure::Impossible("full".to_owned());
        let (steps, result) = swap(&[(Load(4), full_disk.clone())]);

        assert_eq!(steps[5..], [Undo(3), Undo(1)]);
        assert_eq!(result, Err(full_disk));
    }

    #[test]
    fn a_failed_rollback_ends_the_swap_with_an_unknown_result() {
        let (steps, result) = swap(&[(Load(2), rejected()), (Undo(1), rejected())]);

        assert_eq!(steps.last(), Some(&Undo(1)));
        assert!(matches!(result, Err(Failure::Unknown(_))), "{result:?}");
    }

    #[test]
    fn nothing_is_undone_once_envoy_has_stopped_answering() {
        let silence = Failure::Unknown("no answer".to_owned());

        assert_eq!(
            swap(&[(Load(1), silence.clone())]),
            (vec![Load(0), Load(1)], Err(silence))
        );
    }
}
