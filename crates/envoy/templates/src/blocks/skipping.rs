//! The matcher by which requests that no rule can cover skip our filters.

use std::collections::BTreeSet;
use std::fmt::Display;

use askama::Template;
use idempotency::config::Config;

use super::scalar::Scalar;

const SAFE_METHODS: &str = "GET|HEAD|OPTIONS";
/// A path that no service reads as another one.
const PLAIN_PATH: &str = r"(/[\w-][\w.-]*)*/?(\?.*)?";
/// Envoy tests one prefix after another, so more than these are shortened until they merge.
const MAX_PREFIXES: usize = 32;

/// The requests that no rule can cover.
#[derive(Clone, Template)]
#[template(path = "blocks/skipping/uncovered.yaml", escape = "none")]
pub struct Uncovered {
    other_paths: Option<OtherPaths>,
}

/// Plain paths that begin with none of the prefixes. A request with a key is not among them, so
/// that the module counts it as ignored.
#[derive(Clone, Template)]
#[template(path = "blocks/skipping/other-paths.yaml", escape = "none")]
struct OtherPaths {
    prefixes: BTreeSet<String>,
    key_headers: Vec<String>,
}

/// A `matcher_list` that skips the uncovered requests. Filters of one chain share it by an anchor.
#[derive(Clone, Template)]
#[template(path = "blocks/skipping/list.yaml", escape = "none")]
pub enum SkipList {
    Plain(Uncovered),
    Anchored(String, Uncovered),
    Alias(String),
}

/// The idempotency filter under a matcher that can only skip it.
#[derive(Template)]
#[template(path = "blocks/skipping/filter.yaml", escape = "none")]
pub struct Skipping<F: Display> {
    pub filter: F,
    pub list: SkipList,
}

#[derive(Template)]
#[template(path = "blocks/skipping/header.yaml", escape = "none")]
struct HeaderTest {
    header: Scalar,
    value_match: String,
}

impl Uncovered {
    /// Envoy sets it on a request that it redirects internally.
    pub const REDIRECT_HEADER: &str = "x-envoy-original-url";

    /// Requests with a safe method.
    pub const BY_METHOD: Self = Self { other_paths: None };

    /// Those, and the paths that no rule matches. This is wrong where a route names a rule.
    pub fn by_method_and_path(config: &Config) -> Self {
        let rules = config.rules.iter();
        let prefixes = rules.map(|rule| rule.matcher.path.beginning());
        let prefixes = merge_prefixes(prefixes);

        let fits_every_path = |prefix: &String| prefix.len() <= "/".len();
        if prefixes.is_empty() || prefixes.iter().any(fits_every_path) {
            return Self::BY_METHOD;
        }

        let other_paths = OtherPaths {
            prefixes,
            key_headers: config.key_headers.clone(),
        };
        Self {
            other_paths: Some(other_paths),
        }
    }
}

impl HeaderTest {
    fn prefix(header: &str, prefix: &str) -> Self {
        Self {
            header: Scalar::quoted(header),
            value_match: format!("prefix: {}, ignore_case: true", Scalar::quoted(prefix)),
        }
    }

    fn regex(header: &str, regex: &str) -> Self {
        Self {
            header: Scalar::quoted(header),
            value_match: format!("safe_regex: {{ google_re2: {{}}, regex: '{regex}' }}"),
        }
    }
}

/// Returns at most `MAX_PREFIXES` prefixes, with one of which each of the given ones begins.
fn merge_prefixes<'a>(prefixes: impl IntoIterator<Item = &'a str>) -> BTreeSet<String> {
    let mut merged: BTreeSet<String> = prefixes.into_iter().map(str::to_owned).collect();
    let mut length = merged.iter().map(String::len).max().unwrap_or_default();

    while merged.len() > MAX_PREFIXES {
        length = length.saturating_sub(1);
        merged = merged
            .iter()
            .map(|prefix| prefix.chars().take(length).collect())
            .collect();
    }

    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_prefixes_merge_into_a_few_that_miss_none() {
        let given: Vec<String> = (0..2000).map(|index| format!("/é/{index}/pay")).collect();

        let merged = merge_prefixes(given.iter().map(String::as_str));

        assert_eq!(merged.len(), 10);
        for path in given {
            assert!(
                merged.iter().any(|prefix| path.starts_with(prefix)),
                "{path}"
            );
        }
    }
}
