//! Reads durations, sizes and numbers from text, exactly and in integers.

use std::time::Duration;

/// The spellings of each unit, in lower case, and its value.
type Units = [(&'static [&'static str], u64)];

/// In milliseconds.
const TIME: &Units = &[
    (&["ms"], 1),
    (&["s", "sec", "secs", "second", "seconds"], 1000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
];

const NANOS_PER_MILLI: u64 = 1_000_000;
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// In nanoseconds. A month has 30.44 days, and a year 365.25.
const FURTHER_TIME: &Units = &[
    (&["ns", "nsec", "nanos"], 1),
    (&["us", "usec"], 1000),
    (&["msec", "millis"], NANOS_PER_MILLI),
    (
        &["w", "wk", "wks", "week", "weeks"],
        604_800 * NANOS_PER_SECOND,
    ),
    (&["month", "months"], 2_630_016 * NANOS_PER_SECOND),
    (
        &["y", "yr", "yrs", "year", "years"],
        31_557_600 * NANOS_PER_SECOND,
    ),
];

/// In bytes.
const SIZE: &Units = &[
    (&["", "b"], 1),
    (&["kb"], 1000),
    (&["mb"], 1_000_000),
    (&["gb"], 1_000_000_000),
    (&["tb"], 1_000_000_000_000),
    (&["kib", "ki"], 1 << 10),
    (&["mib", "mi"], 1 << 20),
    (&["gib", "gi"], 1 << 30),
    (&["tib", "ti"], 1 << 40),
];

/// Why a text is not a quantity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unreadable {
    Malformed,
    Comma,
    /// A point before exactly three digits, as in `1.000`.
    Grouped,
    /// The value is not a whole number of the smallest unit.
    Inexact,
    /// `M` in a duration.
    MinutesOrMonths,
    /// `K`, `M`, `G` or `T` in a size.
    DecimalOrBinary,
}

impl Unreadable {
    /// Returns the hint that an error message adds to the allowed values.
    pub(crate) fn cause(self) -> Option<&'static str> {
        Some(match self {
            Self::Malformed => return None,
            Self::Comma => "a comma can mark a fraction or thousands, write 1.5 or 1500",
            Self::Grouped => {
                "a point before three digits can mark a fraction or thousands, write 1.5 or 1500"
            }
            Self::Inexact => "it must come to a whole number of the smallest unit",
            Self::MinutesOrMonths => {
                "\"M\" can mean minutes or months, write \"m\" for minutes, or days such as \"30d\" for months"
            }
            Self::DecimalOrBinary => {
                "one letter can mean a power of 1000 or of 1024, write KB, MB or GB, or KiB, MiB or GiB"
            }
        })
    }
}

/// Parses a duration such as `"60s"`, `"1.5s"` or `"1h30m"`.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    duration(text).ok()
}

/// Like [`parse_duration`], for a flag or a resource of a mesh. Those also have finer and coarser
/// units, any spaces, and `0` without a unit. A point always begins a fraction.
#[must_use]
pub fn parse_any_duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }

    let text = text.replace(char::is_whitespace, "").replace('µ', "u");
    let total = sum_of_terms(&text, |number, unit| {
        let unit = if unit == "M" { "month" } else { unit };
        let nanos = value_of(unit, TIME).map(|millis| millis * NANOS_PER_MILLI);
        let nanos = nanos.or_else(|_| value_of(unit, FURTHER_TIME))?;
        scaled(number, nanos).map(Duration::from_nanos)
    });
    total.ok()
}

/// Parses a duration of the settings.
pub(crate) fn duration(text: &str) -> Result<Duration, Unreadable> {
    sum_of_terms(text, |number, unit| {
        refuse_groups(number)?;
        if unit == "M" {
            return Err(Unreadable::MinutesOrMonths);
        }
        scaled(number, value_of(unit, TIME)?).map(Duration::from_millis)
    })
}

/// Adds up the terms of a duration, as in `1h30m`. The sum fits 64 bits of milliseconds.
fn sum_of_terms(
    mut text: &str,
    value: fn(&str, &str) -> Result<Duration, Unreadable>,
) -> Result<Duration, Unreadable> {
    let mut sum = Duration::ZERO;
    loop {
        let Term { number, unit, rest } = split_term(text)?;
        sum = sum.saturating_add(value(number, unit)?);
        if sum > Duration::from_millis(u64::MAX) {
            return Err(Unreadable::Malformed);
        }

        if rest.is_empty() {
            return Ok(sum);
        }
        text = rest.strip_prefix(' ').unwrap_or(rest);
    }
}

/// Parses a size as the configuration writes it, such as `10MiB`, into bytes.
///
/// # Errors
/// What is wrong with the text.
pub fn parse_size(text: &str) -> Result<u64, &'static str> {
    size(text).map_err(|why| {
        why.cause()
            .unwrap_or("expected a number of bytes, or one with a unit, such as 10MiB")
    })
}

