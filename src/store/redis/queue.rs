//! Jobs that wait to be sent. Groups, such as callers, take turns, and each group's jobs keep their
//! order.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::command::PendingCommand;

/// The most jobs that one call of `FairQueue::take_expired` looks at.
const MAX_SWEPT_JOBS: usize = 1024;

/// Orders the jobs by their groups, and then by their numbers.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    group: u64,
    number: u64,
}

impl Position {
    /// The position after all jobs of a group.
    const fn end_of(group: u64) -> Self {
        Self {
            group,
            number: u64::MAX,
        }
    }
}

#[derive(Debug, Default)]
pub struct FairQueue {
    jobs: BTreeMap<Position, PendingCommand>,
    /// The group that had the last turn.
    served: u64,
    /// Where the last call of `take_expired` ended.
    swept: Position,
}

impl FairQueue {
    /// Adds a job to its group, in the order of the jobs' numbers. A job keeps its number through
    /// all its steps, so a caller's oldest transfer ends first.
    pub fn push(&mut self, group: u64, job: PendingCommand) {
        let position = Position {
            group,
            number: job.number,
        };
        self.jobs.insert(position, job);
    }

    /// Takes the oldest job of the next group.
    pub fn pop(&mut self) -> Option<PendingCommand> {
        let later_groups = (Excluded(Position::end_of(self.served)), Unbounded);
        let next = self.jobs.range(later_groups).next();
        let (&position, _) = next.or_else(|| self.jobs.first_key_value())?;

        self.served = position.group;
        self.jobs.remove(&position)
    }

    /// Removes the jobs for which `has_expired` holds. In a long queue, the next call goes on where
    /// this one ends.
    pub fn take_expired(
        &mut self,
        has_expired: impl Fn(&PendingCommand) -> bool,
    ) -> Vec<PendingCommand> {
        let start = self.swept;
        let end = self
            .jobs
            .range(start..)
            .map(|(position, _)| *position)
            .nth(MAX_SWEPT_JOBS);
        self.swept = end.unwrap_or_default();

        let range = start..end.unwrap_or(Position::end_of(u64::MAX));
        self.jobs
            .extract_if(range, |_, job| has_expired(job))
            .map(|(_, job)| job)
            .collect()
    }

    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }
}
