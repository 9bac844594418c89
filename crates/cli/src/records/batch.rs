//! Selects records by the lines of standard input.

use std::collections::{BTreeMap, BTreeSet};

use idempotency_records::scan::{DIGITS, is_hexadecimal, pasted, shortened};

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
}

impl Name {
    /// A row of a table has one record, in its first column. Other lines may be a list of records.
    fn parse(line: &str, key_prefix: &str) -> Result<Vec<Self>, Failure> {
        let json = serde_json::from_str::<serde_json::Value>(line).ok();
        if let Some(listed) = json
            .as_ref()
            .and_then(|record| record.get("redis_key")?.as_str())
        {
            return Ok(vec![Self::new(listed, key_prefix, false)]);
        }
        let words: Vec<_> = line.split_whitespace().collect();
        let all: Vec<_> = words
            .iter()
            .map(|word| Self::new(word, key_prefix, true))
            .collect();
        let is_whole = |word: &str| {
            word.strip_prefix(key_prefix)
                .is_some_and(|it| it.len() == DIGITS && is_hexadecimal(it))
        };
        if all
            .iter()
            .all(|it| it.beginning.is_some() || is_whole(&it.word))
        {
            return Ok(all);
        }
        let may_be_record = |word: &str| {
            let word = word.trim_matches([',', ';', '.']);
            is_whole(word)
                || pasted(word) != word
                || (word.len() >= LOGGED_DIGITS - 1 && is_hexadecimal(word))
        };
        if words.iter().skip(1).any(|word| may_be_record(word)) {
            return Err(Failure::usage(
                "--redis-key -: a line has several records, and words that are none: give one on each line. Nothing was changed",
            ));
        }
        Ok(words
            .first()
            .map(|first| Self::new(first, key_prefix, false))
            .into_iter()
            .collect())
    }

    /// Digits stand for a record only `in_list`, since a count in the first column of a table looks like them.
    fn new(text: &str, key_prefix: &str, in_list: bool) -> Self {
        let word = pasted(text);
        let is_meant = word != text || (in_list && word.len() >= LOGGED_DIGITS);
        let beginning = shortened(&[key_prefix, word].concat(), key_prefix);
        Self {
            word: word.to_owned(),
            beginning: beginning.filter(|_| is_meant),
        }
    }
}

/// The keys that the lines name. A line that fits no record is kept, and gets its warning when it is read.
pub fn keys(lines: &str, source: &Source, output: &Output) -> Result<Keys, Failure> {
    let key_prefix = source.key_prefix();
    let lines: Result<Vec<_>, _> = lines
        .split(['\n', '\r'])
        .map(|line| Name::parse(line, key_prefix))
        .collect();
    let names: Vec<Name> = lines?.into_iter().flatten().collect();
    let beginnings: BTreeSet<&str> = names
        .iter()
        .filter_map(|name| name.beginning.as_deref())
        .collect();
    let found = if beginnings.is_empty() {
        BTreeMap::new()
    } else {
        scan::completions(source.open()?, key_prefix, &beginnings)?
    };
    let (mut keys, mut ambiguous) = (Vec::new(), 0);
    for Name { word, beginning } in &names {
        match beginning
            .as_deref()
            .and_then(|beginning| found.get(beginning))
            .map(Vec::as_slice)
        {
            None => keys.push(word.clone()),
            Some([one]) => keys.push(one.clone()),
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
