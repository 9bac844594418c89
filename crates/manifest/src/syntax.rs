//! Names the cause of a syntax error, where a parser only says what it expected.

use saphyr::ScanError;

use crate::limits::Limit;

pub const INVISIBLE: &str =
    "a no-break space or another invisible character: replace it with a plain space";
const CODE_FENCE: &str = "a code fence of Markdown: remove it";

/// Why a text can't be read, and at which line.
#[derive(Debug)]
pub enum Error {
    /// The text is neither JSON nor YAML, for this cause.
    Syntax(usize, String),
    /// Like `Syntax`, with only the parser's own message.
    Unexplained {
        line: usize,
        why: String,
        /// Whether the parser blames the line's indentation.
        is_indentation: bool,
    },
    /// The text exceeds a limit, or its reader would not take it as it is meant.
    Refused(usize, String),
}

impl Error {
    pub(super) fn syntax(line: usize, cause: &str) -> Self {
        Self::Syntax(line, cause.to_owned())
    }

    pub(super) fn over_limit(limit: Limit, line: usize) -> Self {
        Self::Refused(line, limit.to_string())
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Syntax(line, why) | Self::Unexplained { line, why, .. } => {
                write!(f, "neither JSON nor YAML: line {line}: {why}")
            }
            Self::Refused(line, why) => write!(f, "line {line}: {why}"),
        }
    }
}

/// A line and a column, as `serde_json` counts them.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    pub line: usize,
    pub column: usize,
}

/// Explains an error of the YAML parser in `text`.
pub fn explain_yaml_error(text: &str, error: &ScanError) -> Error {
    let line = error.marker().line();
    // The parser reads ahead in brackets, and so meets its own limit before the command's lower
    // one.
    if error.info() == "recursion limit exceeded" {
        return Error::over_limit(Limit::Depth, line);
    }
    yaml_cause(text, error).unwrap_or_else(|| Error::Unexplained {
        line,
        why: error.info().to_owned(),
        is_indentation: error.info() == "invalid indentation",
    })
}

/// Whether an invisible character stands at the start of a plain scalar, or after its dash or a
/// colon. To YAML a no-break space is a letter, so one that is meant as a separator silently
/// changes the structure.
pub fn has_invisible_separator(plain: &str) -> bool {
    !plain.is_ascii()
        && plain
            .split(':')
            .chain(plain.strip_prefix('-'))
            .any(|rest| rest.starts_with(is_invisible))
}

/// Whether this is a non-ASCII space or a zero-width character, as in text that is pasted from a
/// web page or a word processor.
pub fn is_invisible(c: char) -> bool {
    (c.is_whitespace() && !c.is_ascii())
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// Whether the text starts with `{`, or is empty, after whitespace and comments. Comments with `#`
/// are skipped only if `hash_comments` is set.
pub fn begins_as_json(text: &str, hash_comments: bool) -> bool {
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_whitespace() || is_invisible(c));
        let is_line_comment = rest.starts_with("//") || (hash_comments && rest.starts_with('#'));
        let comment_end = if is_line_comment {
            "\n"
        } else if rest.starts_with("/*") {
            "*/"
        } else {
            return rest.is_empty() || rest.starts_with('{');
        };
        rest = rest.split_once(comment_end).map_or("", |(_, after)| after);
    }
}

/// The line and the column at which the text stops being JSON.
pub fn json_error(text: &str) -> Option<Position> {
    if text.trim_ascii().is_empty() {
        return None;
    }

    let error = serde_json::from_str::<serde_json::Value>(text).err()?;
    Some(Position {
        line: error.line(),
        column: error.column(),
    })
}

/// The text up to this position of [`json_error`], and from there on.
fn split_at_error(text: &str, Position { line, column }: Position) -> Option<(&str, &str)> {
    let start: usize = text
        .split_inclusive('\n')
        .take(line.checked_sub(1)?)
        .map(str::len)
        .sum();
    text.split_at_checked(start + column.checked_sub(1)?)
}

/// Returns the line of a trailing comma, if that causes the error at `position`. The parser reports
/// it at the next token, often lines later.
pub fn trailing_comma(text: &str, position: Position) -> Option<usize> {
    let (before, here) = split_at_error(text, position)?;
    let before = before.trim_ascii_end();
    (before.ends_with(',') && here.starts_with(['}', ']'])).then(|| before.lines().count())
}

/// The cause of the [`json_error`] at this position.
pub fn json_cause(text: &str, position: Position) -> Option<&'static str> {
    const WORDS: [&str; 6] = ["True", "False", "None", "TRUE", "FALSE", "NULL"];
    let (before, here) = split_at_error(text, position)?;
    // A name is expected here if the text is still valid, though unfinished, with one appended.
    let expects_name = || {
        serde_json::from_str::<serde_json::Value>(&format!("{before}\"\":"))
            .is_err_and(|error| error.is_eof())
    };

    Some(match here.chars().next()? {
        '/' | '#' => "JSON has no comments: remove it, or write the configuration as YAML",
        _ if trailing_comma(text, position).is_some() => {
            "remove the comma before the closing bracket"
        }
        '\'' => "JSON has double quotes only",
        '“' | '”' | '„' | '‘' | '’' => {
            "a typographic quote: JSON has straight double quotes only"
        }
        '`' if here.starts_with("```") => CODE_FENCE,
        c if is_invisible(c) => INVISIBLE,
        _ if WORDS.iter().any(|word| here.starts_with(word)) => {
            "JSON writes true, false and null in lower case"
        }
        _ if here.starts_with("NaN") || here.starts_with("Infinity") => {
            "JSON has only finite numbers"
        }
        _ if before.trim_ascii_end().ends_with(['{', ',']) && expects_name() => {
            "JSON has double quotes around each name"
        }
        _ => return None,
    })
}

/// Looks for a common mistake that explains a YAML error, in the lines up to the parser's position.
fn yaml_cause(text: &str, error: &ScanError) -> Option<Error> {
    let error_line = error.marker().line();
    let lines_before = text.lines().take(error_line.saturating_sub(1)).zip(1..);
    let previous_line = lines_before
        .filter(|(line, _)| has_content(line))
        .last()
        .map_or(0, |(_, number)| number);

    // The parser can report a plain value where it begins, one line before the error.
    for (line, number) in text.lines().take(error_line + 1).zip(1..) {
        if let Some(cause) = cause_in_line(line, number, error_line, previous_line) {
            return Some(Error::syntax(number, cause));
        }
    }
    None
}

/// Whether the line is neither blank nor a comment.
fn has_content(line: &str) -> bool {
    let content = line.trim_start_matches([' ', '\t']);
    !content.is_empty() && !content.starts_with('#')
}

/// What is wrong with the line of this number, if that explains an error at `error_line`.
/// `previous_line` is the last one with content before the error.
fn cause_in_line(
    line: &str,
    number: usize,
    error_line: usize,
    previous_line: usize,
) -> Option<&'static str> {
    if !has_content(line) {
        return None;
    }

    let content = line.trim_start_matches([' ', '\t']);
    if number >= error_line && line.trim_start_matches(' ').starts_with('\t') {
        return Some("a tab in the indentation: YAML is indented with spaces");
    }
    if content.starts_with("//") {
        return Some("a comment in YAML begins with #, not with //");
    }

    // The other causes count only next to the error.
    if number < previous_line {
        return None;
    }
    if content.starts_with("```") {
        return Some(CODE_FENCE);
    }
    let before_comment = content.split(" #").next()?;
    before_comment.contains(is_invisible).then_some(INVISIBLE)
}
