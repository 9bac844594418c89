//! A parsed JSON text, and how its canonical form is written.

use std::ops::Range;

/// The output chunk size, in bytes.
const CHUNK_BYTES: usize = 4096;

/// A parsed JSON text.
#[derive(Debug)]
pub struct Canonical {
    /// In the order of the source.
    pub(super) text: Vec<u8>,
    /// Objects that [`Self::write`] reorders, sorted by offset.
    pub(super) objects: Vec<Object>,
    /// The value for each pointer that was sought: a string with its quotes, a number or a word;
    /// empty for a container.
    pub found: Vec<Option<Vec<u8>>>,
}

/// An object whose members are not yet in order in the text.
#[derive(Debug)]
pub(super) struct Object {
    /// The offsets after `{` and at `}`.
    pub start: usize,
    pub end: usize,
    /// The positions of the selected members, sorted by name.
    pub members: Vec<Range<usize>>,
}

impl Canonical {
    /// Wraps text that is already canonical.
    pub(in crate::request::payload) const fn from_text(text: Vec<u8>) -> Self {
        Self {
            text,
            objects: Vec::new(),
            found: Vec::new(),
        }
    }

    /// Whether nothing of the text was selected.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// Writes the canonical form, piece by piece.
    pub fn write(&self, out: &mut dyn FnMut(&[u8])) {
        // Batch small parts, which is faster than hashing each one.
        let mut piece = Vec::with_capacity(CHUNK_BYTES);
        // The ranges of the text that are still to be written, the next one last.
        let mut stack = vec![(0..self.text.len(), false)];

        while let Some((part, needs_comma)) = stack.pop() {
            if needs_comma {
                piece.push(b',');
            }

            // Stop at the first unsorted object. Its members come next, and then the rest of this
            // part.
            let mut end = part.end;
            let next = self
                .objects
                .partition_point(|object| object.start <= part.start);
            if let Some(object) = self.objects.get(next)
                && object.start < part.end
            {
                end = object.start;
                stack.push((object.end..part.end, false));
                let members = object.members.iter().enumerate().rev();
                stack.extend(members.map(|(index, member)| (member.clone(), index > 0)));
            }

            let text = self.text.get(part.start..end).unwrap_or_default();
            if piece.len() + text.len() > CHUNK_BYTES {
                out(&piece);
                piece.clear();
            }
            if text.len() > CHUNK_BYTES {
                out(text);
            } else {
                piece.extend_from_slice(text);
            }
        }

        out(&piece);
    }
}
