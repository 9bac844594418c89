//! Reads what an operator has pasted into the search field.

use idempotency_records::record::Found;
use idempotency_records::scan::{
    MIN_ID_LEN, NameInRefusal, Outline, RECORD_ID_LEN, is_hexadecimal, read_refusal,
};
use idempotency_records::search::{Clue, Fit, fit};

use super::filter::Filter;
use super::paging::Paging;
use super::row::Row;

const TRACE_ID_LEN: usize = 32;
/// All labels of a record together are shorter.
const MAX_TEXT_BYTES: usize = 2048;

const ADVICE: &str = "Enter a key, a caller, the value of a label, a request id or a trace id, \
    or paste a refusal or a line of the access log.";

/// The records that a search is for. A text can mean several things, and each of them counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query {
    /// The beginning of a store key.
    pub record_id: Option<String>,
    /// A request id or a trace id, whose case doesn't count.
    pub id: Option<String>,
    /// The whole text as the value of a label.
    pub value: Option<String>,
    /// The text as one or several values, each perhaps with its name. A record has to fit all of
    /// them.
    pub clues: Vec<Clue>,
    /// The clues if every comma separates two of them. Empty if the text has no comma.
    pub comma_clues: Vec<Clue>,
    pub filter: Filter,
    pub paging: Paging,
    /// Whether to read all records, even if an index or a computed store key gives a quick result.
    pub is_thorough: bool,
}

impl Query {
    /// Interprets the text of the search field. Text that names a record is searched for only as
    /// that; other text as a record ID, a request id and a label at once. An error is advice for
    /// the operator.
    pub fn parse(text: &str, key_prefix: &str) -> Result<Self, &'static str> {
        let word = unquoted(text);
        let prefixed_id = match word.strip_prefix(key_prefix) {
            Some(rest) if !key_prefix.is_empty() => parse_record_id(rest),
            _ => None,
        };
        if let Some(record_id) = named_record(word)?.or(prefixed_id) {
            return Ok(Self {
                record_id: Some(record_id),
                ..Self::default()
            });
        }

        let is_json = word.starts_with('{') && word.contains("\":");
        if word.is_empty() || word.len() > MAX_TEXT_BYTES || is_json {
            let id = request_id_in(word).ok_or(ADVICE)?;
            return Ok(Self {
                clues: vec![Clue::RequestId(id.clone())],
                id: Some(id),
                ..Self::default()
            });
        }

        let id = traceparent_id(word).unwrap_or(word);
        Ok(Self {
            record_id: parse_record_id(
                word.rsplit_once("key=")
                    .map_or(word, |(_, record_id)| record_id),
            ),
            id: Some(id.to_owned()),
            value: Some(text.trim().to_owned()),
            clues: clues(id),
            comma_clues: if id.contains(',') {
                clues(&id.replace(',', " "))
            } else {
                Vec::new()
            },
            ..Self::default()
        })
    }

    /// What a page calls the search. A pasted refusal is not repeated.
    pub fn text(&self) -> &str {
        [&self.value, &self.id, &self.record_id]
            .into_iter()
            .flatten()
            .next()
            .map_or("", String::as_str)
    }

    /// Whether the search is only for the beginning of a store key, so that keys alone decide a
    /// match.
    pub const fn is_only_record_id(&self) -> bool {
        self.record_id.is_some() && self.id.is_none()
    }

    /// The searched record ID, unless the text may also be a request id and has the length of a
    /// trace id.
    pub fn likely_record_id(&self) -> Option<&str> {
        self.record_id
            .as_deref()
            .filter(|record_id| self.id.is_none() || record_id.len() != TRACE_ID_LEN)
    }

    /// Whether a record's `record_id` begin with the searched ones.
    pub fn matches_record_id(&self, record_id: &str) -> bool {
        self.record_id
            .as_ref()
            .is_some_and(|beginning| record_id.starts_with(beginning))
    }

    /// Whether the whole search text is the record's request id, its trace id or one of its labels,
    /// or a list of such values with commas. An empty text matches every record.
    pub fn matches_whole_text(&self, found: &Found) -> bool {
        let is_label = |value: &String| fit(found, &[Clue::Any(value.clone())]) == Fit::Yes;
        self.text().is_empty()
            || self.is_id([&found.request, &found.trace])
            || self.value.as_ref().is_some_and(is_label)
            || (!self.comma_clues.is_empty() && fit(found, &self.comma_clues) == Fit::Yes)
    }

    /// Whether a completed record may match, other than under a computed store key.
    pub fn may_match(&self, outline: &Outline<'_>, key_prefix: &str) -> bool {
        let record_id = outline.name.strip_prefix(key_prefix).unwrap_or_default();
        self.filter.admits(&outline.state, outline.rule)
            && (self.text().is_empty()
                || self.matches_record_id(record_id)
                || outline.is_mentioned_in(&self.text().to_ascii_lowercase()))
    }

    /// Whether a row's record is worth reading first.
    pub fn resembles(&self, row: &Row) -> bool {
        let has_label = |(_, text): &(String, String)| self.text().contains(text.as_str());
        self.filter.admits(&row.state, &row.rule)
            && (self.text().is_empty()
                || self.matches_record_id(&row.record_id)
                || self.is_id([&row.request, &row.trace])
                || row.labels.iter().any(has_label))
    }

    fn is_id(&self, ids: [&str; 2]) -> bool {
        self.id
            .as_ref()
            .is_some_and(|wanted| ids.iter().any(|id| id.eq_ignore_ascii_case(wanted)))
    }
}

