//! An interface to a versioned map, such as Envoy's shared data.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The state of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Slot {
    /// Never written.
    Absent,
    /// Written, and empty: the host cannot delete.
    Emptied {
        cas: u32,
    },
    Present {
        bytes: Vec<u8>,
        cas: u32,
    },
}

/// The version that a read has seen, and that [`Cas::swap`] expects to be unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seen {
    /// The name was never written.
    Absent,
    Version(u32),
}

impl Slot {
    /// Returns the version to pass to `Cas::swap`, so that it fails if the slot has changed since.
    #[must_use]
    pub const fn seen(&self) -> Seen {
        match self {
            Self::Absent => Seen::Absent,
            Self::Emptied { cas } | Self::Present { cas, .. } => Seen::Version(*cas),
        }
    }

    /// The value; empty if there isn't one.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Absent | Self::Emptied { .. } => &[],
            Self::Present { bytes, .. } => bytes,
        }
    }

    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        match self {
            Self::Absent | Self::Emptied { .. } => Vec::new(),
            Self::Present { bytes, .. } => bytes,
        }
    }
}

/// Why a [`Cas`] call did nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CasError {
    /// Another worker has written since the read, so read again.
    Conflict,
    /// The host refused.
    Host,
}

/// A map of versioned values with compare-and-swap; the host can neither delete nor expire.
pub trait Cas {
    /// Reads a name.
    ///
    /// # Errors
    /// [`CasError::Host`].
    fn load(&self, name: &str) -> Result<Slot, CasError>;

    /// Writes a name if it is unchanged since `seen`.
    ///
    /// The host's `cas = None` overwrites unconditionally; no implementation ever passes it.
    ///
    /// # Errors
    /// [`CasError::Conflict`] if the value has changed; [`CasError::Host`].
    fn swap(&self, name: &str, seen: Seen, value: &[u8]) -> Result<(), CasError>;
}

/// A map for hosts without shared data. Its clones share their values.
#[derive(Debug, Clone, Default)]
pub struct MemoryCas(Arc<Mutex<BTreeMap<String, Slot>>>);

impl Cas for MemoryCas {
    fn load(&self, name: &str) -> Result<Slot, CasError> {
        let slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(slots.get(name).cloned().unwrap_or(Slot::Absent))
    }

    fn swap(&self, name: &str, seen: Seen, value: &[u8]) -> Result<(), CasError> {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if slots.get(name).map_or(Seen::Absent, Slot::seen) != seen {
            return Err(CasError::Conflict);
        }

        let cas = match seen {
            Seen::Version(version) => version.wrapping_add(1),
            Seen::Absent => 1,
        };
        let bytes = value.to_vec();
        let slot = if bytes.is_empty() {
            Slot::Emptied { cas }
        } else {
            Slot::Present { bytes, cas }
        };
        slots.insert(name.to_owned(), slot);

        Ok(())
    }
}
