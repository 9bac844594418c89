//! Reads the names of records from a line that was pasted, or that a program or a spreadsheet
//! wrote.
//!
//! A line is a JSON object, a list of names, or a row whose first cell is a name. A short ID is the
//! beginning of a record's ID, as the access log shows it.

use serde_json::Value;

use crate::scan::{INSTANCE, MIN_ID_LEN, RECORD_ID_LEN, is_hexadecimal, pasted};

/// How many digits of a store key the access log shows.
pub const LOGGED_ID_LEN: usize = 8;

/// What separates cells, besides white space.
const DELIMITERS: [char; 3] = [',', ';', '|'];
/// What may enclose a cell. The last two are invisible.
const QUOTES: [char; 15] = [
    '"', '\'', '`', '“', '”', '„', '‘', '’', '[', ']', '<', '>', '.', '\u{feff}', '\u{200b}',
];

/// A name of a record as it was given. Its digits are in lower case.
#[derive(Debug, PartialEq, Eq)]
pub enum GivenName {
    /// A whole name, to which no prefix may be added.
    Whole(String),
    /// A full record ID, without the prefix.
    RecordId(String),
    ShortId(String),
}

/// Why a line selects no record.
#[derive(Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// It has no name, as a heading hasn't.
    NoName,
    /// Something behind its first cell looks like a name, and may or may not be meant.
    Ambiguous,
}

/// A cell that could be a name.
struct Candidate {
    name: GivenName,
    /// Whether it is only some digits, as a number or another system's ID is too.
    is_bare: bool,
}

/// Returns the names in a line. A line without cells has none.
pub fn names(line: &str, key_prefix: &str) -> Result<Vec<GivenName>, Unreadable> {
    if let Some(name) = name_in_object(line) {
        return Ok(vec![name]);
    }

    let mut cells = cells(line, key_prefix).map(|cell| Candidate::read(cell, key_prefix));
    let Some(first) = cells.next() else {
        return Ok(Vec::new());
    };
    let mut others: Vec<Option<Candidate>> = cells.collect();

    // Behind a whole key, only a short ID as the log has it is more than a column.
    if first.as_ref().is_some_and(Candidate::is_whole) {
        for other in &mut others {
            other.take_if(|other| other.is_bare && !other.is_as_logged());
        }
    }

    let Some(first) = first.filter(Candidate::is_long_enough) else {
        let has_name = others.iter().flatten().any(|other| !other.is_number());
        return Err(if has_name {
            Unreadable::Ambiguous
        } else {
            Unreadable::NoName
        });
    };

    if others.iter().all(Option::is_none) {
        // A count or an order's number in the first column looks like a short ID.
        if first.is_number() && !others.is_empty() {
            return Err(Unreadable::NoName);
        }
        return Ok(vec![first.name]);
    }

    let has_columns = line.trim_end_matches(DELIMITERS).contains(DELIMITERS);
    let mut list = vec![first.name];
    for other in others {
        match other {
            Some(other) if other.is_long_enough() && !(other.is_bare && has_columns) => {
                list.push(other.name);
            }
            Some(_) | None => return Err(Unreadable::Ambiguous),
        }
    }
    Ok(list)
}

/// Returns what the line's first word and its first cell would be as keys under any prefix: each
/// key, with that prefix.
pub fn keys_of_other_prefixes(line: &str) -> impl Iterator<Item = (&str, &str)> {
    let first_word = line.split_whitespace().next();
    let first_cell = cells(line, "").next();

    first_word.into_iter().chain(first_cell).filter_map(|key| {
        let (prefix, record_id) = key.split_at_checked(key.len().checked_sub(RECORD_ID_LEN)?)?;
        is_hexadecimal(record_id).then_some((key, prefix))
    })
}

/// Reads the `redis_key` of a record as `--json` prints it, or the name in the body of a refusal.
fn name_in_object(line: &str) -> Option<GivenName> {
    let object: serde_json::Map<String, Value> = serde_json::from_str(line).ok()?;
    if let Some(key) = object.get("redis_key").and_then(Value::as_str) {
        return Some(GivenName::Whole(key.to_owned()));
    }

    Some(Candidate::read(pasted(line), "")?.name)
}

/// Splits a line into its cells, without their quotes and without empty ones.
pub fn cells<'a>(line: &'a str, key_prefix: &'a str) -> impl Iterator<Item = &'a str> {
    line.split_whitespace()
        .flat_map(move |word| {
            // A prefix may contain delimiters and quotes.
            let is_name = Candidate::read(word, key_prefix).is_some();
            let parts = word.split(move |c| !is_name && DELIMITERS.contains(&c));
            parts.map(move |part| part.trim_matches(|c| !is_name && QUOTES.contains(&c)))
        })
        .filter(|cell| !cell.is_empty())
}

impl Candidate {
    /// Reads a key, the `instance` of a refusal, or a record ID, even a short ID that lacks a
    /// digit.
    fn read(cell: &str, key_prefix: &str) -> Option<Self> {
        let behind_prefix = cell
            .strip_prefix(key_prefix)
            .filter(|_| !key_prefix.is_empty());
        let prefixed_id = behind_prefix.or_else(|| cell.strip_prefix(INSTANCE));
        let record_id = prefixed_id.unwrap_or(cell).to_ascii_lowercase();

        let min_len = match prefixed_id {
            Some(_) => MIN_ID_LEN,
            None => LOGGED_ID_LEN - 1,
        };
        if !(min_len..=RECORD_ID_LEN).contains(&record_id.len()) || !is_hexadecimal(&record_id) {
            return None;
        }

        let is_bare = prefixed_id.is_none() && record_id.len() < RECORD_ID_LEN;
        let name = if record_id.len() < RECORD_ID_LEN {
            GivenName::ShortId(record_id)
        } else if behind_prefix.is_some() {
            GivenName::Whole([key_prefix, &record_id].concat())
        } else {
            GivenName::RecordId(record_id)
        };
        Some(Self { name, is_bare })
    }

    const fn is_whole(&self) -> bool {
        !matches!(self.name, GivenName::ShortId(_))
    }

    fn bare_id(&self) -> Option<&str> {
        match &self.name {
            GivenName::ShortId(record_id) if self.is_bare => Some(record_id),
            GivenName::ShortId(_) | GivenName::Whole(_) | GivenName::RecordId(_) => None,
        }
    }

    fn is_long_enough(&self) -> bool {
        self.bare_id()
            .is_none_or(|record_id| record_id.len() >= LOGGED_ID_LEN)
    }

    fn is_number(&self) -> bool {
        self.bare_id()
            .is_some_and(|record_id| record_id.bytes().all(|byte| byte.is_ascii_digit()))
    }

    fn is_as_logged(&self) -> bool {
        self.bare_id().map(str::len) == Some(LOGGED_ID_LEN) && !self.is_number()
    }
}
