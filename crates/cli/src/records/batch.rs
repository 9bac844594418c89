//! Selects records by the lines of standard input.

use std::collections::{BTreeMap, BTreeSet};

use envoy_yaml::limits::{self, Limit, MAX_VALUES};
use idempotency_records::row::{self, GivenName, LOGGED_ID_LEN, Unreadable};

use super::name::RecordName;
use super::scan;
use super::source::{Lookup, Source};
use crate::exit::Failure;
use crate::output::Output;

/// The records to change.
pub struct Batch {
    pub names: Vec<RecordName>,
    /// If set, standard input is not available for the confirmation.
    pub from_stdin: bool,
    /// The number of lines that select no record, because they name none or fit several.
    pub skipped: usize,
}

/// Resolves the lines of standard input into whole names, each once, and completes short IDs with
/// one scan. A line without a name, or with an ambiguous ID, is skipped with a warning. A name that
/// fits no record is kept, and gets its warning when it is read.
pub fn read(text: &str, source: &Source, output: &Output) -> Result<Batch, Failure> {
    let key_prefix = source.key_prefix();
    let mut lookup = source.lookup();
    let mut names = Vec::new();
    let mut skipped = 0;
    for (index, line) in lines(text)?.enumerate() {
        let number = index + 1;
        match read_line(line, source, &mut lookup)? {
            Ok(own) => names.extend(own),
            Err(Unreadable::NoName) => {
                output.warn(&format!(
                    "line {number} is skipped: it doesn't begin with a key of the prefix {key_prefix:?}, or with a short ID of \
                     {LOGGED_ID_LEN} digits or more. A number counts only on a line of its own"
                ));
                skipped += 1;
            }
            Err(Unreadable::Ambiguous) => {
                return Err(Failure::usage(format!(
                    "-: line {number} has what may be a record's name behind its first column: give one record on each line, \
                     at its beginning. Nothing was changed"
                )));
            }
        }
        limits::check_count(names.len(), "names").map_err(too_much)?;
    }

    if names.is_empty() && skipped == 0 {
        return Err(Failure::refused(
            "standard input is empty: nothing was changed",
        ));
    }

    let completions = complete_short_ids(&names, source)?;
    let mut whole = Vec::new();
    for name in names {
        match name {
            GivenName::Whole(name) => whole.push(RecordName(name)),
            GivenName::RecordId(record_id) => whole.extend(lookup.name_for_bare_id(&record_id)?),
            GivenName::ShortId(record_id) => {
                let matches = completions.get(&[key_prefix, &record_id].concat());
                match matches.map(Vec::as_slice) {
                    None => whole.push(RecordName(record_id)),
                    Some([name]) => whole.push(RecordName(name.clone())),
                    Some(all) => {
                        output.warn(&format!(
                            "{record_id}: several records have this short ID: {}",
                            all.join(", ")
                        ));
                        skipped += 1;
                    }
                }
            }
        }
    }

    let mut seen = BTreeSet::new();
    whole.retain(|name| seen.insert(name.clone()));
    if whole.is_empty() && skipped > 0 {
        return Err(Failure::refused("none of these records can be changed"));
    }

    Ok(Batch {
        names: whole,
        from_stdin: true,
        skipped,
    })
}

/// Splits a text at each kind of line break, after checking that it is within the limits.
fn lines(text: &str) -> Result<impl Iterator<Item = &str>, Failure> {
    let lines = text.lines().flat_map(|line| line.split('\r'));
    let filled = lines.clone().filter(|line| !line.is_empty());
    limits::check_count(filled.clone().take(MAX_VALUES + 1).count(), "lines").map_err(too_much)?;

    for line in filled {
        limits::check_json(line.as_bytes()).map_err(too_much)?;
        let cells = row::cells(line, "").take(MAX_VALUES + 1);
        limits::check_count(cells.count(), "names").map_err(too_much)?;
    }

    Ok(lines)
}

/// Reads a line under the known prefix. Failing that, it may begin with a key of another prefix,
/// which only the store can tell from text in front of a record's ID.
fn read_line(
    line: &str,
    source: &Source,
    lookup: &mut Lookup<'_>,
) -> Result<Result<Vec<GivenName>, Unreadable>, Failure> {
    let names = row::names(line, source.key_prefix());
    if names.is_err() {
        for (key, prefix) in row::keys_of_other_prefixes(line) {
            if lookup.has_record(key)? {
                return Ok(row::names(line, prefix));
            }
        }
    }
    Ok(names)
}

/// Returns the names that begin with each short ID, by that beginning with its prefix.
fn complete_short_ids(
    names: &[GivenName],
    source: &Source,
) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let key_prefix = source.key_prefix();
    let mut beginnings = Vec::new();
    for name in names {
        if let GivenName::ShortId(record_id) = name {
            beginnings.push([key_prefix, record_id].concat());
        }
    }
    if beginnings.is_empty() {
        return Ok(BTreeMap::new());
    }

    let beginnings: BTreeSet<&str> = beginnings.iter().map(String::as_str).collect();
    let completions = scan::completions(source.open()?, key_prefix, &beginnings)?;
    Ok(completions
        .into_iter()
        .map(|(beginning, names)| (beginning.to_owned(), names))
        .collect())
}

fn too_much(limit: Limit) -> Failure {
    Failure::usage(format!("-: {limit}: split the list. Nothing was changed"))
}
