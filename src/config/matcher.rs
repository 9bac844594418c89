//! The `match` setting.

use regex_lite::Regex;

use super::reader::json::{Json, got};
use super::reader::problem::Problems;
use super::reader::value::{Value, ValueKind};
use super::spellings;

/// Which requests a rule covers: every part must match.
#[derive(Debug, Clone)]
pub struct Matcher {
    /// Upper-case methods; never a safe one.
    pub methods: Vec<String>,
    /// The methods that it takes besides, from a request that has the key's header, and that no rule
    /// takes by its `methods`. Empty if `methods` is written.
    pub keyed_methods: Vec<String>,
    /// Host patterns; empty means every host.
    pub hosts: Vec<HostPattern>,
    pub path: PathMatcher,
    /// The regex as it is written, if `path` is a widened form of it. On the paths that only `path`
    /// matches, the rule yields to a later one that isn't off. The rule that wins decides the store
    /// key, so without this a retry could miss its record.
    #[doc(hidden)]
    pub narrow_path: Option<PathMatcher>,
}

impl Matcher {
    /// The paths on which the rule comes before all later ones.
    #[doc(hidden)]
    #[must_use]
    pub fn path_with_precedence(&self) -> &PathMatcher {
        self.narrow_path.as_ref().unwrap_or(&self.path)
    }

    pub(super) fn regexes(&self) -> impl Iterator<Item = &Regex> {
        let paths = self.narrow_path.iter().chain([&self.path]);
        paths.filter_map(|path| match path {
            PathMatcher::Regex(regex) => Some(regex),
            PathMatcher::Any | PathMatcher::Exact(_) | PathMatcher::Prefix(_) => None,
        })
    }
}

/// A host of the `hosts` list, lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostPattern {
    /// `*`
    Any,
    /// `api.example.com`: compared without the port unless the pattern has one.
    Exact(String),
    /// `*.example.com`, stored as `.example.com`: matches any subdomain.
    Suffix(String),
}

/// Matches a path without its query.
#[derive(Debug, Clone)]
pub enum PathMatcher {
    Any,
    /// The whole path.
    Exact(String),
    /// The path begins with this prefix.
    Prefix(String),
    /// Matches as a whole, as Envoy's `safe_regex` does.
    Regex(Regex),
}

impl PathMatcher {
    /// Recompiles a regular expression to match as it is written: case-sensitively, and with a
    /// final slash only if the pattern has one. Rules that are off use this, so that another
    /// spelling of a path can't switch protection off.
    pub(crate) fn into_strict(self) -> Self {
        let Some(pattern) = self.inner_pattern() else {
            return self;
        };

        let pattern = pattern.strip_suffix(OPTIONAL_SLASH).unwrap_or(pattern);
        match compile(&format!("^(?:{pattern})$")) {
            Ok(regex) => Self::Regex(regex),
            Err(_) => self,
        }
    }

    /// Extends a regular expression to the spellings that it misses, if there may be any.
    pub(crate) fn widened(&self) -> Option<Self> {
        let pattern = self.inner_pattern()?;
        let wide = spellings::widen(pattern);
        if wide == pattern {
            return None;
        }

        // The pattern has passed the limits, and each of its parts has grown by a bounded amount.
        let regex = regex_lite::RegexBuilder::new(&format!("{PATTERN_START}{wide}{PATTERN_END}"))
            .size_limit(usize::MAX)
            .nest_limit(u32::MAX)
            .build();
        regex.ok().map(Self::Regex)
    }

    /// The text between [`PATTERN_START`] and [`PATTERN_END`].
    fn inner_pattern(&self) -> Option<&str> {
        let Self::Regex(regex) = self else {
            return None;
        };
        regex
            .as_str()
            .strip_prefix(PATTERN_START)?
            .strip_suffix(PATTERN_END)
    }

    /// The literal text with which every covered path begins, in some case; empty if none is known.
    #[doc(hidden)]
    #[must_use]
    pub fn beginning(&self) -> &str {
        match self {
            Self::Any => "",
            Self::Exact(path) | Self::Prefix(path) => path.strip_suffix('/').unwrap_or(path),
            Self::Regex(regex) => {
                let text = regex.as_str();
                let pattern = text
                    .strip_prefix(PATTERN_START)
                    .or(text.strip_prefix("^(?:"));
                literal_prefix(pattern.unwrap_or_default())
            }
        }
    }
}

impl Value for HostPattern {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let host = json.text().unwrap_or_default().to_ascii_lowercase();
        if host == "*" {
            return Some(Self::Any);
        }