/// The text without the quotes and the punctuation that were pasted around it.
fn unquoted(text: &str) -> &str {
    let word =
        text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | ',' | '<' | '>'));
    // Trimming would take the closing quote of `key="…"`.
    if word.contains("=\"") {
        text.trim()
    } else {
        word
    }
}

/// The trace id, if `word` is a `traceparent`.
fn traceparent_id(word: &str) -> Option<&str> {
    let parts: Vec<&str> = word.split('-').collect();
    let &[version, trace, parent, _] = parts.as_slice() else {
        return None;
    };
    (version.len() == 2 && trace.len() == TRACE_ID_LEN && parent.len() == 16).then_some(trace)
}

/// Extracts a record's ID from a pasted refusal or log line. There, `key=` is the store key, and
/// not the idempotency key. Fails if such a text names no record.
fn named_record(text: &str) -> Result<Option<String>, &'static str> {
    const NO_RECORD: &str =
        "This names no record: the request was refused before it got one, or no rule covers it.";

    if let Some(NameInRefusal::Whole(record_id) | NameInRefusal::Instance(record_id)) =
        read_refusal(text)
    {
        return parse_record_id(record_id).map(Some).ok_or(NO_RECORD);
    }

    // A line of an access log in JSON.
    if let Some(rest) = after_marker(text, &["\"record\":\""]) {
        return leading_record_id(rest).map(Some).ok_or(NO_RECORD);
    }

    let is_log_line = text
        .split([' ', '"'])
        .any(|word| word.starts_with("rule=") || word.starts_with("attempt="));
    if is_log_line && let Some(rest) = after_marker(text, &[" record=", " key="]) {
        return leading_record_id(rest).map(Some).ok_or(NO_RECORD);
    }

    Ok(text.strip_prefix("record=").and_then(parse_record_id))
}

/// What follows the last occurrence of the first of `markers` that `text` contains.
fn after_marker<'a>(text: &'a str, markers: &[&str]) -> Option<&'a str> {
    let (_, rest) = markers.iter().find_map(|marker| text.rsplit_once(marker))?;
    Some(rest)
}

fn leading_record_id(text: &str) -> Option<String> {
    parse_record_id(text.split(|c: char| !c.is_ascii_hexdigit()).next()?)
}

fn request_id_in(problem: &str) -> Option<String> {
    let problem: serde_json::Value = serde_json::from_str(problem).ok()?;
    let id = problem.get("request_id")?.as_str()?;
    (1..MAX_TEXT_BYTES)
        .contains(&id.len())
        .then(|| id.to_owned())
}

