//! Commands that wait to be sent. Groups, such as callers, take turns, and each group's commands
//! keep their order.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::command::PendingCommand;

/// The most commands that one call of `FairQueue::take_expired` looks at.
const MAX_SWEPT_JOBS: usize = 1024;

/// Orders the commands by their groups, and then by their numbers.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    group: u64,
    number: u64,
}

impl Position {
    /// The position after all commands of a group.
    const fn end_of(group: u64) -> Self {
        Self {
            group,
            number: u64::MAX,
        }
    }
}

#[derive(Debug, Default)]
pub struct FairQueue {
    commands: BTreeMap<Position, PendingCommand>,
    /// The group that had the last turn.
    served: u64,
    /// Where the last call of `take_expired` ended.
    swept: Position,
}

impl FairQueue {
    /// Adds a command to its group, in the order of the commands' numbers. A command keeps its
    /// number through all its steps, so a caller's oldest transfer ends first.
    pub fn push(&mut self, group: u64, pending: PendingCommand) {
        let position = Position {
            group,
            number: pending.number,
        };
        self.commands.insert(position, pending);
    }

    /// Takes the oldest command of the next group.
    pub fn pop(&mut self) -> Option<PendingCommand> {
        let later_groups = (Excluded(Position::end_of(self.served)), Unbounded);
        let next = self.commands.range(later_groups).next();
        let (&position, _) = next.or_else(|| self.commands.first_key_value())?;

        self.served = position.group;
        self.commands.remove(&position)
    }

    /// Removes the commands for which `has_expired` holds. In a long queue, the next call goes on
    /// where this one ends.
    pub fn take_expired(
        &mut self,
        has_expired: impl Fn(&PendingCommand) -> bool,
    ) -> Vec<PendingCommand> {
        let start = self.swept;
        let end = self
            .commands
            .range(start..)
            .map(|(position, _)| *position)
            .nth(MAX_SWEPT_JOBS);
        self.swept = end.unwrap_or_default();

        let range = start..end.unwrap_or(Position::end_of(u64::MAX));
        self.commands
            .extract_if(range, |_, pending| has_expired(pending))
            .map(|(_, pending)| pending)
            .collect()
    }

    pub fn len(&self) -> usize {
        self.commands.len()
    }

    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }
}
