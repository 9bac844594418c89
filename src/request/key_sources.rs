//! Extracts a key from the sources in `key.from`, each of which may combine several values.
//!
//! A source is one entry of `key.from`, and its parts are the places whose values are joined into
//! the key. It is complete if the request has all of them. A fallback is a source with only some of
//! another's parts. The head is all of a request but its body, and a call is a protected gRPC call.

use crate::config::{KeyPart, KeySource, Rule};
use crate::http::headers::RequestHead;
use crate::request::cloud_events;
use crate::request::escape::Spelling;
use crate::request::grpc::{MessageFormat, NO_STRING, is_call};
use crate::request::key::{IdempotencyKey, KeyError};
use crate::request::key_parts::{Value, body_value, head_value, is_blank};
use crate::request::payload::{
    CanonicalizeError, Declared, Found, Selection, may_be_misread, search,
};

const NOT_A_STRING: KeyError = KeyError::UnreadableBody {
    why: CanonicalizeError::FieldType.as_str(),
};

/// The values of all key parts outside the body, in order.
#[derive(Debug, Clone)]
pub struct HeadValues {
    values: Vec<Value>,
    /// The headers name the event, and the body is its data: a CloudEvent in binary mode, or a
    /// message of SNS.
    is_body_data: bool,
    /// The body is a gRPC message, which has protobuf fields and no JSON pointers.
    is_call: bool,
}

/// Reads the key of a whole request from the rule's `key.from`, as the filter does.
///
/// # Errors
/// Fails if the request is refused for its key.
pub fn read_key(
    rule: &Rule,
    head: &RequestHead<'_>,
    body: &[u8],
) -> Result<Option<IdempotencyKey>, KeyError> {
    let values = read_head(rule, head)?;
    if body.is_empty() || !values.needs_body(rule) {
        return values.key(rule, &[]);
    }

    if values.is_call {
        let message = MessageFormat::from_headers(head.headers).open(body, rule, &mut 0);
        let found = message.and_then(|message| message.strings(&key_fields(rule)));
        return values.key_with(rule, &found);
    }

    let declared = Declared::from_headers(head.headers);
    let parsed = declared
        .kind()
        .read(body, &Selection::Only(Vec::new()), &rule.key_pointers);
    let mut found = parsed.map(|value| value.found);
    values.search_if_keyless(rule, &declared, body, &mut found);
    values.key_with(rule, &found)
}

/// Reads the key parts outside the body.
///
/// # Errors
/// Fails if a source is ambiguous, which no body can mend.
pub fn read_head(rule: &Rule, head: &RequestHead<'_>) -> Result<HeadValues, KeyError> {
    HeadValues::read(rule, head, is_call(rule, head.headers))
}

impl HeadValues {
    /// Reads the key parts outside the body, and fails if a source that the head completes is
    /// ambiguous. `is_call` says that the request is a protected gRPC call.
    pub(crate) fn read(
        rule: &Rule,
        head: &RequestHead<'_>,
        is_call: bool,
    ) -> Result<Self, KeyError> {
        let mut values = Vec::new();
        let mut is_body_data = false;

        for source in &rule.key_from {
            let first = values.len();
            let in_head = source.0.iter().filter(|part| !is_in_body(part, is_call));
            values.extend(in_head.map(|part| head_value(part, rule, head)));

            let source_values = values.get(first..).unwrap_or_default();
            let is_complete =
                source_values.len() >= source.0.len() && !source_values.contains(&Ok(None));
            if !is_complete {
                continue;
            }

            for value in source_values {
                if let Err(error) = value
                    && is_ambiguous(error)
                {
                    return Err(*error);
                }
            }
            is_body_data |= has_sns_id(source)
                || (cloud_events::has_id(source) && !cloud_events::is_structured(head.headers));
        }

        Ok(Self {
            values,
            is_body_data,
            is_call,
        })
    }

