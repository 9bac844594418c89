//! The grammar of a key, and the key that passed it.

use std::fmt;

use sha2::{Digest, Sha256};

use super::age::uuid7_time;
use super::error::KeyError;
use crate::config::{KeyFormat, KeyPolicy, KeySyntax};
use crate::encoding::hex_text::{ShortHex, decode_byte, is_lower_hex_digit};
use crate::http::headers::trim_ows;

/// A decoded client key: non-empty, visible ASCII.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct IdempotencyKey(Vec<u8>);

impl IdempotencyKey {
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Validates an already decoded value as a key.
    ///
    /// # Errors
    /// Returns the first violation found.
    #[doc(hidden)]
    pub fn from_value(value: &[u8], policy: &KeyPolicy) -> Result<Self, KeyError> {
        let mut key = Vec::with_capacity(value.len().min(policy.max_length));
        for (index, byte) in value.iter().enumerate() {
            push_within_limit(&mut key, check_visible(*byte, index)?, policy.max_length)?;
        }
        Self::checked(key, policy)
    }

    /// Wraps decoded bytes as a key, if they are not empty and have the format that `policy`
    /// requires.
    fn checked(key: Vec<u8>, policy: &KeyPolicy) -> Result<Self, KeyError> {
        if key.is_empty() {
            return Err(KeyError::Empty);
        }
        if policy.format != KeyFormat::Any && !is_uuid(&key) {
            return Err(KeyError::NotAUuid);
        }
        if policy.format == KeyFormat::Uuid7 && uuid7_time(&key).is_none() {
            return Err(KeyError::NotAUuid7);
        }
        Ok(Self(key))
    }

    /// Joins values into one key, with length prefixes if there are several.
    #[doc(hidden)]
    #[must_use]
    pub fn join(mut values: Vec<Self>) -> Option<Self> {
        if values.len() < 2 {
            return values.pop();
        }

        let framed: Vec<_> = values.iter().map(Self::with_length_prefix).collect();
        Some(Self(framed.concat()))
    }

    fn with_length_prefix(&self) -> Vec<u8> {
        let mut digits = itoa::Buffer::new();
        [digits.format(self.0.len()).as_bytes(), b":", &self.0].concat()
    }

    /// Returns the empty key, which no client can send. It stands in for a key that is still to be
    /// read from the body, and is the extra part of an escaped key.
    pub(crate) fn empty() -> Self {
        Self(Vec::new())
    }

    /// Returns a short hash in hexadecimal digits. It identifies the key to other proxies with this
    /// filter, whose store keys differ.
    #[doc(hidden)]
    #[must_use]
    pub fn digits(&self) -> ShortHex {
        ShortHex::from_hash(&Sha256::digest(&self.0).into())
    }
}

impl fmt::Debug for IdempotencyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IdempotencyKey({} bytes)", self.0.len())
    }
}

/// Parses the key header's values. Returns `None` if the header is absent.
///
/// # Errors
///
/// Returns the first violation found.
pub fn parse_key<'a>(
    lines: impl IntoIterator<Item = &'a [u8]>,
    policy: &KeyPolicy,
) -> Result<Option<IdempotencyKey>, KeyError> {
    let mut lines = lines.into_iter();
    let Some(line) = lines.next() else {
        return Ok(None);
    };
    if lines.next().is_some() {
        return Err(KeyError::SeveralLines);
    }

    IdempotencyKey::checked(parse_line(line, policy)?, policy).map(Some)
}

/// Decodes one header line: a quoted String with any parameters, or in lenient syntax a bare token.
fn parse_line(line: &[u8], policy: &KeyPolicy) -> Result<Vec<u8>, KeyError> {
    let mut cursor = Cursor::new(line);
    let index = cursor.at();

    match (cursor.peek(), policy.syntax) {
        (None, _) => Err(KeyError::Empty),
        (Some(b'"'), _) => {
            let key = parse_string(&mut cursor, policy.max_length)?;
            skip_parameters(&mut cursor)?;
            Ok(key)
        }
        (Some(_), KeySyntax::Strict) => Err(KeyError::NotAString { index }),
        (Some(b'?' | b':'), KeySyntax::Lenient) => Err(KeyError::OtherType { index }),
        (Some(_), KeySyntax::Lenient) => parse_bare(&mut cursor, policy.max_length),
    }
}

