//! How a route of a mesh changes the path of a request.

use envoy_yaml::Node;

/// A rewrite of the path. It takes effect in the router, behind the filter.
#[derive(Clone, Copy)]
pub enum Rewrite<'m> {
    /// Replaces the whole path.
    Full(&'m str),
    /// Replaces the matched prefix, or the whole path if the route matches in another way.
    Prefix(&'m str),
    /// Substitutes by a regex. Each result begins with this text.
    Regex(&'m str),
}

impl<'m> Rewrite<'m> {
    /// Reads a substitution, whose two fields have other names in each API.
    pub fn from_regex(node: &'m Node, pattern_field: &str, substitution_field: &str) -> Self {
        let pattern = node.text_field(pattern_field).unwrap_or_default();
        let substitution = node.text_field(substitution_field).unwrap_or_default();

        // The part of a path in front of the match stays.
        if !pattern.starts_with('^') || pattern.contains('|') {
            return Self::Regex("");
        }

        Self::Regex(substitution.split('\\').next().unwrap_or_default())
    }

    /// The text with which each rewritten path begins.
    pub fn beginning(self) -> &'m str {
        match self {
            Self::Full(text) | Self::Prefix(text) | Self::Regex(text) => text,
        }
    }
}

/// A text with which all matches of a route's regex begin.
pub fn regex_beginning(pattern: &str) -> &str {
    if pattern.contains('|') {
        return "";
    }

    let pattern = pattern.trim_start_matches('^');
    let rest = pattern
        .trim_start_matches(|next: char| next.is_ascii_alphanumeric() || "/_-".contains(next));
    let is_last_optional = rest.starts_with(['?', '*', '{']);
    let length = (pattern.len() - rest.len()).saturating_sub(usize::from(is_last_optional));

    pattern.get(..length).unwrap_or_default()
}
