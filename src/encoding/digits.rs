//! Decimal numbers in headers and replies. Unlike `str::parse`, it takes bytes and refuses a sign.

/// Parses one or more decimal digits; `None` for other bytes and on overflow.
pub fn parse_decimal(digits: &[u8]) -> Option<u64> {
    let add = |number: u64, digit: &u8| {
        number
            .checked_mul(10)?
            .checked_add(char::from(*digit).to_digit(10)?.into())
    };
    if digits.is_empty() {
        None
    } else {
        digits.iter().try_fold(0, add)
    }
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
