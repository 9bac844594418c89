//! The caller of a request, as far as quotas need to know it.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use super::scope::{ScopeKind, ScopeValues};

/// A caller, identified by its scope's hash. Each caller may use only a share of a quota. Colliding
/// callers have one share; targeting another caller takes 2^64 tries.
#[derive(Debug, Clone, Copy, Default)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub struct Caller {
    number: u64,
    /// Ignored in comparisons, because no store keeps it.
    scope_kind: ScopeKind,
}

impl Caller {
    /// The caller of a key read from a store. No share limit applies.
    pub const UNKNOWN: Self = Self::from_number(0);

    #[must_use]
    pub const fn from_scope(scope: &ScopeValues) -> Self {
        Self {
            number: scope.caller(),
            scope_kind: scope.kind(),
        }
    }

    /// Restores a caller from its [`number`](Self::number).
    #[must_use]
    pub const fn from_number(number: u64) -> Self {
        Self {
            number,
            scope_kind: ScopeKind::Caller,
        }
    }

    #[must_use]
    pub const fn number(self) -> u64 {
        self.number
    }

    pub(crate) const fn scope_kind(self) -> ScopeKind {
        self.scope_kind
    }
}

impl PartialEq for Caller {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Caller {}

impl PartialOrd for Caller {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Caller {
    fn cmp(&self, other: &Self) -> Ordering {
        self.number.cmp(&other.number)
    }
}

impl Hash for Caller {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.number.hash(state);
    }
}
