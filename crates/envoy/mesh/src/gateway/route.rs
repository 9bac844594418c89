//! An `HTTPRoute` or a `GRPCRoute`, its rules, and their conditions.

use std::time::Duration;

use envoy_model::rewrite::Rewrite;
use envoy_yaml::{Node, Span};

use super::target::{Target, TargetRef};
use crate::kubernetes::{Id, Index, Location, Resource, is_time_limit, parse_duration, view};

view!(
    /// A route of either kind.
    Route(Resource)
);
view!(HttpRoute(Route) = "HTTPRoute");
view!(GrpcRoute(Route) = "GRPCRoute");

impl<'m> Route<'m> {
    pub fn all(index: &Index<'m>) -> impl Iterator<Item = Self> {
        let http_routes = index.all::<HttpRoute>().map(|route| *route);
        http_routes.chain(index.all::<GrpcRoute>().map(|route| *route))
    }

    pub fn hostnames(self) -> Vec<&'m str> {
        self.spec_texts("hostnames")
    }

    pub fn hostnames_location(self) -> Location<'m> {
        self.spec_location("hostnames")
    }

    pub fn parent_refs(self) -> impl Iterator<Item = TargetRef<'m>> {
        self.spec_list("parentRefs").iter().map(TargetRef)
    }

    /// What the route is attached to.
    pub fn parents(self) -> impl Iterator<Item = Target<'m>> {
        let namespace = self.namespace();
        self.parent_refs()
            .map(move |parent| parent.resolve(namespace))
    }

    pub fn rules(self) -> impl Iterator<Item = RouteRule<'m>> {
        self.spec_list("rules").iter().map(RouteRule)
    }

    pub fn rule_path(self, number: usize) -> String {
        format!("{}spec.rules[{number}]", self.path())
    }
}

/// An entry of `rules`.
#[derive(Clone, Copy)]
pub struct RouteRule<'m>(&'m Node);

impl<'m> RouteRule<'m> {
    pub fn name(self) -> Option<&'m str> {
        self.0.text_field("name")
    }

    pub fn span(self) -> Span {
        self.0.span()
    }

    pub fn conditions(self) -> impl Iterator<Item = RuleMatch<'m>> {
        self.0.list("matches").iter().map(RuleMatch)
    }

    pub fn timeout(self) -> Option<Duration> {
        parse_duration(self.0.at(&["timeouts", "request"])?)
    }

    pub fn redirects(self) -> bool {
        self.filter("RequestRedirect").is_some()
    }

    pub fn mirror_span(self) -> Option<Span> {
        self.filter("RequestMirror").map(Node::span)
    }

    /// The line of the rule's `retry`; `None` if it is absent or has `attempts: 0`.
    pub fn retry_span(self) -> Option<Span> {
        let retry = self.0.get("retry")?;
        (retry.get("attempts").and_then(Node::integer) != Some(0)).then(|| retry.span())
    }

    /// The line of `backendRequest`, which limits each try if the rule has a `retry`.
    pub fn per_try_timeout_span(self) -> Option<Span> {
        let timeout = self.0.at(&["timeouts", "backendRequest"])?;
        (self.retry_span().is_some() && is_time_limit(timeout)).then(|| timeout.span())
    }

    /// Whether Envoy Gateway may put a credential injector into the cluster of a backend. A filter
    /// that the files lack may be one.
    pub fn may_inject_in_cluster(self, index: &Index<'m>, namespace: &'m str) -> bool {
        let backends = self.0.list("backendRefs").iter();
        let mut references = backends
            .flat_map(|backend| backend.list("filters"))
            .filter_map(|filter| resolve(filter.get("extensionRef")?, namespace));

        references.any(|id| {
            index
                .find(id)
                .is_none_or(|filter| filter.spec("credentialInjection").is_some())
        })
    }

    /// The types of the filters by which the rule or one of its backends changes a request or a
    /// response.
    pub fn changes(self) -> Vec<(&'m str, Span)> {
        const CHANGING: [&str; 4] = [
            "URLRewrite",
            "RequestHeaderModifier",
            "ResponseHeaderModifier",
            "ExtensionRef",
        ];

        self.all_filters()
            .filter_map(|filter| Some((filter.text_field("type")?, filter.span())))
            .filter(|(kind, _)| CHANGING.contains(kind))
            .collect()
    }

    /// The `set`, `add` and `remove` by which the rule or one of its backends changes a request's
    /// headers.
    pub fn header_changes(self) -> impl Iterator<Item = &'m Node> {
        self.all_filters()
            .filter_map(|filter| filter.get("requestHeaderModifier"))
    }

    /// Lists the rewrites of the rule and its backends. `None` stands for an `HTTPRouteFilter` that
    /// the files lack.
    pub fn rewrites(self, index: &Index<'m>, namespace: &'m str) -> Vec<Option<Rewrite<'m>>> {
        let mut rewrites = Vec::new();

        for filter in self.all_filters() {
            if let Some(path) = filter.at(&["urlRewrite", "path"]) {
                rewrites.push(Some(match path.text_field("replaceFullPath") {
                    Some(full) => Rewrite::Full(full),
                    None => {
                        Rewrite::Prefix(path.text_field("replacePrefixMatch").unwrap_or_default())
                    }
                }));
            }

            let reference = filter
                .get("extensionRef")
                .and_then(|node| resolve(node, namespace));
            let Some(id @ ("HTTPRouteFilter", ..)) = reference else {
                continue;
            };
            let Some(extension) = index.find(id) else {
                rewrites.push(None);
                continue;
            };
            if let Some(regex) =
                extension
                    .node()
                    .at(&["spec", "urlRewrite", "path", "replaceRegexMatch"])
            {
                rewrites.push(Some(Rewrite::from_regex(regex, "pattern", "substitution")));
            }
        }

        rewrites
    }

    pub const fn node(self) -> &'m Node {
        self.0
    }

    /// Lists the resources that the rule refers to: its backends, and the `extensionRef`s of its
    /// filters. `namespace` is the route's, and the default for a reference.
    pub fn references(self, namespace: &'m str) -> impl Iterator<Item = Id<'m>> {
        let filters = self.0.list("filters").iter();
        let extensions =
            filters.filter_map(move |filter| resolve(filter.get("extensionRef")?, namespace));

        self.backends(namespace).chain(extensions)
    }

    /// Lists the rule's backends. `namespace` is the route's, and the default.
    pub fn backends(self, namespace: &'m str) -> impl Iterator<Item = Id<'m>> {
        let backends = self.0.list("backendRefs").iter();
        backends.filter_map(move |backend| resolve(backend, namespace))
    }

    /// The filters of the rule's backends, and its own.
    fn all_filters(self) -> impl Iterator<Item = &'m Node> {
        let backends = self.0.list("backendRefs").iter();
        backends
            .chain([self.0])
            .flat_map(|node| node.list("filters"))
    }

    fn filter(self, kind: &str) -> Option<&'m Node> {
        self.0
            .list("filters")
            .iter()
            .find(|filter| filter.text_field("type") == Some(kind))
    }
}

