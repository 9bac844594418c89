//! Rewrites a rule's regex so that it takes the spellings which `^(?i:…)/?$` around it misses.
//!
//! | the regex | misses | since |
//! |---|---|---|
//! | `/[^A-Z]+` | `/abc` | case is folded before a class is negated |
//! | `/pay$` | `/pay/` | the optional slash comes after the anchor |
//! | `/pay/$` | `/pay` | only a slash at the very end is optional |
//! | `/café`, `/caf[eé]`, `/caf\xE9` | `/caf%C3%A9` | no reading of a path decodes these escapes |
//!
//! Each part is replaced by one that matches more, so no path is lost.

use regex_lite::Regex;

use crate::http::path::unescape;

/// Matches the escapes of any one character outside ASCII.
const ANY_ESCAPED: &str = "%[c-fC-F][[:xdigit:]](?:%[89abAB][[:xdigit:]]){1,3}";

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
        _ if token.starts_with("[^") => None,
        _ if token.starts_with('[') => Some(format!("(?:{token}|{})", escaped_members(token)?)),
        _ => Some(format!("(?:{token}|{})", escaped(non_ascii(token)?)?)),
    }
}

/// The character outside ASCII for which a token stands, as itself or by its number.
fn non_ascii(token: &str) -> Option<char> {
    let character = match token.split_at_checked(2) {
        Some((r"\x" | r"\u" | r"\U", digits)) => {
            let number = u32::from_str_radix(digits.trim_matches(['{', '}']), 16).ok()?;
            char::from_u32(number)?
        }
        Some(_) | None => token.chars().next()?,
    };

    (!character.is_ascii()).then_some(character)
}

fn escaped(character: char) -> Option<String> {
    String::from_utf8(unescape(character.to_string().as_bytes(), true)).ok()
}

/// A pattern for the escapes of a class's members outside ASCII, if it has any. For a range of
/// them, it takes every such character.
fn escaped_members(class: &str) -> Option<String> {
    let mut named: Vec<char> = Vec::new();
    for (offset, character) in class.char_indices() {
        if character == '\\' || !character.is_ascii() {
            named.extend(non_ascii(split_token(class.get(offset..)?).0));
        }
    }
    if named.is_empty() {
        return None;
    }

    // A range takes the character before its last one without naming it.
    let class = Regex::new(class).ok()?;
    let ends_range = |member: &char| {
        char::from_u32(u32::from(*member) - 1)
            .is_none_or(|before| !named.contains(&before) && class.is_match(&before.to_string()))
    };
    if named.iter().any(ends_range) {
        return Some(ANY_ESCAPED.to_owned());
    }

    let escapes: Vec<String> = named.into_iter().filter_map(escaped).collect();
    Some(escapes.join("|"))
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
        let (token, rest) = split_token(pattern);
        tokens.push(token);
        pattern = rest;
    }

    tokens
}

/// Returns the first token, and the rest.
fn split_token(pattern: &str) -> (&str, &str) {
    (1..pattern.len())
        .filter_map(|length| pattern.split_at_checked(length))
        .find(|(token, rest)| is_whole_token(token, rest))
        .unwrap_or((pattern, ""))
}

fn is_whole_token(text: &str, rest: &str) -> bool {
    match text.as_bytes() {
        [b'\\'] => false,
        [b'\\', b'x' | b'u' | b'U', ..] => Regex::new(text).is_ok(),
        [b'('] => !rest.starts_with('?'),
        [b'(', .., last] => b":)>".contains(last),
        // The parser knows which bracket closes a class such as `[]\][:upper:]]`.
        [b'[', ..] => text.ends_with(']') && Regex::new(text).is_ok(),
        _ => true,
    }
}
