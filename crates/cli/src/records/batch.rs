//! Selects records by the lines of standard input.
//!
//! A *short ID* is the first digits of the hash in a store key, as the access log shows them.

use std::collections::{BTreeMap, BTreeSet};

use idempotency_manifest::limits::{self, Limit, MAX_VALUES};
use idempotency_records::scan::{bare_digits, is_all_digits, is_hexadecimal, pasted, shortened};

use super::scan;
use super::source::Source;
use crate::exit::Failure;
use crate::output::Output;

/// How many digits of a store key the access log shows.
pub const LOGGED_DIGITS: usize = 8;

/// The keys of the records to change.
pub struct Keys {
    pub keys: Vec<String>,
    /// If set, standard input is not available for the confirmation.
    pub from_stdin: bool,
    /// The number of lines that fit several records, and so select none.
    pub ambiguous: usize,
}

/// One name of a record.
struct Name {
    word: String,
    /// The beginning of a record's key, if the word stands for one.
    beginning: Option<String>,
    /// Whether the word is known to be a store key, to which no prefix may be added.
    is_key: bool,
}

impl Name {
    /// Extracts the names of records from a line: the `redis_key` of a JSON object, all words of a
    /// list of records, or else the first word, as in a row of a table. Fails if another word of
    /// such a row looks like a record too.
    fn parse(line: &str, key_prefix: &str) -> Result<Vec<Self>, Failure> {
        limits::check_json(line.as_bytes()).map_err(too_much)?;
        let json = serde_json::from_str::<serde_json::Value>(line).ok();
        if let Some(record) = &json
            && let Some(key) = record.get("redis_key").and_then(serde_json::Value::as_str)
        {
            return Ok(vec![Self {
                is_key: true,
                ..Self::new(key, key_prefix, false)
            }]);
        }

        let words: Vec<_> = line.split_whitespace().take(MAX_VALUES + 1).collect();
        limits::check_count(words.len(), "names").map_err(too_much)?;

        let names: Vec<_> = words
            .iter()
            .map(|word| Self::new(word, key_prefix, true))
            .collect();
        let is_list = names
            .iter()
            .all(|name| name.beginning.is_some() || is_whole_key(&name.word, key_prefix));
        if is_list {
            return Ok(names);
        }

        let Some((first, rest)) = words.split_first() else {
            return Ok(Vec::new());
        };
        if rest.iter().any(|word| may_name_record(word, key_prefix)) {
            return Err(Failure::usage(
                "--redis-key -: a line has several records, and words that are none: give one on each line. Nothing was changed",
            ));
        }
        Ok(vec![Self::new(first, key_prefix, false)])
    }

    /// Reads one word as a name. Bare digits count as a short ID only if `in_list` is set, because
    /// a count in the first column of a table looks the same.
    fn new(text: &str, key_prefix: &str, in_list: bool) -> Self {
        let word = pasted(text);
        // `pasted` changes only a refusal or its `instance`, whose digits always name a record.
        let may_be_short_id = word != text || (in_list && word.len() >= LOGGED_DIGITS);
        let beginning = shortened(&[key_prefix, word].concat(), key_prefix);
        Self {
            word: word.to_owned(),
            beginning: if may_be_short_id { beginning } else { None },
            is_key: false,
        }
    }
}

/// Resolves the lines of standard input into keys, each once, and completes short IDs with one
/// scan. An ambiguous ID is skipped with a warning. A name that fits no record is kept, and gets
/// its warning when it is read.
pub fn keys(lines: &str, source: &Source, output: &Output) -> Result<Keys, Failure> {
    let key_prefix = source.key_prefix();
    let names = parse_names(lines, key_prefix)?;

    let beginnings: BTreeSet<&str> = names
        .iter()
        .filter_map(|name| name.beginning.as_deref())
        .collect();
    let completions = if beginnings.is_empty() {
        BTreeMap::new()
    } else {
        scan::completions(source.open()?, key_prefix, &beginnings)?
    };

    let mut keys = Vec::new();
    let mut ambiguous = 0;
    let mut records = None;
    for Name {
        word,
        beginning,
        is_key,
    } in &names
    {
        let matches = beginning
            .as_deref()
            .and_then(|beginning| completions.get(beginning));
        match matches.map(Vec::as_slice) {
            None if *is_key => keys.push(word.clone()),
            None => keys.push(
                source
                    .key_of_bare_digits(word, &mut records)?
                    .unwrap_or_else(|| word.clone()),
            ),
            Some([key]) => keys.push(key.clone()),
            Some(all) => {
                output.warn(&format!(
                    "{word}: several records have this short ID: {}",
                    all.join(", ")
                ));
                ambiguous += 1;
            }
        }
    }

    let mut seen = BTreeSet::new();
    keys.retain(|key| seen.insert(key.clone()));
    if keys.is_empty() && ambiguous > 0 {
        return Err(Failure::refused("none of these records can be changed"));
    }

    Ok(Keys {
        keys,
        from_stdin: true,
        ambiguous,
    })
}

fn parse_names(text: &str, key_prefix: &str) -> Result<Vec<Name>, Failure> {
    let lines = text.split(['\n', '\r']).filter(|line| !line.is_empty());
    limits::check_count(lines.clone().take(MAX_VALUES + 1).count(), "lines").map_err(too_much)?;

    let mut names = Vec::new();
    for line in lines {
        names.extend(Name::parse(line, key_prefix)?);
        limits::check_count(names.len(), "names").map_err(too_much)?;
    }

    Ok(names)
}

fn too_much(limit: Limit) -> Failure {
    Failure::usage(format!("-: {limit}: split the list. Nothing was changed"))
}

fn is_whole_key(word: &str, key_prefix: &str) -> bool {
    let has_prefix = word.strip_prefix(key_prefix).is_some_and(is_all_digits);
    has_prefix || bare_digits(word).is_some()
}

/// Whether a word looks like a record's name: a whole key, a refusal's `instance`, or a short ID,
/// even one that lacks a digit.
fn may_name_record(word: &str, key_prefix: &str) -> bool {
    let word = word.trim_matches([',', ';', '.']);
    is_whole_key(word, key_prefix)
        || pasted(word) != word
        || (word.len() >= LOGGED_DIGITS - 1 && is_hexadecimal(word))
}
