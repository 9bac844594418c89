//! Lists the parts of a request on which its rule, scope, key and fingerprint depend.
//!
//! A part is a header, by its name in lower case, or one of the constants below.

use std::collections::{BTreeMap, BTreeSet};

use envoy_templates::scope_parts;
use idempotency::config::{AuthorityPart, Config, HostPattern, KeyPart, Rule, ScopePart};

use crate::codes::Code;
use crate::rules::change::key;

/// The host with its port.
pub const AUTHORITY: &str = ":authority";
/// The host without its port.
pub const HOST: &str = ":host";
/// The path with its query.
pub const PATH: &str = ":path";
pub const SCHEME: &str = ":scheme";
pub const BODY: &str = ":body";
/// The client's address.
pub const ADDRESS: &str = ":address";
/// The name that the client asks for in TLS.
pub const SERVER_NAME: &str = ":server-name";
/// The claims that `jwt_authn` has verified.
pub const CLAIMS: &str = ":claims";
/// Any other dynamic metadata, and filter state.
pub const STATE: &str = ":state";
/// The attributes of the route.
pub const ROUTE: &str = ":route";

/// What the filter derives from a request. The variants rise in the harm of a change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Input {
    Fingerprint,
    Key,
    Rule,
    Scope,
}

/// The input that depends on something.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dependency {
    pub input: Input,
    /// `false` if the files only fail to rule it out.
    pub is_shown: bool,
}

/// What matters at some point of a listener. Only the most harmful dependency of each part is kept.
#[derive(Clone, Default)]
pub struct Dependencies {
    parts: BTreeMap<String, Dependency>,
    /// The same, but only for the dependences that the files show.
    shown_parts: BTreeMap<String, Dependency>,
    /// The parts that nothing but rules reads, each with the names of those.
    readers: BTreeMap<String, BTreeSet<String>>,
    /// The dependence through a later filter that may read any part.
    any_part: Option<Dependency>,
    /// The same for one that may read any header, but no metadata.
    any_header: Option<Dependency>,
}

impl Input {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fingerprint => "fingerprint",
            Self::Key => "key",
            Self::Rule => "rule",
            Self::Scope => "scope",
        }
    }

    /// The code for a change of it.
    pub const fn code(self) -> Code {
        match self {
            Self::Fingerprint => Code::ChangedFingerprint,
            Self::Key => Code::ChangedKey,
            Self::Rule => Code::ChangedRoute,
            Self::Scope => Code::ChangedScope,
        }
    }
}

impl Dependency {
    pub const fn unshown(self) -> Self {
        Self {
            is_shown: false,
            ..self
        }
    }
}

impl Dependencies {
    /// What the enforced rules read.
    pub fn new(config: &Config) -> Self {
        let mut dependencies = Self::default();
        let mut readers: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();

        for rule in config.enforced_rules() {
            for (input, parts) in [
                (Input::Scope, parts_of_scope(rule)),
                (Input::Rule, parts_of_match(rule)),
                (Input::Key, parts_of_key(rule)),
                (Input::Fingerprint, parts_of_fingerprint(rule)),
            ] {
                let is_shown = true;
                for part in parts {
                    dependencies.add(&part, Dependency { input, is_shown });
                    let names = readers.entry(part_name(&part)).or_default();
                    names.insert(rule.name.clone());
                }
            }
        }

        Self {
            readers,
            ..dependencies
        }
    }

    /// What matters for the requests of the rules whose names pass the test.
    pub fn for_rules(&self, is_wanted: impl Fn(&str) -> bool) -> Self {
        let mut parts = self.parts.clone();
        parts.retain(|part, _| {
            let readers = self.readers.get(part);
            readers.is_none_or(|names| names.iter().any(|name| is_wanted(name)))
        });

        Self {
            parts,
            shown_parts: self.shown_parts.clone(),
            readers: BTreeMap::new(),
            ..*self
        }
    }

    pub fn add(&mut self, part: &str, dependency: Dependency) {
        self.readers.remove(&part_name(part));

        let known = self.parts.entry(part_name(part)).or_insert(dependency);
        *known = dependency.max(*known);

        if dependency.is_shown {
            let shown = self
                .shown_parts
                .entry(part_name(part))
                .or_insert(dependency);
            *shown = dependency.max(*shown);
        }
    }

    /// Notes a filter that matters in this way, and may read any part.
    pub fn add_any_part(&mut self, dependency: Dependency) {
        self.any_part = self.any_part.max(Some(dependency.unshown()));
    }

    /// Notes a filter that matters in this way, and may read any header.
    pub fn add_any_header(&mut self, dependency: Dependency) {
        self.any_header = self.any_header.max(Some(dependency.unshown()));
    }

    /// Notes a filter that replaces these parts, so that their earlier values don't matter.
    pub fn forget(&mut self, is_replaced: impl Fn(&str) -> bool) {
        self.parts.retain(|part, _| !is_replaced(part));
        self.shown_parts.retain(|part, _| !is_replaced(part));
    }

    /// Whether headers matter that are not among the [`Self::named_parts`].
    pub const fn has_any_header(&self) -> bool {
        self.any_part.is_some() || self.any_header.is_some()
    }

