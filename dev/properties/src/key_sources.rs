//! Properties of `key.from`. The reference is how version 0.2.0 reads a key, because its records
//! outlive it.

use std::rc::Rc;

use idempotency::config::{KeyPart, Rule};
use idempotency::http::headers::{Attributes, HeaderBlock, RequestHead};
use idempotency::request::fingerprint::{FingerprintHasher, RequestDigests};
use idempotency::request::key::{IdempotencyKey, parse_key};
use idempotency::request::key_sources::{read_head, read_key};
use idempotency::request::payload::{BodyFormat, Selection, decode_form};

const KEYLESS: &str = r#""scope": "shared", "fingerprint": {"body": {"as": "value"}}"#;

macro_rules! rules {
    ($($from:literal),+) => {
        [$(concat!(r#""scope": "shared", "fingerprint": {"body": {"as": "value"}}, "key": {"from": "#, $from, "}")),+]
    };
}

const RULES: [&str; 7] = rules![
    r#"[{"body": "/id"}]"#,
    r#"[{"form": "id"}]"#,
    r#"[{"all": [{"header": "ce-id"}, {"body": "/type"}]}, {"body": "/id"}]"#,
    r#"[{"body": "/data/1/id"}, {"form": "source"}]"#,
    r#"[{"query": "id"}, {"header": "ce-source"}, {"body": "/id"}]"#,
    r#"[{"all": [{"body": "/id"}, {"body": "/source"}]}, {"body": "/id"}]"#,
    r#"[{"all": [{"header": "ce-source"}, {"header": "ce-id"}]}, {"all": [{"body": "/source"}, {"body": "/id"}]}]"#
];

pub(crate) struct NoAttributes;

impl Attributes for NoAttributes {
    fn attribute(&self, _path: &[&str]) -> Option<Vec<u8>> {
        None
    }
}

/// Input lines: `content-type`, the query, `ce-id`, `ce-source`, then the body. An empty header is
/// absent.
pub fn key_sources(data: &[u8]) {
    let [media_type, query, id, source, body] = super::lines(data);
    let path = [b"/?", query].concat();
    let lines = [
        ("content-type", media_type),
        (":path", &path),
        ("ce-id", id),
        ("ce-source", source),
    ];
    let headers = HeaderBlock::from_pairs(lines.into_iter().filter(|(_, value)| !value.is_empty()));
    let head = RequestHead {
        headers: &headers,
        attributes: &NoAttributes,
    };

    let fingerprint = digests(&super::plugin(KEYLESS).rules[0], &head, body).current;
    for rule in RULES {
        let rule = &super::plugin(rule).rules[0];
        let (key, digests) = (
            read_key(rule, &head, body).ok().flatten(),
            digests(rule, &head, body),
        );
        assert_eq!(
            digests.current, fingerprint,
            "the key doesn't change the fingerprint"
        );

        let found = digests.found.unwrap_or_default();
        let in_filter = read_head(rule, &head).and_then(|values| values.key(rule, &found));
        assert_eq!(
            in_filter.ok().flatten(),
            key,
            "the filter reads the same key"
        );

        if let Some(legacy) = legacy_key(rule, &head, query, body) {
            assert_eq!(key, Some(legacy), "a request keeps its key");
        }
        check_other_bytes(rule, body);
    }
}

fn digests(rule: &Rc<Rule>, head: &RequestHead<'_>, body: &[u8]) -> RequestDigests {
    let mut hasher = FingerprintHasher::start(rule, head);
    hasher.update_body(body);
    hasher.finish()
}

/// A body that the parser accepts has the same key, or none, when other bytes make the parser give
/// up.
fn check_other_bytes(rule: &Rule, body: &[u8]) {
    const JSON: &str = "application/json";
    const FORM: &str = "application/x-www-form-urlencoded";
    let key = |media_type: &str, pieces: &[&[u8]]| {
        let headers = HeaderBlock::from_pairs([("content-type", media_type)]);
        read_key(
            rule,
            &RequestHead {
                headers: &headers,
                attributes: &NoAttributes,
            },
            &pieces.concat(),
        )
    };

    let is_read = |kind: BodyFormat| kind.read(body, &Selection::All, &[]).is_ok();
    if let Some(members) = body
        .strip_prefix(b"{")
        .filter(|_| is_read(BodyFormat::Json))
    {
        let expected = key(JSON, &[body]);
        assert_eq!(key("text/plain", &[body]), expected);
        assert_eq!(key(JSON, &["\u{feff}".as_bytes(), body]), expected);
        assert_eq!(
            key(JSON, &[b"{\"\xff\":[{\"id\":\"\\ud83d}\"}],", members]),
            expected
        );
    }

    if is_read(BodyFormat::Form) {
        assert_eq!(key(FORM, &[b"n=%FC%&", body]), key(FORM, &[b"n=&", body]));
    }
}

/// In 0.2.0 an invalid value anywhere is fatal, an unparsed body has no values, and all complete
/// sources must agree.
fn legacy_key(
    rule: &Rule,
    head: &RequestHead<'_>,
    query: &[u8],
    body: &[u8],
) -> Option<IdempotencyKey> {
    let read =
        BodyFormat::from_headers(head.headers).read(body, &Selection::All, &rule.key_pointers);
    let mut found = read.map(|read| read.found).unwrap_or_default().into_iter();
    let checked =
        |value: Option<Vec<u8>>| value.map(|value| IdempotencyKey::from_value(&value, &rule.key));

    let mut keys = Vec::new();
    for source in &rule.key_from {
        let mut parts = Vec::new();
        for part in &source.0 {
            let value = match part {
                KeyPart::Header(name) => parse_key(head.headers.lines(name), &rule.key),
                KeyPart::Query(name) => checked(parameter(query, name)).transpose(),
                KeyPart::Body(_) => checked(found.next().flatten().map(text)).transpose(),
                KeyPart::Property(_) | KeyPart::Protobuf(_) => Ok(None),
            };
            parts.push(value.ok()?);
        }
        keys.extend(
            parts
                .into_iter()
                .collect::<Option<_>>()
                .and_then(IdempotencyKey::join),
        );
    }

    keys.dedup();
    keys.pop().filter(|_| keys.is_empty())
}

/// The parameter's value, which is empty, and so invalid, if it is repeated or can't be decoded.
fn parameter(query: &[u8], name: &str) -> Option<Vec<u8>> {
    let pairs = query
        .split(|byte| *byte == b'&')
        .map(|pair| super::split_once(pair, b"=").unwrap_or((pair, b"")));
    let mut named =
        pairs.filter(|(found, _)| decode_form(found).as_deref() == Some(name.as_bytes()));
    let (_, value) = named.next()?;
    Some(
        decode_form(value)
            .filter(|_| named.next().is_none())
            .unwrap_or_default(),
    )
}

/// A string's content or an integer's digits; otherwise empty.
fn text(json: Vec<u8>) -> Vec<u8> {
    if json
        .iter()
        .all(|byte| byte.is_ascii_digit() || *byte == b'-')
    {
        return json;
    }
    serde_json::from_slice::<String>(&json)
        .unwrap_or_default()
        .into_bytes()
}