/// Parses a String (RFC 9651 section 4.2.5) as a key.
fn parse_string(cursor: &mut Cursor<'_>, max_length: usize) -> Result<Vec<u8>, KeyError> {
    let begin = cursor.at();
    cursor.bump();

    let mut key = Vec::with_capacity(cursor.rest.len().min(max_length));
    loop {
        let index = cursor.at();
        let byte = match cursor.bump() {
            None => return Err(KeyError::Unterminated { index: begin }),
            Some(b'"') => return Ok(key),
            Some(b'\\') => match cursor.bump() {
                None => return Err(KeyError::Unterminated { index: begin }),
                Some(escaped @ (b'"' | b'\\')) => escaped,
                Some(_) => return Err(KeyError::InvalidEscape { index }),
            },
            Some(byte) => check_visible(byte, index)?,
        };
        push_within_limit(&mut key, byte, max_length)?;
    }
}

/// Reads the rest of the line as an unquoted key.
fn parse_bare(cursor: &mut Cursor<'_>, max_length: usize) -> Result<Vec<u8>, KeyError> {
    let mut key = Vec::with_capacity(cursor.rest.len().min(max_length));
    loop {
        let index = cursor.at();
        let byte = match cursor.bump() {
            None => return Ok(key),
            Some(b',') => return Err(KeyError::List { index }),
            Some(b'"' | b';' | b'\\' | b'(' | b')') => {
                return Err(KeyError::ForbiddenCharacter { index });
            }
            Some(byte) => check_visible(byte, index)?,
        };
        push_within_limit(&mut key, byte, max_length)?;
    }
}

fn check_visible(byte: u8, index: usize) -> Result<u8, KeyError> {
    match byte {
        b' ' => Err(KeyError::Space { index }),
        0x21..=0x7e => Ok(byte),
        0x80..=0xff => Err(KeyError::NonAscii { index }),
        0x00..=0x1f | 0x7f => Err(KeyError::ControlCharacter { index }),
    }
}

fn push_within_limit(key: &mut Vec<u8>, byte: u8, max_length: usize) -> Result<(), KeyError> {
    if key.len() >= max_length {
        return Err(KeyError::TooLong { max_length });
    }
    key.push(byte);
    Ok(())
}

/// Skips parameters (RFC 9651 section 4.2.3.2) and rejects trailing input.
fn skip_parameters(cursor: &mut Cursor<'_>) -> Result<(), KeyError> {
    while cursor.eat(b';') {
        cursor.skip(|byte| byte == b' ');

        let index = cursor.at();
        let begins_name = |byte: u8| byte.is_ascii_lowercase() || byte == b'*';
        if !cursor.bump().is_some_and(begins_name) {
            return Err(KeyError::InvalidParameter { index });
        }
        cursor.skip(|byte| {
            begins_name(byte) || byte.is_ascii_digit() || matches!(byte, b'_' | b'-' | b'.')
        });

        if cursor.eat(b'=') {
            skip_bare_item(cursor).ok_or(KeyError::InvalidParameter { index: cursor.at() })?;
        }
    }

    let index = cursor.at();
    cursor.skip(|byte| matches!(byte, b' ' | b'\t'));
    match cursor.peek() {
        None => Ok(()),
        Some(b',') => Err(KeyError::List { index: cursor.at() }),
        Some(_) => Err(KeyError::TrailingCharacters { index }),
    }
}

/// Skips a Bare Item (RFC 9651 section 4.2.3.1). On failure the cursor is near the error.
fn skip_bare_item(cursor: &mut Cursor<'_>) -> Option<()> {
    match cursor.peek()? {
        b'-' | b'0'..=b'9' => skip_number(cursor).map(|_| ()),
        b'"' => skip_string(cursor),
        b'*' | b'A'..=b'Z' | b'a'..=b'z' => {
            cursor
                .skip(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~:/".contains(&byte));
            Some(())
        }
        b':' => {
            cursor.bump();
            cursor.skip(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'='));
            cursor.eat(b':').then_some(())
        }
        b'?' => {
            cursor.bump();
            (cursor.eat(b'0') || cursor.eat(b'1')).then_some(())
        }
        b'@' => {
            cursor.bump();
            matches!(skip_number(cursor)?, Number::Integer).then_some(())
        }
        b'%' => skip_display_string(cursor),
        _ => None,
    }
}

