//! Reads what an operator has pasted into the search field.

use idempotency_records::scan::{DIGITS, INSTANCE, is_hexadecimal};

/// With fewer digits, a key says too little.
const MIN_DIGITS: usize = 4;
const TRACE_ID_DIGITS: usize = 32;
/// No id in a record is longer.
const MAX_ID_BYTES: usize = 256;

/// The records that a search is for: those that have the digits, and those that have the id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query {
    /// The beginning of a store key.
    pub digits: Option<String>,
    /// A request id or a trace id.
    pub id: Option<String>,
}

impl Query {
    /// An error is advice for the operator.
    pub fn parse(text: &str, key_prefix: &str) -> Result<Self, &'static str> {
        let word =
            text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | ',' | '<' | '>'));
        // Some encoders of JSON escape the slash.
        let marks = [INSTANCE, &INSTANCE.replace('/', "\\/"), " key=", "\"record\":\""];
        let marked = marks.iter().find_map(|mark| Some(word.rsplit_once(mark)?.1));
        if let Some(rest) = marked.or_else(|| word.strip_prefix("key=")) {
            let digits = digits_of(rest.split(|c: char| !c.is_ascii_hexdigit()).next().unwrap_or_default());
            let none =
                "This names no record: the request was refused before it got one, or no rule covers it.";
            return digits.map(|digits| Self { digits: Some(digits), id: None }).ok_or(none);
        }
        if let Some(digits) =
            word.strip_prefix(key_prefix).filter(|_| !key_prefix.is_empty()).and_then(digits_of)
        {
            return Ok(Self { digits: Some(digits), id: None });
        }
        if word.is_empty() || word.len() > MAX_ID_BYTES || word.starts_with('{') {
            return Err(
                "Paste a refusal or its instance, a line of the access log or its digits, a request id or a trace id.",
            );
        }
        let id = match word.split('-').collect::<Vec<_>>().as_slice() {
            // A `traceparent`.
            [version, trace, parent, _]
                if (version.len(), trace.len(), parent.len()) == (2, TRACE_ID_DIGITS, 16) =>
            {
                trace
            }
            _ => word,
        };
        Ok(Self { digits: digits_of(word), id: Some(id.to_owned()) })
    }

    /// The digits, unless they are more likely a trace id.
    pub fn likely_digits(&self) -> Option<&str> {
        self.digits.as_deref().filter(|digits| self.id.is_none() || digits.len() != TRACE_ID_DIGITS)
    }

    pub fn matches(&self, digits: &str, ids: [&str; 2]) -> bool {
        self.digits.as_ref().is_some_and(|beginning| digits.starts_with(beginning))
            || self.id.as_ref().is_some_and(|wanted| ids.iter().any(|id| id.eq_ignore_ascii_case(wanted)))
    }
}

fn digits_of(text: &str) -> Option<String> {
    Some(text.to_ascii_lowercase())
        .filter(|text| (MIN_DIGITS..=DIGITS).contains(&text.len()) && is_hexadecimal(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<(Option<String>, Option<String>)> {
        Query::parse(text, "idem:").ok().map(|Query { digits, id }| (digits, id))
    }

    #[test]
    fn a_record_is_found_in_whatever_surrounds_it() {
        for pasted in [
            "urn:envoy-idempotency:records/eb19260d",
            r#" "instance": "urn:envoy-idempotency:records/eb19260d","#,
            r#"HTTP/1.1 424 {"status":424,"instance":"urn:envoy-idempotency:records\/EB19260D","reason":"reset"}"#,
            r#"{"path":"/pay","idempotency":"refused.failed rule=pay attempt=0 key=eb19260d","status":424}"#,
            r#"{"outcome":"failed","record":"eb19260d"}"#,
            "key=eb19260d",
            "idem:eb19260d\n",
        ] {
            assert_eq!(parse(pasted), Some((Some("eb19260d".into()), None)), "{pasted}");
        }
    }

    #[test]
    fn a_bare_word_may_be_digits_or_an_id() {
        let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
        assert_eq!(parse(trace), Some((Some(trace.into()), Some(trace.into()))));
        assert_eq!(parse(&format!("00-{trace}-00f067aa0ba902b7-01")), Some((None, Some(trace.into()))));
        assert_eq!(parse(" 'req-7' "), Some((None, Some("req-7".into()))));
        for nothing in
            ["", " ", "refused.missing-key rule=pay attempt=0 key=-", r#"{"status":400}"#, &"x".repeat(300)]
        {
            assert_eq!(parse(nothing), None, "{nothing}");
        }
    }
}
