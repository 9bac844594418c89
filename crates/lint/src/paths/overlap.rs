//! Decides whether a route takes requests of a rule: no, maybe or yes.
//!
//! Case, escapes, parameters and empty segments count as spellings of a rule's path. Dot segments and escaped slashes don't: they lead
//! from every prefix to every other, and `path-normalization` reports them.

use std::cell::Cell;
use std::collections::HashMap;

use idempotency::config::{Config, HostPattern, Mode, Rule};
use idempotency_manifest::Span;

use super::automaton::TooComplex;
use super::path_set::{PathSet, Shared};
use super::trie::{Hosts, Trie};
use crate::codes::Code;
use crate::report::Report;

pub use super::path_set::RoutePath;

/// How often the paths that earlier routes leave are searched with automata, which are slow to build.
const MAX_SEARCHES: usize = 100;

/// The conditions of a route that a rule has too. A client can meet all others.
#[derive(Debug, Default, Clone)]
pub struct RouteMatch<'a> {
    pub path: RoutePath<'a>,
    pub ignores_case: bool,
    /// Empty for all.
    pub methods: Vec<&'a str>,
    /// As the domains of a virtual host. Empty for all.
    pub hosts: Vec<&'a str>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Overlap {
    No,
    /// Says why that is not certain.
    Maybe(String),
    Yes,
}

impl Overlap {
    /// Reports a mistake that matters only for covered requests: as an error if they meet it, and as a warning if they may.
    pub fn report(
        &self,
        report: &mut Report,
        code: Code,
        at: (&str, Span),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        match self {
            Self::No => {}
            Self::Maybe(why) => report.warn(code, at, format!("{}; {why}", message.into()), advice),
            Self::Yes => report.error(code, at, message, advice),
        }
    }
}

/// The requests that a route matches.
pub struct Requests<'a> {
    pub paths: PathSet<'a>,
    /// `None` for all.
    pub methods: Option<Vec<&'a str>>,
    /// A condition that isn't read, so that the route may take fewer requests.
    pub unread: Option<&'a str>,
    /// Its conditions on the host: the host, if one asks for exactly that.
    pub authorities: Vec<Option<String>>,
}

impl Requests<'_> {
    /// The condition that leaves open whether the route takes requests of this rule.
    fn doubt(&self, rule: &Rule) -> Option<&str> {
        let hosts = &rule.matcher.hosts;
        let is_rules = |host: &Option<String>| {
            host.as_ref().is_some_and(|host| {
                hosts.iter().any(
                    |it| matches!(it, HostPattern::Exact(own) if own.eq_ignore_ascii_case(host)),
                )
            })
        };
        let is_met = hosts.is_empty() || self.authorities.iter().all(is_rules);
        self.unread.or((!is_met).then_some("condition on the host"))
    }

    pub fn has_method(&self, method: &str) -> bool {
        self.methods
            .as_ref()
            .is_none_or(|methods| methods.iter().any(|it| it.eq_ignore_ascii_case(method)))
    }
}

/// What takes requests away from a route before it is tried.
pub trait Precedence {
    fn takes_request(&self, _method: &str, _path: &str) -> bool {
        false
    }

    fn takes_hosts(&self, _hosts: &Hosts) -> bool {
        false
    }
}

impl Precedence for () {}

/// The rules of a configuration, of which some are looked for.
pub struct RuleSet<'c> {
    rules: Vec<Indexed<'c>>,
    wanted: Trie,
    others: Trie,
    /// Whether each rule is wanted.
    by_name: HashMap<&'c str, (&'c Rule, bool)>,
    searches: Cell<usize>,
}

struct Indexed<'c> {
    rule: &'c Rule,
    hosts: Hosts,
    paths: PathSet<'c>,
}

impl<'c> RuleSet<'c> {
    /// Looks for the rules that are not off.
    pub fn new(config: &'c Config) -> Self {
        Self::filtered(config, |_| true)
    }

    /// Looks for those of them that pass the test.
    pub fn filtered(config: &'c Config, is_wanted: impl Fn(&Rule) -> bool) -> Self {
        let mut set = Self {
            rules: Vec::new(),
            wanted: Trie::default(),
            others: Trie::default(),
            by_name: HashMap::new(),
            searches: Cell::new(0),
        };
        for (position, rule) in config.rules.iter().map(|rule| &**rule).enumerate() {
            let (is_off, path) = (rule.mode == Mode::Off, &rule.matcher.path);
            let paths = if is_off {
                PathSet::from_exemption(path)
            } else {
                PathSet::from_rule(path)
            };
            let (hosts, is_wanted) = (
                Hosts::from_rule(&rule.matcher.hosts),
                !is_off && is_wanted(rule),
            );
            let trie = if is_wanted {
                &mut set.wanted
            } else {
                &mut set.others
            };
            trie.insert(&hosts, &paths.outlines, position);
            set.by_name.insert(&rule.name, (rule, is_wanted));
            set.rules.push(Indexed { rule, hosts, paths });
        }
        set
    }

    /// The rule of this name, and whether it is looked for.
    pub fn named(&self, name: &str) -> Option<(&'c Rule, bool)> {
        self.by_name.get(name).copied()
    }

