//! Canonical JSON (RFC 8259): two texts have the same form if and only if their values are equal.
//!
//! The form is JSON without white space, its members sorted by name, and each character and number
//! written in one way. A number is its exact decimal value: unlike in RFC 8785, it never goes
//! through a double, which would conflate 9007199254740993 and 9007199254740992. Unselected members
//! are omitted, and unselected items become `_`.
//!
//! The parser makes one pass without recursion. It keeps the canonical text in source order and
//! records unsorted objects, which [`Canonical::write`] reorders. The text takes up to 5 bytes per
//! source byte, and the objects up to 8 MB.
//!
//! Two lists of JSON pointers steer it. The selected ones say which values count for the
//! fingerprint. The sought ones name values that are also copied out, such as the parts of a key.

mod canonical;
mod number;
mod order;

use hex::FromHex;

pub use self::canonical::Canonical;
use self::canonical::Object;
use self::number::{MAX_PLAIN_DIGITS, count_zeros, parse_exponent, write_number};
pub(super) use self::order::prefix;
use self::order::{Member, kept_ranges, sort_member_keys};
use super::error::CanonicalizeError;
use crate::encoding::json_pointer::{MAX_POINTERS, Pointer, Selection};
use crate::encoding::json_text::{SHORT_PART, plain_end, push_byte, push_part};

/// How deep containers may be nested.
const MAX_DEPTH: usize = 127;
/// How many members all objects may have together.
const MAX_MEMBERS: usize = 100_000;

/// Objects up to this size in bytes are reordered immediately, which is cheap.
const MAX_SHORT_OBJECT_BYTES: usize = 512;

/// Parses a JSON text into the canonical form of its `selection`, and collects the values at the
/// `sought` pointers.
///
/// # Errors
/// Fails if the text has no canonical form.
pub fn read(
    text: &[u8],
    selection: &Selection,
    sought: &[Pointer],
) -> Result<Canonical, CanonicalizeError> {
    std::str::from_utf8(text).map_err(|_| CanonicalizeError::NotUtf8)?;

    let (selected, is_wanted) = match selection {
        Selection::All => (&[][..], true),
        Selection::AllBut(pointers) => (pointers.as_slice(), true),
        Selection::Only(pointers) => (pointers.as_slice(), false),
    };
    let bits = |pointers: &[Pointer]| (1_u64 << pointers.len().min(MAX_POINTERS)) - 1;
    let paths = bits(selected) | bits(sought) << MAX_POINTERS;

    let mut reader = Reader {
        text,
        at: 0,
        copied: 0,
        out: Vec::with_capacity(text.len()),
        selected,
        sought,
        found: vec![None; sought.len()],
        keeps_pointed_values: !is_wanted,
        value: ValuePosition {
            paths,
            is_wanted,
            start: 0,
        },
        container: Container {
            tracks_pointers: paths != 0 || !is_wanted,
            closing_bracket: 0,
            position: 0,
            has_kept: false,
        },
        positions: Vec::new(),
        outer: Vec::new(),
        objects: Vec::new(),
        pending: Vec::new(),
        order: Vec::new(),
        short: Vec::new(),
        count: 0,
    };
    reader.read()?;

    Ok(Canonical {
        text: reader.out,
        objects: reader.objects,
        found: reader.found,
    })
}

struct Reader<'a> {
    text: &'a [u8],
    /// The read offset.
    at: usize,
    /// The source offset copied to `out` so far. Bytes from here to `at` are already canonical.
    copied: usize,
    out: Vec<u8>,
    selected: &'a [Pointer],
    sought: &'a [Pointer],
    found: Vec<Option<Vec<u8>>>,
    /// Whether a value that a `selected` pointer names is kept (`Only`), or left out (`AllBut`).
    keeps_pointed_values: bool,
    /// The current value, if pointers lead into its container.
    value: ValuePosition,
    /// The innermost container.
    container: Container,
    /// The enclosing containers.
    outer: Vec<Container>,
    /// The positions of open containers whose parent has `tracks_pointers` set.
    positions: Vec<ValuePosition>,
    objects: Vec<Object>,
    /// Members of open objects.
    pending: Vec<Member>,
    /// The sort keys of the object that is being closed.
    order: Vec<u64>,
    /// A copy of a short object while it is put in order.
    short: Vec<u8>,
    /// Members read so far.
    count: usize,
}