enum Number {
    Integer,
    Decimal,
}

/// Skips a number and returns its type (RFC 9651 section 4.2.4). It has at most 15 digits, or 12
/// before and 3 after the point.
fn skip_number(cursor: &mut Cursor<'_>) -> Option<Number> {
    cursor.eat(b'-');
    let whole = cursor.skip(|byte| byte.is_ascii_digit());

    if cursor.peek() == Some(b'.') {
        if !(1..=12).contains(&whole) {
            return None;
        }
        cursor.bump();
        let fraction = cursor.skip(|byte| byte.is_ascii_digit());
        return (1..=3).contains(&fraction).then_some(Number::Decimal);
    }

    (1..=15).contains(&whole).then_some(Number::Integer)
}

/// Skips a String (RFC 9651 section 4.2.5). Unlike a key, it may contain spaces.
fn skip_string(cursor: &mut Cursor<'_>) -> Option<()> {
    cursor.bump();
    loop {
        match cursor.bump()? {
            b'"' => return Some(()),
            b'\\' => {
                if !matches!(cursor.bump()?, b'"' | b'\\') {
                    return None;
                }
            }
            0x20..=0x7e => {}
            _ => return None,
        }
    }
}

/// Skips a Display String, which is percent-encoded UTF-8 in quotes (RFC 9651 section 4.2.10).
fn skip_display_string(cursor: &mut Cursor<'_>) -> Option<()> {
    cursor.bump();
    if !cursor.eat(b'"') {
        return None;
    }

    let mut text = Vec::new();
    loop {
        match cursor.bump()? {
            b'"' => return std::str::from_utf8(&text).ok().map(|_| ()),
            b'%' => {
                let high = cursor.bump().filter(is_lower_hex_digit)?;
                let low = cursor.bump().filter(is_lower_hex_digit)?;
                text.push(decode_byte([high, low])?);
            }
            byte @ 0x20..=0x7e => text.push(byte),
            _ => return None,
        }
    }
}

/// Whether `key` is a UUID of 36 characters (RFC 9562 section 4). Its digits may be in either case,
/// which stays part of the key.
fn is_uuid(key: &[u8]) -> bool {
    key.len() == 36
        && key.iter().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => *byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        })
}

/// A cursor over a trimmed header value.
struct Cursor<'a> {
    rest: &'a [u8],
    /// Index just past the value.
    end: usize,
}