    /// Whether the key may be in this request's body.
    pub(crate) fn needs_body(&self, rule: &Rule) -> bool {
        rule.key_from
            .iter()
            .flat_map(|source| &source.0)
            .any(|part| is_in_body(part, self.is_call))
    }

    /// Assembles the key. `body` has the JSON at each of the rule's pointers, or a call's string in
    /// each field, and may be empty.
    ///
    /// # Errors
    /// Fails if sources disagree, if one is ambiguous, or if one is invalid and no other has a key.
    pub fn key(
        &self,
        rule: &Rule,
        body: &[Option<Vec<u8>>],
    ) -> Result<Option<IdempotencyKey>, KeyError> {
        let plain_error = match self.key_with_spelling(rule, body, Spelling::Plain) {
            Ok(key) => return Ok(key),
            Err(error) => error,
        };

        // Escaping comes last, so that it neither replaces nor contradicts another key.
        self.key_with_spelling(rule, body, Spelling::Escaped)
            .map_err(|_| plain_error)
    }

    /// Evaluates every source in `key.from`, and returns the key on which they agree.
    ///
    /// A source that lacks a part is skipped, and so is a fallback of the first complete source. An
    /// invalid source is an error only if it is ambiguous or no other source has a key.
    fn key_with_spelling(
        &self,
        rule: &Rule,
        body: &[Option<Vec<u8>>],
        spelling: Spelling,
    ) -> Value {
        // Each source takes as many of these as it has parts.
        let mut in_head = self.values.iter().cloned();
        let mut in_body = body.iter();

        let mut key = None;
        let mut first_error = None;
        let mut first_complete = None;
        for source in &rule.key_from {
            let value = self.source_value(source, rule, spelling, &mut in_head, &mut in_body);

            let is_superseded = first_complete.is_some_and(|earlier| is_fallback(source, earlier));
            if value == Ok(None) || is_superseded {
                continue;
            }
            first_complete = first_complete.or(Some(source));

            match value {
                Ok(None) => {}
                Ok(Some(found)) => {
                    if key.as_ref().is_some_and(|key| *key != found) {
                        return Err(KeyError::SeveralKeys);
                    }
                    key = Some(found);
                }
                Err(error) if is_ambiguous(&error) => return Err(error),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }

        match first_error {
            Some(error) if key.is_none() => Err(error),
            _ => Ok(key),
        }
    }

    /// Joins the parts of one source, taking the value of each from `in_head` or `in_body`.
    fn source_value<'a>(
        &self,
        source: &KeySource,
        rule: &Rule,
        spelling: Spelling,
        in_head: &mut impl Iterator<Item = Value>,
        in_body: &mut impl Iterator<Item = &'a Option<Vec<u8>>>,
    ) -> Value {
        let may_be_blank = has_or_is_fallback(source, rule);
        let spelling = if source.0.len() > 1 {
            spelling
        } else {
            Spelling::Plain
        };

        let values = source.0.iter().map(|part| {
            if is_in_body(part, self.is_call) {
                let found = in_body.next().and_then(Option::as_deref);
                self.body_part(found, source, rule, spelling, may_be_blank)
            } else {
                head_part(in_head.next(), may_be_blank)
            }
        });
        join(values, spelling)
    }

    /// Converts what was `found` in the body for one of the source's parts. With `may_be_blank`,
    /// blank JSON counts as absent.
    fn body_part(
        &self,
        found: Option<&[u8]>,
        source: &KeySource,
        rule: &Rule,
        spelling: Spelling,
        may_be_blank: bool,
    ) -> Value {
        let Some(found) = found else {
            return Ok(None);
        };
        if self.would_read_event_data(source) {
            return Ok(None);
        }

        if self.is_call {
            if found == NO_STRING {
                return Err(NOT_A_STRING);
            }
            let text = spelling.apply(found.to_vec());
            return IdempotencyKey::from_value(&text, &rule.key).map(Some);
        }

        if may_be_blank && is_blank(found) {
            return Ok(None);
        }
        body_value(found, source, rule, spelling).map(Some)
    }

