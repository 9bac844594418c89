//! Other names of a worker's Redis.
//!
//! A configuration push can change the cluster or URL of the same Redis, so old workers spill their writes under a name that new workers
//! don't use. A claim's random owner exists in only one store. A worker therefore probes its store for the spilled claims, and adopts
//! the writes if it finds one.

use super::store::Remote;
use crate::clock::Timestamp;
use crate::store::outbox::spilled_claims;
use crate::store::shared_data::cas::{Cas, CasError, Seen, Slot};
use crate::store::{StoreError, WriteReply};

/// How many names with one key prefix the process remembers.
const MOST_NAMES: usize = 16;
/// How many claims of a spill a worker looks for.
const MOST_PROBES: usize = 64;
/// Each poll copies the spill, so a worker stops polling an unchanged spill of another Redis.
const MOST_LOOKS: u32 = 120;

/// The name of a spill that may belong to this worker's store.
#[derive(Debug)]
pub struct Alias {
    pub spill_name: String,
    proof: Proof,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Proof {
    NotAsked,
    /// The store was asked for the claims in this version of the spill.
    Asked {
        version: Seen,
        looks: u32,
    },
    Found,
}

impl Alias {
    /// The worker's own name.
    pub const fn own(spill_name: String) -> Self {
        Self { spill_name, proof: Proof::Found }
    }

    /// Registers a name, and returns the others that this process has used with the same key prefix.
    pub fn register(shared: &impl Cas, key_prefix: &str, spill_name: &str) -> Vec<Self> {
        let list = ["idem:spills:", key_prefix].concat();
        loop {
            let Ok(slot) = shared.load(&list) else { return Vec::new() };
            let known = String::from_utf8_lossy(slot.bytes());
            let (mut names, mut others) = (spill_name.to_owned(), Vec::new());
            for name in known.split('\n').filter(|name| !["", spill_name].contains(name)).take(MOST_NAMES) {
                names.extend(["\n", name]);
                others.push(Self { spill_name: name.to_owned(), proof: Proof::NotAsked });
            }
            if shared.swap(&list, slot.seen(), names.as_bytes()) != Err(CasError::Lost) {
                return others;
            }
        }
    }

    pub fn is_proven(&self) -> bool {
        self.proof == Proof::Found
    }

    pub const fn is_refuted(&self) -> bool {
        matches!(self.proof, Proof::Asked { looks: MOST_LOOKS.., .. })
    }

    /// Looks for the spill's claims in the store, once for each version of the spill. The answers carry `index`.
    pub fn check(&mut self, index: usize, spill: &Slot, store: &mut Remote, now: Timestamp) {
        if let Proof::Asked { version, looks } = &mut self.proof
            && *version == spill.seen()
        {
            *looks = looks.saturating_add(1);
            return;
        }
        self.proof = Proof::Asked { version: spill.seen(), looks: 0 };
        let claims = spilled_claims(spill.bytes());
        // Retries may have taken over the oldest claims, so the sample spans the whole spill.
        for claim in claims.iter().step_by(claims.len() / MOST_PROBES + 1) {
            store.look_for(claim, index, now);
        }
    }

    pub fn on_answer(&mut self, answer: Result<WriteReply, StoreError>) {
        match answer {
            Ok(WriteReply::Applied) => self.proof = Proof::Found,
            Err(StoreError::Unavailable) if !self.is_proven() => self.proof = Proof::NotAsked,
            Ok(_) | Err(_) => {}
        }
    }
}
