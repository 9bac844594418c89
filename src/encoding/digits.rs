//! Numbers and bytes as ASCII digits.
//!
//! Every request needs a few of them. `core::fmt` and `str::parse` run several times as much code, which must be fetched from memory
//! each time.

/// Parses one or more decimal digits; `None` for other bytes and on overflow.
#[inline(never)]
pub fn parse_decimal(digits: &[u8]) -> Option<u64> {
    let add = |number: u64, digit: &u8| {
        number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into())
    };
    if digits.is_empty() { None } else { digits.iter().try_fold(0, add) }
}

/// Appends a number without leading zeros. `RADIX` is at most 16.
#[inline(never)]
pub fn push_number<const RADIX: u64>(out: &mut String, number: u64) {
    if number >= RADIX {
        push_number::<RADIX>(out, number / RADIX);
    }
    let [_, digit] = hex_digits((number % RADIX) as u8);
    out.push(char::from(digit));
}

/// Appends two lower-case hexadecimal digits for each byte.
#[inline(never)]
pub fn push_hex(out: &mut String, bytes: &[u8]) {
    out.reserve(2 * bytes.len());
    for [high, low] in bytes.iter().copied().map(hex_digits) {
        out.push(char::from(high));
        out.push(char::from(low));
    }
}

pub fn hex_digits(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 0xf].map(|nibble| if nibble < 10 { b'0' + nibble } else { b'a' + nibble - 10 })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn digits_are_those_of_the_standard_library(number: u64, shift in 0..64, text in "[0-9]{0,21}[a -]?") {
            let (number, mut written) = (number >> shift, String::new());
            push_number::<10>(&mut written, number);
            push_number::<16>(&mut written, number);
            push_hex(&mut written, &number.to_be_bytes());
            prop_assert_eq!(written, format!("{number}{number:x}{number:016x}"));
            prop_assert_eq!(parse_decimal(text.as_bytes()), text.parse().ok());
        }
    }
}
