//! Where one reader is, relative to one filter.

use envoy_yaml::Span;

use super::between::Between;

pub enum ReaderPosition {
    InFront(Vec<Between>),
    /// In front, with a matcher on this line that is too complex to check.
    ComplexMatcher(Span, Vec<Between>),
    /// The file doesn't show it, for this reason.
    Unknown(&'static str),
    /// The line to change, and the remedy.
    Behind(Span, &'static str),
    /// The control plane may put either first. With the line to change, and the remedy.
    Undefined(Span, &'static str),
    /// The filter gets requests that don't pass the reader. With the line to change, and the cause.
    OtherTraffic(Span, String),
}

impl ReaderPosition {
    /// The reader with the lowest rank is the one that is meant for the filter.
    pub fn rank(&self) -> (u8, usize) {
        match self {
            Self::InFront(between) | Self::ComplexMatcher(_, between) => (0, between.len()),
            Self::Unknown(_) => (1, 0),
            Self::Undefined(..) => (2, 0),
            Self::Behind(..) => (3, 0),
            Self::OtherTraffic(..) => (4, 0),
        }
    }
}
