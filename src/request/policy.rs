//! Matches requests to rules.
//!
//! Services read paths in different ways: many ignore case, decode escapes or drop parameters. So a rule covers every spelling of its paths.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::config::{
    HostPattern, MissingKey, Mode, PathMatcher, Rule, SAFE_METHODS, Unprotectable, unescape,
};
use crate::http::authority::{Authority, split_port};
use crate::http::headers::{HeaderBlock, RequestHead, trim_ows};
use crate::sorted::is_same_name;

/// Whether a request is covered.
#[derive(Debug, Clone)]
pub enum Coverage<'c> {
    Covered(&'c Rc<Rule>),
    /// The request passes unchanged.
    Bypass(Bypass),
    /// The route names a rule that doesn't exist. The request is refused: passing it would drop the protection
    /// that the operator configured.
    Misconfigured,
}

/// Why a request passes untouched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bypass {
    /// A safe method (RFC 9110 section 9.2.1).
    SafeMethod,
    /// A tunnel or upgrade, which has no single response to store.
    Upgrade,
    /// No rule matches.
    NotCovered,
    /// Rules match its host and path, but not its method.
    Method,
    /// The rule that matches is off.
    RuleOff,
    /// Route metadata disables the filter.
    RouteOff,
    /// gRPC carries its outcome in trailers.
    Grpc,
    /// The rule lets requests without a key pass.
    NoKey,
}

impl Bypass {
    /// A name for metrics and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Bypass::SafeMethod => "safe_method",
            Bypass::Upgrade => "upgrade",
            Bypass::NotCovered => "not_covered",
            Bypass::Method => "method",
            Bypass::RuleOff => "rule_off",
            Bypass::RouteOff => "route_off",
            Bypass::Grpc => "grpc",
            Bypass::NoKey => "no_key",
        }
    }

    /// The access log's line for a request that passes; `rule` is `-` where none covers it.
    #[must_use]
    pub fn log_line(self, rule: &str) -> String {
        format!("bypassed.{} rule={rule} attempt=0 key=-", self.as_str())
    }
}

/// An override from route metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouteOverride {
    /// The rules' matchers decide.
    None,
    /// No rule applies.
    Off,
    /// The named rule applies, regardless of its matcher.
    Rule(Vec<u8>),
}

/// Finds the rule for a request. Safe methods and CONNECT pass even where the route names a rule. Another spelling of a
/// covered method is covered, since services may take it for the same: see [`misspelt_method`].
#[must_use]
pub fn decide_coverage<'c>(
    rules: &'c [Rc<Rule>],
    method: &[u8],
    authority: &Authority<'_>,
    path_and_query: &[u8],
    route_override: &RouteOverride,
) -> Coverage<'c> {
    if is_safe(method) {
        return Coverage::Bypass(Bypass::SafeMethod);
    }
    if method == b"CONNECT" {
        return Coverage::Bypass(Bypass::Upgrade);
    }
    let rule = match route_override {
        RouteOverride::Off => return Coverage::Bypass(Bypass::RouteOff),
        RouteOverride::Rule(name) => {
            match rules.iter().find(|rule| rule.name.as_bytes() == name.as_slice()) {
                Some(rule) => rule,
                None => return Coverage::Misconfigured,
            }
        }
        RouteOverride::None => {
            let mut found = None;
            // A service may read the path in any of these ways, and none may avoid a stricter rule. Of equally strict rules, the first
            // one applies.
            for path in readings(path_and_query) {
                for (at, rule) in
                    rules.iter().enumerate().filter(|(_, rule)| covers(rule, method, authority, &path))
                {
                    let rank = (leniency(rule), at);
                    if found.is_none_or(|(best, _)| rank < best) {
                        found = Some((rank, rule));
                    }
                    // An ambiguous host may be that of any rule.
                    if !authority.is_ambiguous {
                        break;
                    }
                }
            }
            match found {
                Some((_, rule)) => rule,
                None => return Coverage::Bypass(Bypass::NotCovered),
            }
        }
    };
    match rule.mode {
        Mode::Enforce | Mode::Shadow => Coverage::Covered(rule),
        Mode::Off => Coverage::Bypass(Bypass::RuleOff),
    }
}

