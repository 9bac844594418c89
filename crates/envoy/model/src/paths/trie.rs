//! An index by host and path, so that no rule or route is compared with all others.

use std::cell::Cell;

use idempotency::config::HostPattern;
use idempotency::http::authority::split_port;

use super::outline::{Outline, REST, SEGMENT};
use crate::automaton::TooComplex;

/// All searches together may take this many steps, and [`STEPS_PER_SEARCH`] more for each. That
/// keeps their time linear.
const BASE_STEPS: usize = 2_000_000;
const STEPS_PER_SEARCH: usize = 1_000;
/// The cost of comparing an entry.
const STEPS_PER_ENTRY: usize = 20;
/// Every entry is also kept under this host, for searches that take any host.
const ALL_HOSTS: u8 = 2;
/// A search with more hosts goes by the path alone.
const MAX_HOSTS: usize = 8;

/// Host patterns in lower case, which may begin or end with `*`. Empty for all hosts.
#[derive(Debug, Clone, Default)]
pub struct Hosts(Vec<String>);

impl Hosts {
    pub fn new<'a>(domains: impl IntoIterator<Item = &'a str>) -> Self {
        let domains: Vec<String> = domains.into_iter().map(str::to_ascii_lowercase).collect();
        if domains.iter().any(|domain| domain == "*") {
            return Self::default();
        }

        Self(domains)
    }

    pub fn from_rule(patterns: &[HostPattern]) -> Self {
        let domains: Vec<String> = patterns
            .iter()
            .map(|pattern| match pattern {
                HostPattern::Any => "*".to_owned(),
                HostPattern::Exact(host) => host.clone(),
                HostPattern::Suffix(end) => format!("*{end}"),
            })
            .collect();

        Self::new(domains.iter().map(String::as_str))
    }

    pub fn patterns(&self) -> &[String] {
        &self.0
    }

    /// Returns one concrete host of the set, with `~` in place of a wildcard. Patterns that don't
    /// match it can't include the whole set, so it narrows a search for those that do.
    pub fn sample(&self) -> Self {
        let pattern = self.0.first().map_or("*", String::as_str);
        Self(vec![pattern.replace('*', "~")])
    }

    /// Whether some host may match a pattern of each.
    pub fn overlap(&self, other: &Self) -> bool {
        if self.0.is_empty() || other.0.is_empty() {
            return true;
        }

        self.0
            .iter()
            .any(|left| other.0.iter().any(|right| patterns_overlap(left, right)))
    }

    /// Whether these patterns take every host of `subset`.
    pub fn include(&self, subset: &Self) -> bool {
        if self.0.is_empty() {
            return true;
        }

        !subset.0.is_empty() && subset.0.iter().all(|host| self.matches_host(host))
    }

    /// Whether one of the patterns matches the host, with or without its port.
    fn matches_host(&self, host: &str) -> bool {
        let (name, _port) = split_pattern(host);
        self.0
            .iter()
            .any(|pattern| pattern_matches(pattern, host) || pattern_matches(pattern, name))
    }

    /// The keys of these hosts in a [`Trie`].
    fn keys(&self) -> Vec<Vec<u8>> {
        if self.0.is_empty() {
            return vec![vec![SEGMENT]];
        }

        self.0.iter().map(|pattern| host_key(pattern)).collect()
    }
}

/// Turns a host pattern into a trie key: its name backwards, so that a leading `*` comes last. The
/// port is left out.
fn host_key(pattern: &str) -> Vec<u8> {
    let (name, _port) = split_pattern(pattern);
    let mut key: Vec<u8> = name
        .bytes()
        .rev()
        .take_while(|byte| *byte != b'*')
        .collect();

    if pattern.contains('*') {
        key.push(SEGMENT);
    }
    key
}

/// Whether some host may match both patterns. A pattern without a port fits any port.
fn patterns_overlap(left: &str, right: &str) -> bool {
    let (left, left_port) = split_pattern(left);
    let (right, right_port) = split_pattern(right);
    if left_port.is_some() && right_port.is_some() && left_port != right_port {
        return false;
    }

    // `api.*` and `*.com` share `api.com`, although neither matches the other. Any wildcard at the
    // end is assumed to meet any other.
    let wildcards_meet = (left.ends_with('*') && right.contains('*'))
        || (right.ends_with('*') && left.contains('*'));
    wildcards_meet || pattern_matches(left, right) || pattern_matches(right, left)
}

fn pattern_matches(pattern: &str, host: &str) -> bool {
    pattern == host
        || pattern
            .strip_prefix('*')
            .is_some_and(|end| host.ends_with(end))
        || pattern
            .strip_suffix('*')
            .is_some_and(|begin| host.starts_with(begin))
}

