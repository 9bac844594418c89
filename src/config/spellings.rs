//! Rewrites a rule's regex so that it takes the spellings which `^(?i:…)/?$` around it misses.
//!
//! | the regex | misses | since |
//! |---|---|---|
//! | `/[^A-Z]+` | `/abc` | case is folded before a class is negated |
//! | `/pay$` | `/pay/` | the optional slash comes after the anchor |
//! | `/pay/$` | `/pay` | only a slash at the very end is optional |
//! | `/café` | `/caf%C3%A9` | the path has the letter as escapes |
//!
//! Each part is replaced by one that matches more, so no path is lost.

use regex_lite::Regex;

use crate::http::path::unescape;

/// Takes a valid pattern, and returns most unchanged. The result must be read in any case.
pub(super) fn widen(pattern: &str) -> String {
    let tokens = tokenize(pattern);
    // In verbose mode, a token may be part of a comment.
    if tokens.iter().any(|token| names_flag(token, 'x')) {
        return format!("(?-i:{pattern})|{pattern}");
    }

    let mut wide = String::new();
    // Whether the pattern has a flag of its own for case: here, and in each enclosing group.
    let mut decides_case = false;
    let mut enclosing = Vec::new();
    let mut rest = tokens.as_slice();

    while let [token, following @ ..] = rest {
        if opens_group(token) {
            enclosing.push(decides_case);
        } else if *token == ")" {
            decides_case = enclosing.pop().unwrap_or_default();
        }
        decides_case |= names_flag(token, 'i');

        let replacement = widen_token(token, following, decides_case);
        wide.push_str(replacement.as_deref().unwrap_or(token));
        rest = following;
    }

    wide
}

fn widen_token(token: &str, following: &[&str], decides_case: bool) -> Option<String> {
    match (token, following) {
        ("$" | r"\z", _) => Some(format!("(?:/?{token})")),
        ("/" | r"\/" | "[/]", ["?" | "*", ..]) => None,
        // Without `|`, the rule keeps its literal beginning.
        ("/" | r"\/" | "[/]", [] | ["$" | r"\z"]) => Some("/?".to_owned()),
        ("/" | r"\/" | "[/]", _) => is_end(following).then(|| "(?:/|$)".to_owned()),
        _ if token.starts_with("[^") && !decides_case => {
            let letters = letters_in_one_case(token)?;
            Some(format!("(?:{token}|[{letters}])"))
        }
        _ if token.starts_with(|first: char| !first.is_ascii()) => {
            let escaped = String::from_utf8(unescape(token.as_bytes(), true)).ok()?;
            Some(format!("(?:{token}|{escaped})"))
        }
        _ => None,
    }
}

/// The letters of which a class takes one case only, if there are any.
fn letters_in_one_case(class: &str) -> Option<String> {
    let class = Regex::new(class).ok()?;
    let takes = |letter: char| class.is_match(letter.encode_utf8(&mut [0; 4]));
    let letters: String = ('a'..='z')
        .filter(|letter| takes(*letter) != takes(letter.to_ascii_uppercase()))
        .collect();

    (!letters.is_empty()).then_some(letters)
}

/// Whether only anchors, the ends of groups and other alternatives follow.
fn is_end(following: &[&str]) -> bool {
    // Above zero within another alternative.
    let mut depth = 0_usize;

    for &token in following {
        match (depth, token) {
            (0, "|") => depth = 1,
            (0, ")" | "?" | "*" | "+" | "$" | r"\z") => {}
            (0, _) => return false,
            (_, ")") => depth -= 1,
            _ => depth += usize::from(opens_group(token)),
        }
    }

    true
}

fn opens_group(token: &str) -> bool {
    token.starts_with('(') && !token.ends_with(')')
}

fn names_flag(token: &str, flag: char) -> bool {
    token.starts_with("(?") && !token.ends_with('>') && token.contains(flag)
}

/// Splits a pattern into classes, escaped characters, heads of groups, flags and single characters.
fn tokenize(mut pattern: &str) -> Vec<&str> {
    let mut tokens = Vec::new();

    while !pattern.is_empty() {
        let (token, rest) = (1..pattern.len())
            .filter_map(|length| pattern.split_at_checked(length))
            .find(|(token, rest)| is_whole_token(token, rest))
            .unwrap_or((pattern, ""));
        tokens.push(token);
        pattern = rest;
    }

    tokens
}

fn is_whole_token(text: &str, rest: &str) -> bool {
    match text.as_bytes() {
        [b'\\'] => false,
        [b'('] => !rest.starts_with('?'),
        [b'(', .., last] => b":)>".contains(last),
        // The parser knows which bracket closes a class such as `[]\][:upper:]]`.
        [b'[', ..] => text.ends_with(']') && Regex::new(text).is_ok(),
        _ => true,
    }
}
