//! State shared by a worker's exchanges: configuration, budgets and execution time estimates.

use std::rc::Rc;
use std::time::Duration;

use super::Effect;
use super::outages::Outages;
use super::records::{QuotaFills, Records};
use super::reservation::reserve_for;
use super::service_route::LatestSuccesses;
use crate::clock::{Timestamp, UnixTime};
use crate::config::{BodyFrom, Config, Execution, RecordFormat, Rule, StoreConfig};
use crate::http::headers::HeaderBlock;
use crate::quota::budget::Budget;
use crate::quota::fill::Fill;
use crate::record::ClaimRef;
use crate::record::Provenance;
use crate::record::codec::DecodeError;
use crate::record::compression::{MAX_INFLATED_BYTES, compress, inflate, is_compressed};
use crate::record::encryption::{Encryption, OpenError};
use crate::request::fingerprint::Fingerprint;
use crate::request::key::StoreKey;
use crate::request::scope::have_one_caller;
use crate::response::outage::ProbeResult;
use crate::store::tables::Tables;

#[derive(Debug)]
pub struct ExchangeEnv {
    pub config: Config,
    /// Encrypts and decrypts stored responses.
    pub(super) protection: Encryption,
    /// Records in a remote store.
    pub records: Records,
    /// The records of rules in shadow mode, if the store is embedded.
    pub shadow_tables: Option<Tables>,
    /// All requests have the same scope, so no room has to be left for other callers.
    pub(super) has_one_caller: bool,
    /// Bytes of responses, from their capture until the store has answered.
    pub captured: Rc<Budget>,
    /// Bytes of detached executions: their bodies, and the room for their responses.
    pub detached: Rc<Budget>,
    /// Bytes of gRPC replays that wait in the worker for the proxy to take their messages.
    pub staged: Rc<Budget>,
    /// A second budget for the responses of detached executions, which request bodies can't use up.
    pub(super) reserve: Rc<Budget>,
    /// Bytes of request bodies that are held back until their claim is answered.
    pub(super) held: Rc<Budget>,
    /// Bytes of request bodies that rules in shadow mode are hashing.
    pub(super) shadow_held: Rc<Budget>,
    /// Requests that wait, for the first execution or for their service.
    pub(super) waiters: Rc<Budget>,
    /// Those that wait for their service. They get only half of the slots, so that they can't crowd
    /// out the duplicates of a healthy service.
    pub(super) service_waiters: Rc<Budget>,
    pub(super) outages: Outages,
    pub(super) latest_successes: LatestSuccesses,
    /// A body callback came while its request was held: `allow_on_headers_stop_iteration` is set.
    pub(super) has_seen_body: bool,
    /// Bytes that were compressed or inflated, until the worker has counted them as effort.
    work_bytes: usize,
    /// The time of day at the last tick.
    pub(super) unix_seconds: u64,
    /// The monotonic clock at that tick.
    unix_seconds_at: Timestamp,
    /// Mean execution time per rule, in milliseconds.
    usual_millis: Vec<u64>,
    no_provenance: Rc<Provenance>,
    /// An empty list whose allocation the next step reuses.
    pub(super) spare_effects: Vec<Effect>,
}

/// The default of `limits.held_bytes`, and a quarter of what V8 gives one VM.
const MAX_COPIED_BYTES: u64 = 256 << 20;
/// Staged replays wait for one turn of the proxy's event loop, so only a burst of large replays
/// reaches this.
const MAX_STAGED_BYTES: u64 = 64 << 20;
const MAX_TIME_SAMPLE: Duration = Duration::from_secs(30);
const FIRST_USUAL_MILLIS: u64 = 1000;

impl ExchangeEnv {
    #[must_use]
    pub fn new(config: Config, protection: Encryption) -> Self {
        Self {
            captured: Budget::new(config.limits.captured_bytes),
            detached: Budget::new(config.limits.detached_bytes),
            staged: Budget::new(MAX_STAGED_BYTES),
            held: Budget::new(held_bytes(&config)),
            reserve: reserve_for(config.limits.detached_bytes),
            shadow_held: Budget::new(config.limits.held_bytes),
            shadow_tables: None,
            has_one_caller: have_one_caller(&config.rules),
            waiters: Budget::new(u64::from(config.limits.waiters)),
            service_waiters: Budget::new(u64::from(config.limits.waiters / 2)),
            outages: Outages::default(),
            latest_successes: LatestSuccesses::default(),
            has_seen_body: false,
            work_bytes: 0,
            unix_seconds: 0,
            unix_seconds_at: Timestamp::default(),
            protection,
            records: Records::default(),
            usual_millis: vec![FIRST_USUAL_MILLIS; config.rules.len()],
            no_provenance: Rc::default(),
            spare_effects: Vec::new(),
            config,
        }
    }

    pub(crate) fn quota_fills(&self, now: Timestamp) -> QuotaFills {
        self.records.fills(self.has_one_caller, now)
    }

    pub(crate) fn on_probe_result(&mut self, cluster: &[u8], result: ProbeResult, now: Timestamp) {
        self.outages.on_probe_result(cluster, result, now);
    }

