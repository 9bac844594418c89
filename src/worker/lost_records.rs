//! Notices that Redis has lost records, as after a restart without persistence or a failover to a
//! replica that was behind.
//!
//! A worker remembers one record that it has completed, and looks for it shortly after each use of
//! the store. If it is still there, the latest one takes its place. A loss takes the latest writes
//! first, so this needs neither `INFO` nor a visible outage.

use std::time::Duration;

use crate::clock::Timestamp;
use crate::record::Owner;
use crate::request::key::StoreKey;
use crate::store::{StoreError, WriteReply};

/// The least time between two checks.
const PAUSE: Duration = Duration::from_secs(2);

pub const LOST: &str = "it has lost a record that it had accepted, and the keys of lost records run again: has it \
    restarted, failed over or evicted, or was the record deleted?";

/// A completed record.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    pub key: StoreKey,
    pub owner: Owner,
    /// The record certainly has not expired before this time.
    pub kept_until: Timestamp,
}

#[derive(Debug, Default)]
pub struct LostRecords {
    watched: Option<Sample>,
    latest: Option<Sample>,
    due: Option<Timestamp>,
    is_asking: bool,
}

impl LostRecords {
    /// Notes that the store has answered an operation of a request, and schedules a check if a
    /// record is watched. `completed` is the record that the operation has completed, if any.
    pub fn on_use(&mut self, completed: Option<Sample>, now: Timestamp) {
        if self.watched.is_some() {
            self.latest = completed.or(self.latest);
            self.due.get_or_insert(now.after(PAUSE));
        } else {
            self.watched = completed;
        }
    }

    /// Returns the record to look for, if a check is due.
    pub fn begin_check(&mut self, now: Timestamp) -> Option<Sample> {
        if now < self.due? || self.is_asking {
            return None;
        }
        self.due = None;

        let is_still_kept = self.watched.is_some_and(|sample| now < sample.kept_until);
        if !is_still_kept {
            self.watched = self.latest.take();
        }

        self.is_asking = self.watched.is_some();
        self.watched
    }

    /// Handles the answer to a check, and returns whether it shows a loss. If the record is still
    /// there, the latest one is watched next.
    pub fn on_answer(&mut self, answer: Result<WriteReply, StoreError>, now: Timestamp) -> bool {
        self.is_asking = false;

        match answer {
            // The check is a probe, to which `Stale` means that the record is gone.
            Ok(WriteReply::Stale) => {
                // The latest record may have been lost at the same time, which must not count
                // twice.
                self.latest = None;
                self.watched
                    .take()
                    .is_some_and(|sample| now < sample.kept_until)
            }
            Err(StoreError::Unavailable) => false,
            Ok(_) | Err(_) => {
                self.watched = self.latest.take().or(self.watched);
                false
            }
        }
    }
}
