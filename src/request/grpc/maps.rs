//! Sorts the entries of a protobuf message's maps, which each serialization may write in another order.
//!
//! Without a descriptor, a map is known only by its form: adjacent fields of one number, each of which consists of the fields 1 and 2,
//! with distinct fields 1. Such entries are moved, and nothing else changes. So two messages have the same result only if they differ in
//! nothing but that order.

use std::ops::Range;

use super::wire::{Field, Fields, Malformed, Value};

/// How many levels of messages are sorted. Each level may copy the message once.
const DEEPEST: usize = 32;
/// A longer map keeps its order, which bounds the memory for sorting it.
const MAX_ENTRIES: usize = 100_000;

/// Sorts the maps in place. A malformed message stays as it is.
pub(super) fn sort_maps(message: &mut [u8]) -> Result<(), Malformed> {
    sort_levels(message, DEEPEST)
}

fn sort_levels(message: &mut [u8], levels: usize) -> Result<(), Malformed> {
    Fields::of(message).try_for_each(|field| field.map(drop))?;
    // Adjacent fields of one number.
    let (mut run, mut number, mut count) = (0..0, 0, 0);
    while let Some(Ok(field)) = Fields::from(message, run.end).next() {
        if field.number != number {
            sort_run(message, run, count);
            (run, number, count) = (field.span.clone(), field.number, 0);
        }
        (run.end, count) = (field.span.end, count + 1);
        // Inner maps come first, so that their order has no effect on the outer one. What is no message is a string or bytes.
        if let Value::Delimited(inner) = field.value
            && levels > 1
        {
            let _ = sort_levels(message.get_mut(inner).unwrap_or_default(), levels - 1);
        }
    }
    sort_run(message, run, count);
    Ok(())
}

fn sort_run(message: &mut [u8], run: Range<usize>, count: usize) {
    if (2..=MAX_ENTRIES).contains(&count)
        && let Some(run) = message.get_mut(run)
        && let Some(sorted) = sorted_entries(run)
    {
        run.iter_mut()
            .zip(sorted)
            .for_each(|(place, byte)| *place = byte);
    }
}

/// Returns `None` unless the fields have the form of a map.
fn sorted_entries(run: &[u8]) -> Option<Vec<u8>> {
    let entry = |field: Field| Some((entry_key(run, field.value)?, run.get(field.span)?));
    let mut entries: Vec<_> = Fields::of(run)
        .map(|field| entry(field.ok()?))
        .collect::<Option<_>>()?;
    entries.sort_unstable_by_key(|(key, _)| *key);
    // Of two entries with one key the last counts, so their order has a meaning.
    if !entries.is_sorted_by(|(one, _), (next, _)| one < next) {
        return None;
    }
    let mut sorted = Vec::with_capacity(run.len());
    entries
        .iter()
        .for_each(|(_, entry)| sorted.extend_from_slice(entry));
    Some(sorted)
}

/// A key by its value, since a varint has several spellings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key<'a> {
    Number(u64),
    Text(&'a [u8]),
}

fn entry_key(run: &[u8], entry: Value) -> Option<Key<'_>> {
    let Value::Delimited(entry) = entry else {
        return None;
    };
    let entry = run.get(entry)?;
    let mut fields = Fields::of(entry);
    let (key, value) = (fields.next()?.ok()?, fields.next()?.ok()?);
    if (key.number, value.number) != (1, 2) || value.span.end != entry.len() {
        return None;
    }
    match key.value {
        Value::Number(number) => Some(Key::Number(number)),
        Value::Delimited(text) => entry.get(text).map(Key::Text),
        Value::Group => None,
    }
}
