//! Syntax errors, and the characters that a parser takes differently than a person.

use saphyr::ScanError;

use crate::limits::Limit;

pub const INVISIBLE: &str =
    "a no-break space or another invisible character: replace it with a plain space";

/// Why a text can't be read, and at which line.
#[derive(Debug)]
pub enum Error {
    /// The text is neither JSON nor YAML, for this cause.
    Syntax(usize, String),
    /// Like `Syntax`, in the words of the YAML parser, which never quote a value.
    Parser {
        line: usize,
        column: usize,
        why: String,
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
            Self::Syntax(line, why) => write!(f, "neither JSON nor YAML: line {line}: {why}"),
            Self::Parser { line, column, why } => {
                write!(
                    f,
                    "neither JSON nor YAML: line {line}: {why} (column {column})"
                )
            }
            Self::Refused(line, why) => write!(f, "line {line}: {why}"),
        }
    }
}

impl From<ScanError> for Error {
    fn from(error: ScanError) -> Self {
        let line = error.marker().line();
        // The parser reads ahead in brackets, and so meets its own limit before the command's lower
        // one.
        if error.info() == "recursion limit exceeded" {
            return Self::over_limit(Limit::Depth, line);
        }

        Self::Parser {
            line,
            column: error.marker().col() + 1,
            why: error.info().to_owned(),
        }
    }
}

/// Turns tabs into spaces, because the parser refuses some that Envoy and kubectl allow. A tab that
/// indents a value stays: it has no width, so a space in its place could change the structure.
pub fn with_spaces_for_tabs(text: &str) -> String {
    let repair = |line: &str| {
        let content = line.trim_start_matches([' ', '\t']);
        let is_value = !content.trim().is_empty() && !content.starts_with('#');
        let indentation = line.strip_suffix(content).filter(|_| is_value);
        match indentation {
            Some(indentation) => format!("{indentation}{}", content.replace('\t', " ")),
            None => line.replace('\t', " "),
        }
    };
    text.split_inclusive('\n').map(repair).collect()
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
fn is_invisible(c: char) -> bool {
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
