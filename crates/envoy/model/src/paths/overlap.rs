//! Decides whether a route takes requests of a rule: no, maybe or yes.
//!
//! Case, escapes, parameters and empty segments count as spellings of a rule's path. Dot segments
//! and escaped slashes don't: they lead from every prefix to every other, and `path-normalization`
//! reports them.

use std::cell::Cell;
use std::collections::HashMap;

use idempotency::config::{Config, HostPattern, Mode, PathMatcher, Rule};

use super::path_set::{PathSet, Shared};
use super::trie::{Hosts, Trie};
use crate::automaton::TooComplex;

pub use super::path_set::RoutePath;

/// How many automaton searches a `RuleSet` makes for a path that no earlier route takes. Automata
/// are slow to build.
const MAX_SEARCHES: usize = 100;

/// A route's conditions on what a rule matches too: path, method and host. Its other conditions are
/// left out, since a client can meet them.
#[derive(Debug, Default, Clone)]
pub struct RouteMatch<'a> {
    pub path: RoutePath<'a>,
    pub ignores_case: bool,
    /// Empty for all.
    pub methods: Vec<&'a str>,
    /// As the domains of a virtual host. Empty for all.
    pub hosts: Vec<&'a str>,
}

/// Whether a route takes requests of a rule. The variants rise in certainty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Overlap {
    No,
    /// The text says why the overlap is not certain.
    Maybe(String),
    Yes,
}

/// The requests that a route matches.
pub struct Requests<'a> {
    pub paths: PathSet<'a>,
    /// `None` for all.
    pub methods: Option<Vec<&'a str>>,
    /// A condition that isn't read, so that the route may take fewer requests.
    pub unread: Option<&'a str>,
    /// One entry for each condition on the host: the host, if the condition asks for exactly that.
    pub(crate) host_conditions: Vec<Option<String>>,
}

impl Requests<'_> {
    /// Names a condition of the route that can't be compared with this rule, if there is one. The
    /// overlap is then uncertain.
    fn unchecked_condition(&self, rule: &Rule) -> Option<&str> {
        if self.unread.is_some() {
            return self.unread;
        }

        let is_met = rule.matcher.hosts.is_empty()
            || self
                .host_conditions
                .iter()
                .all(|host| host.as_deref().is_some_and(|host| names_host(rule, host)));
        (!is_met).then_some("condition on the host")
    }

    pub fn has_method(&self, method: &str) -> bool {
        self.methods.as_ref().is_none_or(|methods| {
            methods
                .iter()
                .any(|listed| listed.eq_ignore_ascii_case(method))
        })
    }
}

/// Whether the rule lists exactly this host.
fn names_host(rule: &Rule, host: &str) -> bool {
    rule.matcher.hosts.iter().any(
        |pattern| matches!(pattern, HostPattern::Exact(name) if name.eq_ignore_ascii_case(host)),
    )
}

/// What takes requests away from a route before it is tried.
pub trait Precedence {
    /// Whether an earlier route may take this request.
    fn takes_request(&self, _method: &str, _path: &str) -> bool {
        false
    }

    /// Whether one earlier route takes all these paths; `false` if that is not certain.
    fn takes_paths(&self, _method: &str, _paths: &PathSet) -> bool {
        false
    }

    /// Whether other virtual hosts list all of these hosts, and so get their requests.
    fn takes_hosts(&self, _hosts: &Hosts) -> bool {
        false
    }
}

/// Nothing comes before the route.
impl Precedence for () {}

/// The rules of a configuration, indexed for comparison with routes. Only overlaps with the
/// `wanted` rules are reported.
pub struct RuleSet<'c> {
    rules: Vec<IndexedRule<'c>>,
    wanted: Trie,
    unwanted: Trie,
    /// Whether each rule is wanted.
    by_name: HashMap<&'c str, (&'c Rule, bool)>,
    searches: Cell<usize>,
}

struct IndexedRule<'c> {
    /// The rule's position in the configuration.
    position: usize,
    rule: &'c Rule,
    hosts: Hosts,
    paths: PathSet<'c>,
}

impl<'c> RuleSet<'c> {
    /// Indexes the rules, and marks all that are not off as wanted.
    pub fn new(config: &'c Config) -> Self {
        Self::filtered(config, |_| true)
    }

    /// Indexes the rules, and marks the enforced ones as wanted.
    pub fn enforced(config: &'c Config) -> Self {
        Self::filtered(config, |rule| rule.mode == Mode::Enforce)
    }

