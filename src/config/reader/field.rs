//! Reads the members of an object, and detects repeated and unknown names. It doesn't interpret
//! values.
//!
//! A `Field` is one setting. It is given if the user wrote a valid value, in a rule or in
//! `defaults`. Its effective value is the given one, or else the built-in default. A path, often
//! called `at`, says where a setting is written, as in `rules[0].lock_ttl`.

use super::json::{Json, got, quoted};
use super::problem::Problems;
use super::value::Value;

/// Names under `store.redis` that are no settings. The configurations that `run` has noted in a
/// store may have them, without any effect.
pub const REMOVED_REDIS_SETTINGS: [&str; 4] = [
    "max_in_flight_batches",
    "maxInFlightBatches",
    "near_cache",
    "nearCache",
];

/// The parse state of a setting.
#[derive(Debug, Clone)]
pub(crate) struct Field<T> {
    /// `None` if the setting is absent or invalid, so checks that need it are skipped.
    value: Option<T>,
    /// Where the setting is given. A built-in default has no path.
    path: Option<String>,
}

impl<T> Default for Field<T> {
    fn default() -> Self {
        Self {
            value: None,
            path: None,
        }
    }
}

impl<T: Value> Field<T> {
    /// Reads the member `name` of `object`.
    pub(crate) fn read(
        &mut self,
        object: &mut Object<'_>,
        name: &'static str,
        allowed: &T::Allowed,
        problems: &mut Problems,
    ) {
        if let Some(json) = object.read_member(name, &mut self.path, problems) {
            self.parse_value(json, allowed, problems);
        }
    }

    fn parse_value(&mut self, json: &Json, allowed: &T::Allowed, problems: &mut Problems) {
        self.value = T::read(
            json,
            allowed,
            self.path.as_deref().unwrap_or_default(),
            problems,
        );
    }

    /// Uses `fallback` if the setting is absent. Objects inherit their missing members.
    pub(crate) fn inherit(&mut self, fallback: &Self) {
        if self.is_absent() {
            *self = Self {
                value: fallback.value(),
                path: fallback.path.clone(),
            };
        } else if let (Some(value), Some(fallback)) = (&mut self.value, &fallback.value) {
            value.inherit(fallback);
        }
    }

    /// Parses and uses `default` if the setting is absent.
    pub(crate) fn use_built_in(&mut self, default: Option<&str>, allowed: &T::Allowed) {
        if self.is_absent()
            && let Some(default) = default
            && let Ok(json) = Json::parse(default.as_bytes())
        {
            self.parse_value(&json, allowed, &mut Problems::default());
        }

        if let Some(value) = &mut self.value {
            value.use_built_in();
        }
    }

    /// Raises a built-in default to `minimum`. A given value stays.
    pub(crate) fn raise_built_in(&mut self, minimum: Option<T>)
    where
        T: Ord,
    {
        if self.path.is_none() {
            self.value = self.value.take().max(minimum);
        }
    }

    pub(crate) fn value(&self) -> Option<T> {
        self.value.clone()
    }

    /// Moves the value out. The field then counts as invalid if it was written, and otherwise as
    /// absent.
    pub(crate) fn take(&mut self) -> Option<T> {
        self.value.take()
    }

    pub(crate) fn get(&self) -> Option<&T> {
        self.value.as_ref()
    }

    /// Whether the setting is not written, and no default has filled it. An invalid one has no
    /// value either, but is not absent.
    pub(crate) fn is_absent(&self) -> bool {
        self.value.is_none() && self.path.is_none()
    }

    /// Returns the value, and its path unless it is a built-in default.
    pub(crate) fn effective(&self) -> Option<(&T, Option<&str>)> {
        Some((self.get()?, self.path.as_deref()))
    }

    /// Returns the value and its path; `None` for a built-in default.
    pub(crate) fn given(&self) -> Option<(&T, &str)> {
        Some((self.get()?, self.path.as_deref()?))
    }

    /// Returns only the path of [`Self::given`].
    pub(crate) fn given_at(&self) -> Option<&str> {
        self.given().map(|(_, path)| path)
    }
}

/// An object being parsed. [`Object::refuse_unknown`] rejects members that were never read.
pub(crate) struct Object<'a> {
    path: String,
    members: &'a [(String, Json)],
    allowed: Vec<&'static str>,
    /// Names that are ignored, or rejected with a specific message.
    handled: Vec<&'static str>,
    /// Allowed names that are present.
    given: Vec<&'static str>,
}

