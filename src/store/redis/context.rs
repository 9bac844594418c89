//! What the commands of one worker share: settings, nonces, the clock of Redis and the memory for
//! downloads.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::clock::RedisClock;
use super::fault::Cause;
use super::script::Scripts;
use super::transfer::MAX_RESPONSE_BYTES;
use crate::clock::Timestamp;
use crate::config::QUEUED_TIMEOUTS;
use crate::quota::budget::Budget;

/// The least time that owners get after an outage to write, before their expired leases count as
/// abandoned. An outbox retries at least every second.
pub const GRACE: Duration = Duration::from_secs(3);
/// Time for retry delays, added to the half timeout that a failing attempt can take.
const PAUSES: Duration = Duration::from_millis(1500);

/// Returns [`GRACE`], extended for long store timeouts.
#[must_use]
pub fn grace_for(timeout: Duration) -> Duration {
    GRACE.max((timeout / 2).saturating_add(PAUSES))
}

/// State shared by a worker's commands, which are its Redis operations in progress.
#[derive(Debug)]
pub struct Context {
    pub(super) key_prefix: String,
    pub(super) scripts: Scripts,
    pub(super) sends_identity: bool,
    /// The store is behind the store service, and so may take a mark together with its claim.
    pub may_be_database: bool,
    /// The timeout per command, including its retry.
    pub(super) timeout: Duration,
    attempt_timeout: Duration,
    /// How long a command waits for its turn while Redis answers others.
    pub(crate) queue_time: Duration,
    pub(super) grace: Duration,
    pub(super) clock: RedisClock,
    /// The bytes of responses that are being read in parts.
    pub(super) downloads: Rc<Budget>,
    /// When a script last ran.
    pub(super) replied_at: Option<Timestamp>,
    /// How many more bytes may be inflated for the tombstones of outcomes. At 0, every command
    /// waits.
    pub(crate) inflatable_bytes: usize,
    last_nonce: u64,
    /// By digest: the last nonce when a command learned that it has to send this script's text.
    missed: BTreeMap<&'static str, u64>,
    /// The causes of failures that have not been reported yet.
    causes: Vec<Cause>,
    pub(crate) out_of_memory: OutOfMemory,
    /// An operation has failed in a way that a new connection may mend. The transport clears it.
    pub(crate) needs_new_connection: bool,
}

/// What a full store has refused, until the worker has counted it.
#[derive(Debug, Default)]
pub struct OutOfMemory {
    /// The name of each claim's rule.
    pub claims: Vec<String>,
    /// Completions and marks.
    pub writes: u64,
}

impl Context {
    #[must_use]
    pub fn new(key_prefix: String, scripts: Scripts, timeout: Duration) -> Self {
        Self {
            key_prefix,
            scripts,
            sends_identity: false,
            may_be_database: false,
            timeout,
            attempt_timeout: timeout / 2,
            queue_time: timeout.saturating_mul(QUEUED_TIMEOUTS),
            grace: grace_for(timeout),
            clock: RedisClock::default(),
            downloads: Budget::new(MAX_RESPONSE_BYTES as u64),
            replied_at: None,
            inflatable_bytes: usize::MAX,
            last_nonce: 0,
            missed: BTreeMap::new(),
            causes: Vec::new(),
            out_of_memory: OutOfMemory::default(),
            needs_new_connection: false,
        }
    }

    /// Adds the owner and the fingerprint as bytes to claims and completions. Decoding their digits
    /// for a compact record would take a fifth of Redis's instructions. Not for a gateway, which
    /// may carry bytes only in a response.
    pub const fn send_identity(&mut self) {
        self.sends_identity = true;
    }

    /// Sets the starting nonce. Random starts keep workers from accepting each other's replies.
    pub const fn count_from(&mut self, nonce: u64) {
        self.last_nonce = nonce;
    }

    pub(super) const fn next_nonce(&mut self) -> u64 {
        self.last_nonce = self.last_nonce.wrapping_add(1);
        self.last_nonce
    }

    /// Decides whether the attempt with this nonce, which found a script missing, has to send the
    /// script's text.
    ///
    /// Returns `false` if another command took that on while this attempt was under way: a text is
    /// forty times as long as a command, and one is enough.
    pub(super) fn take_on_sending_script(&mut self, sha1: &'static str, nonce: u64) -> bool {
        let age = |nonce: u64| self.last_nonce.wrapping_sub(nonce);
        let is_first = self
            .missed
            .get(sha1)
            .is_none_or(|missed| age(nonce) < age(*missed));

        if is_first {
            self.missed.insert(sha1, self.last_nonce);
        }
        is_first
    }

    #[must_use]
    pub const fn attempt_timeout(&self) -> Duration {
        self.attempt_timeout
    }

    /// Whether a script has run within `time`.
    #[must_use]
    pub fn has_replied_within(&self, time: Duration, now: Timestamp) -> bool {
        self.replied_at
            .is_some_and(|replied_at| now.since(replied_at) <= time)
    }

    /// Returns the causes of failures since the last call.
    pub fn take_causes(&mut self) -> Vec<Cause> {
        std::mem::take(&mut self.causes)
    }

    /// Notes why an operation failed, for `take_causes`, and asks for a new connection if that may
    /// mend it.
    pub fn note(&mut self, cause: Cause) {
        self.needs_new_connection |= cause.needs_new_connection();
        if !self.causes.contains(&cause) {
            self.causes.push(cause);
        }
    }
}
