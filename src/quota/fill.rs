//! How close a limited resource is to refusing requests.

use std::cmp::Reverse;

/// How much of a resource is in use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fill {
    pub used: u64,
    /// The usage at which refusals begin, or 0 if there is no known limit.
    pub limit: u64,
}

impl Fill {
    /// Returns 0 if there is no limit.
    #[must_use]
    pub fn percent(self) -> u64 {
        scale(100, self.used, self.limit).unwrap_or_default()
    }

    /// Returns the one that is closer to its limit.
    #[must_use]
    pub fn fuller(self, other: Self) -> Self {
        let rank = |fill: &Self| {
            (
                fill.percent(),
                fill.limit > 0,
                fill.used,
                Reverse(fill.limit),
            )
        };
        std::cmp::max_by_key(self, other, rank)
    }
}

/// How much of a quota the callers hold, and how much must stay free so that none of them exceeds
/// its share.
#[derive(Debug, Clone, Copy, Default)]
pub struct Occupancy {
    pub used: u64,
    pub headroom: u64,
}

impl Occupancy {
    /// Returns the usage at which a `quota` refuses its first caller, if all callers grow alike.
    #[must_use]
    pub fn usable_part(self, quota: u64) -> u64 {
        scale(quota, self.used, self.used.saturating_add(self.headroom)).unwrap_or(quota)
    }
}

fn scale(value: u64, numerator: u64, denominator: u64) -> Option<u64> {
    let product = u128::from(value) * u128::from(numerator);
    let scaled = product.checked_div(denominator.into())?;
    Some(u64::try_from(scaled).unwrap_or(u64::MAX))
}
