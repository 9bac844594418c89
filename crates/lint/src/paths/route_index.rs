//! Finds the route that a path takes as it is written.

use std::collections::HashMap;

use regex_lite::Regex;

use crate::model::envoy::{Route, VirtualHost};
use crate::model::rewrite::regex_beginning;

/// A route with its index in its virtual host.
type NumberedRoute<'m> = (usize, Route<'m>);

/// The routes of a virtual host that test neither headers nor the query.
#[derive(Default)]
pub struct RouteIndex<'m> {
    by_matched_path: HashMap<&'m str, Vec<NumberedRoute<'m>>>,
    with_regex: Vec<(Regex, NumberedRoute<'m>)>,
}

impl<'m> RouteIndex<'m> {
    pub fn new(host: VirtualHost<'m>) -> Self {
        let mut index = Self::default();

        for (number, route) in host.routes().enumerate() {
            let condition = route.condition();
            if condition.headers().next().is_some() || condition.tests_query() {
                continue;
            }

            if let Some(pattern) = condition.regex() {
                let entry = whole_path_regex(pattern).map(|regex| (regex, (number, route)));
                index.with_regex.extend(entry);
            } else if let Some(matched) = matched_path(route) {
                let routes = index.by_matched_path.entry(matched).or_default();
                routes.push((number, route));
            }
        }

        index
    }

    /// The first route that takes all requests with this path.
    pub fn first_taking(&self, path: &str) -> Option<NumberedRoute<'m>> {
        let mut candidates = Vec::new();

        for beginning in (0..=path.len()).filter_map(|end| path.get(..end)) {
            if let Some(routes) = self.by_matched_path.get(beginning) {
                candidates.extend(routes.iter().find(|(_, route)| takes(*route, path)));
            }
        }
        if let Some((_, route)) = self
            .with_regex
            .iter()
            .find(|(regex, _)| regex.is_match(path))
        {
            candidates.push(*route);
        }

        candidates.into_iter().min_by_key(|(number, _)| *number)
    }
}

pub fn takes(route: Route<'_>, path: &str) -> bool {
    let condition = route.condition();
    if let Some(pattern) = condition.regex() {
        return whole_path_regex(pattern).is_some_and(|regex| regex.is_match(path));
    }

    let Some(rest) = matched_path(route).and_then(|matched| path.strip_prefix(matched)) else {
        return false;
    };

    rest.is_empty()
        || condition.prefix().is_some()
        || (condition.segment_prefix().is_some() && rest.starts_with('/'))
}

/// The text with which each path of the route begins, and that its `prefix_rewrite` replaces.
pub fn matched_path(route: Route<'_>) -> Option<&str> {
    let condition = route.condition();
    let template = condition.path_template();

    condition
        .prefix()
        .or(condition.segment_prefix())
        .or(condition.exact_path())
        .or(condition.regex().map(regex_beginning))
        .or(template.and_then(|template| template.split(['{', '*']).next()))
}

fn whole_path_regex(pattern: &str) -> Option<Regex> {
    Regex::new(&format!("^(?:{pattern})$")).ok()
}
