//! The reference store, which applies the rules of `record` to a map.

use std::collections::BTreeMap;

use idempotency::clock::Timestamp;
use idempotency::record::codec::status_of;
use idempotency::record::mark::{Mark, MarkDecision, MarkReply, MarkWrite, MarkedRecord};
use idempotency::record::{
    ClaimDecision, Record, RecordState, WriteDecision, decide_claim, decide_write, in_flight,
};
use idempotency::request::key::StoreKey;
use idempotency::store::{
    Claim, ClaimRef, ClaimReply, Store, StoreError, Table, Write, WriteReply,
};

/// A store without bounds. Like a remote one, it has its marks among its records.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct ReferenceStore(pub BTreeMap<StoreKey, Record<Vec<u8>>>);

impl Store for ReferenceStore {
    fn claim(&mut self, claim: &Claim, now: Timestamp) -> Result<ClaimReply, StoreError> {
        let found = self.0.get(&claim.key);
        let decision = decide_claim(found, &claim.terms, now);
        if let ClaimDecision::Take { attempt } = decision {
            self.0
                .insert(claim.key, in_flight(&claim.terms, attempt, now));
            return Ok(ClaimReply::Claimed { attempt });
        }

        let record = found.expect("only a claim that takes is decided over nothing");
        let fingerprint = record.fingerprint;
        Ok(match decision {
            ClaimDecision::Take { attempt } | ClaimDecision::Own { attempt } => {
                ClaimReply::Claimed { attempt }
            }
            ClaimDecision::InFlight { elapsed, remaining } => ClaimReply::InFlight {
                fingerprint,
                elapsed,
                remaining,
            },
            ClaimDecision::Abandoned => ClaimReply::Abandoned {
                fingerprint,
                request: String::new(),
            },
            ClaimDecision::Failed { reason } => ClaimReply::Failed {
                fingerprint,
                reason,
                request: String::new(),
            },
            ClaimDecision::Completed => {
                let RecordState::Completed { response } = &record.state else {
                    panic!("{record:?}")
                };
                ClaimReply::Completed {
                    fingerprint,
                    response: response.clone(),
                }
            }
        })
    }

    fn write(
        &mut self,
        claim_ref: &ClaimRef,
        write: &Write,
        now: Timestamp,
    ) -> Result<WriteReply, StoreError> {
        let found = self.0.get(&claim_ref.key);
        match decide_write(found, &claim_ref.owner, write.kind(), now) {
            WriteDecision::AlreadyApplied => return Ok(WriteReply::Applied),
            WriteDecision::Stale => return Ok(WriteReply::Stale),
            WriteDecision::Apply => {}
        }

        let live = found.filter(|record| now < record.expires);
        let (created, attempt, fingerprint) = live
            .map_or((now, claim_ref.attempt, claim_ref.fingerprint), |live| {
                (live.created, live.attempt, live.fingerprint)
            });
        let (state, expires) = match write {
            Write::Release if attempt == 1 => {
                self.0.remove(&claim_ref.key);
                return Ok(WriteReply::Applied);
            }
            // Keep the record to preserve the attempt count.
            Write::Release => (
                RecordState::InFlight { lease_until: now },
                live.map_or(now, |live| live.expires),
            ),
            Write::Renew {
                lock_ttl,
                record_ttl,
            } => (
                RecordState::InFlight {
                    lease_until: now.after(*lock_ttl),
                },
                now.after(*record_ttl).max(now.after(*lock_ttl)),
            ),
            Write::Complete {
                response,
                record_ttl,
            } => (
                RecordState::Completed {
                    response: response.to_vec(),
                },
                now.after(*record_ttl),
            ),
            Write::Fail {
                reason, failed_ttl, ..
            } => (
                RecordState::Failed { reason: *reason },
                now.after(*failed_ttl),
            ),
        };

        let owner = claim_ref.owner;
        self.0.insert(
            claim_ref.key,
            Record {
                fingerprint,
                owner,
                attempt,
                created,
                expires,
                state,
            },
        );
        Ok(WriteReply::Applied)
    }
}

impl Table for ReferenceStore {
    fn look_up(&mut self, key: &StoreKey, now: Timestamp) -> Result<MarkedRecord, StoreError> {
        let found = self.0.get(key);
        Ok(MarkedRecord::from_record(
            found,
            "",
            |response| status_of(response),
            now,
        ))
    }

    fn write_mark(&mut self, write: &MarkWrite, now: Timestamp) -> Result<MarkReply, StoreError> {
        let key = write.entry_key();
        let found = self.0.get(&key);

        match write.decide(found.and_then(|entry| Mark::from_entry(entry, now))) {
            MarkDecision::Write { life } => {
                self.0
                    .insert(key, write.mark.to_entry(Vec::new(), life, now));
            }
            MarkDecision::Delete => drop(self.0.remove(&key)),
            MarkDecision::Answer(reply) => return Ok(reply),
        }
        Ok(MarkReply::Applied)
    }
}