/// A value's offset in the canonical text and its selection state.
#[derive(Clone, Copy)]
struct ValuePosition {
    /// A bit mask of matching pointers: `selected` from bit 0, `sought` from bit 32.
    paths: u64,
    is_wanted: bool,
    start: usize,
}

/// A value that is kept or left out together with its container.
const WHOLE: ValuePosition = ValuePosition {
    paths: 0,
    is_wanted: true,
    start: 0,
};

#[derive(Clone, Copy)]
struct Container {
    /// Pointers lead into the container, so each of its values is compared with them.
    tracks_pointers: bool,
    /// The closing bracket; 0 at top level.
    closing_bracket: u8,
    /// Where its members begin in [`Reader::pending`], or which item comes next.
    position: usize,
    /// The container has a selected value.
    has_kept: bool,
}

impl<'a> Reader<'a> {
    /// Parses the whole text, one value in each turn of the outer loop.
    fn read(&mut self) -> Result<(), CanonicalizeError> {
        // Hot functions pass the text and offset by value to keep them in registers. The others use
        // `self`.
        let text = self.text;
        let mut at = 0;

        loop {
            // Read a scalar or an empty container, or descend to a container's first value.
            at = self.skip_space(text, at);
            match byte_at(text, at) {
                b'"' => at = self.read_string(text, at)?,
                b'-' | b'0'..=b'9' => at = self.read_number(text, at)?,
                opens @ (b'{' | b'[') => {
                    // The brackets are two places apart in ASCII.
                    let closing_bracket = opens + 2;
                    self.open(closing_bracket)?;
                    at = self.skip_space(text, at + 1);
                    if byte_at(text, at) != closing_bracket {
                        at = if closing_bracket == b'}' {
                            self.begin_member(text, at)?
                        } else {
                            self.begin_item(at)
                        };
                        continue;
                    }
                    at = self.close(at)?;
                }
                _ => at = self.read_literal(at)?,
            }

            // A value has ended. Close containers until a comma announces the next one, or the text
            // ends.
            loop {
                if self.container.tracks_pointers {
                    self.at = at;
                    self.end_value();
                }

                at = self.skip_space(text, at);
                match byte_at(text, at) {
                    b',' if self.container.closing_bracket == b'}' => {
                        at = self.skip_space(text, at + 1);
                        at = self.begin_member(text, at)?;
                        break;
                    }
                    b',' if self.container.closing_bracket == b']' => {
                        at = self.begin_item(at + 1);
                        break;
                    }
                    0 if self.container.closing_bracket == 0 && at == self.text.len() => {
                        self.copy(at);
                        return Ok(());
                    }
                    byte if byte == self.container.closing_bracket => at = self.close(at)?,
                    _ => return Err(CanonicalizeError::Syntax),
                }
            }
        }
    }

    /// Consumes `byte` if it is next.
    fn skip(&mut self, byte: u8) -> bool {
        let is_next = byte_at(self.text, self.at) == byte;
        self.at += usize::from(is_next);
        is_next
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], CanonicalizeError> {
        let end = self.at.saturating_add(count);
        let taken = self
            .text
            .get(self.at..end)
            .ok_or(CanonicalizeError::Syntax)?;
        self.at = end;
        Ok(taken)
    }

    /// Appends the source from `copied` up to `at` to the output. Copying is put off until
    /// something has to be dropped or rewritten: to drop bytes, callers copy up to them and then
    /// advance `copied`.
    fn copy(&mut self, at: usize) {
        push_part(self.text, self.copied, at, &mut self.out);
        self.copied = at;
    }

    /// Maps a source offset, at or after `copied`, to its offset in the output.
    #[inline(always)]
    const fn output_offset(&self, at: usize) -> usize {
        self.out.len() + (at - self.copied)
    }

    /// Returns the offset after any white space at `at`, and leaves that out of the output.
    #[inline(always)]
    fn skip_space(&mut self, text: &[u8], at: usize) -> usize {
        if byte_at(text, at) > b' ' {
            at
        } else {
            self.skip_blanks(at)
        }
    }

    /// Skips white space and leaves it out of the output. This is the slow path of `skip_space`.
    fn skip_blanks(&mut self, mut at: usize) -> usize {
        self.copy(at);
        while let b' ' | b'\n' | b'\r' | b'\t' = byte_at(self.text, at) {
            at += 1;
        }
        self.copied = at;
        at
    }

