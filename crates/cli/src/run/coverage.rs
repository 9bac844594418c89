//! Compares the requests that two rules match.

use idempotency::config::{Config, HostPattern, Rule};

use crate::validate::rules::{Paths, covers_methods_and_hosts};

/// The requests that a rule matches, whichever rules come before it.
pub struct Coverage<'a> {
    pub rule: &'a Rule,
    /// `None` for an expression that is too large to compare.
    paths: Option<Paths>,
}

impl<'a> Coverage<'a> {
    pub fn of_each_rule(config: &'a Config) -> Vec<Self> {
        config.rules.iter().map(|rule| Self { rule, paths: Paths::new(&rule.matcher.path) }).collect()
    }

    /// Whether it has every request of `other`; `false` if that is not certain.
    pub fn contains(&self, other: &Self) -> bool {
        let (own, theirs) = (&self.rule.matcher, &other.rule.matcher);
        let automata = self.paths.as_ref().zip(other.paths.as_ref());
        covers_methods_and_hosts(own, theirs)
            && self.begins_like(other)
            && (Paths::pattern(&own.path) == Paths::pattern(&theirs.path)
                || automata.is_some_and(|(own, theirs)| !theirs.has_path_without(Some(own))))
    }

    /// Whether both have some request; `true` if that is not certain.
    pub fn overlaps(&self, other: &Self) -> bool {
        let (own, theirs) = (&self.rule.matcher, &other.rule.matcher);
        let is_their_method = |own: &String| theirs.methods.iter().any(|one| one.eq_ignore_ascii_case(own));
        let is_their_host = |own: &HostPattern| theirs.hosts.iter().any(|one| hosts_overlap(own, one));
        let automata = self.paths.as_ref().zip(other.paths.as_ref());
        own.methods.iter().any(is_their_method)
            && (own.hosts.is_empty() || theirs.hosts.is_empty() || own.hosts.iter().any(is_their_host))
            && self.begins_like(other)
            && automata.is_none_or(|(own, theirs)| own.shares_path_with(theirs))
    }

    /// Tells most rules apart without a search through their automata.
    fn begins_like(&self, other: &Self) -> bool {
        let (own, theirs) = (self.rule.matcher.path.beginning(), other.rule.matcher.path.beginning());
        own.bytes().zip(theirs.bytes()).all(|(own, theirs)| own.eq_ignore_ascii_case(&theirs))
    }
}

/// Ports are not compared.
fn hosts_overlap(one: &HostPattern, other: &HostPattern) -> bool {
    let has_name_of = |wide: &HostPattern, narrow: &HostPattern| match (wide, narrow) {
        (HostPattern::Any, _) | (_, HostPattern::Any) => true,
        (HostPattern::Exact(wide), HostPattern::Exact(host) | HostPattern::Suffix(host)) => {
            without_port(host) == without_port(wide)
        }
        (HostPattern::Suffix(wide), HostPattern::Exact(host) | HostPattern::Suffix(host)) => {
            without_port(host).ends_with(without_port(wide))
        }
    };
    has_name_of(one, other) || has_name_of(other, one)
}

fn without_port(host: &str) -> &str {
    host.rsplit_once(':').filter(|_| !host.ends_with(']')).map_or(host, |(name, _)| name)
}