    /// Assembles the key from the head's values and what was `found` in the body. If the body was
    /// unreadable, decides whether that is a reason to refuse the request.
    pub(crate) fn key_with(
        &self,
        rule: &Rule,
        found: &Found,
    ) -> Result<Option<IdempotencyKey>, KeyError> {
        let why = match found {
            Ok(values) => return self.key(rule, values),
            Err(why) => *why,
        };
        let key = if self.is_call {
            self.key_of_unreadable_call(rule, why)
        } else {
            self.key(rule, &[])
        };

        // The service reads the last of the fields, which may contradict any other key.
        let may_contradict_key = matches!(why, CanonicalizeError::RepeatedField);
        // The service may read such a body, and its client relies on the key in it.
        let may_hide_key = !matches!(
            why,
            CanonicalizeError::BodyFormat | CanonicalizeError::Syntax
        );
        if may_contradict_key || (may_hide_key && key == Ok(None)) {
            return Err(KeyError::UnreadableBody { why: why.as_str() });
        }
        key
    }

    /// Assembles the key of a call whose message can't be read.
    fn key_of_unreadable_call(&self, rule: &Rule, why: CanonicalizeError) -> Value {
        // Treat every field as present but invalid, so that no fallback source applies: another
        // attempt may be readable, and would then get a different key.
        let fields = vec![Some(NO_STRING.to_vec()); key_fields(rule).len()];
        match self.key(rule, &fields) {
            Err(error) if error == NOT_A_STRING => {
                Err(KeyError::UnreadableBody { why: why.as_str() })
            }
            key => key,
        }
    }

    /// Searches the body leniently if what the parser has `found` leaves the request without a key,
    /// and replaces `found` if the search knows more.
    ///
    /// The search comes last because store keys never change: it must neither replace nor
    /// contradict another key.
    pub(crate) fn search_if_keyless(
        &self,
        rule: &Rule,
        declared: &Declared,
        body: &[u8],
        found: &mut Found,
    ) {
        if found.is_ok() && !may_be_misread(declared, body) {
            return;
        }
        let parsed = found.as_deref().unwrap_or_default();
        if matches!(self.key(rule, parsed), Ok(Some(_))) {
            return;
        }

        let Some(hits) = search(declared, body, &rule.key_pointers) else {
            return;
        };
        let key = self.key(rule, &hits.values);
        // Without a key, the search only helps if it proves that an unreadable body has none.
        let settles_unreadable_body = hits.is_exhaustive && found.is_err();
        if key == Ok(None) && !settles_unreadable_body {
            return;
        }

        *found = match hits.error {
            Some(error) if key.is_err() => Err(error),
            Some(_) | None => Ok(hits.values),
        };
    }

    /// Whether the source would look into an event's data, whose `id` is not the event's.
    fn would_read_event_data(&self, source: &KeySource) -> bool {
        self.is_body_data && !cloud_events::has_id(source) && !has_sns_id(source)
    }
}

/// Returns the numbers of the protobuf fields in `key.from`, in order.
pub(super) fn key_fields(rule: &Rule) -> Vec<u32> {
    let parts = rule.key_from.iter().flat_map(|source| &source.0);
    parts
        .filter_map(|part| {
            if let KeyPart::Protobuf(number) = part {
                Some(*number)
            } else {
                None
            }
        })
        .collect()
}

const fn is_in_body(part: &KeyPart, is_call: bool) -> bool {
    if is_call {
        matches!(part, KeyPart::Protobuf(_))
    } else {
        matches!(part, KeyPart::Body(_))
    }
}

/// Returns the value of a part outside the body. With `may_be_blank`, an empty one counts as
/// absent.
fn head_part(value: Option<Value>, may_be_blank: bool) -> Value {
    match value {
        Some(Err(KeyError::Empty)) if may_be_blank => Ok(None),
        Some(value) => value,
        None => Ok(None),
    }
}