    /// Whether a route with this match takes requests of any rule.
    pub fn overlap(&self, route: &RouteMatch) -> Overlap {
        self.overlap_with(route, |_| true).0
    }

    /// The same for the rules that pass the test, and one of them.
    pub fn overlap_with(
        &self,
        route: &RouteMatch,
        test: impl Fn(&Rule) -> bool,
    ) -> (Overlap, Option<&'c Rule>) {
        let requests = Requests {
            paths: PathSet::from_route(route.path, route.ignores_case),
            methods: Some(route.methods.clone()).filter(|methods| !methods.is_empty()),
            unread: if let RoutePath::Unknown(kind) = route.path {
                Some(kind)
            } else {
                None
            },
            authorities: Vec::new(),
        };
        self.find(
            &requests,
            &Hosts::new(route.hosts.iter().copied()),
            &(),
            test,
        )
    }

    /// The closest overlap with a rule that passes the test, and that rule.
    pub fn find(
        &self,
        route: &Requests,
        hosts: &Hosts,
        before: &impl Precedence,
        test: impl Fn(&Rule) -> bool,
    ) -> (Overlap, Option<&'c Rule>) {
        let mut closest = (Overlap::No, None);
        let search = self.wanted.find(hosts, &route.paths.outlines, |position| {
            let Some(own) = self.rules.get(position).filter(|own| test(own.rule)) else {
                return false;
            };
            let overlap = self.compare(route, hosts, before, (position, own));
            if overlap > Overlap::No && (closest.0 == Overlap::No || overlap == Overlap::Yes) {
                closest = (overlap, Some(own.rule));
            }
            closest.0 == Overlap::Yes || (closest.0 > Overlap::No && route.unread.is_some())
        });
        if search.is_err() && closest.0 == Overlap::No {
            closest.0 = Overlap::Maybe(
                "too many rules are alike to tell whether one covers this route".to_owned(),
            );
        }
        closest
    }

    fn compare(
        &self,
        route: &Requests,
        hosts: &Hosts,
        before: &impl Precedence,
        (position, own): (usize, &Indexed),
    ) -> Overlap {
        let methods = own
            .rule
            .matcher
            .methods
            .iter()
            .filter(|method| route.has_method(method));
        let methods: Vec<_> = methods
            .filter(|method| !self.is_preceded((position, own), route, hosts, method))
            .collect();
        if methods.is_empty() || !hosts.overlap(&own.hosts) {
            return Overlap::No;
        }
        let name = &own.rule.name;
        let is_left = |path: &str| {
            methods
                .iter()
                .any(|method| !before.takes_request(method, path))
        };
        // An earlier route may have this path, and not those below it.
        let has_longer = |path: &str| {
            let is_shared = |it: &str| {
                [&own.paths, &route.paths]
                    .iter()
                    .all(|paths| paths.contains(it) == Some(true))
            };
            ["~", "/~", "0", "z"]
                .map(|end| format!("{path}{end}"))
                .iter()
                .any(|it| is_shared(it) && is_left(it))
        };
        let has_other = || {
            self.searches.replace(self.searches.get() + 1) < MAX_SEARCHES
                && route
                    .paths
                    .shares_written_path(&own.rule.matcher.path, is_left)
        };
        Overlap::Maybe(
            match (
                route.paths.shared_with(&own.paths, &self.wanted),
                route.doubt(own.rule),
            ) {
                (Ok(Shared::Nothing), _) => return Overlap::No,
                (_, Some(kind)) => {
                    format!("the route may take requests of rule {name}: its {kind} is not checked")
                }
                (Err(TooComplex), _) => format!(
                    "the route may take requests of rule {name}: the regexes are too many or too complex to check"
                ),
                (Ok(Shared::Spelling(path)), _) => {
                    format!(
                        "the route takes only other spellings of the paths of rule {name}, such as {path}"
                    )
                }
                (Ok(Shared::Path(_)), _) if before.takes_hosts(&own.hosts) => {
                    format!(
                        "another virtual host has the hosts of rule {name}, but this one may get them with a port"
                    )
                }
                (Ok(Shared::Path(path)), _)
                    if is_left(&path) || has_longer(&path) || has_other() =>
                {
                    return Overlap::Yes;
                }
                (Ok(Shared::Path(path)), _) => format!(
                    "an earlier route takes {path}, but this one may get other paths of rule {name}, or other spellings of them"
                ),
            },
        )
    }

    /// Whether an earlier rule that is not looked for gets all requests that the route and this rule share.
    fn is_preceded(
        &self,
        (position, own): (usize, &Indexed),
        route: &Requests,
        hosts: &Hosts,
        method: &String,
    ) -> bool {
        let precedes = |at: usize| {
            self.rules.get(at).is_some_and(|other| {
                at < position
                    && other.rule.matcher.methods.contains(method)
                    && (other.hosts.include(hosts) || other.hosts.include(&own.hosts))
                    && other.paths.includes(&route.paths)
            })
        };
        self.others
            .find(hosts, &route.paths.sample_outlines(), precedes)
            .unwrap_or(false)
    }
}
