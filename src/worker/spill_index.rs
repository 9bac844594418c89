//! Finds spills that were left under another name of a worker's Redis. A spill holds the unsent
//! writes that a worker left in shared data at shutdown.
//!
//! A configuration push can change the cluster or the URL that leads to the same Redis. The old
//! workers then leave their writes under a name that no new worker has. A name can't show which
//! Redis it leads to, but a claim can: its owner is a random number, which only one store has. So
//! each spill has a notice with some of its claims, in one list for all stores with the same key
//! prefix. A worker takes a spill over if its own store has one of these claims.
//!
//! ```text
//! per notice: end ms u64, name length u32, claims length u32, name,
//!   then per claim: key 32, owner 16
//! ```

use super::store::Remote;
use crate::cas::{Cas, CasError, Seen};
use crate::clock::Timestamp;
use crate::encoding::framing::Reader;
use crate::record::Owner;
use crate::request::key::StoreKey;
use crate::store::outbox::spilled_claims;
use crate::store::{StoreError, WriteReply};

/// The most claims in a notice.
const MAX_CLAIMS: usize = 64;

/// One worker's view of the list of spills, which are the unsent writes that other workers left in
/// shared data at shutdown.
#[derive(Debug)]
pub struct SpillIndex {
    list_name: String,
    /// The version of the list whose claims were probed. `Seen::Absent` matches no stored list, so
    /// it makes the next poll probe again.
    probed_version: Seen,
    /// The spills that probes were sent for. An answer carries an index into this list.
    names: Vec<String>,
}

/// A spill's entry in the list: when it expires, its name in shared data, and some of its claims.
struct Notice<'a> {
    end: u64,
    name: &'a [u8],
    claims: &'a [u8],
}

impl SpillIndex {
    pub fn new(key_prefix: &str) -> Self {
        Self {
            list_name: ["idem:spills:", key_prefix].concat(),
            probed_version: Seen::Absent,
            names: Vec::new(),
        }
    }

    /// Replaces the notice of the spill `name` after that has changed, and drops expired notices.
    /// An empty spill has none. Retries if another worker changes the list meanwhile.
    pub fn update_notice(&self, shared: &impl Cas, name: &str, now: Timestamp) {
        // The list is read first, so that an older state of the spill can't replace a newer one.
        while let (Ok(list), Ok(spill)) = (shared.load(&self.list_name), shared.load(name)) {
            let (spilled, remaining) = spilled_claims(spill.bytes());

            // Retries may have taken over the oldest claims, so the sample spans the whole spill.
            let mut claims = Vec::new();
            for claim in spilled.iter().step_by(spilled.len() / MAX_CLAIMS + 1) {
                claims.extend_from_slice(claim.key.bytes());
                claims.extend_from_slice(claim.owner.bytes());
            }

            let mut bytes = Vec::new();
            if !claims.is_empty() {
                let notice = Notice {
                    end: now.after(remaining).as_millis(),
                    name: name.as_bytes(),
                    claims: &claims,
                };
                notice.write(&mut bytes);
            }
            for notice in other_notices(list.bytes(), name, now) {
                notice.write(&mut bytes);
            }

            if shared.swap(&self.list_name, list.seen(), &bytes) != Err(CasError::Conflict) {
                return;
            }
        }
    }

    /// Sends the store a probe for each listed claim of the spills under other names, once for each
    /// version of the list. Stops if `can_reach` finds the store unreachable.
    pub fn send_probes(
        &mut self,
        shared: &impl Cas,
        own_name: &str,
        store: &mut Remote,
        now: Timestamp,
        mut can_reach: impl FnMut() -> bool,
    ) {
        let Ok(list) = shared.load(&self.list_name) else {
            return;
        };
        if list.seen() == self.probed_version {
            return;
        }

        for Notice { name, claims, .. } in other_notices(list.bytes(), own_name, now) {
            if !can_reach() {
                return;
            }

            let index = self.intern_name(name);
            let mut claims = Reader(claims);
            while let (Some(&key), Some(&owner)) = (claims.array(), claims.array()) {
                let key = StoreKey::from_bytes(key);
                let owner = Owner::from_bytes(owner);
                store.probe_for_spill(key, owner, index, now);
            }
        }

        self.probed_version = list.seen();
    }

    /// Returns the index of a spill's name, which is added if it is new.
    fn intern_name(&mut self, name: &[u8]) -> usize {
        if let Some(index) = self.names.iter().position(|known| known.as_bytes() == name) {
            return index;
        }

        self.names.push(String::from_utf8_lossy(name).into_owned());
        self.names.len() - 1
    }

    /// Handles the answer to a probe for a claim of the spill `index`. Returns the spill's name if
    /// this store has the claim, which proves that the spill's writes are meant for it.
    pub fn on_probe_answer(
        &mut self,
        index: usize,
        answer: Result<WriteReply, StoreError>,
    ) -> Option<String> {
        match answer {
            // A probe writes nothing: `Applied` means that the store has the claim.
            Ok(WriteReply::Applied) => self.names.get(index).cloned(),
            Err(StoreError::Unavailable) => {
                // Forget which version was probed, so that the next poll probes again.
                self.probed_version = Seen::Absent;
                None
            }
            Ok(_) | Err(_) => None,
        }
    }
}

impl<'a> Notice<'a> {
    fn read(list: &mut Reader<'a>) -> Option<Self> {
        let end = u64::from_le_bytes(*list.array()?);
        let name_length = u32::from_le_bytes(*list.array()?) as usize;
        let claims_length = u32::from_le_bytes(*list.array()?) as usize;

        Some(Self {
            end,
            name: list.take(name_length)?,
            claims: list.take(claims_length)?,
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        let length = |part: &[u8]| u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes();

        out.extend_from_slice(&self.end.to_le_bytes());
        out.extend_from_slice(&length(self.name));
        out.extend_from_slice(&length(self.claims));
        out.extend_from_slice(self.name);
        out.extend_from_slice(self.claims);
    }
}

/// The notices that have not ended, except the one of this name.
fn other_notices<'a>(
    list: &'a [u8],
    name: &'a str,
    now: Timestamp,
) -> impl Iterator<Item = Notice<'a>> {
    let mut list = Reader(list);
    std::iter::from_fn(move || Notice::read(&mut list))
        .filter(move |notice| notice.end > now.as_millis() && notice.name != name.as_bytes())
}
