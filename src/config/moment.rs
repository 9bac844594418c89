//! A time of day in a setting.

use super::reader::json::{Json, got};
use super::reader::problem::Problems;
use super::reader::value::{Value, ValueKind};
use crate::clock::UnixTime;
use crate::encoding::digits::parse_decimal;

/// Each `0` stands for a digit.
const FORM: &[u8] = b"0000-00-00T00:00:00Z";
const PATTERN: &str = "^2[0-9]{3}-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9]Z$";

impl Value for UnixTime {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let time = json.text().and_then(|text| parse_utc(text.as_bytes()));
        if time.is_none() {
            problems.refuse(path, got(json, &Self::expected(&())));
        }
        time
    }

    fn expected((): &()) -> String {
        "a time in UTC such as \"2026-01-10T09:00:00Z\"".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        ValueKind::Text {
            pattern: PATTERN.to_owned(),
            allowed: Self::expected(&()),
            refused: Vec::new(),
        }
    }
}

/// Parses a time of RFC 3339 in UTC, in whole seconds.
fn parse_utc(text: &[u8]) -> Option<UnixTime> {
    let fits = |(byte, form): (&u8, &u8)| match form {
        b'0' => byte.is_ascii_digit(),
        _ => byte == form,
    };
    if text.len() != FORM.len() || !text.iter().zip(FORM).all(fits) {
        return None;
    }

    let year = parse_decimal(text.get(0..4)?)?;
    let month = parse_decimal(text.get(5..7)?)?;
    let day = parse_decimal(text.get(8..10)?)?;
    let days = days_since_1970(year, month, day)?;

    let hour: u64 = parse_decimal(text.get(11..13)?)?;
    let minute: u64 = parse_decimal(text.get(14..16)?)?;
    let second: u64 = parse_decimal(text.get(17..19)?)?;
    if hour > 23 || minute > 59 || second > 59 {
        return None;
    }

    let seconds = ((days * 24 + hour) * 60 + minute) * 60 + second;
    Some(UnixTime::from_seconds(seconds))
}

/// Returns `None` for a date that doesn't exist, or whose year doesn't begin with 2.
fn days_since_1970(year: u64, month: u64, day: u64) -> Option<u64> {
    let is_valid = (2000..3000).contains(&year)
        && (1..=12).contains(&month)
        && (1..=days_in_month(year, month)).contains(&day);
    if !is_valid {
        return None;
    }

    let of_years: u64 = (1970..year).map(|year| 365 + leap_days(year)).sum();
    let of_months: u64 = (1..month).map(|month| days_in_month(year, month)).sum();
    Some(of_years + of_months + day - 1)
}

fn days_in_month(year: u64, month: u64) -> u64 {
    match month {
        2 => 28 + leap_days(year),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

fn leap_days(year: u64) -> u64 {
    u64::from(year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_in_utc_that_exists_is_read() {
        for (text, seconds) in [
            ("2000-01-01T00:00:00Z", Some(946_684_800)),
            ("2024-02-29T23:59:59Z", Some(1_709_251_199)),
            ("2100-03-01T00:00:00Z", Some(4_107_542_400)),
            ("2100-02-29T00:00:00Z", None),
            ("2026-04-31T00:00:00Z", None),
            ("2026-13-01T00:00:00Z", None),
            ("2026-01-00T00:00:00Z", None),
            ("2026-01-10T24:00:00Z", None),
            ("0026-01-10T09:00:00Z", None),
            ("2026-01-10T09:00:00", None),
            ("2026-01-10T09:00:00+01:00", None),
        ] {
            let expected = seconds.map(UnixTime::from_seconds);
            assert_eq!(parse_utc(text.as_bytes()), expected, "{text}");
        }
    }
}
