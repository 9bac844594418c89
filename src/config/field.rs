//! Reads the members of an object, and detects repeated and unknown names. It doesn't interpret values.

use super::json::{Json, got, quoted};
use super::problem::Problems;
use super::value::Value;

/// Settings of earlier versions: the object that had them, the name, and what to do instead.
const REMOVED: [(&str, &str, &str); 3] = [
    (
        "",
        "role",
        "the link to Redis has no filter of this module any more; take its listeners and clusters from \
         envoy/redis.yaml",
    ),
    ("store.redis", "max_in_flight_batches", "operations are no longer sent in batches; leave it out"),
    ("store.redis", "near_cache", "every replay is read from Redis; leave it out"),
];

/// The parse state of a setting.
#[derive(Debug, Clone, Default)]
pub(super) enum Field<T> {
    /// Not given, and without a default.
    #[default]
    Absent,
    /// The value is invalid, so checks that need it are skipped.
    Invalid,
    /// Valid by itself. A built-in default has no path.
    Known { value: T, path: Option<String> },
}

impl<T: Value> Field<T> {
    /// Uses `fallback` if the setting is absent. Objects inherit their missing members.
    #[inline(never)]
    pub(super) fn or(self, fallback: &Self) -> Self {
        match self {
            Self::Absent => fallback.clone(),
            Self::Invalid => Self::Invalid,
            Self::Known { value, path } => match fallback {
                Self::Absent | Self::Invalid => Self::Known { value, path },
                Self::Known { value: fallback, .. } => Self::Known { value: value.or(fallback), path },
            },
        }
    }

    /// Parses and uses `default` if the setting is absent.
    #[inline(never)]
    pub(super) fn or_built_in(self, default: Option<&str>, allowed: &T::Allowed) -> Self {
        let read = |text| {
            let json = Json::parse(str::as_bytes(text)).ok()?;
            T::read(&json, allowed, "", &mut Problems::default())
        };
        match self {
            Self::Absent => default
                .and_then(read)
                .map_or(Self::Absent, |value| Self::Known { value: value.or_built_in(), path: None }),
            Self::Invalid => Self::Invalid,
            Self::Known { value, path } => Self::Known { value: value.or_built_in(), path },
        }
    }
}

impl<T> Field<T> {
    pub(super) fn value(self) -> Option<T> {
        match self {
            Self::Known { value, .. } => Some(value),
            Self::Absent | Self::Invalid => None,
        }
    }

    pub(super) fn is_absent(&self) -> bool {
        matches!(self, Self::Absent)
    }

    /// Returns the value and its path.
    pub(super) fn known(&self) -> Option<(&T, Option<&str>)> {
        match self {
            Self::Known { value, path } => Some((value, path.as_deref())),
            Self::Absent | Self::Invalid => None,
        }
    }

    /// Returns the value and its path, unless it is a built-in default.
    pub(super) fn given(&self) -> Option<(&T, &str)> {
        self.known().and_then(|(value, path)| Some((value, path?)))
    }
}

/// An object being parsed. [`Object::finish`] rejects members that were never read.
pub(super) struct Object<'a> {
    path: String,
    members: &'a [(String, Json)],
    allowed: Vec<&'static str>,
    /// Names rejected with a specific message.
    refused: Vec<&'static str>,
    /// Allowed names that are present.
    given: Vec<&'static str>,
}

impl<'a> Object<'a> {
    /// Begins to read `json`, which must be an object; `expected` says what it is for.
    #[inline(never)]
    pub(super) fn begin(json: &'a Json, path: &str, expected: &str, problems: &mut Problems) -> Option<Self> {
        if let Json::Object(members) = json {
            let (allowed, refused, given) = (Vec::new(), Vec::new(), Vec::new());
            return Some(Self { path: path.to_owned(), members, allowed, refused, given });
        }
        problems.refuse(path, got(json, expected));
        None
    }

    /// Reads a setting. Compiled once per value type.
    #[inline(never)]
    pub(super) fn read<T: Value>(
        &mut self,
        name: &'static str,
        allowed: &T::Allowed,
        problems: &mut Problems,
    ) -> Field<T> {
        match self.member(name, problems) {
            Field::Absent => Field::Absent,
            Field::Invalid => Field::Invalid,
            Field::Known { value: json, path } => {
                match T::read(json, allowed, path.as_deref().unwrap_or_default(), problems) {
                    Some(value) => Field::Known { value, path },
                    None => Field::Invalid,
                }
            }
        }
    }

