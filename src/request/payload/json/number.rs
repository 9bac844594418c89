//! The canonical form of a JSON number: its exact decimal value.

use crate::request::payload::error::CanonicalizeError;

/// The maximum digits on either side of the point before an exponent is used.
pub(super) const MAX_PLAIN_DIGITS: usize = 20;
/// An exponent of this many digits can't overflow when the length of a text is added.
const MAX_EXPONENT_DIGITS: usize = 18;

/// Writes a number without redundant zeros, using an exponent only for long numbers.
///
/// `digits` are all its digits without the point, and `fraction` says how many of them follow the
/// point. `exponent` is `None` if it was too long to parse.
pub(super) fn write_number(
    is_negative: bool,
    digits: &[u8],
    fraction: usize,
    exponent: Option<i64>,
    out: &mut Vec<u8>,
) -> Result<(), CanonicalizeError> {
    let digits = digits.get(count_zeros(digits.iter())..).unwrap_or_default();
    let zeros = count_zeros(digits.iter().rev());
    let digits = digits.get(..digits.len() - zeros).unwrap_or_default();
    if digits.is_empty() {
        out.push(b'0');
        return Ok(());
    }

    // No text is long enough to make this overflow.
    let exponent = exponent.ok_or(CanonicalizeError::Exponent)? + zeros as i64 - fraction as i64;
    if exponent.unsigned_abs() >= 10_u64.pow(MAX_EXPONENT_DIGITS as u32) {
        return Err(CanonicalizeError::Exponent);
    }

    let whole = digits.len() as i64 + exponent;
    let max_digits = MAX_PLAIN_DIGITS as i64;
    if is_negative {
        out.push(b'-');
    }
    if whole > max_digits || exponent < -max_digits {
        out.extend_from_slice(digits);
        out.extend_from_slice(format!("e{exponent}").as_bytes());
        return Ok(());
    }

    // Write the integer part and any significant fractional digits.
    for at in (whole - 1).min(0)..whole.max(digits.len() as i64) {
        if at == whole {
            out.push(b'.');
        }
        let digit = usize::try_from(at).ok().and_then(|at| digits.get(at));
        out.push(digit.copied().unwrap_or(b'0'));
    }
    Ok(())
}

pub(super) fn count_zeros<'a>(digits: impl Iterator<Item = &'a u8>) -> usize {
    digits.take_while(|digit| **digit == b'0').count()
}

/// Parses an exponent's digits; `None` if there are too many.
pub(super) fn parse_exponent(digits: &[u8]) -> Option<i64> {
    let digits = digits.get(count_zeros(digits.iter())..)?;
    if digits.len() > MAX_EXPONENT_DIGITS {
        return None;
    }

    let mut number = 0;
    for digit in digits {
        number = number * 10 + i64::from(digit.wrapping_sub(b'0'));
    }
    Some(number)
}
