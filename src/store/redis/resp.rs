//! Encodes RESP2 commands and decodes replies.
//!
//! The decoder borrows its input and never panics. It limits depth and element count to what the
//! scripts need, which bounds its memory.

use crate::encoding::digits::parse_decimal;

/// The maximum array nesting.
const MAX_DEPTH: u8 = 4;
/// The maximum values per reply.
const MAX_VALUES: usize = 64;
/// Digits of the longest number, its sign included.
const MAX_DIGITS: usize = 20;

/// A reply, or a part of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value<'a> {
    /// `+…`
    Simple(&'a [u8]),
    /// `-…`
    Error(&'a [u8]),
    /// `:…`
    Integer(i64),
    /// `$…`
    Bulk(&'a [u8]),
    /// `$-1` or `*-1`
    Null,
    /// `*…`
    Array(Vec<Value<'a>>),
}

impl Value<'_> {
    /// Reads a non-negative integer. Some gateways send array elements as text.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        match self {
            Self::Integer(number) => u64::try_from(*number).ok(),
            Self::Bulk(text) => parse_decimal(text),
            Self::Simple(_) | Self::Error(_) | Self::Null | Self::Array(_) => None,
        }
    }
}

/// Why bytes can't be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecodeError {
    /// The input is truncated.
    Incomplete,
    /// The input is not RESP2 or exceeds the decoder's limits.
    Malformed,
}

/// Appends a command.
pub fn encode_command<T: AsRef<[u8]>>(out: &mut Vec<u8>, argv: &[T]) {
    push_length(out, b'*', argv.len());
    for argument in argv {
        push_bulk(out, argument.as_ref());
    }
}

/// Appends a bulk string.
pub fn push_bulk(out: &mut Vec<u8>, bulk: &[u8]) {
    push_length(out, b'$', bulk.len());
    out.extend_from_slice(bulk);
    out.extend_from_slice(b"\r\n");
}

/// Appends a type byte and a length.
pub fn push_length(out: &mut Vec<u8>, kind: u8, length: usize) {
    out.push(kind);
    push_decimal(out, length);
    out.extend_from_slice(b"\r\n");
}

/// Appends a number without allocating a string.
fn push_decimal(out: &mut Vec<u8>, number: usize) {
    if number >= 10 {
        push_decimal(out, number / 10);
    }
    out.push(b'0' + (number % 10) as u8);
}

/// Decodes the first value and returns the remaining bytes.
///
/// # Errors
/// Returns a [`DecodeError`] for incomplete or invalid input.
pub fn decode(bytes: &[u8]) -> Result<(Value<'_>, &[u8]), DecodeError> {
    let mut decoder = Decoder {
        rest: bytes,
        values_left: MAX_VALUES,
    };
    let value = decoder.value(MAX_DEPTH)?;
    Ok((value, decoder.rest))
}

struct Decoder<'a> {
    rest: &'a [u8],
    /// How many values the reply may still have.
    values_left: usize,
}

impl<'a> Decoder<'a> {
    /// Reads one value, in which arrays may nest `depth` levels deep.
    fn value(&mut self, depth: u8) -> Result<Value<'a>, DecodeError> {
        self.values_left = self
            .values_left
            .checked_sub(1)
            .ok_or(DecodeError::Malformed)?;