    /// Enters an object or an array, whose closing bracket is `closing_bracket`.
    fn open(&mut self, closing_bracket: u8) -> Result<(), CanonicalizeError> {
        if self.outer.len() >= MAX_DEPTH {
            return Err(CanonicalizeError::TooDeep);
        }

        if self.container.tracks_pointers {
            self.positions.push(self.value);
        }

        let position = if closing_bracket == b'}' {
            self.pending.len()
        } else {
            0
        };
        let tracks_pointers = self.container.tracks_pointers && self.value.paths != 0;

        self.outer.push(self.container);
        self.container = Container {
            tracks_pointers,
            closing_bracket,
            position,
            has_kept: false,
        };
        Ok(())
    }

    /// Reads a member's name and colon, and begins its value. Returns the offset after the colon.
    #[inline(always)]
    fn begin_member(&mut self, text: &[u8], at: usize) -> Result<usize, CanonicalizeError> {
        if byte_at(text, at) != b'"' {
            return Err(CanonicalizeError::Syntax);
        }

        let start = self.output_offset(at);
        let after = self.read_string(text, at)?;
        let name_end = self.output_offset(after) - 1;

        let at = self.skip_space(text, after);
        if byte_at(text, at) != b':' {
            return Err(CanonicalizeError::Syntax);
        }

        self.count += 1;
        if self.count > MAX_MEMBERS {
            return Err(CanonicalizeError::TooMany);
        }
        self.pending.push(Member {
            start,
            name_end,
            is_kept: true,
        });

        if self.container.tracks_pointers {
            self.copy(at + 1);
            let name = self.out.get(start + 1..name_end).unwrap_or_default();
            self.value = self.next_position(&|pointer, depth| pointer.has_name(depth, name));
        }
        Ok(at + 1)
    }

    /// Begins the next item of an array. Returns `at` unchanged.
    #[inline(always)]
    fn begin_item(&mut self, at: usize) -> usize {
        if self.container.tracks_pointers {
            self.copy(at);
            let index = self.container.position;
            self.container.position += 1;
            self.value = self.next_position(&|pointer, depth| pointer.has_item(depth, index));
        }
        at
    }

    /// Works out which pointers lead to the next value, and whether it is selected. All earlier
    /// input must have been copied.
    ///
    /// `leads` tests whether a pointer's segment at a given depth names this value.
    fn next_position(&self, leads: &dyn Fn(&Pointer, usize) -> bool) -> ValuePosition {
        let mut position = ValuePosition {
            start: self.out.len(),
            ..*self.positions.last().unwrap_or(&WHOLE)
        };
        let depth = self.outer.len();

        let mut rest = position.paths;
        while rest != 0 {
            let bit = rest.isolate_lowest_one();
            rest ^= bit;

            let at = bit.trailing_zeros() as usize;
            let sought = at
                .checked_sub(MAX_POINTERS)
                .and_then(|at| self.sought.get(at));
            let Some(pointer) = sought.or_else(|| self.selected.get(at)) else {
                continue;
            };

            if !leads(pointer, depth - 1) {
                position.paths ^= bit;
            } else if pointer.depth() == depth && sought.is_none() {
                position.is_wanted = self.keeps_pointed_values;
            }
        }
        position
    }

    /// Finishes the value that ends at `self.at`: records it for the `sought` pointers that name
    /// it, and removes it from the output unless it is selected.
    fn end_value(&mut self) {
        self.copy(self.at);
        let ValuePosition {
            start,
            is_wanted,
            paths,
        } = self.value;

        let text = self.out.get(start..).unwrap_or_default();
        for (at, (pointer, found)) in self.sought.iter().zip(&mut self.found).enumerate() {
            let is_on_path = (paths >> MAX_POINTERS >> at) & 1 == 1;
            if is_on_path && pointer.depth() == self.outer.len() {
                let is_container = matches!(text.first(), Some(b'{' | b'['));
                *found = Some(if is_container {
                    Vec::new()
                } else {
                    text.to_vec()
                });
            }
        }

        if is_wanted {
            self.container.has_kept = true;
            return;
        }

        // The value is not selected: remove it, and any unsorted objects in it.
        self.out.truncate(start);
        while self
            .objects
            .last()
            .is_some_and(|object| object.start > start)
        {
            self.objects.pop();
        }
        if self.container.closing_bracket == b']' {
            // A placeholder preserves later indexes.
            self.out.push(b'_');
        } else if let Some(member) = self.pending.last_mut() {
            member.is_kept = false;
        }
    }