/// Finds rules by the [beginnings](PathMatcher::beginning) of their paths, so that a request doesn't read every rule.
#[derive(Debug, Default)]
pub struct RuleIndex {
    /// The distinct lengths of the beginnings, in ascending order.
    lengths: Vec<usize>,
    /// Maps the hash of a beginning to the position of its first rule. A collision only adds candidates.
    first: BTreeMap<u64, u64>,
}

impl RuleIndex {
    #[must_use]
    pub fn of(rules: &[Rc<Rule>]) -> Self {
        let mut index = Self::default();
        for (position, rule) in rules.iter().enumerate().rev() {
            let beginning = rule.matcher.path.beginning().as_bytes();
            if let Err(at) = index.lengths.binary_search(&beginning.len()) {
                index.lengths.insert(at, beginning.len());
            }
            index.first.insert(extend_hash(0, beginning), position as u64);
        }
        index
    }

    /// Skips the leading `rules` that can't affect [`decide_coverage`]. Returns `None` if its result is certainly
    /// [`Bypass::NotCovered`]. `rules` must be those of [`Self::of`], and `method` must not be safe.
    #[must_use]
    #[inline]
    pub fn candidates<'c>(
        &self,
        rules: &'c [Rc<Rule>],
        method: &[u8],
        path_and_query: &[u8],
        route_override: &RouteOverride,
    ) -> Option<&'c [Rc<Rule>]> {
        let is_by_path = matches!(route_override, RouteOverride::None) && method != b"CONNECT";
        let Some(path) = plain_path(path_and_query).filter(|_| is_by_path) else { return Some(rules) };
        let (mut hash, mut hashed) = (0, 0);
        let found = self.lengths.iter().map_while(|length| {
            (hash, hashed) = (extend_hash(hash, path.get(hashed..*length)?), *length);
            Some(self.first.get(&hash))
        });
        rules.get(*found.flatten().min()? as usize..)
    }
}

/// Applies the steps of FNV-1a, ignoring case.
fn extend_hash(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| (hash ^ u64::from(byte | 0x20)).wrapping_mul(0x100_0000_01b3))
}

/// Whether `..` in the path leads from one enforced rule to another. Either rule is then the wrong one for some services.
#[must_use]
pub fn is_between_rules(rules: &[Rc<Rule>], head: &RequestHead<'_>) -> bool {
    let path = head.path_and_query();
    let is_separator = |byte: &u8| matches!(byte, b'/' | b'\\' | b';');
    if plain_path(path).is_some()
        || !unescape(path_of(path), false).split(is_separator).any(|segment| segment == b"..")
    {
        return false;
    }
    let (method, authority) = (head.method(), head.authority());
    let mut enforced = readings(path)
        .filter_map(|path| rules.iter().find(|rule| covers(rule, method, &authority, &path)))
        .filter(|rule| rule.mode == Mode::Enforce);
    enforced.next().is_some_and(|first| enforced.any(|other| !Rc::ptr_eq(first, other)))
}

/// Returns the interpretations a service might give a path.
fn readings(path_and_query: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let (path, first) =
        plain_path(path_and_query).map_or_else(|| (path_of(path_and_query), 0), |path| (path, AS_SENT));
    (first..AS_SENT + 1)
        .map(move |way| if way == AS_SENT { Cow::Borrowed(path) } else { Cow::Owned(read_path(path, way)) })
}

/// Orders rules by how many requests they let pass without a claim.
fn leniency(rule: &Rule) -> (Mode, bool, bool, bool) {
    let [grpc, upgrade] = [rule.grpc, rule.upgrade].map(|policy| policy == Unprotectable::Pass);
    (rule.mode, rule.missing_key == MissingKey::Pass, grpc, upgrade)
}

/// Whether a method is safe by definition (RFC 9110 section 9.2.1); methods compare with case (section 9.1).
#[must_use]
#[inline]
pub fn is_safe(method: &[u8]) -> bool {
    SAFE_METHODS.iter().any(|safe| safe.as_bytes() == method)
}

/// Why no rule matches a request: [`Bypass::Method`] or [`Bypass::NotCovered`].
#[must_use]
pub fn why_not_covered(rules: &[Rc<Rule>], authority: &Authority<'_>, path_and_query: &[u8]) -> Bypass {
    let path = path_of(path_and_query);
    let is_place = |rule: &Rc<Rule>| covers_place(rule, authority, path);
    if rules.iter().any(is_place) { Bypass::Method } else { Bypass::NotCovered }
}

