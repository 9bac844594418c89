//! Finds the route that a path takes as it is written.

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;

use regex_lite::Regex;

use crate::envoy::{Route, VirtualHost};
use crate::rewrite::regex_beginning;

/// A route with its index in its virtual host.
type NumberedRoute<'m> = (usize, Route<'m>);

/// The routes of a virtual host that test neither headers nor the query.
#[derive(Default)]
pub struct RouteIndex<'m> {
    by_matched_path: HashMap<&'m str, Vec<IndexedRoute<'m>>>,
    /// The answers so far. Each route asks for the path of each rule, and many regular expressions
    /// may have the same beginning.
    first_by_path: RefCell<HashMap<String, Option<NumberedRoute<'m>>>>,
}

struct IndexedRoute<'m> {
    number: usize,
    route: Route<'m>,
    /// Compiled when a path first has the route's beginning.
    regex: OnceCell<Option<Regex>>,
}

impl<'m> RouteIndex<'m> {
    pub fn new(host: VirtualHost<'m>) -> Self {
        let mut index = Self::default();

        for (number, route) in host.routes().enumerate() {
            let condition = route.condition();
            if condition.headers().next().is_some() || condition.tests_query() {
                continue;
            }

            if let Some(matched) = matched_path(route) {
                let routes = index.by_matched_path.entry(matched).or_default();
                routes.push(IndexedRoute {
                    number,
                    route,
                    regex: OnceCell::new(),
                });
            }
        }

        index
    }

    /// The first route that takes all requests with this path.
    pub fn first_taking(&self, path: &str) -> Option<NumberedRoute<'m>> {
        let mut first_by_path = self.first_by_path.borrow_mut();
        *first_by_path
            .entry(path.to_owned())
            .or_insert_with(|| self.search(path))
    }

    fn search(&self, path: &str) -> Option<NumberedRoute<'m>> {
        let mut candidates = Vec::new();

        for beginning in (0..=path.len()).filter_map(|end| path.get(..end)) {
            if let Some(routes) = self.by_matched_path.get(beginning) {
                candidates.extend(routes.iter().find(|route| route.takes(path)));
            }
        }

        let first = candidates.into_iter().min_by_key(|route| route.number)?;
        Some((first.number, first.route))
    }
}

impl IndexedRoute<'_> {
    fn takes(&self, path: &str) -> bool {
        let Some(pattern) = self.route.condition().regex() else {
            return takes(self.route, path);
        };

        let regex = self.regex.get_or_init(|| whole_path_regex(pattern));
        regex.as_ref().is_some_and(|regex| regex.is_match(path))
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
