//! How many bytes of responses each caller of this Envoy has in Redis: a summary of bounded size in shared data.
//!
//! The summary groups responses by the period in which they expire. A period has an exact total, and a Misra-Gries summary of its
//! 64 heaviest callers (Misra and Gries, 1982). A caller's count is never too high, and is too low by at most 1/65 of the total.
//! A worker adds its responses in batches, so most requests make no host call.
//!
//! ```text
//! per period: end ms, total, number of callers | per caller: hash, bytes      (each a u64, little endian)
//! ```

use std::time::Duration;

use super::shared_data::cas::{Cas, CasError};
use crate::clock::Timestamp;
use crate::share::Caller;

const CALLERS: usize = 64;
/// A response counts for at most an eighth longer than it lives.
const PERIODS_PER_TTL: u64 = 16;
/// A worker batches at most the limit divided by this before it synchronizes.
const BATCHES_PER_LIMIT: u64 = 512;

/// One worker's view of the summary.
pub struct Usage {
    shared: Box<dyn Cas>,
    name: String,
    limit: u64,
    /// The summary as it was last read, with the batch.
    periods: Vec<Period>,
    /// Responses not yet shared, as period end, caller and bytes.
    batch: Vec<[u64; 3]>,
    batch_bytes: u64,
}

struct Period {
    end: u64,
    total: u64,
    /// The hash of each caller, and its bytes.
    callers: Vec<[u64; 2]>,
}

impl Usage {
    /// Counts up to `limit` bytes. `store_name` is the same for all workers on the same store.
    #[must_use]
    pub fn new(shared: Box<dyn Cas>, store_name: &str, limit: u64) -> Self {
        let name = ["idem:usage:", store_name].concat();
        Self { shared, name, limit, periods: Vec::new(), batch: Vec::new(), batch_bytes: 0 }
    }

    /// Counts a response that lives for `ttl`. Returns `false` if it exceeds the limit or the caller's share.
    pub fn take(&mut self, caller: Caller, bytes: u64, ttl: Duration, now: Timestamp) -> bool {
        let expires = now.after(ttl).as_millis();
        let length = ((expires - now.as_millis()) / PERIODS_PER_TTL).next_power_of_two();
        let response = [expires | (length - 1), caller.number(), bytes];
        let batch_bytes = self.batch_bytes.saturating_add(bytes);
        if self.periods.is_empty() || batch_bytes > self.limit / BATCHES_PER_LIMIT {
            return self.exchange(Some(response), now);
        }
        let is_counted = self.count(response, now);
        if is_counted {
            self.batch.push(response);
            self.batch_bytes = batch_bytes;
        }
        is_counted
    }

    /// Adds this worker's batch to the summary.
    pub fn flush(&mut self, now: Timestamp) {
        if !self.batch.is_empty() {
            self.exchange(None, now);
        }
    }

    /// Adds a response to this worker's view if it has room.
    fn count(&mut self, response @ [_, caller, bytes]: [u64; 3], now: Timestamp) -> bool {
        let (mut free, mut held) = (self.limit, bytes);
        for period in self.periods.iter().filter(|period| period.end > now.as_millis()) {
            free = free.saturating_sub(period.total);
            let own = period.callers.iter().find(|[hash, _]| *hash == caller);
            held = held.saturating_add(own.map_or(0, |[_, bytes]| *bytes));
        }
        let has_room =
            free.checked_sub(bytes).is_some_and(|free| Caller::from_number(caller).excess(held, free) == 0);
        if has_room {
            add(&mut self.periods, response);
        }
        has_room
    }

    /// Adds the batch and one more response to the summary in one step, and returns whether that response has room. If the host fails,
    /// the worker continues with its own count.
    fn exchange(&mut self, response: Option<[u64; 3]>, now: Timestamp) -> bool {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        while let Ok(slot) = self.shared.load(&self.name) {
            self.periods = decode(slot.bytes(), now);
            batch.iter().for_each(|response| add(&mut self.periods, *response));
            let is_counted = response.is_some_and(|response| self.count(response, now));
            let is_changed = is_counted || !batch.is_empty();
            if !is_changed
                || self.shared.swap(&self.name, slot.seen(), &encode(&self.periods)) != Err(CasError::Lost)
            {
                return is_counted;
            }
        }
        response.is_some_and(|response| self.count(response, now))
    }
}

fn add(periods: &mut Vec<Period>, [end, caller, bytes]: [u64; 3]) {
    let Some(Period { total, callers, .. }) = periods.iter_mut().find(|period| period.end == end) else {
        return periods.push(Period { end, total: bytes, callers: vec![[caller, bytes]] });
    };
    *total = total.saturating_add(bytes);
    match callers.iter_mut().find(|[hash, _]| *hash == caller) {
        Some([_, held]) => *held = held.saturating_add(bytes),
        None => callers.push([caller, bytes]),
    }
    if callers.len() > CALLERS {
        let least = callers.iter().map(|[_, held]| *held).min().unwrap_or_default();
        callers.retain_mut(|[_, held]| {
            *held -= least;
            *held > 0
        });
    }
}

fn encode(periods: &[Period]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for Period { end, total, callers } in periods {
        for number in [*end, *total, callers.len() as u64].iter().chain(callers.as_flattened()) {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
    }
    bytes
}

/// The periods that have not ended.
fn decode(bytes: &[u8], now: Timestamp) -> Vec<Period> {
    let mut numbers = bytes.as_chunks().0.iter().map(|number| u64::from_le_bytes(*number));
    let mut periods = Vec::new();
    while let (Some(end), Some(total), Some(count)) = (numbers.next(), numbers.next(), numbers.next()) {
        let callers = (0..count).map_while(|_| Some([numbers.next()?, numbers.next()?])).collect();
        if end > now.as_millis() {
            periods.push(Period { end, total, callers });
        }
    }
    periods
}
