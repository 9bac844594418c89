//! An index by host and path, so that no rule or route is compared with all others.

use std::cell::Cell;

use idempotency::config::HostPattern;
use idempotency::http::authority::split_port;

use super::automaton::TooComplex;
use super::outline::{Outline, REST, SEGMENT};

/// All searches together may take this many steps, and [`STEPS_PER_SEARCH`] more for each. That keeps their time linear.
const STEPS: usize = 2_000_000;
const STEPS_PER_SEARCH: usize = 1_000;
/// What it counts to compare an entry.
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
        Self(if domains.iter().any(|domain| domain == "*") {
            Vec::new()
        } else {
            domains
        })
    }

    pub fn from_rule(patterns: &[HostPattern]) -> Self {
        let domain = |pattern: &HostPattern| match pattern {
            HostPattern::Any => "*".to_owned(),
            HostPattern::Exact(host) => host.clone(),
            HostPattern::Suffix(end) => format!("*{end}"),
        };
        Self::new(
            patterns
                .iter()
                .map(domain)
                .collect::<Vec<_>>()
                .iter()
                .map(String::as_str),
        )
    }

    pub fn patterns(&self) -> &[String] {
        &self.0
    }

    /// One host of these, which a pattern must take to take them all.
    pub fn sample(&self) -> Self {
        Self(vec![
            self.0
                .first()
                .map_or("~".to_owned(), |host| host.replace('*', "~")),
        ])
    }

    pub fn overlap(&self, other: &Self) -> bool {
        let meet = |one: &str, other: &str| {
            let ((one, port), (other, other_port)) = (split_pattern(one), split_pattern(other));
            let is_open = one.ends_with('*') && other.contains('*')
                || other.ends_with('*') && one.contains('*');
            port.zip(other_port).is_none_or(|(one, other)| one == other)
                && (is_open || takes(one, other) || takes(other, one))
        };
        self.0.is_empty()
            || other.0.is_empty()
            || self.0.iter().any(|a| other.0.iter().any(|b| meet(a, b)))
    }

    pub fn include(&self, other: &Self) -> bool {
        let has = |host: &String| {
            self.0
                .iter()
                .any(|own| takes(own, host) || takes(own, split_pattern(host).0))
        };
        self.0.is_empty() || (!other.0.is_empty() && other.0.iter().all(has))
    }

    /// Each host backwards, so that its wildcard comes last.
    fn keys(&self) -> Vec<Vec<u8>> {
        let key = |host: &String| {
            let mut key: Vec<u8> = split_pattern(host)
                .0
                .bytes()
                .rev()
                .take_while(|it| *it != b'*')
                .collect();
            key.extend(host.contains('*').then_some(SEGMENT));
            key
        };
        if self.0.is_empty() {
            vec![vec![SEGMENT]]
        } else {
            self.0.iter().map(key).collect()
        }
    }
}

fn takes(pattern: &str, host: &str) -> bool {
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
    pub fn insert(&mut self, hosts: &Hosts, outlines: &[Outline], entry: usize) {
        if self.nodes.is_empty() {
            self.nodes.push(TrieNode::default());
        }
        for host in hosts.keys().into_iter().chain([vec![ALL_HOSTS]]) {
            for outline in outlines {
                let end = key(&host, outline)
                    .into_iter()
                    .fold(0, |at, byte| self.child(at, byte));
                self.nodes
                    .get_mut(end)
                    .into_iter()
                    .for_each(|node| node.entries.push(entry));
            }
        }
    }

    fn child(&mut self, parent: usize, byte: u8) -> usize {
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

    /// Whether a candidate passes the test. It may be asked about one several times.
    pub fn find(
        &self,
        hosts: &Hosts,
        outlines: &[Outline],
        mut test: impl FnMut(usize) -> bool,
    ) -> Result<bool, TooComplex> {
        if self.nodes.is_empty() {
            return Ok(false);
        }
        self.searches.set(self.searches.get() + 1);
        let hosts = if (1..=MAX_HOSTS).contains(&hosts.0.len()) {
            hosts.keys()
        } else {
            vec![vec![ALL_HOSTS]]
        };
        let keys: Vec<_> = hosts
            .iter()
            .flat_map(|host| outlines.iter().map(|it| key(host, it)))
            .collect();
        let mut open: Vec<(usize, &[u8])> = keys.iter().map(|key| (0, key.as_slice())).collect();
        while let Some((at, key)) = open.pop() {
            let Some(node) = self.nodes.get(at) else {
                continue;
            };
            self.spend(1)?;
            for entry in node
                .entries
                .iter()
                .take_while(|_| matches!(key, [] | [REST]))
            {
                self.spend(STEPS_PER_ENTRY)?;
                if test(*entry) {
                    return Ok(true);
                }
            }
            // A whole segment may be nothing but a parameter.
            if let [SEGMENT, rest @ ..] | [b'/', SEGMENT, rest @ ..] = key {
                open.push((at, rest));
            }
            for &(byte, child) in node.children.iter().rev() {
                let rest: &[u8] = match (byte, key) {
                    (REST, _) => &[],
                    (ALL_HOSTS, [ALL_HOSTS, rest @ ..]) => rest,
                    (ALL_HOSTS, _) | (_, [] | [ALL_HOSTS, ..]) | (b'/', [SEGMENT, ..]) => continue,
                    (_, [REST] | [SEGMENT, ..]) => key,
                    (SEGMENT, _) => {
                        let end = key.iter().position(|byte| matches!(*byte, b'/' | REST));
                        end.and_then(|end| key.get(end..)).unwrap_or_default()
                    }
                    (_, [first, rest @ ..]) if *first == byte => rest,
                    _ => continue,
                };
                open.push((child, rest));
            }
        }
        Ok(false)
    }

    /// Counts a comparison of automata that a test is about to make.
    pub fn spend_on_automata(&self) -> Result<(), TooComplex> {
        self.spend(STEPS_PER_SEARCH)
    }

    fn spend(&self, steps: usize) -> Result<(), TooComplex> {
        let spent = self.steps.get() + steps;
        (spent <= STEPS + self.searches.get() * STEPS_PER_SEARCH)
            .then(|| self.steps.set(spent))
            .ok_or(TooComplex)
    }
}

/// The slash ends the host even if the outline begins with a wildcard.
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
                let others = trie.find(&hosts, &paths, |found| found != 7);
                assert!(
                    matches!(
                        (others, trie.find(&hosts, &paths, |_| true)),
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
            .filter(|_| trie.find(&hosts, &all, |_| false).is_err())
            .count();
        assert!((4_900..5_000).contains(&given_up), "{given_up}");
    }
}