/// Returns the covered method that differs from `method` only in case. Methods are case-sensitive (RFC 9110 section
/// 9.1), but not every service compares them so.
#[must_use]
pub fn misspelt_method<'r>(rule: &'r Rule, method: &[u8]) -> Option<&'r str> {
    let meant = rule.matcher.methods.iter().find(|one| is_same_name(one.as_bytes(), method))?;
    (meant.as_bytes() != method).then_some(meant)
}

/// Detects upgrades and gRPC, which have no single response to store.
#[must_use]
pub fn protocol_bypass(headers: &HeaderBlock) -> Option<Bypass> {
    if is_upgrade(headers) {
        return Some(Bypass::Upgrade);
    }
    is_grpc(headers).then_some(Bypass::Grpc)
}

/// Whether a request asks for a tunnel or another protocol: CONNECT, extended CONNECT (RFC 8441 section 4), or
/// Upgrade (RFC 9110 section 7.8), which counts only if Connection names it.
fn is_upgrade(headers: &HeaderBlock) -> bool {
    let names_upgrade = |line: &[u8]| {
        line.split(|byte| *byte == b',').any(|token| trim_ows(token).1.eq_ignore_ascii_case(b"upgrade"))
    };
    headers.first(":method") == Some(b"CONNECT")
        || headers.first(":protocol").is_some()
        || (headers.first("upgrade").is_some() && headers.lines("connection").any(names_upgrade))
}

/// Whether a request is gRPC or gRPC-Web: `application/grpc`, `application/grpc+…` or `application/grpc-web…`.
fn is_grpc(headers: &HeaderBlock) -> bool {
    const GRPC: &[u8] = b"application/grpc";
    let (_, line) = trim_ows(headers.first("content-type").unwrap_or_default());
    let Some((begin, rest)) = line.split_at_checked(GRPC.len()) else { return false };
    is_same_name(begin, GRPC)
        && (matches!(trim_ows(rest).1, [] | [b';', ..])
            || rest.starts_with(b"+")
            || rest.get(..4).is_some_and(|web| is_same_name(web, b"-web")))
}

fn path_of(path_and_query: &[u8]) -> &[u8] {
    path_and_query.split(|byte| *byte == b'?').next().unwrap_or_default()
}

/// Returns the path without the query, if it has only one reading.
#[inline(never)]
fn plain_path(path_and_query: &[u8]) -> Option<&[u8]> {
    let mut before = 0;
    for (at, byte) in path_and_query.iter().enumerate() {
        match (before, *byte) {
            (_, b'?') => return path_and_query.get(..at),
            (_, b'%' | b';' | b'\\' | 0x80..) | (b'/', b'/' | b'.') => return None,
            (_, byte) => before = byte,
        }
    }
    Some(path_and_query)
}

/// Leaves the path as sent. Lower values are bit flags: 1 keeps escaped slashes, 2 keeps dot segments, and 4 lets `..` remove an
/// empty segment (RFC 3986 section 5.2.4).
const AS_SENT: u8 = 6;

/// Normalizes escapes, and removes parameters (`;a=b`) and empty segments.
fn read_path(path: &[u8], way: u8) -> Vec<u8> {
    let [keeps_slashes, keeps_dots, counts_empty] = [1, 2, 4].map(|bit| way & bit != 0);
    let text = unescape(path, keeps_slashes);
    let mut plain = Vec::with_capacity(text.len() + 1);
    for segment in text.split(|byte| matches!(byte, b'/' | b'\\')) {
        match segment.split(|byte| *byte == b';').next().unwrap_or_default() {
            b"" if !counts_empty => {}
            b"." if !keeps_dots => {}
            b".." if !keeps_dots => {
                plain.truncate(plain.iter().rposition(|byte| *byte == b'/').unwrap_or(0));
            }
            segment => {
                plain.push(b'/');
                plain.extend_from_slice(segment);
            }
        }
    }
    if text.ends_with(b"/") {
        plain.push(b'/');
    }
    plain.dedup_by(|one, other| [*one, *other] == *b"//");
    plain
}

fn covers(rule: &Rule, method: &[u8], authority: &Authority<'_>, path: &[u8]) -> bool {
    covers_place(rule, authority, path)
        && rule.matcher.methods.iter().any(|one| is_same_name(one.as_bytes(), method))
}