/// Parses a size such as `"256KiB"` into bytes.
pub(crate) fn size(text: &str) -> Result<u64, Unreadable> {
    let Term { number, unit, rest } = split_term(text)?;
    refuse_groups(number)?;
    if !rest.is_empty() {
        return Err(Unreadable::Malformed);
    }
    if matches!(unit, "k" | "K" | "m" | "M" | "g" | "G" | "t" | "T") {
        return Err(Unreadable::DecimalOrBinary);
    }

    scaled(number, value_of(unit, SIZE)?)
}

/// Parses a whole number without a unit.
pub(crate) fn count(text: &str) -> Result<u64, Unreadable> {
    let Term { number, unit, rest } = split_term(text)?;
    refuse_groups(number)?;
    if !unit.is_empty() || !rest.is_empty() || number.contains('.') {
        return Err(Unreadable::Malformed);
    }

    scaled(number, 1)
}

/// Builds a regular expression for the text of a duration. It leaves out `M`, which is ambiguous.
#[must_use]
pub fn duration_pattern() -> String {
    let part = format!(
        "{NUMBER} ?({})",
        unit_pattern(TIME).replace("|[Mm]|", "|m|")
    );
    format!("^{part}( ?{part})*$")
}

/// A regular expression for the text of a size.
#[must_use]
pub fn size_pattern() -> String {
    format!("^{NUMBER}( ?({}))?$", unit_pattern(SIZE))
}

const NUMBER: &str = r"[0-9]+(\.[0-9]{1,9})?";

/// Builds a regular expression that matches each spelling of these units, in any case.
fn unit_pattern(units: &Units) -> String {
    let letter = |c: char| format!("[{}{c}]", c.to_ascii_uppercase());
    let names = units
        .iter()
        .flat_map(|(names, _)| *names)
        .filter(|name| !name.is_empty());
    names
        .map(|name| name.chars().map(letter).collect())
        .collect::<Vec<String>>()
        .join("|")
}

/// A number and its unit at the beginning of a text.
struct Term<'a> {
    number: &'a str,
    /// Empty if there is none.
    unit: &'a str,
    rest: &'a str,
}

/// Splits a number and its unit off the start of a text. Refuses a number with a comma, which is
/// ambiguous.
fn split_term(text: &str) -> Result<Term<'_>, Unreadable> {
    let (number, after_number) = split_while(text, |byte| {
        byte.is_ascii_digit() || matches!(byte, b'.' | b',')
    });
    if !number.starts_with(|c: char| c.is_ascii_digit()) {
        return Err(Unreadable::Malformed);
    }
    if number.contains(',') {
        return Err(Unreadable::Comma);
    }

    let after_space = after_number.strip_prefix(' ').unwrap_or(after_number);
    let (unit, after_unit) = split_while(after_space, |byte| byte.is_ascii_alphabetic());
    let rest = if unit.is_empty() {
        after_number
    } else {
        after_unit
    };

    Ok(Term { number, unit, rest })
}

fn refuse_groups(number: &str) -> Result<(), Unreadable> {
    if looks_grouped(number) {
        return Err(Unreadable::Grouped);
    }
    Ok(())
}

/// Whether the points of a number may separate thousands.
fn looks_grouped(number: &str) -> bool {
    let Some((first, groups)) = number.split_once('.') else {
        return false;
    };

    first.len() <= 3 && !first.starts_with('0') && groups.split('.').all(|group| group.len() == 3)
}

fn split_while(text: &str, wanted: fn(u8) -> bool) -> (&str, &str) {
    let length = text.bytes().take_while(|byte| wanted(*byte)).count();
    text.split_at_checked(length).unwrap_or(("", text))
}

/// Returns how many milliseconds or bytes a unit is, whatever its case.
fn value_of(unit: &str, units: &Units) -> Result<u64, Unreadable> {
    let found = units
        .iter()
        .find(|(names, _)| names.iter().any(|name| name.eq_ignore_ascii_case(unit)));
    found.map(|(_, value)| *value).ok_or(Unreadable::Malformed)
}

/// Multiplies a decimal number by a unit, without rounding. Fails unless the product is whole.
fn scaled(number: &str, unit: u64) -> Result<u64, Unreadable> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let whole: u64 = whole.parse().map_err(|_| Unreadable::Malformed)?;
    let numerator: u64 = fraction.parse().map_err(|_| Unreadable::Malformed)?;
    let Ok(digits @ 1..=9) = u32::try_from(fraction.len()) else {
        return Err(Unreadable::Malformed);
    };

    // Nine digits times the largest unit need 70 bits.
    let numerator = u128::from(numerator) * u128::from(unit);
    let denominator = 10_u128.pow(digits);
    if !numerator.is_multiple_of(denominator) {
        return Err(Unreadable::Inexact);
    }
    let fraction = u64::try_from(numerator / denominator).map_err(|_| Unreadable::Malformed)?;

    whole
        .checked_mul(unit)
        .and_then(|whole| whole.checked_add(fraction))
        .ok_or(Unreadable::Malformed)
}

