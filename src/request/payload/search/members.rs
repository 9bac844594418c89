//! Searches JSON by its brackets, commas and quotes alone, in one pass. Only the sought values have
//! to be valid.
//!
//! A set of pointers, such as `paths`, is a bit mask: bit `n` stands for `sought[n]`.

use super::hits::{Hits, MAX_COMPARED};
use crate::encoding::json_pointer::{MAX_POINTERS, Pointer, Selection};
use crate::encoding::json_tokens::{canonical_name, next_token, skip_container};
use crate::request::payload::error::CanonicalizeError;
use crate::request::payload::json;

/// Whether the text begins like an object or an array.
pub(super) fn begins_like_json(text: &[u8]) -> bool {
    matches!(text.trim_ascii_start().first(), Some(b'{' | b'['))
}

/// Finds the values at the `sought` pointers in a JSON text. Returns `None` for several texts in a
/// row, because a value in one of them does not identify the whole body.
pub(super) fn search(mut text: &[u8], sought: &[Pointer]) -> Option<Hits> {
    let mut found: Vec<Option<&[u8]>> = vec![None; sought.len()];
    // Only containers that a pointer leads into are remembered, so the depth of the text takes no
    // memory.
    let mut open: Vec<Container> = Vec::new();
    let all = (1 << sought.len().min(MAX_POINTERS)) - 1;
    let mut name: &[u8] = &[];
    let mut compared = 0;
    let mut error = None;

    while let Some(token) = next_token(&mut text) {
        if matches!(token, b"}" | b"]") {
            open.pop();
            continue;
        }
        if token == b":" {
            continue;
        }

        let depth = open.len();
        let opens_container = matches!(token, b"{" | b"[");
        let paths = match open.last_mut() {
            None if opens_container && compared > 0 => return None,
            None => all,
            Some(container) => match container.advance(token, &mut name, sought, depth - 1) {
                Some(paths) => paths,
                None => continue,
            },
        };

        if compared > MAX_COMPARED {
            break;
        }
        compared += 1;

        // The token is the value of the pointers that end here.
        let ending = matching(sought, paths, |pointer| pointer.depth() == depth);
        if let Err(repeated) = record_value(token, ending, &mut found) {
            error = Some(repeated);
        }

        // Enter a container only if another pointer goes on into it.
        if opens_container {
            if paths != ending {
                open.push(Container {
                    is_object: token == b"{",
                    index: 0,
                    paths: paths & !ending,
                });
            } else if skip_container(&mut text).is_none() {
                break;
            }
        }
    }

    let values = found
        .into_iter()
        .map(|token| token.map(canonical_value))
        .collect();
    Some(Hits {
        values,
        is_exhaustive: open.is_empty(),
        error,
    })
}

struct Container {
    is_object: bool,
    /// Which item comes next.
    index: usize,
    /// A bit for each pointer that leads into the container.
    paths: u64,
}

impl Container {
    /// Takes the container's next token. If that begins a value, returns the pointers that lead to
    /// it.
    ///
    /// `name` holds a member's name until its value comes. `depth` is that of the container.
    fn advance<'a>(
        &mut self,
        token: &'a [u8],
        name: &mut &'a [u8],
        sought: &[Pointer],
        depth: usize,
    ) -> Option<u64> {
        if token == b"," {
            self.index += 1;
            *name = &[];
            return None;
        }

        if !self.is_object {
            return Some(matching(sought, self.paths, |pointer| {
                pointer.has_item(depth, self.index)
            }));
        }

        let is_scalar = token
            .first()
            .is_some_and(|first| !matches!(first, b'{' | b'['));
        if name.is_empty() && is_scalar {
            *name = token;
            return None;
        }

        let Some(name) = canonical_name(std::mem::take(name)) else {
            return Some(0);
        };
        Some(matching(sought, self.paths, |pointer| {
            pointer.has_name(depth, &name)
        }))
    }
}

/// Records `token` as the value of each pointer in `paths`. A pointer that has another value
/// already gets an empty one, and the call fails once all are recorded.
fn record_value<'a>(
    token: &'a [u8],
    paths: u64,
    found: &mut [Option<&'a [u8]>],
) -> Result<(), CanonicalizeError> {
    let mut result = Ok(());
    for (at, slot) in found.iter_mut().enumerate() {
        if !has_bit(paths, at) {
            continue;
        }
        if slot.is_some_and(|earlier| earlier != token) {
            *slot = Some(&[]);
            result = Err(CanonicalizeError::RepeatedName);
        } else {
            *slot = Some(token);
        }
    }
    result
}

const fn has_bit(paths: u64, at: usize) -> bool {
    at < MAX_POINTERS && paths >> at & 1 == 1
}

/// Returns the bits of `paths` whose pointer passes `test`.
fn matching(sought: &[Pointer], paths: u64, test: impl Fn(&Pointer) -> bool) -> u64 {
    let mut passed = 0;
    for (at, pointer) in sought.iter().enumerate() {
        if has_bit(paths, at) && test(pointer) {
            passed |= 1 << at;
        }
    }
    passed
}

/// Returns the canonical form of a scalar token, or no bytes for any other token.
fn canonical_value(token: &[u8]) -> Vec<u8> {
    let mut value = Vec::new();
    if let Ok(canonical) = json::read(token, &Selection::All, &[]) {
        canonical.write(&mut |piece| value.extend_from_slice(piece));
    }
    value
}
