//! Passes over a store's records, and the IDs by which operators name them.

use std::time::Duration;

use crate::Error;
use crate::kind::StoreKind;
pub use crate::record::RECORD_ID_LEN;
use crate::record::{Found, State};

/// What the `instance` of a refusal has in front of the record's ID.
pub const INSTANCE: &str = "urn:envoy-idempotency:records/";
/// With fewer digits, a key says too little.
pub const MIN_ID_LEN: usize = 4;

/// The records that a scan must find. It may find others too.
#[derive(Clone, Copy)]
pub struct Selection<'a> {
    /// The `key_prefix`.
    pub prefix: &'a str,
    /// The first digits of their store keys. All keys begin with the empty text.
    pub beginnings: &'a [&'a str],
    /// Whether only those that are failed, abandoned or in flight are needed.
    pub only_open: bool,
}

/// The completed records that a step must read. It may read others too. Nearly all records are
/// completed, and Redis has no index that would leave them out.
#[derive(Clone, Copy)]
pub enum Completed<'a> {
    All,
    None,
    /// Those that the function accepts. It is asked at most once about a record, and the step
    /// doesn't return a record that it has turned down.
    Matching(&'a dyn Fn(&Outline<'_>) -> bool),
}

/// What is cheap to read of a completed record. Damage to its other fields goes unnoticed.
pub struct Outline<'a> {
    pub name: &'a str,
    /// `Completed`, or `Shadow`.
    pub state: State,
    pub created_ms: u64,
    pub age: Duration,
    pub rule: &'a str,
    pub trace: &'a str,
    pub request: &'a str,
}

/// What one step has found.
#[derive(Default)]
pub struct Read {
    pub found: Vec<Found>,
    /// Completed records that were not needed.
    pub skipped: usize,
    /// Keys that had moved to another server.
    pub moved: usize,
}

/// A pass over the keys of one server. It may find a record twice in Redis, or if the
/// selection's beginnings overlap.
pub trait Scan {
    fn server(&self) -> &str;

    fn kind(&self) -> StoreKind;

    fn is_done(&self) -> bool;

    /// Whether the scan makes use of [`Selection::only_open`], and finds no other records.
    fn is_only_open(&self) -> bool;

    /// How many keys the steps have passed, and about how many there are.
    fn progress(&self) -> (u64, u64);

    /// Reads the wanted ones of the next records, without their responses.
    fn step(&mut self, is_wanted: &mut dyn FnMut(&str) -> bool) -> Result<Read, Error> {
        self.step_with(is_wanted, Completed::All)
    }

    /// Like `step`, but may skip the completed records that are not needed.
    fn step_with(
        &mut self,
        is_wanted: &mut dyn FnMut(&str) -> bool,
        completed: Completed<'_>,
    ) -> Result<Read, Error>;

    /// Returns for how long the steps since the last call have kept the server from its other
    /// clients.
    fn take_busy_time(&mut self) -> Duration;
}

impl Outline<'_> {
    /// Whether `text`, which is in lower case, contains the record's request ID or trace ID. A
    /// completed record has no labels, so no other text can find it.
    pub fn is_mentioned_in(&self, text: &str) -> bool {
        [self.request, self.trace].into_iter().any(|id| {
            (1..=text.len()).contains(&id.len()) && text.contains(&id.to_ascii_lowercase())
        })
    }
}

impl<'a> Selection<'a> {
    pub const fn all(prefix: &'a str) -> Self {
        Self {
            prefix,
            beginnings: &[""],
            only_open: false,
        }
    }

    pub fn contains(&self, key: &str) -> bool {
        key.strip_prefix(self.prefix).is_some_and(|record_id| {
            self.beginnings
                .iter()
                .any(|beginning| record_id.starts_with(beginning))
        })
    }
}