#[cfg(test)]
mod tests {
    use regex_lite::Regex;

    use super::Unreadable::*;
    use super::*;

    #[test]
    fn a_flag_takes_every_unit_and_spelling_of_a_duration() {
        let seconds = Duration::from_secs;
        for (text, expected) in [
            ("0", Duration::ZERO),
            ("2 min  10s", seconds(130)),
            ("1.500s", Duration::from_millis(1500)),
            ("1500µs 5nsec", Duration::from_nanos(1_500_005)),
            ("20millis", Duration::from_millis(20)),
            ("2weeks", seconds(1_209_600)),
            ("1M", seconds(2_630_016)),
            ("1y", seconds(31_557_600)),
        ] {
            assert_eq!(parse_any_duration(text), Some(expected), "{text}");
        }
        for text in ["", "5", "s", "-1s", "1,5s", "1fortnight"] {
            assert_eq!(parse_any_duration(text), None, "{text}");
        }
    }

    /// The pattern must accept what is read, and refuse the units that are refused.
    fn check(
        read: fn(&str) -> Result<u64, Unreadable>,
        pattern: &str,
        cases: &[(&str, Result<u64, Unreadable>)],
    ) {
        let pattern = Regex::new(pattern).unwrap();
        for (text, expected) in cases {
            assert_eq!(read(text), *expected, "{text}");
            if !matches!(expected, Err(Grouped | Inexact)) {
                assert_eq!(pattern.is_match(text), expected.is_ok(), "{text}");
            }
        }
    }

    #[test]
    fn a_duration_is_read_as_people_and_programs_write_it() {
        let cases = [
            ("1d", Ok(86_400_000)),
            ("1h30m", Ok(5_400_000)),
            ("1h 30min", Ok(5_400_000)),
            ("24h0m0s", Ok(86_400_000)),
            ("1.5s", Ok(1500)),
            ("0.250s", Ok(250)),
            ("1000.500s", Ok(1_000_500)),
            ("24H", Ok(86_400_000)),
            ("250MS", Ok(250)),
            ("60 s", Ok(60_000)),
            ("7 Days", Ok(604_800_000)),
            ("060s", Ok(60_000)),
            ("1M", Err(MinutesOrMonths)),
            ("1,5s", Err(Comma)),
            ("86.400s", Err(Grouped)),
            ("1.000.000ms", Err(Grouped)),
            ("1.5ms", Err(Inexact)),
            ("1h30", Err(Malformed)),
            ("1.s", Err(Malformed)),
            (".5s", Err(Malformed)),
            ("1.2.3s", Err(Malformed)),
            ("1 000s", Err(Malformed)),
            ("1h ", Err(Malformed)),
            ("1mo", Err(Malformed)),
        ];

        check(
            |text| Ok(duration(text)?.as_millis().try_into().unwrap()),
            &duration_pattern(),
            &cases,
        );
    }

    #[test]
    fn a_size_has_decimal_and_binary_units() {
        let cases = [
            ("1MiB", Ok(1_048_576)),
            ("1Mi", Ok(1_048_576)),
            ("256KB", Ok(256_000)),
            ("256 kib", Ok(262_144)),
            ("1.5GiB", Ok(1_610_612_736)),
            ("0.999999999GB", Ok(999_999_999)),
            ("1.5TiB", Ok(3 << 39)),
            ("0.999999999TB", Ok(999_999_999_000)),
            ("1T", Err(DecimalOrBinary)),
            ("4294967296", Ok(1 << 32)),
            ("512B", Ok(512)),
            ("1M", Err(DecimalOrBinary)),
            ("256k", Err(DecimalOrBinary)),
            ("1,048,576", Err(Comma)),
            ("1.000", Err(Grouped)),
            ("0.1KiB", Err(Inexact)),
            ("1MiB1", Err(Malformed)),
            ("1 ", Err(Malformed)),
            ("-1", Err(Malformed)),
            ("", Err(Malformed)),
        ];

        check(size, &size_pattern(), &cases);
        assert_eq!(size("18446744073709551615KiB"), Err(Malformed));
    }

    #[test]
    fn a_count_has_only_digits() {
        assert_eq!(count("404"), Ok(404));
        assert_eq!(count("1.000"), Err(Grouped));
        for text in ["", "1k", "1.0", "+1", "4xx", "18446744073709551616"] {
            assert_eq!(count(text), Err(Malformed), "{text}");
        }
    }
}
