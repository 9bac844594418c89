//! Finds the fullest value of each limit among all workers and configurations of a process.
//!
//! The workers merge what they measure into one entry of the shared data. That entry has the peaks
//! of the current window of time and of the previous one. So a value disappears by itself once no
//! worker reports it, also after a crash of its VM.
//!
//! ```text
//! window | current peaks | previous peaks
//! ```
//! Peaks are pairs of usage and limit, in the order of [`Fills`]. Numbers are u64, little endian.

use crate::cas::{Cas, CasError};
use crate::clock::Timestamp;
use crate::encoding::framing::Reader;
use crate::quota::fill::Fill;

const NAME: &str = "idem:capacity";
/// Every worker reports at least once in this time.
const WINDOW_SECONDS: u64 = 2;
/// After a longer silence, no filter has been watching the traffic.
const MAX_GAP_WINDOWS: u64 = 30;
const MAX_TRIES: u32 = 8;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fills {
    pub records: Fill,
    pub response_bytes: Fill,
    pub label_bytes: Fill,
    pub store: Fill,
    pub detached: Fill,
}

pub struct Merged {
    pub fullest: Fills,
    /// The length of the windows that this call has ended. Each is reported to one worker only.
    pub elapsed_seconds: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Peaks {
    window: u64,
    current: Fills,
    previous: Fills,
}

/// Shares this worker's values, and returns the fullest ones of all workers.
pub fn merge(shared: &impl Cas, own: Fills, now: Timestamp) -> Merged {
    let window = now.as_millis() / 1000 / WINDOW_SECONDS;
    let mut merged = Merged {
        fullest: own,
        elapsed_seconds: 0,
    };

    for _ in 0..MAX_TRIES {
        let Ok(slot) = shared.load(NAME) else { break };
        let stored = Peaks::decode(slot.bytes());

        let mut peaks = stored.unwrap_or(Peaks::empty(window));
        let ended_windows = peaks.advance_to(window);
        peaks.current = peaks.current.fuller(own);
        merged.fullest = peaks.current.fuller(peaks.previous);
        if Some(peaks) == stored {
            break;
        }

        match shared.swap(NAME, slot.seen(), &peaks.encode()) {
            Ok(()) if ended_windows <= MAX_GAP_WINDOWS => {
                merged.elapsed_seconds = ended_windows * WINDOW_SECONDS;
                break;
            }
            Ok(()) | Err(CasError::Host) => break,
            Err(CasError::Conflict) => {}
        }
    }

    merged
}

impl Peaks {
    fn empty(window: u64) -> Self {
        Self {
            window,
            ..Self::default()
        }
    }

    /// Returns how many windows have ended.
    fn advance_to(&mut self, window: u64) -> u64 {
        let ended_windows = window.saturating_sub(self.window);

        match ended_windows {
            0 => {}
            1 => {
                self.window = window;
                self.previous = std::mem::take(&mut self.current);
            }
            _ => *self = Self::empty(window),
        }
        ended_windows
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = self.window.to_le_bytes().to_vec();
        self.current.encode(&mut bytes);
        self.previous.encode(&mut bytes);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        Some(Self {
            window: u64::from_le_bytes(*rest.array()?),
            current: Fills::decode(&mut rest)?,
            previous: Fills::decode(&mut rest)?,
        })
    }
}

impl Fills {
    fn fuller(self, other: Self) -> Self {
        Self {
            records: self.records.fuller(other.records),
            response_bytes: self.response_bytes.fuller(other.response_bytes),
            label_bytes: self.label_bytes.fuller(other.label_bytes),
            store: self.store.fuller(other.store),
            detached: self.detached.fuller(other.detached),
        }
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        for fill in [
            self.records,
            self.response_bytes,
            self.label_bytes,
            self.store,
            self.detached,
        ] {
            bytes.extend_from_slice(&fill.used.to_le_bytes());
            bytes.extend_from_slice(&fill.limit.to_le_bytes());
        }
    }

    fn decode(rest: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            records: decode_fill(rest)?,
            response_bytes: decode_fill(rest)?,
            label_bytes: decode_fill(rest)?,
            store: decode_fill(rest)?,
            detached: decode_fill(rest)?,
        })
    }
}

fn decode_fill(rest: &mut Reader<'_>) -> Option<Fill> {
    Some(Fill {
        used: u64::from_le_bytes(*rest.array()?),
        limit: u64::from_le_bytes(*rest.array()?),
    })
}
