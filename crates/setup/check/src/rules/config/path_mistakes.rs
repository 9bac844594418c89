//! Finds the paths of rules that are written as a list or a pattern, and are not read as one.

use idempotency::config::{Config, ConfigWarning, PathMatcher};

/// What a path seems to mean, and how to write that.
pub struct PathMistake {
    pub message: String,
    pub advice: &'static str,
}

/// Lists the mistakes in the paths of all rules.
pub(super) fn warnings(config: &Config) -> Vec<ConfigWarning> {
    let mut warnings = Vec::new();

    for (index, rule) in config.rules.iter().enumerate() {
        if let Some(PathMistake { message, advice }) = find(&rule.matcher.path) {
            warnings.push(ConfigWarning {
                path: format!("rules[{index}].match.path"),
                message: format!("{message}: {advice}"),
            });
        }
    }

    warnings
}

pub fn find(matcher: &PathMatcher) -> Option<PathMistake> {
    match matcher {
        PathMatcher::Any => None,
        PathMatcher::Exact(path) | PathMatcher::Prefix(path) => in_literal(path),
        PathMatcher::Regex(regex) => in_regex(regex.as_str()),
    }
}

fn in_literal(path: &str) -> Option<PathMistake> {
    if let Some(pattern) = placeholder_in(path) {
        return Some(PathMistake {
            message: format!(
                "{pattern} is not a wildcard: exact and prefix are compared as text, so {path} covers hardly any request"
            ),
            advice: "write a prefix that ends before that part, or a regex such as \
                \"/payments/[^/]+/refund\"",
        });
    }

    // A semicolon alone begins a parameter of a segment.
    let is_list = path.contains([',', '|']) || path.contains(";/");
    is_list.then(|| PathMistake {
        message: format!(
            "{path} is read as one path, not as a list, so it covers hardly any request"
        ),
        advice: "give each path a rule of its own",
    })
}

fn in_regex(pattern: &str) -> Option<PathMistake> {
    if pattern.contains(",/") && !pattern.contains('[') {
        return Some(PathMistake {
            message: "a comma separates nothing in a regex, so it covers hardly any request"
                .to_owned(),
            advice: "separate the paths by |",
        });
    }

    // The loader closes the user's pattern with a bracket.
    let has_glob = pattern.contains("/*)") || pattern.contains("/*/");
    has_glob.then(|| PathMistake {
        message: "/* is any number of slashes in a regex, and covers no path below".to_owned(),
        advice: "write /.* for all that follows, or /[^/]+ for one segment",
    })
}

/// Whether a regex has the class `\w`, or `\W` in a negated one, and doesn't provide for escapes.
/// In Python and .NET, that class also takes the letters outside ASCII.
pub fn has_ascii_word_class(matcher: &PathMatcher) -> bool {
    let PathMatcher::Regex(regex) = matcher else {
        return false;
    };
    let pattern = regex.as_str().replace(r"\\", "");

    (pattern.contains(r"\w") || pattern.contains(r"[^\W")) && !pattern.contains('%')
}

/// Finds an apparent placeholder, or a part of a regex, in a literal path.
fn placeholder_in(path: &str) -> Option<&str> {
    let star = path.find('*').and_then(|at| path.get(at..=at));
    let brackets = [('{', '}'), ('<', '>'), ('[', ']')]
        .into_iter()
        .find_map(|(open, close)| {
            let rest = path.get(path.find(open)?..)?;
            rest.get(..=rest.find(close)?)
        });
    let named = path
        .split('/')
        .find(|part| part.len() > 1 && part.starts_with(':'));
    let of_regex = [".+", "\\d", "\\w"]
        .into_iter()
        .find(|pattern| path.contains(pattern));
    let anchor = path.ends_with('$').then_some("$");

    star.or(brackets).or(named).or(of_regex).or(anchor)
}