        match host.strip_prefix("*.") {
            Some(parent) if is_authority(parent) && !parent.starts_with('[') => {
                Some(Self::Suffix(format!(".{parent}")))
            }
            None if is_authority(&host) => Some(Self::Exact(host)),
            Some(_) | None => {
                problems.refuse(path, got(json, &Self::expected(&())));
                None
            }
        }
    }

    fn expected((): &()) -> String {
        "\"*\", \"*.example.com\", or a host such as \"api.example.com\" without scheme and path"
            .to_owned()
    }

    fn kind((): &()) -> ValueKind {
        let pattern = r"^(\*|(\*\.)?[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*(:[0-9]{1,5})?|\[[0-9A-Fa-f:.]+\](:[0-9]{1,5})?)$";
        ValueKind::Text {
            pattern: pattern.to_owned(),
            allowed: Self::expected(&()),
            refused: Vec::new(),
        }
    }
}

/// Whether the text is a host name or an address, with or without a port.
fn is_authority(text: &str) -> bool {
    if let Some(rest) = text.strip_prefix('[') {
        let Some((address, port)) = rest.split_once(']') else {
            return false;
        };
        let is_address = !address.is_empty()
            && address
                .bytes()
                .all(|byte| byte.is_ascii_hexdigit() || matches!(byte, b':' | b'.'));
        return is_address && (port.is_empty() || port.strip_prefix(':').is_some_and(is_port));
    }

    match text.split_once(':') {
        Some((name, port)) => name.split('.').all(is_label) && is_port(port),
        None => text.split('.').all(is_label),
    }
}

fn is_label(label: &str) -> bool {
    !label.is_empty()
        && label
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u16>().is_ok_and(|port| port > 0)
}

/// Longest pattern, in bytes.
const MAX_PATTERN_BYTES: usize = 4096;
/// Size limit of a compiled pattern, in bytes.
const MAX_COMPILED_BYTES: usize = 1024 * 1024;

/// Wraps a pattern to match whole paths, ignoring case and a trailing slash.
const PATTERN_START: &str = "^(?i:";
const PATTERN_END: &str = ")/?$";
/// Makes a pattern's trailing slash optional. It is not a plain `?`, so that `into_strict` can tell
/// it from the user's own.
const OPTIONAL_SLASH: &str = "{0,1}?";

fn compile(pattern: &str) -> Result<Regex, regex_lite::Error> {
    regex_lite::RegexBuilder::new(pattern)
        .size_limit(MAX_COMPILED_BYTES)
        .build()
}

/// The literal text with which every match of a pattern begins.
fn literal_prefix(pattern: &str) -> &str {
    if pattern.as_bytes().contains(&b'|') {
        return "";
    }

    let is_literal = |byte: &u8| byte.is_ascii_alphanumeric() || b"/_-".contains(byte);
    let mut length = pattern.bytes().take_while(is_literal).count();

    if may_skip_previous(pattern.get(length..).unwrap_or_default()) {
        length = length.saturating_sub(1);
    }

    pattern.get(..length).unwrap_or_default()
}

/// Whether `rest` may begin with a quantifier that allows zero repeats. Such a quantifier also
/// reaches back across `+` and across flags, as in `a+*` and `a(?-i)?`.
fn may_skip_previous(mut rest: &str) -> bool {
    loop {
        rest = rest.trim_start_matches('+');
        let Some(group) = rest.strip_prefix("(?") else {
            return rest.starts_with(['?', '*', '{']);
        };

        let is_flag = |byte: &u8| byte.is_ascii_alphabetic() || *byte == b'-';
        let length = group.bytes().take_while(is_flag).count();
        let Some((flags, after)) = group.split_at_checked(length) else {
            return true;
        };
        let Some(after) = after.strip_prefix(')') else {
            return false;
        };

        // In verbose mode, spaces and comments may hide a quantifier.
        if flags.contains('x') {
            return true;
        }
        rest = after;
    }
}

/// A pattern for whole paths.
impl Value for Regex {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let Some(pattern) = json
            .text()
            .filter(|text| (1..=MAX_PATTERN_BYTES).contains(&text.len()))
        else {
            problems.refuse(path, got(json, &Self::expected(&())));
            return None;
        };

        let optional = if pattern.ends_with('/') {
            OPTIONAL_SLASH
        } else {
            ""
        };
        let anchored = format!("{PATTERN_START}{pattern}{optional}{PATTERN_END}");

        // Compile the pattern alone first: `a)|(?:b` would be well-formed between the anchors, and
        // escape them.
        let regex = match compile(pattern).and_then(|_| compile(&anchored)) {
            Ok(regex) => regex,
            Err(error) => {
                let error = error.to_string().replace(char::is_control, " ");
                problems.refuse(
                    path,
                    format!("{}: {error}", got(json, &Self::expected(&()))),
                );
                return None;
            }
        };