/// Whether a text has only hexadecimal digits, in lower case.
pub fn is_hexadecimal(text: &str) -> bool {
    text.bytes()
        .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Whether a text is a full record ID, in lower case.
pub fn is_full_record_id(text: &str) -> bool {
    text.len() == RECORD_ID_LEN && is_hexadecimal(text)
}

/// How a refusal names its record. The ID may be in upper case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameInRefusal<'a> {
    /// The full ID, from a field of the body.
    Whole(&'a str),
    /// Only the ID in `instance`. It is incomplete if the paste was cut off.
    Instance(&'a str),
}

/// Reads the record's name from a pasted refusal or a part of one, whatever surrounds it.
pub fn read_refusal(text: &str) -> Option<NameInRefusal<'_>> {
    if let Some(record_id) = record_field(text) {
        return Some(NameInRefusal::Whole(record_id));
    }

    // Some encoders of JSON escape the slash.
    let (_, rest) = text
        .rsplit_once(INSTANCE)
        .or_else(|| text.rsplit_once(&INSTANCE.replace('/', "\\/")))?;
    let beginning = digit_runs(rest).next()?;

    match renamed_field(text, beginning) {
        Some(record_id) => Some(NameInRefusal::Whole(record_id)),
        None => Some(NameInRefusal::Instance(beginning)),
    }
}

/// The full ID in the field `record`. The quotes at both ends of the text may have been trimmed.
fn record_field(text: &str) -> Option<&str> {
    let rest = match text.rsplit_once("\"record\":") {
        Some((_, rest)) => rest,
        None => text.strip_prefix("record\":")?,
    };
    let record_id = rest.trim_start().strip_prefix('"')?.split('"').next()?;

    is_full_record_id(&record_id.to_ascii_lowercase()).then_some(record_id)
}

/// Finds the full ID by its `beginning`, since a template may give `record` another name.
fn renamed_field<'a>(text: &'a str, beginning: &str) -> Option<&'a str> {
    if !(MIN_ID_LEN..RECORD_ID_LEN).contains(&beginning.len()) {
        return None;
    }

    digit_runs(text)
        .filter(|record_id| record_id.len() == RECORD_ID_LEN)
        .find(|record_id| record_id[..beginning.len()].eq_ignore_ascii_case(beginning))
}

/// Splits a text at everything that is no hexadecimal digit.
fn digit_runs(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_hexdigit())
}

/// Reduces a command's argument to the record's ID, if it is the body of a refusal, or its
/// `instance` with or without quotes. Any other text is returned as it is.
pub fn pasted(text: &str) -> &str {
    if let Some(NameInRefusal::Whole(record_id)) = read_refusal(text) {
        return record_id;
    }

    // A command may change the record, so it doesn't pick a few digits out of a longer text.
    let urn = text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | ',' | '<' | '>'));
    urn.strip_prefix(INSTANCE).unwrap_or(text)
}

/// If `text` is the `record` of a refusal, pasted with or without its quotes, returns the ID in
/// lower case.
pub fn bare_id(text: &str) -> Option<String> {
    let record_id = text
        .trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | ','))
        .to_ascii_lowercase();
    is_full_record_id(&record_id).then_some(record_id)
}

/// If `key` is a shortened store key, as in the access log, returns how the record's name begins:
/// `key_prefix` and the digits in lower case. That takes 4 to 63 hexadecimal digits, with or
/// without the prefix.
pub fn shortened(key: &str, key_prefix: &str) -> Option<String> {
    let record_id = key
        .strip_prefix(key_prefix)
        .unwrap_or(key)
        .to_ascii_lowercase();
    let is_part =
        (MIN_ID_LEN..RECORD_ID_LEN).contains(&record_id.len()) && is_hexadecimal(&record_id);
    is_part.then(|| [key_prefix, &record_id].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_takes_the_full_record_id_from_a_refusal() {
        let record_id = "eb19260d".repeat(8);

        for text in [
            format!(r#"{{"instance":"{INSTANCE}eb19260d","record":"{record_id}"}}"#),
            format!(r#"{{ "id": "{record_id}", "instance": "{INSTANCE}eb19260d" }}"#),
            format!(r#"  "record": "{record_id}","#),
            format!("<{INSTANCE}{record_id}>"),
        ] {
            assert_eq!(pasted(&text), record_id, "{text}");
        }
    }

    #[test]
    fn a_command_does_not_guess_a_record_id_from_ambiguous_text() {
        let record_id = "eb19260d".repeat(8);

        for text in [
            r#"{"outcome":"failed","record":"eb19260d"}"#.to_owned(),
            format!(r#"{{"instance":"{INSTANCE}eb19260d"}}"#),
            format!(r#"{{"trace":"{record_id}","instance":"{INSTANCE}"#),
            format!(r#"{{"parent_record":"{record_id}"}}"#),
            format!(
                "[{INSTANCE}{record_id},{INSTANCE}{}]",
                "0".repeat(RECORD_ID_LEN)
            ),
        ] {
            assert_eq!(pasted(&text), text);
        }
    }
}