    /// Leaves the container whose closing bracket is at `at`, and sorts it if it is an object.
    /// Returns the offset after the bracket.
    #[inline(always)]
    fn close(&mut self, at: usize) -> Result<usize, CanonicalizeError> {
        let Container {
            closing_bracket,
            position,
            has_kept,
            ..
        } = self.container;
        if closing_bracket == b'}' {
            self.put_in_order(position, at)?;
            self.pending.truncate(position);
        }

        self.container = self.outer.pop().ok_or(CanonicalizeError::Syntax)?;
        if self.container.tracks_pointers {
            self.value = self.positions.pop().unwrap_or(WHOLE);
            self.value.is_wanted |= has_kept;
        }
        Ok(at + 1)
    }

    /// Sorts the members from `first` on, whose object ends at `at`. Short objects are rewritten
    /// now. Long ones are left to [`Canonical::write`], to avoid a copy per nesting level.
    fn put_in_order(&mut self, first: usize, at: usize) -> Result<(), CanonicalizeError> {
        let Some(&Member { start, .. }) = self.pending.get(first) else {
            return Ok(());
        };
        let end = self.output_offset(at);

        // Read an unmodified object directly from the source.
        let is_in_source = start >= self.out.len();
        self.copy(if is_in_source { at - (end - start) } else { at });

        let Self {
            text,
            copied,
            out,
            pending,
            objects,
            order,
            short,
            container,
            ..
        } = self;
        let members = pending.get(first..).unwrap_or_default();
        let mut source = text.get(*copied..).unwrap_or_default();
        let object = if is_in_source {
            source
        } else {
            out.get(start..).unwrap_or_default()
        };

        let was_in_order = sort_member_keys(members, object, start, order)?;
        if was_in_order && !container.tracks_pointers {
            return Ok(());
        }

        let kept = kept_ranges(members, order, end);
        if end - start > MAX_SHORT_OBJECT_BYTES {
            let index = objects.partition_point(|object| object.start < start);
            objects.insert(
                index,
                Object {
                    start,
                    end,
                    members: kept.collect(),
                },
            );
            return Ok(());
        }

        if !is_in_source {
            short.clear();
            short.extend_from_slice(object);
            // Padding after the last member lets it be copied like the others.
            short.extend_from_slice(&[0; SHORT_PART]);
            out.truncate(start);
            source = short;
        }

        for member in kept {
            push_part(source, member.start - start, member.end - start, out);
            out.push(b',');
        }
        out.truncate(start.max(out.len() - 1));
        *copied = at;
        Ok(())
    }

    /// Reads `true`, `false` or `null`, and returns the offset after it.
    fn read_literal(&self, at: usize) -> Result<usize, CanonicalizeError> {
        let rest = self.text.get(at..).unwrap_or_default();
        let word = [&b"true"[..], b"false", b"null"]
            .into_iter()
            .find(|word| rest.starts_with(word))
            .ok_or(CanonicalizeError::Syntax)?;
        Ok(at + word.len())
    }

    /// Reads the string whose opening quote is at `at`, and returns the offset after it.
    #[inline(always)]
    fn read_string(&mut self, text: &[u8], at: usize) -> Result<usize, CanonicalizeError> {
        let at = plain_end(text, at + 1);
        if byte_at(text, at) == b'"' {
            return Ok(at + 1);
        }

        self.at = at;
        self.rewrite_escapes()?;
        Ok(self.at)
    }

    /// Reads the rest of a string from its first escape, and writes each escape in its canonical
    /// form.
    fn rewrite_escapes(&mut self) -> Result<(), CanonicalizeError> {
        while !self.skip(b'"') {
            self.copy(self.at);
            if !self.skip(b'\\') {
                return Err(CanonicalizeError::Syntax);
            }

            for byte in self.decode_escape()?.encode_utf8(&mut [0; 4]).bytes() {
                push_byte(byte, &mut self.out);
            }
            self.copied = self.at;
            self.at = plain_end(self.text, self.at);
        }

        // Keep the string contiguous in the output.
        self.copy(self.at);
        Ok(())
    }

    /// Decodes the escape after a backslash.
    fn decode_escape(&mut self) -> Result<char, CanonicalizeError> {
        match self.take(1)? {
            b"b" => Ok('\x08'),
            b"f" => Ok('\x0c'),
            b"n" => Ok('\n'),
            b"r" => Ok('\r'),
            b"t" => Ok('\t'),
            b"u" => self.unicode_escape(),
            [byte @ (b'"' | b'\\' | b'/')] => Ok(char::from(*byte)),
            _ => Err(CanonicalizeError::Syntax),
        }
    }

