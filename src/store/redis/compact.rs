//! Reads a compact record: one Redis string with all the fields of the hash format.
//! `scripts/compact.lua` writes it.
//!
//! The fields by their sizes in bytes, with numbers big-endian and moments as doubles:
//!
//! - 2: [`MAGIC`]
//! - 1: the state: `i` in flight, `c` completed, `f` failed, `u` completed while its response is
//!   uploaded
//! - 16, 32, 1: `owner`, `fingerprint`, `fingerprint_version`
//! - 4, 8: `attempt`, `created`
//! - 4, 2: the lengths of the response and of the texts
//! - any size: the [`TEXTS`], each ended by a zero byte, up to the last one that the record has
//! - 8, 8, 8, 4: only in `i` and `u`: `lease_until` or `response_until`, `grace_lease`,
//!   `grace_until`, `part:total`; 0 for none
//! - any size: `response`; in `u`, the parts so far follow it

use crate::request::key::hex;

/// What a compact record begins with: a byte that no text has, and the format.
pub const MAGIC: [u8; 2] = [0xff, 2];
/// The most bytes in front of a response.
pub const HEAD_BYTES: usize = 4096;
/// The most bytes that an operator's name and note may have together.
pub const MAX_NOTE_BYTES: usize = 2048;
/// The fields that are stored as texts, in their order.
pub const TEXTS: [&str; 11] = [
    "rule",
    "trace",
    "request",
    "reason",
    "status",
    "resolved_at",
    "resolved_from",
    "resolved_by",
    "resolved_note",
    "labels",
    "error",
];

/// Names and values, as in a hash.
pub type Fields = Vec<(&'static str, Vec<u8>)>;

/// Returns the fields that a hash of this record would have, with `response` last. `None` for a
/// foreign or truncated string.
#[must_use]
pub fn fields(value: &[u8]) -> Option<Fields> {
    let Head {
        mut fields,
        state,
        response_bytes,
        rest,
    } = Head::read(value)?;
    let (response, parts) = rest.split_at_checked(response_bytes)?;

    if !parts.is_empty() {
        if state != State::Uploading {
            return None;
        }
        fields.push(("part:bytes", to_text(parts.len())));
    }
    if matches!(state, State::Completed | State::Uploading) {
        fields.push(("response", response.to_vec()));
    }

    Some(fields)
}

/// Returns the fields in front of the response, from the first [`HEAD_BYTES`] of a value.
///
/// A shorter `prefix` is the whole value, and is checked as such.
#[must_use]
pub fn head_fields(prefix: &[u8]) -> Option<Fields> {
    let head = Head::read(prefix)?;
    let may_be_whole = prefix.len() >= HEAD_BYTES || head.rest.len() >= head.response_bytes;
    let has_no_excess = head.state == State::Uploading || head.rest.len() <= head.response_bytes;
    (may_be_whole && has_no_excess).then_some(head.fields)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    InFlight,
    Uploading,
    Completed,
    Failed,
}

/// A record up to its response. `rest` is what follows.
struct Head<'a> {
    fields: Fields,
    state: State,
    response_bytes: usize,
    rest: &'a [u8],
}

impl<'a> Head<'a> {
    /// Parses a record up to its response. Returns `None` for a foreign or truncated string.
    fn read(value: &'a [u8]) -> Option<Self> {
        let rest = &mut value.strip_prefix(&MAGIC)?;
        let (state, word) = match &take(rest)? {
            b"i" => (State::InFlight, "in_flight"),
            b"u" => (State::Uploading, "completed"),
            b"c" => (State::Completed, "completed"),
            b"f" => (State::Failed, "failed"),
            _ => return None,
        };

        let mut fields = vec![
            ("v", to_text(2)),
            ("state", to_text(word)),
            ("owner", hex(&take::<16>(rest)?).into_bytes()),
            ("fingerprint", hex(&take::<32>(rest)?).into_bytes()),
            (
                "fingerprint_version",
                to_text(u8::from_be_bytes(take(rest)?)),
            ),
            ("attempt", to_text(u32::from_be_bytes(take(rest)?))),
            ("created", to_text(f64::from_be_bytes(take(rest)?))),
        ];

        let response_bytes = usize::try_from(u32::from_be_bytes(take(rest)?)).ok()?;
        let text_bytes = usize::from(u16::from_be_bytes(take(rest)?));
        push_texts(&mut fields, rest.split_off(..text_bytes)?)?;

        match state {
            State::InFlight => push_progress(&mut fields, "lease_until", rest)?,
            State::Uploading => push_progress(&mut fields, "response_until", rest)?,
            State::Completed | State::Failed => {}
        }

        let fits = value.len().saturating_sub(rest.len()) <= HEAD_BYTES;
        fits.then_some(Self {
            fields,
            state,
            response_bytes,
            rest,
        })
    }
}

/// Appends the [`TEXTS`] that a record has. Returns `None` if one is not terminated.
fn push_texts(fields: &mut Fields, texts: &[u8]) -> Option<()> {
    let texts = texts.split_inclusive(|byte| *byte == 0);
    let mut is_resolved = false;

    for (name, terminated) in TEXTS.into_iter().zip(texts) {
        let content = terminated.strip_suffix(&[0])?;
        is_resolved |= name == "resolved_at" && !content.is_empty();

        // An empty text is only a placeholder in front of a later one, except in these fields.
        let may_be_empty = matches!(name, "rule" | "trace" | "request")
            || (is_resolved && name.starts_with("resolved_"));
        if !content.is_empty() || may_be_empty {
            fields.push((name, content.to_vec()));
        }
    }

    Some(())
}

/// Appends the fields of a record whose request or upload is still in progress.
fn push_progress(fields: &mut Fields, deadline_name: &'static str, rest: &mut &[u8]) -> Option<()> {
    fields.push((deadline_name, to_text(f64::from_be_bytes(take(rest)?))));

    let optional = [
        ("grace_lease", to_text(f64::from_be_bytes(take(rest)?))),
        ("grace_until", to_text(f64::from_be_bytes(take(rest)?))),
        ("part:total", to_text(u32::from_be_bytes(take(rest)?))),
    ];
    fields.extend(optional.into_iter().filter(|(_, number)| number != b"0"));

    Some(())
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

/// Formats a value as a hash's field holds it: a number as its decimal digits.
fn to_text(value: impl std::fmt::Display) -> Vec<u8> {
    value.to_string().into_bytes()
}
