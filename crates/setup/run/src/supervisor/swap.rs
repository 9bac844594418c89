//! Carries out the steps of a swap: it replaces Envoy's files, and reads what Envoy has made of each.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use idempotency_protect::split::{Failure, PartKind, Progress, Step, Swap};

use super::counters::Counters;
use super::private_copy::Update;
use super::{Interruption, Supervisor};
use crate::private_folder::PrivateFolder;

/// Twice the time after which Envoy, by default, stops waiting for a cluster's hosts.
pub const WARMING_PATIENCE: Duration = Duration::from_secs(30);

/// What ends a step early.
enum Halt {
    Failed(Failure),
    Interrupted(Interruption),
}

impl From<Interruption> for Halt {
    fn from(interruption: Interruption) -> Self {
        match interruption {
            Interruption::EnvoyHangs(_) => {
                Self::Failed(Failure::Unknown("Envoy did not answer".to_owned()))
            }
            Interruption::Signal | Interruption::Failed(_) => Self::Interrupted(interruption),
        }
    }
}

impl Supervisor<'_> {
    /// Returns once Envoy uses the last part of `swap`, or has its earlier ones again.
    pub(super) fn swap(&mut self, swap: Swap) -> Result<Result<(), Failure>, Interruption> {
        let (folder, updates) = match &mut self.copy {
            Ok(copy) => (copy.folder, copy.updates(&swap.parts)),
            Err(obstacle) => return Ok(Err(Failure::Impossible(obstacle.to_string()))),
        };
        let mut updates = match updates {
            Ok(updates) => updates,
            Err(error) => return Ok(Err(Failure::Impossible(error.message))),
        };
        if let Err(failure) = unless_interrupted(self.check(&updates))? {
            return Ok(Err(failure));
        }

        let mut progress = Progress::new(swap.parts.iter().map(|part| part.kind));
        let result = loop {
            match progress.step() {
                ControlFlow::Continue(step) => {
                    progress.advance(unless_interrupted(self.take_step(
                        step,
                        &mut updates,
                        folder,
                    ))?);
                }
                ControlFlow::Break(result) => break result,
            }
        };

        if let (Ok(()), Ok(copy)) = (&result, &mut self.copy) {
            copy.split = swap.next;
        }
        Ok(result)
    }

    fn check(&mut self, updates: &[Update]) -> Result<(), Halt> {
        let counters = self.wait_until(|_| true).map_err(|halt| match halt {
            // Nothing has changed yet.
            Halt::Failed(Failure::Unknown(why)) => Halt::Failed(Failure::Impossible(why)),
            Halt::Failed(_) | Halt::Interrupted(_) => halt,
        })?;
        if counters.is_draining() {
            return Err(Halt::Failed(Failure::Draining));
        }

        // Envoy has read each file at its start.
        let is_hidden = |update: &&Update| counters.loads(&update.part.stats).accepted == 0;
        match updates.iter().find(is_hidden) {
            Some(hidden) => Err(Halt::Failed(Failure::Impossible(format!(
                "Envoy's statistics lack {}update_success, which shows whether it has taken a change",
                hidden.part.stats
            )))),
            None => Ok(()),
        }
    }

    fn take_step(
        &mut self,
        step: Step,
        updates: &mut [Update],
        folder: &PrivateFolder,
    ) -> Result<(), Halt> {
        let (Step::Load(index) | Step::Restore(index) | Step::Undo(index)) = step;
        let Some(update) = updates.get_mut(index) else {
            return Ok(());
        };
        let draft = if step == Step::Load(index) {
            update.draft.take()
        } else {
            update.previous_draft.take()
        };
        let Some(draft) = draft else { return Ok(()) };
        let part = &update.part;

        let before = self.wait_until(|_| true)?.loads(&part.stats);
        let written = folder.replace(&part.file, draft);
        written.map_err(|error| Halt::Failed(Failure::Impossible(error.message)))?;
        let after = self.wait_until(|now| {
            let now = now.loads(&part.stats);
            now.accepted > before.accepted || now.rejected > before.rejected
        })?;

        if after.loads(&part.stats).rejected > before.rejected {
            let why = format!(
                "it has refused {}, and its log says why",
                describe(part.kind)
            );
            return Err(Halt::Failed(Failure::Rejected(why)));
        }
        match part.kind {
            _ if step == Step::Restore(index) => Ok(()),
            PartKind::Clusters => self.wait_for_clusters(),
            PartKind::Filter => self
                .wait_until(|now| now.loads(&part.stats).in_workers > before.in_workers)
                .map(drop),
            // Each worker takes the tables in the order in which Envoy has accepted them.
            PartKind::ExecutionRoutes | PartKind::Routes => Ok(()),
        }
    }

    fn wait_for_clusters(&mut self) -> Result<(), Halt> {
        let start = Instant::now();
        let counters = self
            .wait_until(|now| !now.has_warming_cluster() || start.elapsed() > WARMING_PATIENCE)?;

        if counters.has_warming_cluster() {
            return Err(Halt::Failed(Failure::Rejected(format!(
                "after {} s, a new cluster still waits for its hosts or for their first health check",
                WARMING_PATIENCE.as_secs()
            ))));
        }
        Ok(())
    }

    fn wait_until(&mut self, is_done: impl Fn(&Counters) -> bool) -> Result<Counters, Halt> {
        Ok(self.wait_for_envoy(|this| Counters::read(this.admin.as_ref()?).filter(&is_done))?)
    }
}

fn unless_interrupted(result: Result<(), Halt>) -> Result<Result<(), Failure>, Interruption> {
    match result {
        Ok(()) => Ok(Ok(())),
        Err(Halt::Failed(failure)) => Ok(Err(failure)),
        Err(Halt::Interrupted(interruption)) => Err(interruption),
    }
}

const fn describe(kind: PartKind) -> &'static str {
    match kind {
        PartKind::Clusters => "the clusters",
        PartKind::Filter => "the filter",
        PartKind::ExecutionRoutes | PartKind::Routes => "the routes",
    }
}
