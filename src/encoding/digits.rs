//! Decimal numbers in headers and replies. Unlike `str::parse`, it takes bytes and refuses a sign.

/// Parses one or more decimal digits; `None` for other bytes and on overflow.
pub fn parse_decimal(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }

    let mut number = 0_u64;
    for digit in digits {
        let value = char::from(*digit).to_digit(10)?;
        number = number.checked_mul(10)?.checked_add(value.into())?;
    }
    Some(number)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn digits_are_those_of_the_standard_library(text in "[0-9]{0,21}[a -]?") {
            prop_assert_eq!(parse_decimal(text.as_bytes()), text.parse().ok());
        }
    }
}
