//! Finds the routes that rewrite a path which no rule covers into a covered one.
//!
//! The filter sees the client's path. With a rule for `/payments`, a route that rewrites `/api` to
//! `/payments` therefore runs payments unprotected. The chart's `_check-rewrites.tpl` does the
//! same.

use envoy_mesh::entries::{RouteEntry, Source};
use envoy_mesh::gateway::HttpRoute;
use envoy_mesh::kubernetes::{ById, Id, Index, is_same_id};
use envoy_model::paths::overlap::{RouteMatch, RoutePath, RuleSet};
use envoy_model::rewrite::{Rewrite, regex_beginning};
use idempotency::config::{PathMatcher, Rule};
use idempotency_check::Code;
use idempotency_check::Report;

use super::bypass::Protection;

/// One path in lower case, or all that begin with it.
#[derive(Clone)]
struct Paths {
    text: String,
    is_prefix: bool,
}

/// An entry that rewrites the path.
pub struct Rewriting<'m> {
    entry: &'m RouteEntry<'m>,
    /// `None` stands for an `HTTPRouteFilter` that the files lack.
    rewrites: Vec<Option<Rewrite<'m>>>,
}

/// What a rewrite makes of the requests of one condition of a route.
struct Mapping<'m> {
    entry: &'m RouteEntry<'m>,
    from: Paths,
    /// The beginning of each rewritten path, in lower case.
    to: String,
    rewrite: Rewrite<'m>,
    is_by_segments: bool,
    /// Empty for all.
    methods: Vec<&'m str>,
}

/// Warns of each route that rewrites its way around `own`, unless one of `all` filters covers the
/// client's path.
pub fn check<'m>(
    index: &Index<'m>,
    rewriting: &[Rewriting<'m>],
    own: &Protection<'_, 'm>,
    all: &[Protection<'_, 'm>],
    report: &mut Report,
) {
    // A sidecar gets the path that its caller has already rewritten.
    let is_waypoint = own.target_proxies.is_waypoint();
    if !own.target_proxies.routes_by_host() && !is_waypoint {
        return;
    }

    let mut mappings = mappings(rewriting, report);
    mappings.retain(|mapping| {
        if is_waypoint || mapping.entry.lacks_root() {
            mapping.entry.may_be_in(index, &own.target_proxies)
        } else {
            mapping.entry.is_on_gateway()
        }
    });
    if mappings.is_empty() {
        return;
    }

    let protected = protected_backends(index, own);
    let is_any_known = !protected.is_empty();
    let protected: ById<'m, ()> = protected.into_iter().map(|id| (id, ())).collect();

    for mapping in &mappings {
        let mut backends = mapping.entry.backends.iter();
        let has_protected_backend = backends.any(|id| is_waypoint || protected.contains(*id));

        let bypassed_path = own.config.enforced_rules().find_map(|rule| {
            // Without any covered route, only a rewrite that names a rule's path shows its backend.
            let is_named = !is_any_known && Paths::from_rule(rule).has(&mapping.to);
            if !has_protected_backend && !is_named {
                return None;
            }

            let client = mapping.client_paths(rule, &mappings);
            client
                .into_iter()
                .find(|paths| !is_covered(index, own, all, mapping, rule, paths))
        });
        if let Some(paths) = bypassed_path {
            warn(mapping.entry, &paths, report);
        }
    }
}

fn protected_backends<'m>(index: &Index<'m>, own: &Protection<'_, 'm>) -> Vec<Id<'m>> {
    let rules = RuleSet::enforced(own.config);

    own.entries
        .iter()
        .filter(|entry| entry.may_be_in(index, &own.target_proxies) && entry.may_take(&rules))
        .flat_map(|entry| entry.backends.iter().copied())
        .collect()
}

