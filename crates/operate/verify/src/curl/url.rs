//! What curl makes of a URL before it sends it.

/// Removes the backslashes in front of brackets, and refuses a URL with a glob. Curl reads `{a,b}`
/// and `[1-9]` as several URLs, so browsers put a backslash in front of each bracket.
pub fn without_globs(url: &str) -> Result<String, String> {
    let mut plain = String::new();
    let mut letters = url.chars();

    while let Some(letter) = letters.next() {
        if letter == '{' || (letter == '[' && is_range(letters.as_str())) {
            return Err(format!(
                "curl makes several URLs of one with {letter}…: give one, or add --globoff"
            ));
        }

        let is_escape = letter == '\\' && letters.as_str().starts_with(['[', ']', '{', '}']);
        plain.extend(if is_escape {
            letters.next()
        } else {
            Some(letter)
        });
    }

    Ok(plain)
}

/// Whether the text after a `[` begins with a range, such as `1-9]` or `a-z:2]`.
fn is_range(rest: &str) -> bool {
    let range = rest.split([']', ':']).next().unwrap_or_default();
    let Some((from, to)) = range.split_once('-') else {
        return false;
    };

    [from, to]
        .iter()
        .all(|end| end.parse::<u64>().is_ok() || end.len() == 1)
}

/// Resolves the `.` and `..` segments of a path as in RFC 3986 section 5.2.4. The query stays as it
/// is.
pub fn without_dot_segments(target: &str) -> String {
    let (path, query) = target
        .split_at_checked(target.find('?').unwrap_or(target.len()))
        .unwrap_or_default();

    let mut kept = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => drop(kept.pop()),
            _ => kept.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        kept.push("");
    }

    format!("/{}{query}", kept.join("/"))
}
