//! An outline is the literal text that all paths of a set share, with wildcards for the rest:
//! `/payments/[0-9]+` has `/payments/…/`. Sets whose outlines don't meet share no path, so most are
//! told apart without an automaton.

use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind, Look};

use super::search::path_bytes;

/// Stands for the rest of a segment.
pub(crate) const SEGMENT: u8 = 0;
/// Stands for the rest of the path.
pub const REST: u8 = 1;
const MAX_SAMPLE_BYTES: usize = 4096;

/// Text in lower case that ends with a slash or with [`REST`]. It describes every path of a set,
/// and may describe more.
#[derive(Debug, Clone, Default)]
pub struct Outline(pub Vec<u8>);

impl Outline {
    pub fn from_text(text: &str, is_prefix: bool) -> Self {
        let mut outline = Self::default();
        outline.push_all(text.as_bytes());
        if is_prefix {
            outline.push(REST);
        }
        outline.finish()
    }

    /// Builds one outline for each top-level alternative of the regex.
    pub(crate) fn from_regex(regex: &Hir) -> Vec<Self> {
        match regex.kind() {
            HirKind::Capture(group) => Self::from_regex(&group.sub),
            HirKind::Alternation(parts) => parts.iter().flat_map(Self::from_regex).collect(),
            HirKind::Empty
            | HirKind::Literal(_)
            | HirKind::Class(_)
            | HirKind::Look(_)
            | HirKind::Repetition(_)
            | HirKind::Concat(_) => {
                let mut outline = Self::default();
                outline.extend(regex);
                vec![outline.finish()]
            }
        }
    }

    /// Appends the literal parts of `regex`, and a wildcard for each part that varies.
    fn extend(&mut self, regex: &Hir) {
        match regex.kind() {
            HirKind::Empty | HirKind::Look(_) => {}
            HirKind::Literal(text) => self.push_all(&text.0),
            HirKind::Capture(group) => self.extend(&group.sub),
            HirKind::Concat(parts) => {
                for part in parts {
                    self.extend(part);
                }
            }
            HirKind::Class(class) => match cased_letter(class) {
                Some(letter) => self.push(letter),
                None => self.push_wildcard(regex),
            },
            HirKind::Repetition(_) | HirKind::Alternation(_) => self.push_wildcard(regex),
        }
    }

    /// Appends a wildcard that covers all that `regex` matches: `SEGMENT` if it stays within a
    /// segment, and `REST` if it can match a slash or leave the segment empty.
    fn push_wildcard(&mut self, regex: &Hir) {
        let may_vanish =
            self.0.last() == Some(&b'/') && regex.properties().minimum_len() == Some(0);

        if may_vanish || has_slash(regex) {
            self.push(REST);
        } else {
            self.push(SEGMENT);
        }
    }

    fn push_all(&mut self, text: &[u8]) {
        for byte in text {
            self.push(*byte);
        }
    }

    /// Appends a byte in lower case or a wildcard, unless the wildcard before it covers it already.
    fn push(&mut self, byte: u8) {
        match (self.0.last(), byte) {
            (Some(&REST), _) => {}
            (Some(&SEGMENT), REST) => {
                self.0.pop();
                self.0.push(REST);
            }
            (Some(&SEGMENT), _) if byte != b'/' => {}
            // A service may normalize `//`, escapes, parameters, spaces and non-ASCII bytes, so the
            // rest of the path is unknown.
            (Some(b'/'), b'/') | (_, b' ' | b'%' | b';' | 0x80..) => self.0.push(REST),
            _ => self.0.push(byte.to_ascii_lowercase()),
        }
    }

    /// Adds the last slash, since a rule covers a path with and without it.
    fn finish(mut self) -> Self {
        if !matches!(self.0.last(), Some(&(REST | b'/'))) {
            self.0.push(b'/');
        }
        self
    }
}

/// Parses a regex whose classes match only ASCII, as in the automata.
pub fn parse(pattern: &str) -> Option<Hir> {
    ParserBuilder::new()
        .unicode(false)
        .utf8(false)
        .build()
        .parse(pattern)
        .ok()
}

/// Returns the letter of a class such as `[Aa]`, which is how `(?i)a` is parsed.
fn cased_letter(class: &Class) -> Option<u8> {
    let Class::Bytes(class) = class else {
        return None;
    };
    let [upper, lower] = class.ranges() else {
        return None;
    };

    let bounds = [upper.start(), upper.end(), lower.start(), lower.end()];
    bounds
        .iter()
        .all(|byte| byte.eq_ignore_ascii_case(&lower.end()))
        .then_some(lower.end())
}

fn has_byte(class: &Class, byte: u8) -> bool {
    match class {
        Class::Bytes(class) => class
            .iter()
            .any(|range| (range.start()..=range.end()).contains(&byte)),
        Class::Unicode(class) => class
            .iter()
            .any(|range| (range.start()..=range.end()).contains(&char::from(byte))),
    }
}

/// Whether any part of the regex can match a slash.
fn has_slash(regex: &Hir) -> bool {
    match regex.kind() {
        HirKind::Literal(text) => text.0.contains(&b'/'),
        HirKind::Class(class) => has_byte(class, b'/'),
        HirKind::Empty
        | HirKind::Look(_)
        | HirKind::Repetition(_)
        | HirKind::Capture(_)
        | HirKind::Concat(_)
        | HirKind::Alternation(_) => regex.kind().subs().iter().any(has_slash),
    }
}

/// Builds an example path that the regex matches, from the first of each alternative and the fewest
/// repetitions. Returns `None` if that gives no valid path, although another choice might.
pub fn sample(regex: &Hir) -> Option<String> {
    let mut path = Vec::new();
    let mut end = None;
    append_sample(regex, &mut path, &mut end)?;

    let is_path = path.starts_with(b"/")
        && path
            .iter()
            .all(|byte| byte.is_ascii_graphic() && !b"?#".contains(byte));
    let goes_past_end = end.is_some_and(|end| end != path.len());
    if !is_path || goes_past_end {
        return None;
    }

    String::from_utf8(path).ok()
}

/// Appends an example of what `regex` matches to `path`, or returns `None` if it finds none. `end`
/// receives the length of the path at the first `$`.
fn append_sample(regex: &Hir, path: &mut Vec<u8>, end: &mut Option<usize>) -> Option<()> {
    match regex.kind() {
        HirKind::Empty => {}
        HirKind::Look(Look::Start) if path.is_empty() => {}
        HirKind::Look(Look::End) => {
            end.get_or_insert(path.len());
        }
        HirKind::Look(_) => return None,
        HirKind::Literal(text) => path.extend_from_slice(&text.0),
        HirKind::Class(class) if path.is_empty() => {
            if !has_byte(class, b'/') {
                return None;
            }
            path.push(b'/');
        }
        HirKind::Class(class) => path.push(path_bytes().find(|byte| has_byte(class, *byte))?),
        HirKind::Capture(group) => append_sample(&group.sub, path, end)?,
        HirKind::Concat(parts) => {
            for part in parts {
                append_sample(part, path, end)?;
            }
        }
        HirKind::Alternation(parts) => append_sample(parts.first()?, path, end)?,
        HirKind::Repetition(repeated) => {
            for _ in 0..repeated.min {
                let length_before = path.len();
                append_sample(&repeated.sub, path, end)?;

                if path.len() == length_before {
                    break;
                }
                if path.len() > MAX_SAMPLE_BYTES {
                    return None;
                }
            }
        }
    }

    Some(())
}
