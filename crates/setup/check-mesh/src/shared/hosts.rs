//! Finds `hosts` of rules that let a client leave the rule by another `Host` header.

use envoy_model::paths::overlap::{Overlap, RouteMatch, RuleSet};
use envoy_yaml::Filter;
use idempotency::config::{Config, HostPattern, Mode, PathMatcher, Rule};

use idempotency_check::Code;
use idempotency_check::Report;

pub const CODE: Code = Code::RuleHosts;

/// Reports each rule that a client can evade with another `Host` header: any host if
/// `accepts_any_host`, or else the same host with another port.
pub fn check(filter: &Filter, config: &Config, accepts_any_host: bool, report: &mut Report) {
    let for_all: Vec<&Rule> = config
        .active_rules()
        .filter(|rule| has_all_hosts(rule))
        .collect();

    for (index, rule) in config.rules.iter().enumerate() {
        if rule.mode == Mode::Off
            || has_all_hosts(rule)
            || for_all.iter().any(|wide| covers_paths(wide, rule))
        {
            continue;
        }

        let (cause, advice) = if accepts_any_host {
            (
                "a sidecar or a waypoint accepts any host".to_owned(),
                "remove hosts",
            )
        } else if let Some(host) = host_only_with_port(&rule.matcher.hosts) {
            (
                format!("the mesh routes without regard to the port of {host}"),
                "remove the port: a host without one covers all ports",
            )
        } else {
            continue;
        };

        let at = (
            filter.path.as_str(),
            filter
                .plugin
                .span_at(&format!("rules[{index}].match.hosts")),
        );

        let message = format!(
            "{cause}: with another Host header, a request leaves rule {} and runs unprotected",
            rule.name
        );
        report.error(CODE, at, message, advice);
    }
}

/// The first host that is listed with a port, and not also without.
fn host_only_with_port(hosts: &[HostPattern]) -> Option<&str> {
    hosts.iter().find_map(|host| {
        let (text, bare_host) = without_port(host)?;
        (!hosts.contains(&bare_host)).then_some(text)
    })
}

/// Whether a route's `wildcard` host is wider than the hosts of a rule whose requests it takes,
/// with no other rule to cover the rest.
pub fn is_wider(
    config: &Config,
    rules: &RuleSet<'_>,
    route: &RouteMatch<'_>,
    wildcard: &str,
) -> bool {
    let covers = |host: &HostPattern| matches!(host, HostPattern::Suffix(end) if wildcard.ends_with(end.as_str()));
    let is_wide = |rule: &Rule| has_all_hosts(rule) || rule.matcher.hosts.iter().any(covers);
    let wide_rules: Vec<&Rule> = config.active_rules().filter(|rule| is_wide(rule)).collect();

    let can_be_left =
        |rule: &Rule| !is_wide(rule) && !wide_rules.iter().any(|wide| covers_paths(wide, rule));
    rules.overlap_with(route, can_be_left).0 == Overlap::Yes
}

/// Whether `hosts` restrict any active rule to some hosts.
pub fn restrict_any_rule(config: &Config) -> bool {
    !config.active_rules().all(has_all_hosts)
}

fn has_all_hosts(rule: &Rule) -> bool {
    rule.matcher.hosts.is_empty() || rule.matcher.hosts.contains(&HostPattern::Any)
}

/// Whether `wide` is known to match all methods and paths of `narrow`.
pub fn covers_paths(wide: &Rule, narrow: &Rule) -> bool {
    let has_methods = narrow
        .matcher
        .methods
        .iter()
        .all(|method| wide.matcher.methods.contains(method));

    has_methods
        && match (&wide.matcher.path, &narrow.matcher.path) {
            (PathMatcher::Any, _) => true,
            (PathMatcher::Prefix(wide), PathMatcher::Prefix(path) | PathMatcher::Exact(path)) => {
                path.starts_with(wide)
            }
            (PathMatcher::Prefix(wide), narrow) => {
                wide == "/" || narrow.beginning().starts_with(wide)
            }
            (PathMatcher::Exact(wide), PathMatcher::Exact(path)) => wide == path,
            (PathMatcher::Regex(wide), PathMatcher::Regex(narrow)) => {
                wide.as_str() == narrow.as_str()
            }
            (PathMatcher::Exact(_) | PathMatcher::Regex(_), _) => false,
        }
}

/// The text of a pattern that has a port, and the pattern without it.
fn without_port(pattern: &HostPattern) -> Option<(&str, HostPattern)> {
    let strip_port = |text: &str| {
        text.rsplit_once(':')
            .filter(|(_, port)| port.parse::<u32>().is_ok())
            .map(|(host, _)| host.to_owned())
    };

    match pattern {
        HostPattern::Any => None,
        HostPattern::Exact(text) => Some((text, HostPattern::Exact(strip_port(text)?))),
        HostPattern::Suffix(text) => Some((text, HostPattern::Suffix(strip_port(text)?))),
    }
}