impl<'a> Object<'a> {
    /// Begins to read `json`, which must be an object; `expected` says what it is for.
    pub(crate) fn begin(
        json: &'a Json,
        path: &str,
        expected: &str,
        problems: &mut Problems,
    ) -> Option<Self> {
        let Json::Object(members) = json else {
            problems.refuse(path, got(json, expected));
            return None;
        };

        Some(Self {
            path: path.to_owned(),
            members,
            allowed: Vec::new(),
            handled: Vec::new(),
            given: Vec::new(),
        })
    }

    /// Looks up a member in snake or camel case, and sets `path` if it is present. Records `name`
    /// as allowed, and refuses a member that is given twice.
    fn read_member(
        &mut self,
        name: &'static str,
        path: &mut Option<String>,
        problems: &mut Problems,
    ) -> Option<&'a Json> {
        self.allowed.push(name);

        let mut found = self.members_named(name);
        let (spelling, json) = found.next()?;
        self.given.push(name);
        let path = path.insert(member_path(&self.path, spelling));

        if let Some((second, _)) = found.next() {
            let message = if second == spelling {
                "given twice, expected once".to_owned()
            } else {
                format!(
                    "given twice, as {} and {}, expected once",
                    quoted(spelling),
                    quoted(second)
                )
            };
            problems.refuse(path, message);
            return None;
        }

        Some(json)
    }

    /// Refuses the member `name` for `reason`, if the object has it.
    pub(crate) fn refuse(&mut self, name: &'static str, reason: &str, problems: &mut Problems) {
        self.handled.push(name);
        for (spelling, _) in self.members_named(name) {
            problems.refuse(&member_path(&self.path, spelling), reason);
        }
    }

    /// Accepts a name that is not a setting.
    pub(crate) fn ignore(&mut self, name: &'static str) {
        self.handled.push(name);
    }

    /// Refuses the members that no setting has read. Returns the names of the settings that are
    /// present.
    pub(crate) fn refuse_unknown(self, problems: &mut Problems) -> Vec<&'static str> {
        for spelling in self.unknown_names() {
            let message = match nearest(spelling, &self.allowed) {
                _ if REMOVED_REDIS_SETTINGS.contains(&spelling) => {
                    "unknown field, remove it".into()
                }
                Some(name) => format!("unknown field, did you mean \"{name}\"?"),
                None => format!(
                    "unknown field, expected one of: {}",
                    self.allowed.join(", ")
                ),
            };
            problems.refuse(&member_path(&self.path, spelling), message);
        }

        self.given
    }

    /// Returns the names that no setting has read.
    fn unknown_names(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let known: Vec<_> = self
            .allowed
            .iter()
            .chain(&self.handled)
            .map(|name| (*name, camel_case(name)))
            .collect();

        self.members
            .iter()
            .map(|(spelling, _)| spelling.as_str())
            .filter(move |spelling| {
                !known
                    .iter()
                    .any(|(snake, camel)| snake == spelling || camel == spelling)
            })
    }

    fn members_named(
        &self,
        name: &'static str,
    ) -> impl Iterator<Item = (&'a str, &'a Json)> + use<'a> {
        let camel = camel_case(name);
        self.members
            .iter()
            .filter(move |(spelling, _)| spelling == name || *spelling == camel)
            .map(|(spelling, json)| (spelling.as_str(), json))
    }
}

/// Appends a member's name to a path. An unusual name is quoted in brackets.
pub(crate) fn member_path(parent: &str, name: &str) -> String {
    let is_plain = !name.is_empty()
        && name.len() <= 64
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'));

    if !is_plain {
        format!("{parent}[{}]", quoted(name))
    } else if parent.is_empty() {
        name.to_owned()
    } else {
        format!("{parent}.{name}")
    }
}

pub fn camel_case(name: &str) -> String {
    let mut camel = String::with_capacity(name.len());
    let mut upper = false;
    for c in name.chars() {
        if c == '_' {
            upper = true;
        } else if std::mem::take(&mut upper) {
            camel.push(c.to_ascii_uppercase());
        } else {
            camel.push(c);
        }
    }
    camel
}

/// Finds the allowed name that `given` is most likely a typo of. It may differ by one edit for
/// every three characters, and by three at most.
pub(crate) fn nearest(given: &str, allowed: &[&'static str]) -> Option<&'static str> {
    if given.len() > 64 {
        return None;
    }

    let given = normalized(given);
    allowed
        .iter()
        .map(|name| (strsim::levenshtein(&given, &normalized(name)), *name))
        .filter(|(distance, name)| *distance <= (name.len() / 3).min(3))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, name)| name)
}

/// Drops separators and case, so that `lock_ttl` and `lockTTL` compare equal.
fn normalized(name: &str) -> String {
    name.chars()
        .filter(|c| !matches!(c, '_' | '-' | '.' | ' '))
        .map(|c| c.to_ascii_lowercase())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