    /// Looks up a member in snake or camel case. Neither generic nor inlined, to keep the Wasm module small.
    #[inline(never)]
    fn member(&mut self, name: &'static str, problems: &mut Problems) -> Field<&'a Json> {
        self.allowed.push(name);
        let mut found = self.spelled(name);
        let Some((spelling, json)) = found.next() else { return Field::Absent };
        self.given.push(name);
        let path = member_path(&self.path, spelling);
        if let Some((other, _)) = found.next() {
            let message = if other == spelling {
                "given twice, expected once".to_owned()
            } else {
                format!("given twice, as {} and {}, expected once", quoted(spelling), quoted(other))
            };
            problems.refuse(&path, message);
            return Field::Invalid;
        }
        Field::Known { value: json, path: Some(path) }
    }

    /// Refuses a known name for `reason`.
    pub(super) fn refuse(&mut self, name: &'static str, reason: &str, problems: &mut Problems) {
        self.refused.push(name);
        for (spelling, _) in self.spelled(name) {
            problems.refuse(&member_path(&self.path, spelling), reason);
        }
    }

    /// Rejects unknown members and returns the known names that are present.
    #[inline(never)]
    pub(super) fn finish(self, problems: &mut Problems) -> Vec<&'static str> {
        for spelling in self.others() {
            let removed = REMOVED.iter().find(|(object, name, _)| {
                *object == self.path && (*name == spelling || camel_case(name) == spelling)
            });
            let message = match (removed, nearest(spelling, &self.allowed)) {
                (Some((_, _, instead)), _) => format!("removed in 0.2.0: {instead}"),
                (None, Some(name)) => format!("unknown field, did you mean \"{name}\"?"),
                (None, None) => format!("unknown field, expected one of: {}", self.allowed.join(", ")),
            };
            problems.refuse(&member_path(&self.path, spelling), message);
        }
        self.given
    }

    /// Returns the unknown members.
    fn others(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let known: Vec<_> =
            self.allowed.iter().chain(&self.refused).map(|name| (*name, camel_case(name))).collect();
        self.members.iter().map(|(spelling, _)| spelling.as_str()).filter(move |spelling| {
            !known.iter().any(|(snake, camel)| snake == spelling || camel == spelling)
        })
    }

    fn spelled(&self, name: &'static str) -> impl Iterator<Item = (&'a str, &'a Json)> + use<'a> {
        let camel = camel_case(name);
        self.members
            .iter()
            .filter(move |(spelling, _)| spelling == name || *spelling == camel)
            .map(|(spelling, json)| (spelling.as_str(), json))
    }
}

pub(super) fn member_path(parent: &str, name: &str) -> String {
    let plain = !name.is_empty()
        && name.len() <= 64
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'));
    match (plain, parent.is_empty()) {
        (true, true) => name.to_owned(),
        (true, false) => format!("{parent}.{name}"),
        (false, _) => format!("{parent}[{}]", quoted(name)),
    }
}

fn camel_case(name: &str) -> String {
    let mut camel = String::with_capacity(name.len());
    let mut upper = false;
    for c in name.chars() {
        if c == '_' {
            upper = true;
        } else if upper {
            camel.push(c.to_ascii_uppercase());
            upper = false;
        } else {
            camel.push(c);
        }
    }
    camel
}

/// The allowed name that `given` most likely stands for.
fn nearest(given: &str, allowed: &[&'static str]) -> Option<&'static str> {
    if given.len() > 64 {
        return None;
    }
    let given = bare(given);
    allowed
        .iter()
        .map(|name| (edit_distance(&given, &bare(name)), *name))
        .filter(|(distance, name)| *distance <= (name.len() / 3).min(3))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, name)| name)
}

/// Normalizes a name, so that its spellings compare equal.
fn bare(name: &str) -> String {
    name.chars().filter(|c| !matches!(c, '_' | '-' | '.' | ' ')).map(|c| c.to_ascii_lowercase()).collect()
}

/// Returns the Levenshtein distance.
fn edit_distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.chars().count()).collect();
    for (index, x) in a.chars().enumerate() {
        let mut left = index + 1;
        let mut next = vec![left];
        for (y, above) in b.chars().zip(row.windows(2)) {
            let [diagonal, up] = above else { continue };
            left = (diagonal + usize::from(x != y)).min(up + 1).min(left + 1);
            next.push(left);
        }
        row = next;
    }
    row.last().copied().unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_has_its_camel_case_spelling() {
        assert_eq!(camel_case("max_request_body_bytes"), "maxRequestBodyBytes");
        assert_eq!(camel_case("rules"), "rules");
    }

    #[test]
    fn edits_are_counted() {
        for (a, b, distance) in
            [("", "", 0), ("", "abc", 3), ("abc", "", 3), ("kitten", "sitting", 3), ("é", "e", 1)]
        {
            assert_eq!(edit_distance(a, b), distance, "{a} {b}");
        }
    }

    #[test]
    fn only_a_near_name_is_suggested() {
        let allowed = ["lock_ttl", "record_ttl", "mode"];
        for (given, suggestion) in [
            ("lock_tll", Some("lock_ttl")),
            ("lockTTL", Some("lock_ttl")),
            ("lock-ttl", Some("lock_ttl")),
            ("recordttl", Some("record_ttl")),
            ("modes", Some("mode")),
            ("colour", None),
            ("", None),
        ] {
            assert_eq!(nearest(given, &allowed), suggestion, "{given}");
        }
    }

    #[test]
    fn a_strange_name_does_not_break_the_path() {
        assert_eq!(member_path("a", "b"), "a.b");
        assert_eq!(member_path("", "b"), "b");
        assert_eq!(member_path("a", "b.c\n"), r#"a["b.c\n"]"#);
        assert_eq!(member_path("", ""), r#"[""]"#);
        assert!(member_path("a", &"x".repeat(5000)).len() < 100);
    }
}