fn covers_place(rule: &Rule, authority: &Authority<'_>, path: &[u8]) -> bool {
    let hosts = &rule.matcher.hosts;
    // Check the path first: it rules out most rules quickly.
    path_matches(&rule.matcher.path, path, rule.mode != Mode::Off)
        && (hosts.is_empty() || hosts.iter().any(|pattern| host_matches(pattern, authority)))
}

fn host_matches(pattern: &HostPattern, authority: &Authority<'_>) -> bool {
    let (HostPattern::Exact(text) | HostPattern::Suffix(text)) = pattern else { return true };
    // Match, so that the request is refused later.
    if authority.is_ambiguous {
        return true;
    }
    let (expected, port) = split_port(text.as_bytes());
    let host = authority.host;
    let matches = match host.len().checked_sub(expected.len()).and_then(|begin| host.split_at_checked(begin))
    {
        Some((label, end)) => {
            label.is_empty() != matches!(pattern, HostPattern::Suffix(_))
                && end.eq_ignore_ascii_case(expected)
        }
        None => false,
    };
    // A pattern without a port covers every port.
    matches && port.is_none_or(|port| port == authority.port)
}

/// `is_wide` ignores case and a trailing slash. Rules that are off are exemptions, so they match only as written.
#[inline]
fn path_matches(matcher: &PathMatcher, path: &[u8], is_wide: bool) -> bool {
    let beginning = matcher.beginning().as_bytes();
    let Some((begin, rest)) = path.split_at_checked(beginning.len()) else { return false };
    // The paths of one API begin alike, so the comparison starts at the end.
    let is_same = |(one, other): (&u8, &u8)| one == other || is_wide && one.eq_ignore_ascii_case(other);
    begin.iter().zip(beginning).rev().all(is_same)
        && match matcher {
            PathMatcher::Any => true,
            PathMatcher::Exact(exact) => {
                let end: &[u8] = if exact.ends_with('/') { b"/" } else { b"" };
                rest == end || is_wide && matches!(rest, b"" | b"/")
            }
            PathMatcher::Prefix(prefix) => {
                !prefix.ends_with('/') || rest.starts_with(b"/") || is_wide && rest.is_empty()
            }
            // The expression is anchored when it is loaded. Bytes that aren't UTF-8 are replaced rather than left
            // uncovered: `/pay/.*` has to see `/pay/\xff`.
            PathMatcher::Regex(regex) => regex.is_match(&String::from_utf8_lossy(path)),
        }
}

/// Rules and requests for the tests of the modules that read them.
#[cfg(test)]
pub(crate) mod fixture {
    use crate::config::{Config, Rule, load};
    use crate::http::headers::{Attributes, HeaderBlock, RequestHead};