        // With `|`, another alternative may begin with a slash.
        if pattern.starts_with(|c: char| c.is_alphanumeric() || c == '-') && !pattern.contains('|')
        {
            problems.warn(path, "matches no path, since every path begins with \"/\"");
        }
        Some(regex)
    }

    fn expected((): &()) -> String {
        "a regular expression for the whole path, such as \"/v[0-9]+/payments\"".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        let pattern = format!(r"^[\s\S]{{1,{MAX_PATTERN_BYTES}}}$");
        ValueKind::Text {
            pattern,
            allowed: Self::expected(&()),
            refused: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::reader::value::tests::read;
    use super::*;

    fn host(text: &str) -> Option<HostPattern> {
        read(Json::Text(text.to_owned()), &()).ok()
    }

    fn regex(text: &str) -> Option<Regex> {
        read(Json::Text(text.to_owned()), &()).ok()
    }

    #[test]
    fn every_path_that_a_regex_matches_has_its_literal_prefix() {
        for (pattern, beginning, covered) in [
            ("/pay", "/pay", "/PAY/"),
            ("/v[0-9]+/pay", "/v", "/v1/pay"),
            ("/pays?/x", "/pay", "/pay/x"),
            ("/pay*", "/pa", "/pa"),
            ("/a{0,2}b", "/", "/b"),
            ("/a+", "/a", "/aa"),
            ("/a+*", "/", "/"),
            ("/a+(?-i)?", "/", "/"),
            ("/a(?x) *", "/", "/"),
            ("/a(?-i)b", "/a", "/Ab"),
            ("/a(?:b)?", "/a", "/a"),
            ("/a|/b", "", "/b"),
            ("(?x) /a", "", "/a"),
            (".*/a", "", "/b/a"),
        ] {
            let regex = regex(pattern).unwrap();
            assert!(regex.is_match(covered), "{pattern}");
            assert_eq!(
                PathMatcher::Regex(regex).beginning(),
                beginning,
                "{pattern}"
            );
        }

        assert_eq!(PathMatcher::Prefix("/a/".to_owned()).beginning(), "/a");
    }

    #[test]
    #[rustfmt::skip]
    fn hosts_are_lower_cased_and_only_a_leading_label_is_wild() {
        for (text, pattern) in [
            ("*", HostPattern::Any),
            ("API.example.com", HostPattern::Exact("api.example.com".to_owned())),
            ("localhost:8080", HostPattern::Exact("localhost:8080".to_owned())),
            ("[::1]:8443", HostPattern::Exact("[::1]:8443".to_owned())),
            ("*.Example.com", HostPattern::Suffix(".example.com".to_owned())),
        ] {
            assert_eq!(host(text), Some(pattern), "{text}");
        }

        for text in [
            "",
            "*.",
            "*.*",
            "api.*",
            "*example.com",
            "a.*.com",
            "https://a.com",
            "a.com/",
            "a b",
            "a..com",
            ".a.com",
            "a.com.",
            "a:",
            "a:0",
            "a:65536",
            "a:+1",
            "[::1",
            "[]",
            "[::1]x",
            "*.[::1]",
            "::1",
            "é.com",
        ] {
            assert!(host(text).is_none(), "{text}");
        }
    }

    #[test]
    fn a_pattern_matches_the_whole_path_or_is_refused() {
        let pattern = regex("/a|/b[0-9]+").unwrap();
        let matching: Vec<_> = ["/a", "/b1", "/b12", "/ab", "/b", "x/a", "/a\n"]
            .into_iter()
            .filter(|path| pattern.is_match(path))
            .collect();
        assert_eq!(matching, ["/a", "/b1", "/b12"]);

        for text in ["", "(", "/a)|(?:/b", "[", "\\", "(?x)/a)|(?:/b", "/(?=a)"] {
            assert!(regex(text).is_none(), "{text}");
        }
    }

    #[test]
    fn an_inline_flag_does_not_loosen_the_anchors() {
        let pattern = regex("(?m)/a").unwrap();
        assert!(pattern.is_match("/a"));
        assert!(!pattern.is_match("/a\n/b") && !pattern.is_match("/b\n/a"));
    }

    #[test]
    fn a_pattern_that_would_take_much_memory_is_refused() {
        for text in ["(?:a{1000}){1000}", &"(".repeat(2000), &"a".repeat(5000)] {
            assert!(regex(text).is_none());
        }
    }
}
