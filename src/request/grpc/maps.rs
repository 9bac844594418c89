//! Sorts the entries of a protobuf message's maps, which each serialization may write in another
//! order.
//!
//! Without a descriptor, a map is known only by its form: adjacent fields of one number, each of
//! which consists of the fields 1 and 2, with distinct fields 1. Such entries are moved, and
//! nothing else changes. So two messages have the same result only if they differ in nothing but
//! that order.

use std::ops::Range;

use super::wire::{Field, Fields, Malformed, Value};

/// How many levels of messages are sorted. Each level may copy the message once.
const MAX_DEPTH: usize = 32;
/// A longer map keeps its order, which bounds the memory for sorting it.
const MAX_ENTRIES: usize = 100_000;

/// Sorts the maps in place. A malformed message stays as it is.
pub(super) fn sort_maps(message: &mut [u8]) -> Result<(), Malformed> {
    sort_levels(message, MAX_DEPTH)
}

/// Sorts the maps of `message` and of the messages in it, `levels` deep.
fn sort_levels(message: &mut [u8], levels: usize) -> Result<(), Malformed> {
    // Nothing is moved unless the whole level is well-formed.
    for field in Fields::new(message) {
        field?;
    }

    // A run consists of adjacent fields of one number. The next field is read at `run.end`. Sorting
    // moves only bytes before that offset and changes no length, so the offset stays valid.
    let mut run = 0..0;
    let mut run_number = 0;
    let mut run_fields = 0;
    while let Some(Ok(field)) = Fields::starting_at(message, run.end).next() {
        if field.number != run_number {
            sort_run(message, run, run_fields);
            run = field.span.clone();
            run_number = field.number;
            run_fields = 0;
        }
        run.end = field.span.end;
        run_fields += 1;

        // Inner maps come first, so that their order has no effect on the outer one. The error is
        // ignored: a field that is no message is a string or bytes, and stays as it is.
        if let Value::Delimited(inner) = field.value
            && levels > 1
        {
            let _ = sort_levels(message.get_mut(inner).unwrap_or_default(), levels - 1);
        }
    }

    sort_run(message, run, run_fields);
    Ok(())
}

/// Sorts the `count` fields in the byte range `run` by their keys, if they have the form of a map.
fn sort_run(message: &mut [u8], run: Range<usize>, count: usize) {
    if (2..=MAX_ENTRIES).contains(&count)
        && let Some(run) = message.get_mut(run)
        && let Some(sorted) = sorted_entries(run)
    {
        for (slot, byte) in run.iter_mut().zip(sorted) {
            *slot = byte;
        }
    }
}

/// Returns the fields of `run` in the order of their keys, or `None` unless they have the form of a
/// map.
fn sorted_entries(run: &[u8]) -> Option<Vec<u8>> {
    let mut entries = Vec::new();
    for field in Fields::new(run) {
        let Field { value, span, .. } = field.ok()?;
        entries.push((entry_key(run, value)?, run.get(span)?));
    }

    entries.sort_unstable_by_key(|(key, _)| *key);
    // Of two entries with one key the last counts, so their order has a meaning.
    if !entries.is_sorted_by(|(key, _), (next, _)| key < next) {
        return None;
    }

    let mut sorted = Vec::with_capacity(run.len());
    for (_, entry) in &entries {
        sorted.extend_from_slice(entry);
    }
    Some(sorted)
}

/// A key by its value, since a varint has several spellings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key<'a> {
    Number(u64),
    Text(&'a [u8]),
}

/// Returns the key of a map entry, or `None` unless `entry` consists of exactly the fields 1 and 2.
fn entry_key(run: &[u8], entry: Value) -> Option<Key<'_>> {
    let Value::Delimited(entry) = entry else {
        return None;
    };
    let entry = run.get(entry)?;

    let mut fields = Fields::new(entry);
    let key = fields.next()?.ok()?;
    let value = fields.next()?.ok()?;
    if key.number != 1 || value.number != 2 || value.span.end != entry.len() {
        return None;
    }

    match key.value {
        Value::Number(number) => Some(Key::Number(number)),
        Value::Delimited(text) => entry.get(text).map(Key::Text),
        Value::Group => None,
    }
}
