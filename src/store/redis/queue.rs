//! Jobs that wait to be sent. Groups, such as callers, take turns, and each group's jobs keep their order.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::command::PendingCommand;

/// The most jobs that one call of [`FairQueue::sweep`] looks at.
const MAX_SWEPT: usize = 1024;

/// A job's group, and its number.
type Position = (u64, u64);

#[derive(Debug, Default)]
pub struct FairQueue {
    jobs: BTreeMap<Position, PendingCommand>,
    /// The group that had the last turn.
    served: u64,
    /// Where the last sweep ended.
    swept: Position,
}

impl FairQueue {
    /// A job keeps its number through all its steps, so a caller's oldest transfer ends first.
    pub fn push(&mut self, group: u64, job: PendingCommand) {
        self.jobs.insert((group, job.number), job);
    }

    /// Takes the oldest job of the next group.
    pub fn pop(&mut self) -> Option<PendingCommand> {
        let mut later = self
            .jobs
            .range((Excluded((self.served, u64::MAX)), Unbounded));
        let position = *later.next().or_else(|| self.jobs.first_key_value())?.0;
        self.served = position.0;
        self.jobs.remove(&position)
    }

    /// Removes the jobs for which `has_expired` holds. In a long queue, the next call goes on where this one ends.
    pub fn sweep(&mut self, has_expired: impl Fn(&PendingCommand) -> bool) -> Vec<PendingCommand> {
        let rest = self.jobs.range(self.swept..);
        let end = rest.map(|(position, _)| *position).nth(MAX_SWEPT);
        let start = std::mem::replace(&mut self.swept, end.unwrap_or_default());
        let range = start..end.unwrap_or((u64::MAX, u64::MAX));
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
