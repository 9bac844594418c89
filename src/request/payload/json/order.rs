//! Sorts an object's members by name.
//!
//! A member's sort key is a `u64`: the beginning of its name, and then its index.

use std::cmp::Ordering;
use std::ops::Range;

use super::MAX_MEMBERS;
use crate::request::payload::error::CanonicalizeError;

/// Up to this many members are sorted in place.
const MAX_INSERTION_SORT_MEMBERS: usize = 16;
/// The sort key bits that hold the member index. The rest hold its name prefix.
const INDEX_MASK: u64 = MAX_MEMBERS.next_power_of_two() as u64 - 1;

#[derive(Debug, Clone, Copy)]
pub(super) struct Member {
    /// The offsets of the name's quotes.
    pub start: usize,
    pub name_end: usize,
    pub is_kept: bool,
}

/// Packs a name's first 8 bytes into a number. Unequal prefixes sort like their names.
#[inline(always)]
pub(in crate::request::payload) fn prefix(text: &[u8], length: usize) -> u64 {
    let word = match text.first_chunk() {
        Some(word) => u64::from_be_bytes(*word),
        None => text
            .iter()
            .rev()
            .fold(0, |word, byte| word >> 8 | u64::from(*byte) << 56),
    };
    if length < 8 {
        word & !(u64::MAX >> (8 * length))
    } else {
        word
    }
}

/// Fills `order` with the members' sort keys in name order, rejecting duplicates. Returns whether
/// they are known to be sorted already. `object` is the canonical text from `start`.
#[inline(always)]
pub(super) fn sort_member_keys(
    members: &[Member],
    object: &[u8],
    start: usize,
    order: &mut Vec<u64>,
) -> Result<bool, CanonicalizeError> {
    let name = |key: u64| {
        let member = members.get((key & INDEX_MASK) as usize)?;
        object.get(member.start - start..member.name_end - start)
    };
    // Names are only compared if their prefixes are equal.
    let compare = |left: u64, right: u64| {
        // The keys differ above the index bits, that is, in their prefixes.
        if (left ^ right) > INDEX_MASK {
            left.cmp(&right)
        } else {
            name(left).cmp(&name(right))
        }
    };

    order.clear();
    order.extend(members.iter().enumerate().map(|(index, member)| {
        let name = object.get(member.start + 1 - start..).unwrap_or_default();
        let name_prefix = prefix(name, member.name_end - member.start - 1);
        (name_prefix & !INDEX_MASK) | index as u64
    }));

    let has_many = members.len() > MAX_INSERTION_SORT_MEMBERS;
    if has_many {
        order.sort_unstable_by(|left, right| compare(*left, *right));
    }

    // After the sort above, this only looks for repeated names.
    let was_in_order = insertion_sort(order, compare)?;
    Ok(was_in_order && !has_many)
}

/// Sorts the keys, and returns whether they were in order. It takes one step for each member that
/// is in order, and meets every repeated name.
#[inline(always)]
fn insertion_sort(
    order: &mut [u64],
    compare: impl Fn(u64, u64) -> Ordering,
) -> Result<bool, CanonicalizeError> {
    let mut was_in_order = true;

    for mut at in 1..order.len() {
        while let Some([left, right]) = order.get_mut(at.wrapping_sub(1)..at + 1) {
            let has_same_prefix = (*left ^ *right) <= INDEX_MASK;
            if has_same_prefix {
                match compare(*left, *right) {
                    Ordering::Less => break,
                    Ordering::Equal => return Err(CanonicalizeError::RepeatedName),
                    Ordering::Greater => {}
                }
            } else if left < right {
                break;
            }

            std::mem::swap(left, right);
            was_in_order = false;
            at -= 1;
        }
    }

    Ok(was_in_order)
}

/// Returns where each selected member is in the canonical text, in the order of the sort keys.
/// `end` is the offset of the object's `}`.
#[inline(always)]
pub(super) fn kept_ranges(
    members: &[Member],
    order: &[u64],
    end: usize,
) -> impl Iterator<Item = Range<usize>> {
    order.iter().filter_map(move |key| {
        let (member, later) = members.get((key & INDEX_MASK) as usize..)?.split_first()?;
        // Exclude the separating comma.
        member
            .is_kept
            .then(|| member.start..later.first().map_or(end, |next| next.start - 1))
    })
}