/// Joins the values of one source. A source that lacks one doesn't apply, whatever the others are.
fn join(values: impl ExactSizeIterator<Item = Value>, spelling: Spelling) -> Value {
    let mut parts = Vec::with_capacity(values.len());
    let mut is_complete = true;
    let mut invalid = None;
    for value in values {
        match value {
            Ok(Some(part)) => parts.push(part),
            Ok(None) => is_complete = false,
            Err(error) if invalid.is_none() || is_ambiguous(&error) => invalid = Some(error),
            Err(_) => {}
        }
    }

    if !is_complete {
        return Ok(None);
    }
    if let Some(error) = invalid {
        return Err(error);
    }

    // Only an escaped key gets an extra part.
    parts.extend(spelling.extra_part());
    Ok(IdempotencyKey::join(parts))
}

/// Whether `source` has only some of the parts of `earlier`, and no others. It then supplies the
/// key when the remaining parts are missing.
fn is_fallback(source: &KeySource, earlier: &KeySource) -> bool {
    source.0.len() < earlier.0.len() && source.0.iter().all(|part| earlier.0.contains(part))
}

/// Whether the source has a fallback or is one. A blank value then counts as absent, so that the
/// shorter source can apply.
fn has_or_is_fallback(source: &KeySource, rule: &Rule) -> bool {
    rule.key_from
        .iter()
        .any(|sibling| is_fallback(sibling, source) || is_fallback(source, sibling))
}

/// Whether the source has the header with the ID of a message of Amazon SNS, whose body may be the
/// publisher's own.
fn has_sns_id(source: &KeySource) -> bool {
    source
        .0
        .iter()
        .any(|part| matches!(part, KeyPart::Header(name) if name == "x-amz-sns-message-id"))
}

/// Whether one place has several keys, of which the service may take any.
const fn is_ambiguous(error: &KeyError) -> bool {
    matches!(error, KeyError::SeveralLines | KeyError::List { .. })
}

/// Describes the key's sources for messages.
#[must_use]
pub fn places(rule: &Rule) -> String {
    if rule.key_from.is_empty() {
        return format!("the header {}", rule.header);
    }

    let mut text = String::new();
    for source in &rule.key_from {
        if !text.is_empty() {
            text += ", or ";
        }
        for (index, part) in source.0.iter().enumerate() {
            if index > 0 {
                text += " and ";
            }
            describe_part(part, &mut text);
        }
    }
    text
}

