//! Tracks each caller's records and bytes in a remote store, per Envoy.

use std::fmt;

use crate::budget::NoRoom;
use crate::clock::Timestamp;
use crate::config::{OnAbandoned, Rule};
use crate::record::ClaimTerms;
use crate::reply::replay::{status_of, tombstone_of};
use crate::store::usage::Usage;
use crate::store::{Claim, ClaimRef, Store, StoreError, Write};

/// The configured usage counters.
#[derive(Default)]
pub struct Records {
    /// An embedded table with one entry per record, which enforces fair shares.
    pub table: Option<Box<dyn Store>>,
    /// The bytes of the responses.
    pub usage: Option<Usage>,
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Records")
    }
}

impl Records {
    /// Counts and returns the largest form that fits: the response, a tombstone or the status.
    pub(super) fn fit(
        &mut self,
        claim: &ClaimRef,
        response: Vec<u8>,
        rule: &Rule,
        now: Timestamp,
    ) -> Vec<u8> {
        let Some(usage) = &mut self.usage else { return response };
        let mut fits =
            |kept: &Vec<u8>| usage.take(claim.key.caller(), kept.len() as u64, rule.record_ttl, now);
        if fits(&response) {
            return response;
        }
        tombstone_of(&response).filter(fits).or_else(|| status_of(&response)).unwrap_or(response)
    }

    /// Shares the counted bytes with the other workers.
    pub fn flush(&mut self, now: Timestamp) {
        if let Some(usage) = &mut self.usage {
            usage.flush(now);
        }
    }

    /// Counts the record of a new claim.
    ///
    /// # Errors
    /// Fails if the limit or the caller's share is exceeded.
    pub(super) fn add(&mut self, claim: &ClaimRef, rule: &Rule, now: Timestamp) -> Result<(), NoRoom> {
        let Some(table) = &mut self.table else { return Ok(()) };
        let terms = ClaimTerms {
            owner: claim.owner,
            fingerprint: claim.fingerprint,
            lock_ttl: rule.lock_ttl,
            record_ttl: rule.record_ttl,
            on_abandoned: OnAbandoned::Takeover,
        };
        match table.claim(&Claim { key: claim.key, terms, provenance: Default::default() }, now) {
            Err(StoreError::Full) => Err(NoRoom::Full),
            Err(StoreError::OverShare) => Err(NoRoom::OverShare),
            // A failure to count must not refuse the request.
            Ok(_) | Err(StoreError::Unavailable | StoreError::Unreadable) => Ok(()),
        }
    }

    /// Stops counting a record.
    pub(super) fn remove(&mut self, claim: &ClaimRef, now: Timestamp) {
        if let Some(table) = &mut self.table {
            let _ = table.write(claim, &Write::Release, now);
        }
    }
}
