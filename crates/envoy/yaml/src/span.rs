//! Where something is written.

/// A line of one of the files that are read together. Spans are ordered as the files and their
/// lines are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span {
    /// The index in [`Set::files`](crate::Set::files); `None` for a file that is read alone.
    pub file: Option<usize>,
    /// Counts from 1.
    pub line: usize,
}

impl Span {
    /// For what is about a whole file, or is written nowhere.
    pub const NONE: Self = Self {
        file: None,
        line: 0,
    };

    /// The line, unless this is [`Self::NONE`].
    pub fn known_line(self) -> Option<usize> {
        (self.line > 0).then_some(self.line)
    }
}
