//! Reads the fields of one level of a protobuf message
//! (<https://protobuf.dev/programming-guides/encoding/>).

use std::ops::Range;

use crate::encoding::framing::Reader;

/// How deep groups may be nested: the limit of protobuf's own parsers.
const MAX_GROUP_DEPTH: usize = 100;
const MAX_VARINT_BYTES: usize = 10;

/// The bytes are no protobuf message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Malformed;

/// A field, with its offsets in the message.
#[derive(Debug, Clone)]
pub(super) struct Field {
    pub number: u32,
    pub value: Value,
    /// From its tag to its end.
    pub span: Range<usize>,
}

#[derive(Debug, Clone)]
pub(super) enum Value {
    /// A varint, or a number of 32 or 64 bits.
    Number(u64),
    /// A string, bytes, a message or a packed list: only a descriptor tells them apart.
    Delimited(Range<usize>),
    Group,
}

/// What a tag introduces.
enum Token {
    Value(Value),
    GroupStart,
    GroupEnd,
}

/// Iterates over a message's fields. It ends after an error.
pub(super) struct Fields<'a> {
    rest: Reader<'a>,
    length: usize,
}

impl<'a> Fields<'a> {
    pub fn new(message: &'a [u8]) -> Self {
        Self::starting_at(message, 0)
    }

    /// Begins with the field at the offset `start`.
    pub fn starting_at(message: &'a [u8], start: usize) -> Self {
        Self {
            rest: Reader(message.get(start..).unwrap_or_default()),
            length: message.len(),
        }
    }

    const fn offset(&self) -> usize {
        self.length - self.rest.0.len()
    }

    /// Reads the next field, and skips the content of a group. Returns `None` if it is malformed.
    fn read_field(&mut self) -> Option<Field> {
        let start = self.offset();
        let (number, token) = self.read_token()?;
        let value = match token {
            Token::Value(value) => value,
            Token::GroupStart => {
                self.skip_group(number)?;
                Value::Group
            }
            Token::GroupEnd => return None,
        };

        Some(Field {
            number,
            value,
            span: start..self.offset(),
        })
    }

    /// Skips to the end of the group `number`, whose start has been read, including nested groups.
    fn skip_group(&mut self, number: u32) -> Option<()> {
        let mut open = vec![number];
        while !open.is_empty() {
            match self.read_token()? {
                (_, Token::Value(_)) => {}
                (number, Token::GroupStart) if open.len() < MAX_GROUP_DEPTH => open.push(number),
                (number, Token::GroupEnd) if open.last() == Some(&number) => {
                    open.truncate(open.len() - 1)
                }
                (_, Token::GroupStart | Token::GroupEnd) => return None,
            }
        }
        Some(())
    }

    /// Reads a tag and the value that follows it, if any. Returns them with the field's number.
    fn read_token(&mut self) -> Option<(u32, Token)> {
        let tag = u32::try_from(self.read_varint()?).ok()?;
        let number = tag >> 3;
        let wire_type = tag & 7;
        if number == 0 {
            return None;
        }

        let token = match wire_type {
            0 => Token::Value(Value::Number(self.read_varint()?)),
            1 => Token::Value(Value::Number(u64::from_le_bytes(*self.rest.array()?))),
            2 => {
                let length = usize::try_from(self.read_varint()?).ok()?;
                let start = self.offset();
                self.rest.take(length)?;
                Token::Value(Value::Delimited(start..self.offset()))
            }
            3 => Token::GroupStart,
            4 => Token::GroupEnd,
            5 => Token::Value(Value::Number(
                u32::from_le_bytes(*self.rest.array()?).into(),
            )),
            _ => return None,
        };
        Some((number, token))
    }

    fn read_varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for at in 0..MAX_VARINT_BYTES {
            let [byte] = *self.rest.array()?;
            value |= u64::from(byte & 0x7f) << (7 * at);
            if byte < 0x80 {
                // The last byte has room for one bit.
                return (at + 1 < MAX_VARINT_BYTES || byte <= 1).then_some(value);
            }
        }
        None
    }
}

impl Iterator for Fields<'_> {
    type Item = Result<Field, Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.0.is_empty() {
            return None;
        }

        let field = self.read_field();
        if field.is_none() {
            self.rest = Reader(&[]);
        }
        Some(field.ok_or(Malformed))
    }
}