/// Whether a rule covers the client's `paths`, with each method of `target` that the route takes.
/// `bypass` then reports the route if it lacks the filter, or has another host.
fn is_covered<'m>(
    index: &Index<'m>,
    own: &Protection<'_, 'm>,
    all: &[Protection<'_, 'm>],
    mapping: &Mapping<'m>,
    target: &Rule,
    paths: &Paths,
) -> bool {
    let covering: Vec<&Rule> = all
        .iter()
        .filter(|other| {
            std::ptr::eq(*other, own)
                || (other.target_proxies.routes_by_host()
                    && mapping.entry.may_be_in(index, &other.target_proxies))
        })
        .flat_map(|protection| protection.config.enforced_rules())
        .filter(|rule| {
            !matches!(rule.matcher.path, PathMatcher::Regex(_))
                && Paths::from_rule(rule).includes(paths)
        })
        .collect();

    target
        .matcher
        .methods
        .iter()
        .filter(|method| mapping.methods.is_empty() || mapping.methods.contains(&method.as_str()))
        .all(|method| {
            covering
                .iter()
                .any(|rule| rule.matcher.methods.contains(method))
        })
}

fn warn(entry: &RouteEntry<'_>, client: &Paths, report: &mut Report) {
    let path = if client.text.is_empty() {
        "/"
    } else {
        &client.text
    };

    let origin = match entry.source {
        Source::Virtual { route, .. } if !route.has("rewrite") => {
            format!(". It inherits the rewrite from {}", entry.root().title())
        }
        Source::Virtual { .. } | Source::GatewayApi { .. } => String::new(),
    };

    report.warn(
        Code::Bypassed,
        entry.location(),
        format!("{} may rewrite {path} to a covered path, which then runs unprotected: the filter sees the client's path{origin}", entry.resource.title()),
        format!("cover {path} with a rule that has the same methods and settings. In the chart, add it to paths if the covered path is there too"),
    );
}

/// Lists the entries that rewrite the path.
pub fn find_all<'m>(index: &Index<'m>, entries: &'m [RouteEntry<'m>]) -> Vec<Rewriting<'m>> {
    let mut all = Vec::new();

    for entry in entries {
        let rewrites = match entry.source {
            Source::Virtual { parent, route, .. } => {
                match route.origin_of("rewrite", parent).rewrite() {
                    Some(rewrite) => vec![Some(rewrite)],
                    None => continue,
                }
            }
            Source::GatewayApi { route, rule } if route.is::<HttpRoute>() => {
                rule.rewrites(index, route.namespace())
            }
            Source::GatewayApi { .. } => continue,
        };

        if !rewrites.is_empty() {
            all.push(Rewriting { entry, rewrites });
        }
    }

    all
}

fn mappings<'m>(rewriting: &[Rewriting<'m>], report: &mut Report) -> Vec<Mapping<'m>> {
    let mut mappings = Vec::new();

    for Rewriting { entry, rewrites } in rewriting {
        if entry.lacks_delegate {
            report.add_unchecked("the rewrites of a delegate that the files lack");
        }

        for &rewrite in rewrites {
            let Some(rewrite) = rewrite else {
                report.add_unchecked("the rewrites of an HTTPRouteFilter that the files lack");
                continue;
            };

            for condition in entry.matches(&[]) {
                mappings.push(Mapping::new(entry, condition, rewrite));
            }
        }
    }

    mappings
}

impl<'m> Mapping<'m> {
    fn new(entry: &'m RouteEntry<'m>, condition: RouteMatch<'m>, rewrite: Rewrite<'m>) -> Self {
        let rewrite = match (rewrite, condition.path) {
            (Rewrite::Prefix(path), RoutePath::Exact(_) | RoutePath::Regex(_)) => {
                Rewrite::Full(path)
            }
            _ => rewrite,
        };
        let mut from = Paths::from_route(condition.path);
        let mut to = rewrite.beginning().to_lowercase();

        // The Gateway API replaces whole segments, so a last slash means nothing there.
        let is_by_segments = matches!(
            (entry.source, rewrite),
            (Source::GatewayApi { .. }, Rewrite::Prefix(_))
        );
        if is_by_segments {
            from.text = from.text.trim_end_matches('/').to_owned();
            to = to.trim_end_matches('/').to_owned();
        }

        Self {
            entry,
            from,
            to,
            rewrite,
            is_by_segments,
            methods: condition.methods,
        }
    }