    /// A rule that covers POST everywhere, with the built-in defaults.
    pub(crate) fn rule() -> Rule {
        thread_local! {
            static CONFIG: Config = load(
                br#"{"store": {"shared_data": {}},
                     "rules": [{"name": "payments", "scope": "shared", "match": {"methods": ["POST"]}}]}"#,
            )
            .unwrap();
        }
        CONFIG.with(|config| Rule::clone(&config.rules[0]))
    }

    /// A POST to `http://a.example/` by default.
    pub(crate) struct Request {
        headers: HeaderBlock,
        attributes: FixedAttributes,
    }

    #[derive(Default)]
    struct FixedAttributes(Vec<(Vec<String>, Vec<u8>)>);

    impl Attributes for FixedAttributes {
        fn attribute(&self, path: &[&str]) -> Option<Vec<u8>> {
            self.0.iter().find(|(known, _)| known == path).map(|(_, value)| value.clone())
        }
    }

    impl Request {
        pub(crate) fn new() -> Request {
            let pseudo = [(":method", "POST"), (":authority", "a.example"), (":path", "/")];
            Request { headers: HeaderBlock::from_pairs(pseudo), attributes: FixedAttributes::default() }
        }

        pub(crate) fn head(&self) -> RequestHead<'_> {
            RequestHead { headers: &self.headers, attributes: &self.attributes }
        }

        pub(crate) fn method(self, method: impl AsRef<[u8]>) -> Request {
            self.replace(":method", method)
        }

        pub(crate) fn authority(self, authority: impl AsRef<[u8]>) -> Request {
            self.replace(":authority", authority)
        }

        pub(crate) fn target(self, target: impl AsRef<[u8]>) -> Request {
            self.replace(":path", target)
        }

        /// One line more.
        pub(crate) fn line(self, name: &str, value: impl AsRef<[u8]>) -> Request {
            let line = (name.as_bytes(), value.as_ref());
            Request { headers: HeaderBlock::from_pairs(self.headers.iter().chain([line])), ..self }
        }

        pub(crate) fn attribute(mut self, path: &[&str], value: &[u8]) -> Request {
            let path = path.iter().map(|name| (*name).to_owned()).collect();
            self.attributes.0.push((path, value.to_vec()));
            self
        }

        fn replace(self, name: &str, value: impl AsRef<[u8]>) -> Request {
            let lines = self
                .headers
                .iter()
                .map(|(found, old)| (found, if found == name.as_bytes() { value.as_ref() } else { old }));
            Request { headers: HeaderBlock::from_pairs(lines), ..self }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixture::Request;
    use proptest::prelude::*;

    fn named(name: &str, change: impl FnOnce(&mut Rule)) -> Rc<Rule> {
        let mut rule = fixture::rule();
        rule.name = name.to_owned();
        change(&mut rule);
        Rc::new(rule)
    }

    fn on_path(name: &str, path: PathMatcher) -> Rc<Rule> {
        named(name, |rule| rule.matcher.path = path)
    }

    fn regex(pattern: &str) -> PathMatcher {
        PathMatcher::Regex(regex_lite::Regex::new(&format!("^(?i:{pattern})/?$")).unwrap())
    }

    /// The covering rule's name, or why no rule covers the request.
    fn decide(rules: &[Rc<Rule>], method: &str, target: &[u8], route: &RouteOverride) -> String {
        let authority = Authority::parse(b"a.example", b"http");
        match decide_coverage(rules, method.as_bytes(), &authority, target, route) {
            Coverage::Covered(rule) => rule.name.clone(),
            Coverage::Bypass(bypass) => bypass.as_str().to_owned(),
            Coverage::Misconfigured => "misconfigured".to_owned(),
        }
    }

    fn covers_host(patterns: &[HostPattern], authority: &[u8]) -> bool {
        let rule = named("r", |rule| rule.matcher.hosts = patterns.to_vec());
        let authority = Authority::parse(authority, b"http");
        matches!(
            decide_coverage(&[rule], b"POST", &authority, b"/", &RouteOverride::None),
            Coverage::Covered(_)
        )
    }

    fn exact(host: &str) -> HostPattern {
        HostPattern::Exact(host.to_owned())
    }

    fn suffix(host: &str) -> HostPattern {
        HostPattern::Suffix(host.to_owned())
    }

    /// J04, J05, F10
    #[test]
    fn safe_methods_pass_even_where_the_route_names_a_rule() {
        let rules = [named("r", |rule| rule.matcher.methods = vec!["POST".to_owned(), "PUT".to_owned()])];
        for route in
            [RouteOverride::None, RouteOverride::Rule(b"r".to_vec()), RouteOverride::Rule(b"?".to_vec())]
        {
            for method in ["GET", "HEAD", "OPTIONS", "TRACE"] {
                assert_eq!(decide(&rules, method, b"/", &route), "safe_method");
            }
            assert_eq!(decide(&rules, "CONNECT", b"", &route), "upgrade");
        }
        for (method, expected) in [("POST", "r"), ("PUT", "r"), ("DELETE", "not_covered"), ("post", "r")] {
            assert_eq!(decide(&rules, method, b"/", &RouteOverride::None), expected);
        }
        let misspelt =
            ["post", "Put", "POST", "DELETE", ""].map(|one| misspelt_method(&rules[0], one.as_bytes()));
        assert_eq!(misspelt, [Some("POST"), Some("PUT"), None, None, None]);
    }

    #[test]
    fn the_first_rule_that_matches_wins_even_when_it_is_off() {
        let rules = [
            named("off", |rule| {
                rule.matcher.path = PathMatcher::Prefix("/health".to_owned());
                rule.mode = Mode::Off;
            }),
            on_path("exact", PathMatcher::Exact("/api/pay".to_owned())),
            on_path("prefix", PathMatcher::Prefix("/api/".to_owned())),
            on_path("regex", regex("/v[0-9]+/pay|/v[0-9]+/pay/.*")),
        ];
        for (target, expected) in [
            (&b"/healthz"[..], "rule_off"),
            (b"/api/pay", "exact"),
            (b"/api/pay?x", "exact"),
            (b"/api/pay/", "exact"),
            (b"/api/pay/1", "prefix"),
            (b"/ap?/api/", "not_covered"),
            (b"/API/pay", "exact"),
            (b"/V1/PAY/", "regex"),
            (b"/v1/pay", "regex"),
            (b"/v1/pay?a=/b", "regex"),
            (b"/v1/payx", "not_covered"),
            (b"/v1/pay/\xff", "regex"),
            (b"/x/v1/pay", "not_covered"),
            (b"", "not_covered"),
        ] {
            assert_eq!(
                decide(&rules, "POST", target, &RouteOverride::None),
                expected,
                "{}",
                target.escape_ascii()
            );
        }
    }

    #[test]
    fn no_spelling_of_a_path_leads_past_a_rule_in_force() {
        let rules = [
            named("off", |rule| {
                rule.matcher.path = PathMatcher::Prefix("/open/".to_owned());
                rule.mode = Mode::Off;
            }),
            on_path("exact", PathMatcher::Exact("/pay/charges".to_owned())),
            on_path("prefix", PathMatcher::Prefix("/refunds/".to_owned())),
            on_path("regex", regex("/v[0-9]+/[^/]+/pay")),
            on_path("rest", PathMatcher::Prefix("/v1/".to_owned())),
            on_path("escaped", PathMatcher::Prefix("/caf%C3%A9/".to_owned())),
        ];
        for (target, expected) in [
            ("/pay//charges", "exact"),
            ("//pay/./charges/.", "exact"),
            ("/%70ay%2Fcharges", "exact"),
            ("/pay;a=b/charges;c", "exact"),
            ("/x/..;/pay/charges", "exact"),
            ("/open/%2e%2E/pay/charges", "exact"),
            ("/pay\\charges", "exact"),
            ("/pay/charges%", "not_covered"),
            ("/pay/charges%2", "not_covered"),
            ("/refunds", "prefix"),
            ("/refundsx", "not_covered"),
            ("/x/../refunds", "prefix"),
            ("/refunds/../open/x", "prefix"),
            // An escaped slash may be a part of a name.
            ("/v1/a%2fb/pay", "regex"),
            ("/v1/a%2f..%2fb/pay", "regex"),
            ("/caf%c3%a9/./x", "escaped"),
            ("/open/a%2Fb", "rule_off"),
            ("/../..", "not_covered"),
            // A part that another service would resolve hides nothing.
            ("/%72efunds/x/../../open/x", "prefix"),
            ("/%72efunds/x%2F..%2F..%2Fopen/x", "prefix"),
            ("/%761/a%2Fb/pay", "regex"),
            ("/%761/../pay", "regex"),
            ("/%2570ay/charges", "exact"),
            ("/x/%252e%252e/pay/charges", "exact"),
            ("/caf\u{e9}/x", "escaped"),
        ] {
            assert_eq!(decide(&rules, "POST", target.as_bytes(), &RouteOverride::None), expected, "{target}");
        }
    }

    #[test]
    fn an_exception_is_no_wider_than_it_is_written() {
        let off = |path: PathMatcher| {
            named("off", |rule| {
                rule.matcher.path = path.into_written();
                rule.mode = Mode::Off;
            })
        };
        let rules = [
            off(PathMatcher::Exact("/charges/search".to_owned())),
            off(PathMatcher::Exact("/status/".to_owned())),
            off(PathMatcher::Prefix("/refunds/".to_owned())),
            off(PathMatcher::Exact("/.well-known/x".to_owned())),
            off(regex("/v[0-9]+/search")),
            on_path("all", PathMatcher::Prefix("/".to_owned())),
        ];
        for (target, expected) in [
            ("/charges/search", "rule_off"),
            ("/charges/Search", "all"),
            ("/charges/%53earch", "all"),
            ("/charges/search/", "all"),
            ("/status/", "rule_off"),
            ("/status", "all"),
            ("/v1/search", "rule_off"),
            ("/v1/SEARCH", "all"),
            ("/v1/search/", "all"),
            ("/refunds/1", "rule_off"),
            ("/refunds/a%2Fb", "rule_off"),
            ("/refunds", "all"),
            ("/.well-known/x", "rule_off"),
        ] {
            assert_eq!(decide(&rules, "POST", target.as_bytes(), &RouteOverride::None), expected, "{target}");
        }
    }

    #[test]
    fn an_ambiguous_host_leads_past_no_rule_in_force() {
        let on_host = |name, host, mode| {
            named(name, |rule| {
                rule.matcher.hosts = vec![exact(host)];
                rule.mode = mode;
            })
        };
        let rules = [
            on_host("off", "b.example", Mode::Off),
            on_host("shadow", "c.example", Mode::Shadow),
            on_host("enforced", "a.example", Mode::Enforce),
        ];
        for host in ["x@a.example", "a.example,b.example", "a.example:x", "a.example:80:80", "a%2Eexample"] {
            let authority = Authority::parse(host.as_bytes(), b"http");
            let found = decide_coverage(&rules, b"POST", &authority, b"/", &RouteOverride::None);
            assert!(
                matches!(&found, Coverage::Covered(rule) if rule.name == "enforced"),
                "{host}: {found:?}"
            );
        }
    }

    #[test]
    fn a_route_picks_a_rule_by_name_or_none() {
        let rules = [
            on_path("first", PathMatcher::Any),
            on_path("second", PathMatcher::Exact("/elsewhere".to_owned())),
            named("off", |rule| rule.mode = Mode::Off),
            named("shadow", |rule| rule.mode = Mode::Shadow),
        ];
        for (route, expected) in [
            (RouteOverride::None, "first"),
            (RouteOverride::Off, "route_off"),
            (RouteOverride::Rule(b"second".to_vec()), "second"),
            (RouteOverride::Rule(b"off".to_vec()), "rule_off"),
            (RouteOverride::Rule(b"shadow".to_vec()), "shadow"),
            (RouteOverride::Rule(b"Second".to_vec()), "misconfigured"),
            (RouteOverride::Rule(b"\xff".to_vec()), "misconfigured"),
            (RouteOverride::Rule(Vec::new()), "misconfigured"),
        ] {
            assert_eq!(decide(&rules, "POST", b"/", &route), expected, "{route:?}");
        }
        assert_eq!(decide(&rules, "DELETE", b"/", &RouteOverride::Rule(b"second".to_vec())), "second");
    }

    #[test]
    fn hosts_match_without_case_and_without_the_port() {
        for (pattern, authority, expected) in [
            (exact("a.example"), &b"a.example"[..], true),
            (exact("a.example"), b"A.Example:8443", true),
            (exact("a.example"), b"a.example:", true),
            (exact("a.example"), b"a.example.", true),
            (exact("a.example"), b"a.example.:80", true),
            (exact("a.example"), b"user@a.example", true),
            (exact("a.example:80"), b"a.example", true),
            (exact("a.example:80"), b"a.example:080", true),
            (exact("a.example"), b"b.example", false),
            (exact("a.example"), b"a.example.evil", false),
            (exact("a.example"), b"a.example:80x", true),
            (exact("a.example"), b"", false),
            (exact("a.example:8443"), b"a.example:8443", true),
            (exact("a.example:8443"), b"a.example:80", false),
            (exact("a.example:8443"), b"a.example", false),
            (exact("[::1]"), b"[::1]:80", true),
            (exact("[::1]"), b"[::1]", true),
            (exact("[::1]:80"), b"[::1]:80", true),
            (exact("[::1]:80"), b"[::1]", true),
            (exact("[::1]:81"), b"[::1]", false),
            (exact("[::1]"), b"[::1:80", true),
            (exact("::1"), b"::1", true),
            (exact("192.0.2.1"), b"192.0.2.1:80", true),
            (suffix(".example"), b"a.example", true),
            (suffix(".example"), b"a.B.EXAMPLE:1", true),
            (suffix(".example"), b".example", false),
            (suffix(".example"), b"example", false),
            (suffix(".example"), b"aexample", false),
            (suffix(".example:80"), b"a.example:80", true),
            (suffix(".example:80"), b"a.example:81", false),
            (suffix(".example"), b"\xff\xff.example", true),
            (HostPattern::Any, b"", true),
        ] {
            assert_eq!(
                covers_host(std::slice::from_ref(&pattern), authority),
                expected,
                "{pattern:?} {}",
                authority.escape_ascii()
            );
        }
        assert!(covers_host(&[], b"any"));
        assert!(covers_host(&[exact("x"), exact("a")], b"a"));
    }

    /// G22
    #[test]
    fn upgrades_are_recognised_on_every_protocol() {
        let upgrade = |request: Request| protocol_bypass(request.head().headers) == Some(Bypass::Upgrade);
        assert!(upgrade(Request::new().line("upgrade", "websocket").line("connection", "Upgrade")));
        assert!(upgrade(
            Request::new()
                .line("upgrade", "websocket")
                .line("connection", "keep-alive")
                .line("connection", "x , UPGRADE")
        ));
        assert!(upgrade(Request::new().line(":protocol", "websocket")));
        assert!(upgrade(Request::new().method("CONNECT")));
        assert!(!upgrade(Request::new()));
        assert!(!upgrade(Request::new().line("upgrade", "websocket")));
        assert!(!upgrade(Request::new().line("connection", "upgrade")));
        assert!(!upgrade(Request::new().line("upgrade", "h2c").line("connection", "upgrades, close")));
    }

    /// F14
    #[test]
    fn grpc_is_recognised_by_its_media_type() {
        let bypass = |request: Request| protocol_bypass(request.head().headers);
        let grpc = |value: &[u8]| bypass(Request::new().line("content-type", value)) == Some(Bypass::Grpc);
        for value in
            ["application/grpc", "Application/gRPC+proto", "application/grpc ;x", "application/grpc-Web-text"]
        {
            assert!(grpc(value.as_bytes()), "{value}");
        }
        for value in [
            &b"application/json"[..],
            b"application/grpcx",
            b"application/grpc-x",
            b"",
            b"x application/grpc",
            b"\xff",
        ] {
            assert!(!grpc(value), "{}", value.escape_ascii());
        }
        assert_eq!(bypass(Request::new()), None);
    }

    #[test]
    fn the_index_skips_the_rules_of_other_paths() {
        let rules =
            ["/v1/pay", "/v10/pay", "/v2/pay"].map(|path| on_path(path, PathMatcher::Prefix(path.into())));
        let index = RuleIndex::of(&rules);
        for (path, left) in [("/v1/pay", Some(3)), ("/V2/pay/7", Some(1)), ("/v3/pay", None)] {
            let found = index.candidates(&rules, b"POST", path.as_bytes(), &RouteOverride::None);
            assert_eq!(found.map(<[_]>::len), left, "{path}");
        }
    }

    proptest! {
        #[test]
        fn the_index_changes_no_decision(
            paths in proptest::collection::vec(("(/[abA]){1,2}/?", 0..10, any::<bool>()), 1..6),
            targets in proptest::collection::vec("(/(a|b|A|B|%61|[.][.])?){1,3}([?]a)?", 8),
        ) {
            let rule = |(at, (path, kind, is_off)): (usize, (String, i32, bool))| named(&at.to_string(), |rule| {
                rule.mode = if is_off { Mode::Off } else { Mode::Enforce };
                rule.matcher.path = match kind {
                    0 => PathMatcher::Any,
                    1..4 => PathMatcher::Exact(path),
                    4..7 => PathMatcher::Prefix(path),
                    _ => regex(&format!("{path}b?")),
                };
            });
            let rules: Vec<_> = paths.into_iter().enumerate().map(rule).collect();
            let index = RuleIndex::of(&rules);
            for target in targets.iter().map(String::as_bytes) {
                for (method, route) in [
                    ("POST", RouteOverride::None),
                    ("CONNECT", RouteOverride::None),
                    ("POST", RouteOverride::Off),
                    ("POST", RouteOverride::Rule(b"0".to_vec())),
                ] {
                    let decide = |rules| decide(rules, method, target, &route);
                    let candidates = index.candidates(&rules, method.as_bytes(), target, &route);
                    prop_assert_eq!(candidates.map_or("not_covered".to_owned(), decide), decide(&rules));
                }
            }
        }

        #[test]
        fn any_request_is_decided(
            method in "[A-Z]{0,4}",
            authority in proptest::collection::vec(any::<u8>(), 0..24),
            target in proptest::collection::vec(any::<u8>(), 0..24),
        ) {
            let rules = [
                named("hosts", |rule| rule.matcher.hosts = vec![exact("a"), suffix(".b"), exact("[::1]:1")]),
                on_path("regex", regex("/.*")),
            ];
            let authority = Authority::parse(&authority, b"https");
            let _ = decide_coverage(&rules, method.as_bytes(), &authority, &target, &RouteOverride::None);
        }
    }
}
