//! Says from the metrics of a shadow run whether enforcing is safe.
//!
//! A [`Source`] gives the metrics of one proxy, and a [`Report`] judges them.

mod accepted;
mod capacity;
mod counters;
mod metrics;
mod source;
mod verdict;

pub use self::accepted::Accepted;
pub use self::capacity::{Capacity, Projection};
pub use self::metrics::Metrics;
pub use self::source::Source;
pub use self::verdict::{Counted, Report, Verdict};
