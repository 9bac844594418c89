//! Recognises a template, such as one of Helm, Jinja, ERB or `envsubst`, in a text that can't be
//! parsed, or by a variable in a value.

use crate::node::Node;

/// What begins a placeholder or a statement.
const MARKERS: [&str; 5] = ["{{", "{%", "<%", "${", "%{"];
/// What stands before the name of a variable.
const VARIABLE_OPENERS: [&str; 6] = ["${", "$(", "%{", "{{", "{% ", "<%="];
/// How far from a placeholder a parser may report the error that it causes.
const MAX_LINES_FROM_ERROR: usize = 2;
/// What follows `#@` in the annotations and statements of ytt.
#[rustfmt::skip]
const YTT_DIRECTIVES: [&str; 11] = [
    "data/", "overlay/", "schema/", "yaml/", " load(", " def ", " if ", " if/end ", " for ", " for/end ", " template.",
];

pub const YTT_ADVICE: &str =
    "this is a template of ytt: fill it in first, with `ytt -f`, and give the result";
pub const ADVICE: &str = "this is a template: fill it in first, as with `helm template` or `envsubst`, and give the result";

/// Returns the line of a placeholder that explains a syntax error at `error_line`. One that is
/// elsewhere counts only at the start of its line, because `${HOST}` is a valid value of YAML, and
/// `{{` is valid Lua.
pub fn placeholder_line(text: &str, error_line: usize) -> Option<usize> {
    for (line, number) in text.lines().zip(1_usize..) {
        let line = line.trim_start();
        let Some(offset) = unquoted_marker(line) else {
            continue;
        };

        if offset == 0 || number.abs_diff(error_line) <= MAX_LINES_FROM_ERROR {
            return Some(number);
        }
    }

    None
}

/// Returns the first line with code of ytt. That code stands in comments, so the template parses,
/// but with empty values, and with one copy of what a loop would repeat.
pub fn ytt_line(text: &str) -> Option<usize> {
    for (line, number) in text.lines().zip(1_usize..) {
        let Some((before, code)) = line.split_once("#@") else {
            continue;
        };
        let before = before.trim();

        let is_statement =
            before.is_empty() && YTT_DIRECTIVES.iter().any(|start| code.starts_with(start));
        let is_value =
            !before.contains('#') && before.ends_with([':', '-']) && code.starts_with(' ');
        if is_statement || is_value {
            return Some(number);
        }
    }

    None
}

/// Whether a value has a variable. Inside a text, `$name` needs a capital, since `/$batch` is a
/// usual path.
pub fn has_variable(text: &str) -> bool {
    begins_with_variable(text) || contains_variable(text, char::is_ascii_uppercase)
}

/// Whether filling in a template may change a text or a key at any depth. This also counts
/// what is too doubtful for a warning, such as `/$batch`.
pub fn may_have_variable(node: &Node) -> bool {
    let may_change = |text: &str| {
        MARKERS.iter().any(|marker| text.contains(marker))
            || contains_variable(text, |first| {
                first.is_ascii_alphabetic() || "_(".contains(*first)
            })
    };
    let keys = node.members().iter().map(|(key, _)| key.as_str());

    node.has_foreign_tag
        || keys.chain(node.text()).any(may_change)
        || node.children().any(may_have_variable)
}

pub fn begins_with_variable(text: &str) -> bool {
    opens_variable(text.trim_start(), char::is_ascii_alphabetic)
}

fn contains_variable(text: &str, begins_bare_name: fn(&char) -> bool) -> bool {
    text.match_indices(['$', '%', '{', '<', '_'])
        .filter_map(|(offset, _)| text.get(offset..))
        .any(|rest| opens_variable(rest, begins_bare_name))
}

/// `begins_bare_name` tests the character after a `$` without a bracket.
fn opens_variable(text: &str, begins_bare_name: fn(&char) -> bool) -> bool {
    // `__NAME__` needs capitals, since `/__health__` is a usual path.
    if let Some(rest) = text.strip_prefix("__")
        && let Some((name, _)) = rest.split_once("__")
    {
        return name.starts_with(|first: char| first.is_ascii_uppercase())
            && name
                .chars()
                .all(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'));
    }

    for opener in VARIABLE_OPENERS {
        if let Some(rest) = text.strip_prefix(opener) {
            let name = rest.trim_start_matches([' ', '-']);
            return name
                .starts_with(|first: char| first.is_ascii_alphabetic() || "_.$".contains(first));
        }
    }

    text.strip_prefix('$')
        .is_some_and(|name| name.starts_with(|first: char| begins_bare_name(&first)))
}

/// The offset of the line's first marker that is in no string and no comment.
fn unquoted_marker(line: &str) -> Option<usize> {
    let mut open_quote = None;

    for (offset, character) in line.char_indices() {
        let rest = line.get(offset..)?;
        match (open_quote, character) {
            (Some(quote), _) if quote == character => open_quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => open_quote = Some(character),
            (None, '#') => return None,
            (None, _) if MARKERS.iter().any(|marker| rest.starts_with(marker)) => {
                return Some(offset);
            }
            (None, _) => {}
        }
    }

    None
}