    /// Indexes the rules, and marks as wanted those that are not off and pass `is_wanted`. The
    /// others are kept because they can take requests away from a later rule.
    pub fn filtered(config: &'c Config, is_wanted: impl Fn(&Rule) -> bool) -> Self {
        let mut set = Self {
            rules: Vec::new(),
            wanted: Trie::default(),
            unwanted: Trie::default(),
            by_name: HashMap::new(),
            searches: Cell::new(0),
        };

        for (position, rule) in config.rules.iter().map(|rule| &**rule).enumerate() {
            let is_off = rule.mode == Mode::Off;
            let is_wanted = !is_off && is_wanted(rule);
            let hosts = Hosts::from_rule(&rule.matcher.hosts);
            let paths = if is_off {
                PathSet::from_exemption(&rule.matcher.path)
            } else if is_wanted {
                PathSet::from_rule(&rule.matcher.path)
            } else {
                PathSet::from_rule(rule.matcher.path_with_precedence())
            };

            let trie = if is_wanted {
                &mut set.wanted
            } else {
                &mut set.unwanted
            };
            trie.insert(&hosts, &paths.outlines, position);
            set.by_name.insert(&rule.name, (rule, is_wanted));
            set.rules.push(IndexedRule {
                position,
                rule,
                hosts,
                paths,
            });
        }

        set
    }

    /// Returns the rule of this name, and whether it is wanted.
    pub fn named(&self, name: &str) -> Option<(&'c Rule, bool)> {
        self.by_name.get(name).copied()
    }

    /// Whether a route with this match takes requests of any rule.
    pub fn overlap(&self, route: &RouteMatch) -> Overlap {
        self.overlap_with(route, |_| true).0
    }

    /// Like `overlap`, but only for the rules that pass `test`. Also returns the rule that
    /// overlaps.
    pub fn overlap_with(
        &self,
        route: &RouteMatch,
        test: impl Fn(&Rule) -> bool,
    ) -> (Overlap, Option<&'c Rule>) {
        let requests = Requests {
            paths: PathSet::from_route(route.path, route.ignores_case),
            methods: Some(route.methods.clone()).filter(|methods| !methods.is_empty()),
            // A path matcher of an unknown kind can't be compared, so an overlap is never certain.
            unread: if let RoutePath::Unknown(kind) = route.path {
                Some(kind)
            } else {
                None
            },
            host_conditions: Vec::new(),
        };
        let hosts = Hosts::new(route.hosts.iter().copied());

        // `()` is the `Precedence` in which nothing comes before the route.
        self.find(&requests, &hosts, &(), test)
    }

    /// Compares a route with the wanted rules that pass `test`, and returns the most certain
    /// overlap with its rule. `before` tells which requests never reach the route.
    pub fn find(
        &self,
        route: &Requests,
        hosts: &Hosts,
        before: &impl Precedence,
        test: impl Fn(&Rule) -> bool,
    ) -> (Overlap, Option<&'c Rule>) {
        let mut strongest = Overlap::No;
        let mut strongest_rule = None;

        let search = self
            .wanted
            .any_overlapping(hosts, &route.paths.outlines, |position| {
                let Some(candidate) = self.rules.get(position) else {
                    return false;
                };
                if !test(candidate.rule) {
                    return false;
                }

                let overlap = self.compare(route, hosts, before, candidate);
                let is_stronger = match overlap {
                    Overlap::No => false,
                    Overlap::Maybe(_) => strongest == Overlap::No,
                    Overlap::Yes => true,
                };
                if is_stronger {
                    strongest = overlap;
                    strongest_rule = Some(candidate.rule);
                }

                // With an unread condition, no later rule can make the overlap certain.
                strongest == Overlap::Yes || (strongest != Overlap::No && route.unread.is_some())
            });

        if search.is_err() && strongest == Overlap::No {
            strongest = Overlap::Maybe(
                "too many rules are alike to tell whether one covers this route".to_owned(),
            );
        }

        (strongest, strongest_rule)
    }