/// The resource that a backend or an `extensionRef` names.
fn resolve<'m>(reference: &'m Node, namespace: &'m str) -> Option<Id<'m>> {
    let kind = reference.text_field("kind").unwrap_or("Service");
    let name = reference.text_field("name")?;
    let namespace = reference.text_field("namespace").unwrap_or(namespace);
    Some((kind, name, namespace))
}

/// An entry of `matches`.
#[derive(Clone, Copy)]
pub struct RuleMatch<'m>(&'m Node);

pub enum PathType<'m> {
    Prefix,
    Exact,
    Regex,
    Other(&'m str),
}

impl<'m> RuleMatch<'m> {
    pub(crate) fn path_type(self) -> PathType<'m> {
        match self.0.at(&["path", "type"]).and_then(Node::text) {
            Some("PathPrefix") | None => PathType::Prefix,
            Some("Exact") => PathType::Exact,
            Some("RegularExpression") => PathType::Regex,
            Some(unknown) => PathType::Other(unknown),
        }
    }

    pub fn path(self) -> &'m str {
        self.0
            .at(&["path", "value"])
            .and_then(Node::text)
            .unwrap_or("/")
    }

    pub fn method(self) -> Option<&'m str> {
        self.0.text_field("method")
    }

    pub fn reads_header(self, name: &str) -> bool {
        self.0
            .list("headers")
            .iter()
            .filter_map(|header| header.text_field("name"))
            .any(|header| header.eq_ignore_ascii_case(name))
    }

    pub fn is_path_only(self) -> bool {
        is_path_only(self.0)
    }

    /// Returns the path prefix of the gRPC calls that match, `/SERVICE/` or `/SERVICE/METHOD`;
    /// `None` if the service is left open or is a regex.
    pub(crate) fn call_prefix(self) -> Option<String> {
        let call = self.0.get("method")?;
        if call.text_field("type") == Some("RegularExpression") {
            return None;
        }

        let service = call.text_field("service")?;
        let method = call.text_field("method").unwrap_or_default();
        Some(format!("/{service}/{method}"))
    }
}

/// Whether a route condition of Istio or of the Gateway API tests nothing but the path.
pub fn is_path_only(condition: &Node) -> bool {
    condition
        .members()
        .iter()
        .all(|(name, _)| ["uri", "path", "name", "ignoreUriCase"].contains(&name.as_str()))
}
