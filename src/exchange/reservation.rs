//! The memory of detached executions.
//!
//! Envoy hands over a response in one callback, so the filter can't refuse it or let it wait. Each
//! execution therefore reserves the largest response of its rule before it runs. Few need that
//! much, and only until the store has taken the response. So all but [`USUAL_RESPONSE_BYTES`] of it
//! comes from a reserve, which requests can't fill with their bodies.
//!
//! Where the exchange speaks of room, it means memory that is reserved in a budget.

use std::rc::Rc;

use crate::config::MIN_EXECUTION_BYTES;
use crate::quota::budget::{Budget, QuotaError, Reservation};
use crate::request::caller::Caller;

/// The part of a response that always counts towards `limits.detached_bytes`.
const USUAL_RESPONSE_BYTES: u64 = 32 << 10;
/// One caller's share of the reserve covers more than 1,000 responses of 256 KiB.
const RESERVE_BYTES: u64 = 320 << 20;
/// The default of `limits.detached_bytes`. A lower limit asks for a small worker, which gets no
/// reserve.
const RESERVE_FROM_BYTES: u64 = 64 << 20;

/// What one detached execution has reserved.
#[derive(Debug)]
pub(super) struct ExecutionMemory {
    request_bytes: u64,
    /// The execution's part of `limits.detached_bytes`.
    detached: Reservation,
    /// The execution's part of the reserve.
    reserved: Reservation,
}

/// Returns the reserve of a worker with this `limits.detached_bytes`.
pub(super) fn reserve_for(detached_bytes: u64) -> Rc<Budget> {
    let bytes = if detached_bytes >= RESERVE_FROM_BYTES {
        RESERVE_BYTES
    } else {
        0
    };
    Budget::new(bytes)
}

impl ExecutionMemory {
    /// Reserves memory for a request body and a response. What the `reserve` lacks comes from
    /// `detached`.
    pub fn reserve(
        detached: &Rc<Budget>,
        reserve: &Rc<Budget>,
        caller: Caller,
        request_bytes: u64,
        response_bytes: u64,
    ) -> Result<Self, QuotaError> {
        let unusual_bytes = response_bytes.saturating_sub(USUAL_RESPONSE_BYTES);
        let reserved = reserve
            .reserve(caller, unusual_bytes)
            .unwrap_or_else(|_| reserve.begin(caller));

        let bytes = request_bytes.saturating_add(response_bytes - reserved.bytes());
        Ok(Self {
            request_bytes,
            detached: detached.reserve(caller, bytes.max(MIN_EXECUTION_BYTES))?,
            reserved,
        })
    }

    /// Whether the memory covers a response of this size.
    pub fn fits(&self, response_bytes: u64) -> bool {
        self.missing_for(response_bytes) == 0
    }

    /// Grows to cover a response of this size; returns `false` on failure.
    pub fn grow_to(&mut self, response_bytes: u64) -> bool {
        self.detached.grow(self.missing_for(response_bytes)).is_ok()
    }

    /// Gives back the part of the reserve that a response of this size doesn't need.
    pub fn shrink_to(&mut self, response_bytes: u64) {
        self.reserved
            .shrink_to(self.beyond_detached(response_bytes));
    }

    /// Returns how many more bytes a response of this size needs than are reserved.
    fn missing_for(&self, response_bytes: u64) -> u64 {
        self.beyond_detached(response_bytes)
            .saturating_sub(self.reserved.bytes())
    }

    /// Returns how many bytes of the request and such a response `self.detached` doesn't cover.
    const fn beyond_detached(&self, response_bytes: u64) -> u64 {
        self.request_bytes
            .saturating_add(response_bytes)
            .saturating_sub(self.detached.bytes())
    }
}
