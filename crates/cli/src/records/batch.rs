//! Selects records by the lines of standard input.

use std::collections::{BTreeMap, BTreeSet};

use idempotency_records::scan::{pasted, shortened};

use super::scan;
use super::source::Source;
use crate::exit::Failure;
use crate::output::Output;

/// How many digits of a store key the access log shows.
const LOGGED_DIGITS: usize = 8;

/// The keys of the records to change.
pub struct Keys {
    pub keys: Vec<String>,
    /// If set, standard input is not available for the confirmation.
    pub from_stdin: bool,
    /// The number of lines that fit several records, and so select none.
    pub ambiguous: usize,
}

/// What one line names.
struct Line {
    word: String,
    /// The beginning of a record's key, if the word stands for one.
    beginning: Option<String>,
}

impl Line {
    fn parse(line: &str, key_prefix: &str) -> Option<Self> {
        let json = serde_json::from_str::<serde_json::Value>(line).ok();
        let listed = json.as_ref().and_then(|record| record.get("redis_key")?.as_str());
        let first = listed.or_else(|| line.split_whitespace().next())?;
        let word = pasted(first);
        let is_instance = word != first;
        // A count in the first column of a table looks like digits of a key too.
        let is_logged = word == line.trim() && word.len() >= LOGGED_DIGITS;
        let beginning = shortened(&[key_prefix, word].concat(), key_prefix);
        Some(Self { word: word.to_owned(), beginning: beginning.filter(|_| is_instance || is_logged) })
    }
}

/// The keys that the lines name. A line that fits no record is kept, and gets its warning when it is read.
pub fn keys(lines: &str, source: &Source, output: &Output) -> Result<Keys, Failure> {
    let key_prefix = source.key_prefix();
    let lines: Vec<Line> = lines.lines().filter_map(|line| Line::parse(line, key_prefix)).collect();
    let beginnings: BTreeSet<&str> = lines.iter().filter_map(|line| line.beginning.as_deref()).collect();
    let found = if beginnings.is_empty() {
        BTreeMap::new()
    } else {
        scan::completions(source.open()?, key_prefix, &beginnings)?
    };
    let (mut keys, mut ambiguous) = (Vec::new(), 0);
    for Line { word, beginning } in &lines {
        match beginning.as_deref().and_then(|beginning| found.get(beginning)).map(Vec::as_slice) {
            None => keys.push(word.clone()),
            Some([one]) => keys.push(one.clone()),
            Some(all) => {
                output.warn(&format!(
                    "{word}: several records' keys begin with these digits: {}",
                    all.join(", ")
                ));
                ambiguous += 1;
            }
        }
    }
    if keys.is_empty() && ambiguous > 0 {
        return Err(Failure::refused("none of these records can be changed"));
    }
    Ok(Keys { keys, from_stdin: true, ambiguous })
}