    /// Decodes the digits after `\u`, and the second escape of a surrogate pair.
    fn unicode_escape(&mut self) -> Result<char, CanonicalizeError> {
        let mut code = self.read_code_unit()?;

        let is_high_surrogate = (0xd800..0xdc00).contains(&code);
        if is_high_surrogate && self.skip(b'\\') && self.skip(b'u') {
            let low = self.read_code_unit()?.wrapping_sub(0xdc00);
            if low >= 0x400 {
                return Err(CanonicalizeError::LoneSurrogate);
            }
            code = 0x10000 + ((code - 0xd800) << 10) + low;
        }

        char::from_u32(code).ok_or(CanonicalizeError::LoneSurrogate)
    }

    /// Reads four hex digits.
    fn read_code_unit(&mut self) -> Result<u32, CanonicalizeError> {
        let bytes = FromHex::from_hex(self.take(4)?).map_err(|_| CanonicalizeError::Syntax)?;
        Ok(u16::from_be_bytes(bytes).into())
    }

    /// Reads the number at `start`, and returns the offset after it.
    #[inline(always)]
    fn read_number(&mut self, text: &[u8], start: usize) -> Result<usize, CanonicalizeError> {
        let first = byte_at(text, start);
        let mut at = start + 1;
        while byte_at(text, at).is_ascii_digit() {
            at += 1;
        }

        // Fast path: a short positive integer is canonical as it stands.
        if matches!(first, b'1'..=b'9')
            && at - start <= MAX_PLAIN_DIGITS
            && !matches!(byte_at(text, at), b'.' | b'e' | b'E')
        {
            return Ok(at);
        }
        self.at = start;
        self.rewrite_number()?;
        Ok(self.at)
    }

    /// Reads a number of any form at `self.at`, and rewrites it if it is not canonical.
    fn rewrite_number(&mut self) -> Result<(), CanonicalizeError> {
        let start = self.at;
        let is_negative = self.skip(b'-');
        let whole = self.read_digits()?;
        if whole.len() > 1 && whole.starts_with(b"0") {
            return Err(CanonicalizeError::Syntax);
        }
        let fraction = if self.skip(b'.') {
            self.read_digits()?
        } else {
            &[]
        };
        let has_exponent = self.skip(b'e') || self.skip(b'E');

        let is_long = whole.len() > MAX_PLAIN_DIGITS || fraction.len() > MAX_PLAIN_DIGITS;
        let may_be_zero = is_negative && whole == b"0";
        if !(is_long || has_exponent || may_be_zero) {
            // Such a number is canonical but for the zeros that end its fraction.
            self.drop_trailing_zeros(fraction);
            return Ok(());
        }

        let exponent = if has_exponent {
            self.read_exponent()?
        } else {
            Some(0)
        };
        self.copy(start);
        self.copied = self.at;
        write_number(
            is_negative,
            &[whole, fraction].concat(),
            fraction.len(),
            exponent,
            &mut self.out,
        )
    }

    /// Leaves out the zeros that end `fraction`, which has just been read.
    #[inline(always)]
    fn drop_trailing_zeros(&mut self, fraction: &[u8]) {
        let zeros = count_zeros(fraction.iter().rev());
        if zeros > 0 {
            // Drop the point too if the fraction is all zeros.
            self.copy(self.at - zeros - usize::from(zeros == fraction.len()));
            self.copied = self.at;
        }
    }

    /// Reads the sign and the digits after an `e`. Returns `None` if there are too many digits.
    fn read_exponent(&mut self) -> Result<Option<i64>, CanonicalizeError> {
        let is_negative = self.skip(b'-');
        if !is_negative {
            self.skip(b'+');
        }

        let magnitude = parse_exponent(self.read_digits()?);
        Ok(magnitude.map(|value| if is_negative { -value } else { value }))
    }

    /// Reads one or more digits.
    fn read_digits(&mut self) -> Result<&'a [u8], CanonicalizeError> {
        let start = self.at;
        while byte_at(self.text, self.at).is_ascii_digit() {
            self.at += 1;
        }
        self.text
            .get(start..self.at)
            .filter(|digits| !digits.is_empty())
            .ok_or(CanonicalizeError::Syntax)
    }
}

/// Returns the byte at this position, or 0 past the end.
#[inline(always)]
fn byte_at(text: &[u8], at: usize) -> u8 {
    text.get(at).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests;
