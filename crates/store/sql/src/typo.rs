//! Tells a file's name from a typo in an address or a template. Each instance would make an empty
//! store of that name.

/// Usual ends of host names, which no file has.
const DOMAINS: [&str; 8] = [
    "com", "net", "org", "io", "cloud", "internal", "local", "svc",
];
const KINDS_OF_STORE: [&str; 8] = [
    "postgres",
    "postgresql",
    "redis",
    "rediss",
    "valkey",
    "sqlite",
    "memory",
    "-",
];
/// What templates and programs print for a value that they lack, in lower case.
const MISSING_VALUES: [&str; 10] = [
    "null",
    "nil",
    "none",
    "undefined",
    "true",
    "false",
    "todo",
    "changeme",
    "map[]",
    "[object object]",
];
/// The marks of variables and templates, and the quotes that a file of variables leaves in a value.
const MARKS: [char; 9] = ['$', '{', '}', '<', '>', '%', '`', '"', '\''];

/// Whether the text is blank, or looks like a network address or a kind of store, and so is no
/// file's name.
pub fn is_address(text: &str) -> bool {
    let first_segment = text.split('/').next().unwrap_or_default();
    let has_domain = text
        .rsplit_once('.')
        .is_some_and(|(_, last)| DOMAINS.contains(&last));
    let is_host = text == first_segment
        && (text == "localhost" || has_domain || text.parse::<std::net::IpAddr>().is_ok());

    text.trim().is_empty()
        || first_segment.contains([':', '@', '=', '$'])
        || is_host
        || KINDS_OF_STORE.contains(&first_segment)
}

/// Whether the text stands for a value that was not filled in, or is a host in a country's domain.
/// A folder with such a name would have to exist, so only the file's counts.
pub fn is_placeholder(text: &str) -> bool {
    if text.starts_with("./") {
        return false;
    }

    let name = text.rsplit('/').next().unwrap_or_default();
    let is_unfilled = name.contains(MARKS)
        || name.starts_with('!')
        || MISSING_VALUES.contains(&&*text.to_ascii_lowercase());
    let is_host = name == text && has_country_domain(text);
    let has_stray_characters = text != text.trim() || text.contains(char::is_control);

    is_host || is_variable_name(text) || is_unfilled || has_stray_characters
}

/// Whether the text has three or more parts between dots, and ends like `db.example.de`.
fn has_country_domain(text: &str) -> bool {
    let parts: Vec<_> = text.split('.').collect();
    matches!(*parts, [_, _, .., last] if last.len() == 2 && last != "db")
}

/// Whether the text looks like the name of an environment variable, such as `DATABASE_URL`.
fn is_variable_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    text.contains('_') && text.chars().all(is_allowed)
}