impl<'a> Cursor<'a> {
    fn new(line: &'a [u8]) -> Cursor<'a> {
        let (begin, rest) = trim_ows(line);
        Cursor {
            rest,
            end: begin + rest.len(),
        }
    }

    /// The index of the next byte in the untrimmed line.
    fn at(&self) -> usize {
        self.end - self.rest.len()
    }

    fn peek(&self) -> Option<u8> {
        self.rest.first().copied()
    }

    fn bump(&mut self) -> Option<u8> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*first)
    }

    /// Consumes `byte` if it is next, and returns whether it was.
    fn eat(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        if found {
            self.bump();
        }
        found
    }

    /// Skips bytes that match `wanted` and returns their count.
    fn skip(&mut self, wanted: impl Fn(u8) -> bool) -> usize {
        let mut skipped = 0;
        while self.peek().is_some_and(&wanted) {
            self.bump();
            skipped += 1;
        }
        skipped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENIENT: KeyPolicy = KeyPolicy {
        max_length: 255,
        format: KeyFormat::Any,
        syntax: KeySyntax::Lenient,
    };
    const STRICT: KeyPolicy = KeyPolicy {
        syntax: KeySyntax::Strict,
        ..LENIENT
    };
    const UUID: KeyPolicy = KeyPolicy {
        format: KeyFormat::Uuid,
        ..LENIENT
    };

    fn parse(line: &[u8]) -> Result<Vec<u8>, KeyError> {
        parse_with(line, &LENIENT)
    }

    fn parse_with(line: &[u8], policy: &KeyPolicy) -> Result<Vec<u8>, KeyError> {
        parse_key([line], policy).map(|key| key.unwrap().as_bytes().to_vec())
    }

    #[test]
    fn no_line_is_no_key() {
        assert_eq!(parse_key([], &LENIENT), Ok(None));
        assert_eq!(parse_key([], &STRICT), Ok(None));
    }

    #[test]
    fn two_lines_are_refused_in_either_order_even_when_equal() {
        for lines in [
            [&b"a"[..], b"b"],
            [b"b", b"a"],
            [b"a", b"a"],
            [b"a", b""],
            [b"", b"a"],
        ] {
            assert_eq!(parse_key(lines, &LENIENT), Err(KeyError::SeveralLines));
            assert_eq!(parse_key(lines, &STRICT), Err(KeyError::SeveralLines));
        }
    }

    /// Joined lines are a list.
    #[test]
    fn a_comma_is_a_list_only_outside_quotes() {
        for (line, index) in [
            (&b"a,b"[..], 1),
            (b"a, b", 1),
            (b",a", 0),
            (b"a,", 1),
            (b"\"a\",\"b\"", 3),
            (b"\"a\" , \"b\"", 4),
            (b"\"a\";v=1,\"b\"", 7),
            (b"\"a\";v=\"x,y\", b", 11),
        ] {
            assert_eq!(
                parse(line),
                Err(KeyError::List { index }),
                "{}",
                line.escape_ascii()
            );
        }

        assert_eq!(parse(b"\"a,b\""), Ok(b"a,b".to_vec()));
        assert_eq!(parse(b"\"a\";v=\"x,y\""), Ok(b"a".to_vec()));
    }

    /// See section 2.1 of the Idempotency-Key draft.
    #[test]
    fn a_string_and_a_bare_token_are_the_same_key_unless_strict() {
        for key in [
            "abc",
            "ord.1",
            "a/b?c#d%+:*",
            "8e03978e-40d5-43e8-bc93-6894a57f9324",
            "@1",
            "a=b",
            "'k'",
        ] {
            let quoted = format!("\"{key}\"");
            assert_eq!(parse(key.as_bytes()), Ok(key.as_bytes().to_vec()));
            assert_eq!(parse(quoted.as_bytes()), Ok(key.as_bytes().to_vec()));
            assert_eq!(
                parse_with(quoted.as_bytes(), &STRICT),
                Ok(key.as_bytes().to_vec())
            );
            assert_eq!(
                parse_with(key.as_bytes(), &STRICT),
                Err(KeyError::NotAString { index: 0 })
            );
        }

        assert_eq!(
            parse_with(b" k", &STRICT),
            Err(KeyError::NotAString { index: 1 })
        );
    }

    /// See RFC 9651.
    #[test]
    #[rustfmt::skip]
    fn the_corners_of_the_string_grammar() {
        for (line, expected) in [
            (&br#""a\"b""#[..], Ok(&br#"a"b"#[..])),
            (br#""a\\b""#, Ok(br"a\b")),
            (b"\"k\" ", Ok(b"k")),
            (b"\t \"k\"\t", Ok(b"k")),
            (b"\"(;:?)\"", Ok(b"(;:?)")),
            (b"\"k", Err(KeyError::Unterminated { index: 0 })),
            (b" \"", Err(KeyError::Unterminated { index: 1 })),
            (br#""k\"#, Err(KeyError::Unterminated { index: 0 })),
            (br#""k\""#, Err(KeyError::Unterminated { index: 0 })),
            (br#""k\n""#, Err(KeyError::InvalidEscape { index: 2 })),
            (b":YQ==:", Err(KeyError::OtherType { index: 0 })),
            (b"?1", Err(KeyError::OtherType { index: 0 })),
            (b"(\"a\" \"b\")", Err(KeyError::ForbiddenCharacter { index: 0 })),
            (b"%\"a\"", Err(KeyError::ForbiddenCharacter { index: 1 })),
            (b"k;v=1", Err(KeyError::ForbiddenCharacter { index: 1 })),
            (b"k\\", Err(KeyError::ForbiddenCharacter { index: 1 })),
            (b"k)", Err(KeyError::ForbiddenCharacter { index: 1 })),
            (b"k\"k\"", Err(KeyError::ForbiddenCharacter { index: 1 })),
            (b"\"k\"k", Err(KeyError::TrailingCharacters { index: 3 })),
            (b"\"k\" ;v", Err(KeyError::TrailingCharacters { index: 3 })),
            (b"\"k\"\"k\"", Err(KeyError::TrailingCharacters { index: 3 })),
            (b"\"k\";v=1\t", Ok(b"k")),
        ] {
            assert_eq!(
                parse(line),
                expected.map(<[u8]>::to_vec),
                "{}",
                line.escape_ascii()
            );
        }
    }

    /// See RFC 9651 sections 4.2.3.1 and 4.2.3.2.
    #[test]
    fn well_formed_parameters_are_ignored() {
        for parameters in [
            ";v",
            ";v=1",
            ";  a;*b;c-d_e.f*9",
            ";v=-0",
            ";v=-999999999999999",
            ";v=123456789012.123",
            ";v=\"x \\\" \\\\ ;,\"",
            ";v=*a/b:c",
            ";v=Tok!#$%&'*+-.^_`|~",
            ";v=:YQ==:",
            ";v=:YQ:",
            ";v=::",
            ";v=?0",
            ";v=?1",
            ";v=@1659578233",
            ";v=@-1",
            ";v=%\"f%c3%bc\"",
            ";v=%\"\"",
            ";a=1;a=2",
        ] {
            assert_eq!(
                parse(format!("\"k\"{parameters}").as_bytes()),
                Ok(b"k".to_vec()),
                "{parameters}"
            );
        }

        let many = format!("\"k\"{}", ";p=1".repeat(10_000));
        assert_eq!(parse(many.as_bytes()), Ok(b"k".to_vec()));
    }

    /// See RFC 9651 sections 4.2.3.1 and 4.2.3.2.
    #[test]
    fn malformed_parameters_are_refused() {
        for parameters in [
            ";",
            "; ",
            ";;v",
            ";V=1",
            ";1=1",
            ";-v",
            ";\tv",
            ";v=",
            ";v=-",
            ";v=1.",
            ";v=1.2345",
            ";v=.5",
            ";v=1234567890123456",
            ";v=1234567890123.1",
            ";v=\"x",
            ";v=\"\\x\"",
            ";v=\"\x7f\"",
            ";v=:Y Q:",
            ";v=:YQ",
            ";v=?2",
            ";v=?",
            ";v=@1.5",
            ";v=@",
            ";v=%x",
            ";v=%\"%C3%BC\"",
            ";v=%\"%c3\"",
            ";v=%\"%c\"",
            ";v=%\"a",
            ";v=(1)",
            ";v= 1",
            ";v=,",
        ] {
            let parsed = parse(format!("\"k\"{parameters}").as_bytes());
            assert!(
                matches!(parsed, Err(KeyError::InvalidParameter { .. })),
                "{parameters}: {parsed:?}"
            );
        }

        for parameters in [";v=1x", ";v=?1?", ";v=@1.", ";v=1.2.3", ";v\t=1"] {
            assert!(
                parse(format!("\"k\"{parameters}").as_bytes()).is_err(),
                "{parameters}"
            );
        }
    }

    #[test]
    fn a_blank_key_is_an_error_never_a_value() {
        for line in [
            &b""[..],
            b" ",
            b"\t",
            b" \t ",
            b"\"\"",
            b" \"\" ",
            b"\"\";v=1",
        ] {
            assert_eq!(parse(line), Err(KeyError::Empty), "{}", line.escape_ascii());
        }

        assert_eq!(parse_with(b"", &STRICT), Err(KeyError::Empty));
        assert_eq!(parse(b"\" \""), Err(KeyError::Space { index: 1 }));
    }

    /// What could mean something to a store or a log is no part of a key.
    #[test]
    fn spaces_controls_and_non_ascii_are_refused_bare_and_quoted() {
        for byte in (0..=0x20).chain(0x7f..=0xff) {
            let expected = match byte {
                b' ' => KeyError::Space { index: 2 },
                0x80.. => KeyError::NonAscii { index: 2 },
                _ => KeyError::ControlCharacter { index: 2 },
            };
            assert_eq!(
                parse(&[b'a', b'b', byte, b'c']),
                Err(expected),
                "bare {byte:#x}"
            );
            assert_eq!(
                parse(&[b'"', b'b', byte, b'c', b'"']),
                Err(expected),
                "quoted {byte:#x}"
            );
        }
    }

    /// See section 2.2 of the Idempotency-Key draft.
    #[test]
    fn keys_are_opaque_bytes() {
        assert_ne!(parse(b"K").unwrap(), parse(b"k").unwrap());
        assert_eq!(parse(b"\"k \""), Err(KeyError::Space { index: 2 }));
        let uuid = b"8E03978E-40d5-43e8-bc93-6894a57f9324";
        assert_eq!(parse_with(uuid, &UUID), Ok(uuid.to_vec()));
        assert_ne!(
            parse_with(uuid, &UUID),
            parse_with(&uuid.to_ascii_lowercase(), &UUID)
        );
    }

    #[test]
    fn only_a_36_character_uuid_is_a_uuid() {
        for line in [
            "8e03978e40d543e8bc936894a57f9324",
            "{8e03978e-40d5-43e8-bc93-6894a57f9324}",
            "8e03978e-40d5-43e8-bc93-6894a57f932",
            "8e03978e-40d5-43e8-bc93-6894a57f93240",
            "8e03978e-40d5-43e8-bc93_6894a57f9324",
            "8e03978e-40d5-43e8-bc93-6894a57f932g",
            "8e03978-e40d5-43e8-bc93-6894a57f9324",
        ] {
            assert_eq!(
                parse_with(line.as_bytes(), &UUID),
                Err(KeyError::NotAUuid),
                "{line}"
            );
        }

        assert!(parse_with(b"\"8e03978e-40d5-43e8-bc93-6894a57f9324\"", &UUID).is_ok());
    }

    #[test]
    fn the_length_is_that_of_the_decoded_value() {
        let policy = KeyPolicy {
            max_length: 3,
            ..LENIENT
        };

        assert_eq!(parse_with(b"abc", &policy), Ok(b"abc".to_vec()));
        assert_eq!(
            parse_with(b"abcd", &policy),
            Err(KeyError::TooLong { max_length: 3 })
        );

        // An escape counts as one byte.
        assert_eq!(parse_with(br#""\"\\\"""#, &policy), Ok(br#""\""#.to_vec()));
        assert_eq!(
            parse_with(br#""\"\\\"\\""#, &policy),
            Err(KeyError::TooLong { max_length: 3 })
        );

        assert_eq!(
            parse_with(b"\"abc\";v=\"longer than that\"", &policy),
            Ok(b"abc".to_vec())
        );
    }

    /// No error and no debug output gives the key away.
    #[test]
    fn errors_and_debug_output_hold_no_byte_of_the_key() {
        for line in [
            &b"ZZZ ZZZ"[..],
            b"ZZZ,ZZZ",
            b"\"ZZZ",
            b"\"Z\\Z\"",
            b"\"Z\"Z",
            b"\"Z\";Z",
            b"Z\x7fZ",
            b"?Z",
        ] {
            let error = parse(line).unwrap_err();
            assert!(
                !format!("{error} {error:?} {}", error.as_str()).contains('Z'),
                "{error:?}"
            );
        }

        let key = parse_key([&b"ZZZ"[..]], &LENIENT).unwrap().unwrap();
        assert_eq!(format!("{key:?}"), "IdempotencyKey(3 bytes)");
    }

    #[test]
    fn messages_name_the_rule_and_the_index() {
        assert_eq!(
            parse(b"a b").unwrap_err().to_string(),
            "a space within the key at byte 1"
        );
        assert_eq!(
            parse_key([&b"a"[..], b"b"], &LENIENT)
                .unwrap_err()
                .to_string(),
            "the header occurs more than once"
        );
    }
}