/// Splits the text into one clue for each word, but the value of a named label goes on until the
/// next name. A comma between two clues belongs to neither.
fn clues(text: &str) -> Vec<Clue> {
    let text = text
        .replace(",key=", " key=")
        .replace(",caller=", " caller=");

    let words = text.split_whitespace().filter(|word| *word != ",");

    let mut clues = Vec::new();
    for clue in words.filter_map(Clue::parse) {
        match (clue, clues.last_mut()) {
            (Clue::Any(word), Some(Clue::Label { value, .. })) => value.extend([" ", &word]),
            (clue, Some(Clue::Any(value) | Clue::Label { value, .. } | Clue::RequestId(value))) => {
                value.truncate(value.trim_end_matches(',').len());
                clues.push(clue);
            }
            (clue, None) => clues.push(clue),
        }
    }
    clues
}

/// Returns `text` in lower case, if it can be the beginning of a record's ID.
fn parse_record_id(text: &str) -> Option<String> {
    let record_id = text.to_ascii_lowercase();
    let is_valid =
        (MIN_ID_LEN..=RECORD_ID_LEN).contains(&record_id.len()) && is_hexadecimal(&record_id);
    is_valid.then_some(record_id)
}

#[cfg(test)]
mod tests {
    use idempotency_records::scan::INSTANCE;

    use super::*;

    fn parse(text: &str) -> Option<(Option<String>, Option<String>)> {
        Query::parse(text, "idem:")
            .ok()
            .map(|Query { record_id, id, .. }| (record_id, id))
    }

    #[test]
    fn a_record_is_found_in_whatever_surrounds_it() {
        for pasted in [
            "urn:envoy-idempotency:records/eb19260d",
            r#" "instance": "urn:envoy-idempotency:records/eb19260d","#,
            r#"HTTP/1.1 424 {"status":424,"instance":"urn:envoy-idempotency:records\/EB19260D","reason":"reset"}"#,
            r#"{"path":"/pay","idempotency":"refused.failed rule=pay attempt=0 key=eb19260d","status":424}"#,
            r#"{"outcome":"failed","record":"eb19260d"}"#,
            "record=eb19260d",
            "idem:eb19260d\n",
        ] {
            assert_eq!(
                parse(pasted),
                Some((Some("eb19260d".into()), None)),
                "{pasted}"
            );
        }
    }

    #[test]
    fn a_refusal_gives_the_full_id_of_its_record() {
        let record_id = "eb19260d".repeat(8);
        let other = "0".repeat(RECORD_ID_LEN);
        for pasted in [
            format!(r#"{{"instance":"{INSTANCE}eb19260d","record":"{record_id}"}}"#),
            format!(
                r#"{{ "trace": "{other}", "id": "{record_id}", "instance": "{INSTANCE}eb19260d" }}"#
            ),
            format!(r#"{{ "status": 424, "record": "{record_id}" }}"#),
            format!(r#"  "record": "{record_id}","#),
            format!(r#""record":"{record_id}""#),
        ] {
            assert_eq!(
                parse(&pasted),
                Some((Some(record_id.clone()), None)),
                "{pasted}"
            );
        }
    }

    #[test]
    fn a_label_that_ends_like_a_field_makes_no_line_of_a_log() {
        for text in ["retry_attempt=2 key=k1", "price_rule=summer key=eb19260d"] {
            assert_eq!(
                Query::parse(text, "idem:").map(|query| query.clues.len()),
                Ok(2),
                "{text}"
            );
        }
    }

    #[test]
    fn a_bare_word_may_be_a_record_id_or_a_request_id() {
        let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
        assert_eq!(parse(trace), Some((Some(trace.into()), Some(trace.into()))));
        assert_eq!(
            parse(&format!("00-{trace}-00f067aa0ba902b7-01")),
            Some((None, Some(trace.into())))
        );
        assert_eq!(
            parse("key=eb19260d"),
            Some((Some("eb19260d".into()), Some("key=eb19260d".into())))
        );
        assert_eq!(parse(" 'req-7' "), Some((None, Some("req-7".into()))));
        for nothing in [
            "",
            " ",
            "refused.missing-key rule=pay attempt=0 key=-",
            r#"{"status":400}"#,
            &"x".repeat(3000),
        ] {
            assert_eq!(parse(nothing), None, "{nothing}");
        }
    }
}
