//! How a route of Envoy changes the path of a request.

use envoy_yaml::Node;
use regex_lite::Regex;

pub enum PathRewrite<'m> {
    /// Replaces the part that the route has matched.
    Prefix(&'m str),
    /// Replaces each match of the pattern. The substitution is in the syntax of the crate `regex`.
    Regex {
        pattern: Regex,
        substitution: String,
    },
    /// A template, or a pattern that can't be read. Each result begins with this text.
    Opaque(&'m str),
}

impl<'m> PathRewrite<'m> {
    pub(super) fn from_action(action: &'m Node) -> Option<Self> {
        if let Some(prefix) = action.text_field("prefix_rewrite") {
            return Some(Self::Prefix(prefix));
        }
        if let Some(rewrite) = action.get("regex_rewrite") {
            return Some(Self::from_regex(rewrite));
        }

        let template = match action.get("path_rewrite_policy") {
            Some(policy) => policy.at(&["typed_config", "path_template_rewrite"]),
            None => Some(action.get("path_rewrite")?),
        };
        let template = template.and_then(Node::text).unwrap_or_default();
        template.split(['{', '%']).next().map(Self::Opaque)
    }

    fn from_regex(rewrite: &Node) -> Self {
        let pattern = rewrite.at(&["pattern", "regex"]).and_then(Node::text);
        let Some(Ok(pattern)) = pattern.map(Regex::new) else {
            return Self::Opaque("");
        };

        let written = rewrite.text_field("substitution").unwrap_or_default();
        let mut substitution = written.replace('$', "$$");
        for group in 0..=9 {
            substitution = substitution.replace(&format!("\\{group}"), &format!("${{{group}}}"));
        }

        Self::Regex {
            pattern,
            substitution,
        }
    }
}