    /// Returns how close the worker is to refusing a detached execution.
    pub(crate) fn detached_fill(&self) -> Fill {
        let detached = self.detached.fill(self.has_one_caller);
        let reserve = self.reserve.fill(self.has_one_caller);

        // Once the reserve is used up, `detached` has to cover whole responses, and fills suddenly.
        let together = Fill {
            used: detached.used.saturating_add(reserve.used),
            limit: detached.limit.saturating_add(reserve.limit),
        };
        detached.fuller(together)
    }

    /// Reads a request's identifiers, if a record in Redis or a log field will show them.
    pub(super) fn provenance(&self, rule: &Rule, headers: &HeaderBlock) -> Rc<Provenance> {
        if self.config.log_fields || matches!(self.config.store, StoreConfig::Redis(_)) {
            Rc::new(Provenance::new(&rule.name, headers))
        } else {
            Rc::clone(&self.no_provenance)
        }
    }

    /// Whether the records of `rule` have the labels that it lists.
    pub(super) const fn stores_labels(&self, rule: &Rule) -> bool {
        !rule.labels.is_empty() && self.has_store_for_labels()
    }

    /// The embedded store keeps no labels.
    pub(super) const fn has_store_for_labels(&self) -> bool {
        matches!(self.config.store, StoreConfig::Redis(_))
    }

    /// Compresses a response for the store, if the record format asks for it, and notes the work.
    pub(super) fn compress(&mut self, claim: &ClaimRef, encoded: Vec<u8>) -> Vec<u8> {
        let is_compact = self
            .config
            .redis()
            .is_some_and(|redis| redis.format == RecordFormat::Compact);
        // A takeover may write to a record in the Redis hash format, whose responses are never
        // compressed.
        if !is_compact || claim.attempt != 1 {
            return encoded;
        }

        self.add_work(encoded.len().min(MAX_INFLATED_BYTES));
        compress(encoded)
    }

    /// Inflates a stored response if it is compressed, whatever the record format, and notes the
    /// work.
    pub(super) fn inflate(&mut self, encoded: Vec<u8>) -> Result<Vec<u8>, DecodeError> {
        if !is_compressed(&encoded) {
            return Ok(encoded);
        }

        let inflated = inflate(encoded);
        self.add_work(inflated.as_ref().map_or(MAX_INFLATED_BYTES, Vec::len));
        inflated
    }

    /// Decrypts and inflates a record's response.
    pub(super) fn decrypt_and_inflate(
        &mut self,
        key: &StoreKey,
        fingerprint: &Fingerprint,
        stored: Vec<u8>,
    ) -> Result<Vec<u8>, OpenError> {
        let opened = self.protection.open(key, fingerprint, stored)?;
        self.inflate(opened).map_err(OpenError::Unreadable)
    }

    /// Notes that this many bytes were compressed or inflated.
    pub(super) const fn add_work(&mut self, bytes: usize) {
        self.work_bytes = self.work_bytes.saturating_add(bytes);
    }

    /// Returns the bytes that were compressed or inflated since the last call.
    pub(crate) fn take_work(&mut self) -> usize {
        std::mem::take(&mut self.work_bytes)
    }

    /// How long an execution under `rule` usually takes.
    pub(super) fn usual_time(&self, rule: &Rule) -> Duration {
        let usual = self
            .index_of(rule)
            .and_then(|index| self.usual_millis.get(index));
        Duration::from_millis(usual.copied().unwrap_or(FIRST_USUAL_MILLIS))
    }

    /// Adds `elapsed` to the rule's moving average, with weight 1/8.
    pub(super) fn learn_time(&mut self, rule: &Rule, elapsed: Duration) {
        let usual = self
            .index_of(rule)
            .and_then(|index| self.usual_millis.get_mut(index));
        if let Some(usual) = usual {
            // Cap the sample so that one long stream doesn't skew the mean.
            let sample = u64::try_from(elapsed.min(MAX_TIME_SAMPLE).as_millis()).unwrap_or(0);
            *usual = usual.saturating_mul(7).saturating_add(sample) / 8;
        }
    }

    pub(super) fn index_of(&self, rule: &Rule) -> Option<usize> {
        self.config
            .rules
            .iter()
            .position(|candidate| std::ptr::eq(&**candidate, rule))
    }

    /// Notes what the host's time of day is at the moment `now`.
    pub const fn set_time_of_day(&mut self, unix_seconds: u64, now: Timestamp) {
        self.unix_seconds = unix_seconds;
        self.unix_seconds_at = now;
    }

    /// The time of day at the moment `now`, also in a worker whose tick is overdue.
    pub(super) fn time_of_day(&self, now: Timestamp) -> UnixTime {
        UnixTime::from_seconds(self.unix_seconds).after(now.since(self.unix_seconds_at))
    }

    /// The time to store with a response, if the access log shows the age of replays.
    pub(super) fn logged_time(&self) -> Option<u64> {
        self.config.log_fields.then_some(self.unix_seconds)
    }
}

/// Returns the limit for held request bodies. It is capped if a reader copies bodies for detached
/// executions, because the copies have to fit in the VM.
fn held_bytes(config: &Config) -> u64 {
    let keeps_copies = config.body_from == BodyFrom::Reader
        && config
            .rules
            .iter()
            .any(|rule| rule.execution != Execution::Inline);
    if keeps_copies {
        config.limits.held_bytes.min(MAX_COPIED_BYTES)
    } else {
        config.limits.held_bytes
    }
}
