//! JSON pointers (RFC 6901), with `*` as a wildcard for any member or item.

use super::json_text::push_text;

/// How many pointers a selection may have, and how many values may be sought.
pub const MAX_POINTERS: usize = 32;
const FORM_FIELD_PREFIX: &str = "the field ";
const MISSING_SLASH: &str = "it must begin with \"/\"";

/// The body values to fingerprint.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Selection {
    All,
    /// Only the values at these non-overlapping pointers.
    Only(Vec<Pointer>),
    /// All values except these.
    AllBut(Vec<Pointer>),
}

/// The place of a value, such as `/items/*/price`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pointer {
    text: String,
    segments: Vec<Segment>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    /// The name, canonically escaped.
    name: Vec<u8>,
    /// The name as an array index, if valid.
    index: Option<usize>,
}

impl Pointer {
    /// Reads a pointer that names a member or an item.
    ///
    /// # Errors
    /// Returns the reason if the text is not a valid pointer.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let mut names: Vec<String> = Vec::new();
        let mut chars = text.chars();

        while let Some(c) = chars.next() {
            let c = match c {
                '/' => {
                    names.push(String::new());
                    continue;
                }
                '~' => match chars.next() {
                    Some('0') => '~',
                    Some('1') => '/',
                    Some(_) | None => {
                        return Err("write \"~\" as \"~0\", and \"/\" within a name as \"~1\"");
                    }
                },
                c => c,
            };
            names.last_mut().ok_or(MISSING_SLASH)?.push(c);
        }

        if names.is_empty() {
            return Err(MISSING_SLASH);
        }
        Ok(Self {
            text: text.to_owned(),
            segments: names.iter().map(|name| Segment::new(name)).collect(),
        })
    }

    /// Points to the first value of the form field `name`. A form counts as an object with a list
    /// of values for each name.
    #[must_use]
    pub fn for_field(name: &str) -> Self {
        Self {
            text: format!("{FORM_FIELD_PREFIX}{name}"),
            segments: vec![Segment::new(name), Segment::new("0")],
        }
    }

    /// The name that [`Self::for_field`] was given.
    #[must_use]
    pub fn form_field(&self) -> Option<&str> {
        self.text.strip_prefix(FORM_FIELD_PREFIX)
    }

    /// Returns the text for messages.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the number of segments.
    pub(crate) const fn depth(&self) -> usize {
        self.segments.len()
    }

    /// Whether the pointers can select the same value or nested values.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        let mut pairs = self.segments.iter().zip(&other.segments);
        pairs.all(|(a, b)| a.name == b.name || a.is_wildcard() || b.is_wildcard())
    }

    /// Whether the pointer has a `*`.
    #[must_use]
    pub fn names_several(&self) -> bool {
        self.segments.iter().any(Segment::is_wildcard)
    }

    /// Returns the last segment that is neither an index nor `*`.
    #[must_use]
    pub fn last_name(&self) -> &[u8] {
        let name = self
            .segments
            .iter()
            .rev()
            .find(|segment| segment.index.is_none() && !segment.is_wildcard());
        name.map_or(&[], |segment| &segment.name)
    }

    /// Whether the segment at `depth` is `*` or `name`, which must be escaped as by `push_text`.
    pub(crate) fn has_name(&self, depth: usize, name: &[u8]) -> bool {
        self.segments
            .get(depth)
            .is_some_and(|segment| segment.name == name || segment.is_wildcard())
    }

    /// Whether the segment at `depth` is `*` or the array index `index`.
    pub(crate) fn has_item(&self, depth: usize, index: usize) -> bool {
        self.segments
            .get(depth)
            .is_some_and(|segment| segment.index == Some(index) || segment.is_wildcard())
    }
}

impl Segment {
    fn new(text: &str) -> Self {
        let mut name = Vec::new();
        push_text(text, &mut name);

        // Only the canonical spelling is an index: not `01` or `+1`.
        let index = text
            .parse()
            .ok()
            .filter(|index: &usize| index.to_string() == text);
        Self { name, index }
    }

    fn is_wildcard(&self) -> bool {
        self.name == b"*"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pointer(text: &str) -> Pointer {
        Pointer::parse(text).unwrap()
    }

    #[test]
    fn segments_are_decoded() {
        let names = |text| {
            pointer(text)
                .segments
                .into_iter()
                .map(|segment| segment.name)
                .collect::<Vec<_>>()
        };
        assert_eq!(names("/a~1b/m~0n/~01/"), [&b"a/b"[..], b"m~n", b"~1", b""]);
        assert_eq!(names("/\""), [b"\\\""]);
        for text in ["", "a", "/~", "/~2", "/a~/b", "#/a"] {
            assert!(Pointer::parse(text).is_err(), "{text}");
        }
        assert_eq!(
            Pointer::for_field("a/~b").segments,
            pointer("/a~1~0b/0").segments
        );
    }

    #[test]
    fn a_pointer_overlaps_what_it_leads_to_and_through() {
        for (one, other, overlaps) in [
            ("/a", "/a", true),
            ("/a", "/a/b", true),
            ("/a/*/c", "/a/b", true),
            ("/*", "/a/b/c", true),
            ("/a/b", "/a/c", false),
            ("/a", "/ab", false),
            ("/*/b", "/a/c", false),
        ] {
            assert_eq!(
                pointer(one).overlaps(&pointer(other)),
                overlaps,
                "{one} {other}"
            );
            assert_eq!(
                pointer(other).overlaps(&pointer(one)),
                overlaps,
                "{other} {one}"
            );
        }
    }

    #[test]
    fn an_index_is_an_item_and_a_name() {
        let first = pointer("/0");
        assert!(first.has_item(0, 0) && first.has_name(0, b"0") && !first.has_item(0, 1));
        assert!(!pointer("/00").has_item(0, 0) && !pointer("/+0").has_item(0, 0));
        assert!(pointer("/*").has_item(0, 7) && !pointer("/*").has_item(1, 7));
        assert_eq!(pointer("/items/*/amount/0").last_name(), b"amount");
    }
}