    /// Lists the clients' paths that may become those of the rule.
    fn client_paths(&self, rule: &Rule, all: &[Self]) -> Vec<Paths> {
        let target = Paths::from_rule(rule);

        // The rule covers the path that the rewrite writes.
        if target.has(&self.to) {
            // A longer path stays covered if the rule is for a prefix, or the rewrite drops its
            // rest.
            let is_prefix = self.from.is_prefix && (target.is_prefix || !self.keeps_rest());
            return vec![Paths {
                is_prefix,
                ..self.from.clone()
            }];
        }

        // Or it covers a path below that one, whose rest must come from the client.
        match self.rest_of(&target) {
            Some(rest) if !self.strips_rule_path(&target, all) => {
                self.paths_with_rest(rest, target.is_prefix)
            }
            Some(_) | None => Vec::new(),
        }
    }

    /// What must follow the rewritten beginning to make `target`; `None` if nothing can.
    fn rest_of<'t>(&self, target: &'t Paths) -> Option<&'t str> {
        let rest = target.text.strip_prefix(&self.to)?;
        let replaces_whole_path = matches!(self.rewrite, Rewrite::Full(_));
        let splits_segment = self.is_by_segments && !rest.starts_with('/');

        (!replaces_whole_path && !splits_segment).then_some(rest)
    }

    /// The clients' paths that are rewritten to ones with this rest.
    fn paths_with_rest(&self, rest: &str, is_prefix: bool) -> Vec<Paths> {
        // What a regex makes of a path is not known, so any path of the route may become it.
        if !self.keeps_rest() {
            return vec![self.from.clone()];
        }

        let joined = |separator: &str| Paths {
            text: format!("{}{separator}{rest}", self.from.text),
            is_prefix,
        };
        // Istio joins the texts as they are, and a service may take two slashes for one.
        if self.to.ends_with('/') && !self.from.text.ends_with('/') {
            vec![joined("/"), joined("")]
        } else {
            vec![joined("")]
        }
    }

    /// Whether the rewrite replaces only the beginning of a path.
    const fn keeps_rest(&self) -> bool {
        matches!(self.rewrite, Rewrite::Prefix(_))
    }

    /// Whether a route takes a rule's path away before it reaches this one's backend. If `/api` is
    /// stripped, a rule for `/api/payments` doesn't call for one for `/api/api/payments`.
    fn strips_rule_path(&self, target: &Paths, all: &[Self]) -> bool {
        all.iter().any(|other| {
            let prefix = other.from.text.trim_end_matches('/');
            let is_stripped = !prefix.is_empty()
                && other.from.is_prefix
                && format!("{}/", target.text).starts_with(&format!("{prefix}/"))
                && !other.to.starts_with(prefix);
            let is_certain = other.entry.is_path_only()
                && !other.entry.lacks_root()
                && !other.entry.may_be_dropped();

            is_stripped && (std::ptr::eq(other, self) || (is_certain && self.shares_backend(other)))
        })
    }

    fn shares_backend(&self, other: &Self) -> bool {
        let mut own = self.entry.backends.iter();
        own.any(|id| {
            other
                .entry
                .backends
                .iter()
                .any(|backend| is_same_id(*id, *backend))
        })
    }
}

impl Paths {
    /// A regex counts as the prefix with which it begins.
    fn from_rule(rule: &Rule) -> Self {
        let matcher = &rule.matcher.path;
        let text = match matcher {
            PathMatcher::Exact(path) | PathMatcher::Prefix(path) => path.as_str(),
            PathMatcher::Any | PathMatcher::Regex(_) => matcher.beginning(),
        };

        Self {
            text: text.to_lowercase(),
            is_prefix: !matches!(matcher, PathMatcher::Exact(_)),
        }
    }

    fn from_route(path: RoutePath<'_>) -> Self {
        let text = match path {
            RoutePath::Exact(text) | RoutePath::Prefix(text) | RoutePath::Segments(text) => text,
            RoutePath::Regex(pattern) => regex_beginning(pattern),
            RoutePath::Any | RoutePath::Unknown(_) => "/",
        };

        Self {
            text: text.to_lowercase(),
            is_prefix: !matches!(path, RoutePath::Exact(_)),
        }
    }

    /// Whether the path is among these, with or without a last slash.
    fn has(&self, path: &str) -> bool {
        if self.is_prefix {
            format!("{path}/").starts_with(&self.text)
        } else {
            path.trim_end_matches('/') == self.text.trim_end_matches('/')
        }
    }

    fn includes(&self, other: &Self) -> bool {
        self.has(&other.text) && (self.is_prefix || !other.is_prefix)
    }
}