fn describe_part(part: &KeyPart, text: &mut String) {
    let digits;
    let (kind, name) = match part {
        KeyPart::Header(name) => ("the header ", name.as_str()),
        KeyPart::Query(name) => ("the query parameter ", name.as_str()),
        KeyPart::Body(pointer) => ("the body field ", pointer.as_str()),
        KeyPart::Protobuf(number) => {
            digits = number.to_string();
            ("the protobuf field ", digits.as_str())
        }
        KeyPart::Property(path) => ("the attribute ", path.last().map_or("", String::as_str)),
    };

    text.push_str(kind);
    text.push_str(name);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::load;
    use crate::request::policy::fixture::Request;

    /// The key of a request with this JSON body, or why there is none.
    fn key(from: &str, request: &Request, body: &str) -> Result<Option<String>, KeyError> {
        let text = format!(
            r#"{{"store": {{"shared_data": {{}}}}, "rules": [{{"name": "r", "scope": "shared", "key": {{"max_length": 20, "from": {from}}}}}]}}"#
        );
        let rule = load(text.as_bytes())
            .unwrap_or_else(|errors| panic!("{errors}"))
            .rules
            .remove(0);
        let key = read_key(&rule, &request.head(), body.as_bytes())?;
        Ok(key.map(|key| String::from_utf8(key.as_bytes().to_vec()).unwrap()))
    }

    fn some(text: &str) -> Result<Option<String>, KeyError> {
        Ok(Some(text.to_owned()))
    }

    #[test]
    #[rustfmt::skip]
    fn every_source_has_its_value() {
        let request = Request::new()
            .target("/p?a=1&id=x%2By+z&b")
            .line("content-type", "application/json")
            .line("x-id", "\"h\"")
            .attribute(&["metadata", "id"], b"m")
            .attribute(&["metadata", "number"], &7.0_f64.to_le_bytes());
        let body = r#"{"id": "\u0062\"", "n": 12e1, "one": 1.0, "data": {"ids": [null, 1.5, "", "a b", "a\n"]}}"#;

        for (from, expected) in [
            (r#"[{"header": "x-id"}]"#, some("h")),
            (r#"[{"query": "a"}]"#, some("1")),
            (r#"[{"query": "id"}]"#, Err(KeyError::Space { index: 3 })),
            (r#"[{"query": "b"}]"#, Err(KeyError::Empty)),
            (r#"[{"query": "c"}]"#, Ok(None)),
            (r#"[{"body": "/id"}]"#, some("b\"")),
            (r#"[{"body": "/n"}]"#, some("120")),
            (r#"[{"body": "/data"}]"#, Err(KeyError::NotAText)),
            (r#"[{"body": "/data/ids/0"}]"#, Err(KeyError::NotAText)),
            (r#"[{"body": "/data/ids/1"}]"#, Err(KeyError::NotAText)),
            (r#"[{"body": "/data/ids/2"}]"#, Err(KeyError::Empty)),
            (r#"[{"body": "/data/ids/3"}]"#, Err(KeyError::Space { index: 1 })),
            (r#"[{"body": "/data/ids/4"}]"#, Err(KeyError::ControlCharacter { index: 1 })),
            (r#"[{"body": "/none"}]"#, Ok(None)),
            (r#"[{"property": ["metadata", "id"]}]"#, some("m")),
            (r#"[{"property": ["metadata", "number"]}]"#, some("7")),
            (r#"[{"property": ["metadata", "none"]}]"#, Ok(None)),
            (r#"[{"header": "x-none"}, {"query": "a"}]"#, some("1")),
            (r#"[{"query": "a"}, {"body": "/one"}]"#, some("1")),
            (r#"[{"header": "x-id"}, {"query": "a"}]"#, Err(KeyError::SeveralKeys)),
            (r#"[{"body": "/none"}, {"header": "x-id"}, {"body": "/n"}]"#, Err(KeyError::SeveralKeys)),
            (r#"[{"all": [{"body": "/n"}, {"header": "x-id"}]}]"#, some("3:1201:h")),
            (r#"[{"all": [{"body": "/n"}, {"header": "x-none"}]}]"#, Ok(None)),
        ] {
            assert_eq!(key(from, &request, body), expected, "{from}");
        }

        assert_eq!(
            key(
                r#"[{"query": "a"}]"#,
                &Request::new().target("/p?a=1&a=1"),
                ""
            ),
            Err(KeyError::SeveralLines)
        );

        assert_eq!(
            key(r#"[{"body": "/id"}]"#, &request, r#"{"id":"a","id":"b"}"#),
            Err(KeyError::UnreadableBody {
                why: CanonicalizeError::RepeatedName.as_str()
            })
        );

        assert_eq!(
            key(
                r#"[{"body": "/id"}]"#,
                &request,
                r#"{"id":"123456789012345678901"}"#
            ),
            Err(KeyError::TooLong { max_length: 20 })
        );
    }

    #[test]
    fn values_that_are_the_key_together_do_not_run_into_each_other() {
        let of = |a: &str, b: &str| {
            let body = format!(r#"{{"a": "{a}", "b": "{b}"}}"#);
            key(
                r#"[{"all": [{"body": "/a"}, {"body": "/b"}]}]"#,
                &Request::new(),
                &body,
            )
            .unwrap()
            .unwrap()
        };

        assert_ne!(of("1", "11:1"), of("11", "1:1"));
        assert_ne!(of("ab", "c"), of("a", "bc"));
    }
}
