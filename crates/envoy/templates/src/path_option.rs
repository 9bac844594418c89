//! What the option `--path` covers. A segment such as `:id`, `{id}`, `[id]` or `<id>` stands for any
//! one segment.

use crate::blocks::Scalar;

const BRACKETS: [char; 3] = ['{', '[', '<'];

/// How much of a request's path must match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    Prefix,
    Exact,
}

impl Extent {
    pub const fn setting(self) -> &'static str {
        match self {
            Self::Prefix => "prefix",
            Self::Exact => "exact",
        }
    }
}

/// A colon inside a segment is text, as in `/v1/payments:batch`.
pub fn is_parameter(segment: &str) -> bool {
    segment.starts_with(':') || segment.contains(BRACKETS)
}

/// Whether a framework lets this parameter take several segments, as with `[...rest]`,
/// `{rest...}`, `<path:rest>` and `{rest:path}`.
pub fn spans_segments(segment: &str) -> bool {
    let signs = ["...", "<path:", ":path}", ".+"];
    is_parameter(segment) && signs.iter().any(|sign| segment.contains(sign))
}

/// Whether a prefix also covers a longer last segment, as `/payments` covers `/payments-webhook`.
pub fn ends_in_text(path: &str) -> bool {
    let last = path.rsplit('/').next().unwrap_or_default();
    !last.is_empty() && !is_parameter(last)
}

/// The member of `match.path`, as YAML.
pub fn condition(path: &str, extent: Extent) -> String {
    if !path.split('/').any(is_parameter) {
        return format!("{}: {}", extent.setting(), Scalar::json(path));
    }

    let segments = path.trim_end_matches('/').split('/').map(|segment| {
        if is_parameter(segment) {
            "[^/]+".to_owned()
        } else {
            regex_syntax::escape(segment)
        }
    });
    let rest = match extent {
        Extent::Exact => "",
        Extent::Prefix if ends_in_text(path) => ".*",
        Extent::Prefix => "(/.*)?",
    };
    let regex = Vec::from_iter(segments).join("/") + rest;
    format!("regex: {}", Scalar::json(&regex))
}