        let (kind, rest) = self.rest.split_first().ok_or(DecodeError::Incomplete)?;
        self.rest = rest;
        match kind {
            b'+' => self.line().map(Value::Simple),
            b'-' => self.line().map(Value::Error),
            b':' => self.number().map(Value::Integer),
            b'$' => self.bulk(),
            b'*' => self.array(depth),
            _ => Err(DecodeError::Malformed),
        }
    }

    fn bulk(&mut self) -> Result<Value<'a>, DecodeError> {
        let Some(length) = self.length()? else {
            return Ok(Value::Null);
        };

        let (bulk, rest) = self
            .rest
            .split_at_checked(length)
            .ok_or(DecodeError::Incomplete)?;
        self.rest = match rest {
            [b'\r', b'\n', rest @ ..] => rest,
            [] | [b'\r'] => return Err(DecodeError::Incomplete),
            _ => return Err(DecodeError::Malformed),
        };
        Ok(Value::Bulk(bulk))
    }

    fn array(&mut self, depth: u8) -> Result<Value<'a>, DecodeError> {
        let Some(length) = self.length()? else {
            return Ok(Value::Null);
        };

        // Check the length before allocating.
        if length > self.values_left {
            return Err(DecodeError::Malformed);
        }
        let depth = depth.checked_sub(1).ok_or(DecodeError::Malformed)?;

        (0..length)
            .map(|_| self.value(depth))
            .collect::<Result<_, _>>()
            .map(Value::Array)
    }

    /// Reads the length of a bulk string or an array. Returns `None` for the null length, -1.
    fn length(&mut self) -> Result<Option<usize>, DecodeError> {
        match self.number()? {
            -1 => Ok(None),
            length => usize::try_from(length)
                .map(Some)
                .map_err(|_| DecodeError::Malformed),
        }
    }

    /// Reads a signed decimal number and its line ending. It looks only as far as the longest
    /// number reaches, so that an endless line is malformed and not incomplete.
    fn number(&mut self) -> Result<i64, DecodeError> {
        let prefix = self.rest.get(..MAX_DIGITS + 2).unwrap_or(self.rest);
        let Some(end) = prefix.iter().position(|byte| *byte == b'\r') else {
            let is_truncated =
                prefix.len() == self.rest.len() && prefix.iter().all(is_digit_or_sign);
            return Err(if is_truncated {
                DecodeError::Incomplete
            } else {
                DecodeError::Malformed
            });
        };

        let digits = prefix.get(..end).unwrap_or_default();
        let number = match digits {
            [b'-', digits @ ..] => {
                parse_decimal(digits).and_then(|number| 0_i64.checked_sub_unsigned(number))
            }
            digits => parse_decimal(digits).and_then(|number| number.try_into().ok()),
        };
        let number = number.ok_or(DecodeError::Malformed)?;

        self.line()?;
        Ok(number)
    }

    /// Reads up to the next line ending, and skips that.
    fn line(&mut self) -> Result<&'a [u8], DecodeError> {
        let end = self
            .rest
            .iter()
            .position(|byte| *byte == b'\r')
            .ok_or(DecodeError::Incomplete)?;
        let (line, rest) = self
            .rest
            .split_at_checked(end)
            .ok_or(DecodeError::Incomplete)?;

        self.rest = match rest {
            [b'\r', b'\n', rest @ ..] => rest,
            [b'\r'] => return Err(DecodeError::Incomplete),
            _ => return Err(DecodeError::Malformed),
        };
        Ok(line)
    }
}

const fn is_digit_or_sign(byte: &u8) -> bool {
    byte.is_ascii_digit() || *byte == b'-'
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn each_kind_of_value_is_read() {
        use Value::{Array, Bulk, Error, Integer, Null, Simple};
        let bytes =
            b"*4\r\n+OK\r\n-ERR no\r\n*2\r\n:-9223372036854775808\r\n$-1\r\n$3\r\n\r\n\xff\r\nrest";
        let values = vec![
            Simple(b"OK"),
            Error(b"ERR no"),
            Array(vec![Integer(i64::MIN), Null]),
            Bulk(b"\r\n\xff"),
        ];
        assert_eq!(decode(bytes), Ok((Array(values), &b"rest"[..])));
    }

    #[test]
    fn invalid_resp_is_malformed() {
        for bytes in [
            &b"HTTP/1.1 400 Bad Request\r\n"[..],
            b"<html>",
            b"$3\r\nabcde\r\n",
            b"$-2\r\n",
            b"*-2\r\n",
            b":1x\r\n",
            b":\r\n",
            b":+1\r\n",
            b":1\rx",
            b"+a\rb\r\n",
            b"$99999999999999999999999\r\n",
            b"_\r\n",
        ] {
            assert_eq!(
                decode(bytes),
                Err(DecodeError::Malformed),
                "{}",
                bytes.escape_ascii()
            );
        }
    }

    #[test]
    fn deep_nesting_and_huge_lengths_are_not_decoded() {
        assert_eq!(
            decode(&b"*1\r\n".repeat(1_000_000)),
            Err(DecodeError::Malformed)
        );
        assert_eq!(decode(b"*1000000000\r\n"), Err(DecodeError::Malformed));
        assert_eq!(decode(b"$1000000000\r\n"), Err(DecodeError::Incomplete));
        let flat = [b"*64\r\n".to_vec(), b":1\r\n".repeat(64)].concat();
        assert_eq!(decode(&flat), Err(DecodeError::Malformed));
        let (value, _) = decode(b"*1\r\n*1\r\n*1\r\n*1\r\n:1\r\n").unwrap();
        assert!(matches!(value, Value::Array(_)));
    }

    #[test]
    fn a_kept_response_is_read_in_place() {
        let response = vec![0x0d; 8 << 20];
        let mut bytes = Vec::new();
        push_bulk(&mut bytes, &response);
        let (Value::Bulk(read), _) = decode(&bytes).unwrap() else {
            panic!("no bulk")
        };
        assert_eq!(read, response);
        assert!(bytes.as_ptr_range().contains(&read.as_ptr()));
    }
}