/// The name and the port of a host pattern, whose port may be or end with `*`.
fn split_pattern(pattern: &str) -> (&str, Option<&str>) {
    let (name, Some(_)) = split_port(pattern.trim_end_matches('*').as_bytes()) else {
        return (pattern, None);
    };

    let (name, port) = pattern
        .split_at_checked(name.len())
        .unwrap_or((pattern, ""));
    (name, port.strip_prefix(':').filter(|port| *port != "*"))
}

/// Finds the entries whose hosts and outlines may have a request in common with those of a search.
#[derive(Debug, Default)]
pub struct Trie {
    /// The first is the root.
    nodes: Vec<TrieNode>,
    steps: Cell<usize>,
    searches: Cell<usize>,
}

#[derive(Debug, Default)]
struct TrieNode {
    children: Vec<(u8, usize)>,
    entries: Vec<usize>,
}

impl Trie {
    /// Stores `entry`, an index into the caller's own list, under each pair of a host and an
    /// outline.
    pub fn insert(&mut self, hosts: &Hosts, outlines: &[Outline], entry: usize) {
        if self.nodes.is_empty() {
            self.nodes.push(TrieNode::default());
        }

        for host in hosts.keys().into_iter().chain([vec![ALL_HOSTS]]) {
            for outline in outlines {
                let mut position = 0;
                for byte in key(&host, outline) {
                    position = self.child_or_insert(position, byte);
                }

                if let Some(node) = self.nodes.get_mut(position) {
                    node.entries.push(entry);
                }
            }
        }
    }

    /// Returns the index of the child of `parent` for `byte`, and adds that node if it is missing.
    fn child_or_insert(&mut self, parent: usize, byte: u8) -> usize {
        let new = self.nodes.len();
        let Some(TrieNode { children, .. }) = self.nodes.get_mut(parent) else {
            return parent;
        };
        if let Some((_, child)) = children.iter().find(|(known, _)| *known == byte) {
            return *child;
        }

        children.reserve_exact(1);
        children.push((byte, new));
        self.nodes.push(TrieNode::default());
        new
    }

    /// Calls `test` on the entries that may share a request with the query, and returns whether it
    /// accepted one.
    ///
    /// The query is the requests to one of `hosts` whose path fits one of `outlines`. An outline
    /// only approximates a set of paths, so `test` must make the exact comparison. It may get the
    /// same entry several times. Fails with `TooComplex` when the searches of this trie have used
    /// up their shared budget of steps.
    pub fn any_overlapping(
        &self,
        hosts: &Hosts,
        outlines: &[Outline],
        mut test: impl FnMut(usize) -> bool,
    ) -> Result<bool, TooComplex> {
        if self.nodes.is_empty() {
            return Ok(false);
        }
        self.searches.set(self.searches.get() + 1);

        let keys = search_keys(hosts, outlines);
        let mut stack: Vec<(usize, &[u8])> = keys.iter().map(|key| (0, key.as_slice())).collect();

        while let Some((position, key)) = stack.pop() {
            let Some(node) = self.nodes.get(position) else {
                continue;
            };
            self.spend(1)?;

            if matches!(key, [] | [REST]) {
                for entry in &node.entries {
                    self.spend(STEPS_PER_ENTRY)?;
                    if test(*entry) {
                        return Ok(true);
                    }
                }
            }

            // The wildcard may match nothing. Its slash may vanish too, since a service drops a
            // segment that is only a parameter: it reads `/a/;v=1/b` as `/a/b`.
            if let [SEGMENT, rest @ ..] | [b'/', SEGMENT, rest @ ..] = key {
                stack.push((position, rest));
            }
            for &(edge, child) in node.children.iter().rev() {
                if let Some(rest) = follow_edge(edge, key) {
                    stack.push((child, rest));
                }
            }
        }

        Ok(false)
    }

    /// Charges the budget for a comparison of automata that a `test` is about to make.
    pub(crate) fn spend_on_automata(&self) -> Result<(), TooComplex> {
        self.spend(STEPS_PER_SEARCH)
    }

    /// Charges steps to the budget that all searches share, or fails if too few are left.
    fn spend(&self, steps: usize) -> Result<(), TooComplex> {
        let spent = self.steps.get() + steps;
        if spent > BASE_STEPS + self.searches.get() * STEPS_PER_SEARCH {
            return Err(TooComplex);
        }

        self.steps.set(spent);
        Ok(())
    }
}

/// What a byte of a key or of an edge stands for. No host or path has the bytes of the wildcards.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Symbol {
    AllHosts,
    RestOfSegment,
    RestOfPath,
    Literal(u8),
}

