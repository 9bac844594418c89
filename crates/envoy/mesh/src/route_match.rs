//! Reads the conditions of a mesh's routes.

use envoy_model::paths::overlap::{Overlap, RouteMatch, RoutePath};

use crate::gateway::{PathType, RuleMatch};
use crate::istio::VirtualMatch;
use crate::target_proxies::Usage;

impl From<Usage> for Overlap {
    fn from(usage: Usage) -> Self {
        match usage {
            Usage::No => Self::No,
            Usage::Maybe(why) => Self::Maybe(why),
            Usage::Yes => Self::Yes,
        }
    }
}

impl<'m> From<VirtualMatch<'m>> for RouteMatch<'m> {
    fn from(condition: VirtualMatch<'m>) -> Self {
        let path = (condition.exact_path().map(RoutePath::Exact))
            .or_else(|| condition.path_prefix().map(RoutePath::Prefix))
            .or_else(|| condition.path_regex().map(RoutePath::Regex));

        Self {
            path: path.unwrap_or_default(),
            ignores_case: condition.ignores_case(),
            methods: Vec::from_iter(condition.method()),
            hosts: Vec::new(),
        }
    }
}

impl<'m> From<RuleMatch<'m>> for RouteMatch<'m> {
    fn from(condition: RuleMatch<'m>) -> Self {
        let path = match condition.path_type() {
            PathType::Prefix => RoutePath::Segments(condition.path()),
            PathType::Exact => RoutePath::Exact(condition.path()),
            PathType::Regex => RoutePath::Regex(condition.path()),
            PathType::Other(name) => RoutePath::Unknown(name),
        };

        Self {
            path,
            methods: Vec::from_iter(condition.method()),
            ..Self::default()
        }
    }
}