    pub fn named_parts(&self) -> impl Iterator<Item = &str> {
        self.parts.keys().map(String::as_str)
    }

    /// What depends on a writer of this header, in any case.
    pub fn on_header(&self, name: &str) -> Option<Dependency> {
        match part_name(name).as_str() {
            AUTHORITY => self.on_parts(&[AUTHORITY, HOST]),
            // The method chooses the rule.
            ":method" => self.on_unknown_writer(),
            part => self.on_parts(&[part]),
        }
    }

    /// What depends on a writer of the parts that pass the test.
    pub fn on_writer(&self, writes: impl Fn(&str) -> bool) -> Option<Dependency> {
        let written = self.parts.iter().filter(|(part, _)| writes(part));

        written
            .map(|(_, dependency)| *dependency)
            .chain(self.any_part)
            .chain(self.any_header)
            .max()
    }

    /// What depends on a writer of these parts.
    pub fn on_parts(&self, parts: &[&str]) -> Option<Dependency> {
        let written = parts.iter().filter_map(|part| self.parts.get(*part));
        let has_header = parts
            .iter()
            .any(|part| ![BODY, CLAIMS, SERVER_NAME, STATE].contains(part));
        let as_header = self.any_header.filter(|_| has_header);

        written.copied().chain(self.any_part).chain(as_header).max()
    }

    /// What may depend on a writer of unknown parts.
    pub fn on_unknown_writer(&self) -> Option<Dependency> {
        self.on_writer(|_| true).map(Dependency::unshown)
    }

    /// What the files show to depend on this part.
    pub fn shown_for(&self, part: &str) -> Option<Dependency> {
        self.shown_parts.get(part).copied()
    }

    /// What depends on this part, without the filters that may read any.
    pub fn on_named_part(&self, part: &str) -> Option<Dependency> {
        self.parts.get(part).copied()
    }
}

fn part_name(header: &str) -> String {
    match header.to_ascii_lowercase() {
        name if name == "host" => AUTHORITY.to_owned(),
        name => name,
    }
}

pub fn parts_of_scope(rule: &Rule) -> Vec<String> {
    let mut parts = Vec::new();

    for part in scope_parts(rule) {
        let name = match part {
            ScopePart::Header(name) => name.as_str(),
            ScopePart::Authorization => "authorization",
            ScopePart::Cookie(_) => "cookie",
            ScopePart::JwtClaim { .. } => CLAIMS,
            ScopePart::Property(path) => part_of_attribute(path),
            // No listener changes these.
            ScopePart::PeerCertificate(_) | ScopePart::Constant(_) => continue,
        };
        parts.push(name.to_owned());
    }

    parts
}

/// The path is left to the fingerprint, since a rule covers its other spellings too.
fn parts_of_match(rule: &Rule) -> Vec<String> {
    let has_port = |host: &HostPattern| match host {
        HostPattern::Any => false,
        HostPattern::Exact(name) | HostPattern::Suffix(name) => name.contains(':'),
    };

    let names_port = rule.matcher.hosts.iter().any(has_port);
    Vec::from_iter(names_port.then(|| AUTHORITY.to_owned()))
}

pub fn parts_of_key(rule: &Rule) -> Vec<String> {
    let mut parts = Vec::new();

    for source in key::sources(rule) {
        for part in &source.0 {
            let names: &[&str] = match part {
                KeyPart::Header(name) => &[name.as_str()],
                KeyPart::Query(_) => &[PATH],
                KeyPart::Body(_) | KeyPart::Protobuf(_) => &[BODY, "content-type"],
                KeyPart::Property(path) => &[part_of_attribute(path)],
            };
            parts.extend(names.iter().map(|name| (*name).to_owned()));
        }
    }

    parts
}

fn parts_of_fingerprint(rule: &Rule) -> Vec<String> {
    let mut parts = vec![PATH, BODY, "content-type"];

    match rule.fingerprint.authority {
        AuthorityPart::Ignored => {}
        AuthorityPart::Host => parts.push(HOST),
        // The scheme says which port is the default.
        AuthorityPart::Whole => parts.extend([AUTHORITY, SCHEME]),
    }
    parts.extend(rule.fingerprint.headers.iter().map(String::as_str));

    parts.into_iter().map(str::to_owned).collect()
}

/// The part that Envoy's attribute at this path shows.
fn part_of_attribute(path: &[String]) -> &str {
    let path: Vec<&str> = path.iter().map(String::as_str).collect();

    match path[..] {
        ["request", "headers", name, ..] => name,
        ["request", "host"] => AUTHORITY,
        ["request", "path" | "url_path" | "query"] => PATH,
        ["request", "scheme"] => SCHEME,
        ["request", "id"] => "x-request-id",
        ["request", "referer"] => "referer",
        ["request", "useragent"] => "user-agent",
        ["connection", "requested_server_name"] => SERVER_NAME,
        ["source" | "destination" | "connection", ..] => ADDRESS,
        ["xds" | "route_name" | "route_metadata" | "cluster_name", ..] => ROUTE,
        _ => STATE,
    }
}