impl From<u8> for Symbol {
    fn from(byte: u8) -> Self {
        match byte {
            ALL_HOSTS => Self::AllHosts,
            SEGMENT => Self::RestOfSegment,
            REST => Self::RestOfPath,
            _ => Self::Literal(byte),
        }
    }
}

/// What is left of a search key beyond an edge of the trie; `None` if the key can't take that edge.
fn follow_edge(edge: u8, key: &[u8]) -> Option<&[u8]> {
    use Symbol::{AllHosts, Literal, RestOfPath, RestOfSegment};

    let edge = Symbol::from(edge);
    if edge == RestOfPath {
        return Some(&[]);
    }
    let (first, rest) = key.split_first()?;

    match (edge, Symbol::from(*first)) {
        // Each entry has a branch of its own for the searches that take any host.
        (AllHosts, AllHosts) => Some(rest),
        (AllHosts, _) | (_, AllHosts) => None,

        // A wildcard in the key takes the edge, and may take more. That of a segment ends at a
        // slash.
        (Literal(b'/'), RestOfSegment) => None,
        (_, RestOfSegment) => Some(key),
        (_, RestOfPath) if rest.is_empty() => Some(key),

        (RestOfSegment, _) => Some(after_segment(key)),
        (_, symbol) => (symbol == edge).then_some(rest),
    }
}

/// The key from the end of its first segment on.
fn after_segment(key: &[u8]) -> &[u8] {
    let end = key.iter().position(|byte| matches!(*byte, b'/' | REST));

    end.and_then(|end| key.get(end..)).unwrap_or_default()
}

/// One key for each host and outline of a search.
fn search_keys(hosts: &Hosts, outlines: &[Outline]) -> Vec<Vec<u8>> {
    let host_keys = if (1..=MAX_HOSTS).contains(&hosts.0.len()) {
        hosts.keys()
    } else {
        vec![vec![ALL_HOSTS]]
    };

    host_keys
        .iter()
        .flat_map(|host| outlines.iter().map(|outline| key(host, outline)))
        .collect()
}

/// Joins a host's key and an outline. The slash ends the host even if the outline begins with a
/// wildcard.
fn key(host: &[u8], outline: &Outline) -> Vec<u8> {
    [host, b"/", outline.0.strip_prefix(b"/").unwrap_or(&[REST])].concat()
}

#[cfg(test)]
mod tests {
    use super::super::outline;
    use super::*;

    #[test]
    fn a_host_pattern_is_split_at_its_port() {
        for (pattern, parts) in [
            ("api.example", ("api.example", None)),
            ("api.*", ("api.*", None)),
            ("*.example:8443", ("*.example", Some("8443"))),
            ("api.example:*", ("api.example", None)),
            ("api.example:8*", ("api.example", Some("8*"))),
            ("[::1]", ("[::1]", None)),
            ("[::1]:80", ("[::1]", Some("80"))),
        ] {
            assert_eq!(split_pattern(pattern), parts);
        }
    }

    /// Counts steps, not time.
    #[test]
    fn a_search_takes_no_more_steps_among_more_entries() {
        for (host, regex) in [
            ("*", "/r#/.*"),
            ("*", "/v[0-9]+/r#/[^/]+"),
            ("h#.example", "/.*"),
            ("*.h#.example", "/a/x|/b"),
        ] {
            let steps = |count: usize| {
                let entry = |at: usize| {
                    let [host, regex] =
                        [host, regex].map(|text| text.replace('#', &format!("{at:04}")));
                    (
                        Hosts::new([host.as_str()]),
                        Outline::from_regex(&outline::parse(&regex).unwrap()),
                    )
                };

                let mut trie = Trie::default();
                (0..count)
                    .map(entry)
                    .enumerate()
                    .for_each(|(at, (hosts, paths))| trie.insert(&hosts, &paths, at));

                let (hosts, paths) = entry(7);
                let others = trie.any_overlapping(&hosts, &paths, |found| found != 7);
                assert!(
                    matches!(
                        (others, trie.any_overlapping(&hosts, &paths, |_| true)),
                        (Ok(false), Ok(true))
                    ),
                    "{host} {regex}"
                );
                trie.steps.get()
            };

            assert_eq!(steps(10), steps(500), "{host} {regex}");
        }
    }

    #[test]
    fn searches_that_meet_every_entry_end_at_the_limit() {
        let (hosts, all) = (Hosts::default(), [Outline::from_text("/", true)]);
        let mut trie = Trie::default();
        (0..5_000).for_each(|at| trie.insert(&hosts, &all, at));
        let given_up = (0..5_000)
            .filter(|_| trie.any_overlapping(&hosts, &all, |_| false).is_err())
            .count();
        assert!((4_900..5_000).contains(&given_up), "{given_up}");
    }
}