    /// Decides whether the route takes requests of one rule, by method, host and path. The answer
    /// is `Yes` only if a shared path is found that no earlier route takes.
    fn compare(
        &self,
        route: &Requests,
        hosts: &Hosts,
        before: &impl Precedence,
        candidate: &IndexedRule,
    ) -> Overlap {
        let rule = candidate.rule;
        let methods: Vec<&String> = rule
            .methods()
            .filter(|method| route.has_method(method))
            .filter(|method| !self.is_taken_by_earlier_rule(candidate, route, hosts, method))
            .collect();
        if methods.is_empty() || !hosts.overlap(&candidate.hosts) {
            return Overlap::No;
        }

        let name = &rule.name;
        let shared = route.paths.shared_with(&candidate.paths, &self.wanted);
        if let Some(condition) = route.unchecked_condition(rule)
            && !matches!(shared, Ok(Shared::Nothing))
        {
            return Overlap::Maybe(format!(
                "the route may take requests of rule {name}: its {condition} is not checked"
            ));
        }

        let path = match shared {
            Ok(Shared::Path(path)) => path,
            Ok(Shared::Nothing) => return Overlap::No,
            Err(TooComplex) => {
                return Overlap::Maybe(format!(
                    "the route may take requests of rule {name}: the regexes are too many or too complex to check"
                ));
            }
            Ok(Shared::Spelling(path)) => {
                return Overlap::Maybe(format!(
                    "the route takes only other spellings of the paths of rule {name}, such as {path}"
                ));
            }
        };

        if before.takes_hosts(&candidate.hosts) {
            return Overlap::Maybe(format!(
                "another virtual host has the hosts of rule {name}, but this one may get them with a port"
            ));
        }

        if self.any_path_reaches(route, candidate, &path, &methods, before) {
            return Overlap::Yes;
        }

        Overlap::Maybe(format!(
            "an earlier route takes {path}, but this one may get other paths of rule {name}, or other spellings of them"
        ))
    }

    /// Searches for a path that the route shares with the rule and that no earlier route takes. It
    /// tries `sample`, which is a shared path, then a few longer ones, and last the automata.
    /// `false` means only that none was found.
    fn any_path_reaches(
        &self,
        route: &Requests,
        candidate: &IndexedRule,
        sample: &str,
        methods: &[&String],
        before: &impl Precedence,
    ) -> bool {
        let test = |path: &str| {
            methods
                .iter()
                .any(|method| !before.takes_request(method, path))
        };
        if test(sample) {
            return true;
        }

        // An earlier route may take exactly `sample`, but not a longer path.
        for suffix in ["~", "/~", "0", "z"] {
            let longer = format!("{sample}{suffix}");
            let is_shared = candidate.paths.contains(&longer) == Some(true)
                && route.paths.contains(&longer) == Some(true);
            if is_shared && test(&longer) {
                return true;
            }
        }

        let earlier_searches = self.searches.get();
        self.searches.set(earlier_searches + 1);
        if earlier_searches >= MAX_SEARCHES {
            return false;
        }

        // Often a rule has its own route, and this is the catch-all behind it. A search would then
        // run until its limit. For a regex, this question costs as much as the search.
        let matcher = &candidate.rule.matcher.path;
        let written = PathSet::from_rule_as_written(matcher);
        let is_taken = !matches!(matcher, PathMatcher::Regex(_))
            && methods
                .iter()
                .all(|method| before.takes_paths(method, &written));
        !is_taken && route.paths.shares_path_where(&written, test)
    }

    /// Whether an earlier, unwanted rule gets all requests with this method that the route shares
    /// with `candidate`. The first rule that matches wins, so `candidate` never sees them.
    fn is_taken_by_earlier_rule(
        &self,
        candidate: &IndexedRule,
        route: &Requests,
        hosts: &Hosts,
        method: &String,
    ) -> bool {
        let is_keyed = candidate.rule.matcher.keyed_methods.contains(method);
        let precedes = |unwanted: &IndexedRule| {
            let matcher = &unwanted.rule.matcher;
            let is_earlier = unwanted.position < candidate.position;
            let takes_method = if matcher.methods.contains(method) {
                is_earlier || is_keyed
            } else {
                is_earlier && is_keyed && matcher.keyed_methods.contains(method)
            };

            takes_method
                && (unwanted.hosts.include(hosts) || unwanted.hosts.include(&candidate.hosts))
                && unwanted.paths.includes(&route.paths)
        };

        let outlines = route.paths.sample_outlines();
        self.unwanted
            .any_overlapping(hosts, &outlines, |position| {
                self.rules.get(position).is_some_and(precedes)
            })
            .unwrap_or(false)
    }
}
