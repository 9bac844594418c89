//! Setting types: their parsing, error messages and descriptions for the CLI.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::json::{Json, got};
use super::problem::Problems;
use super::quantity::{self, Unreadable, parse_duration};

/// A type of setting.
pub(crate) trait Value: Clone {
    /// Per-setting constraints, such as a range.
    type Allowed;

    /// The default description for settings of this type.
    const ABOUT: &'static str = "";

    /// Reads a value, or reports every error in it.
    fn read(
        json: &Json,
        allowed: &Self::Allowed,
        path: &str,
        problems: &mut Problems,
    ) -> Option<Self>;

    /// Describes valid values in errors.
    fn expected(allowed: &Self::Allowed) -> String;

    /// Describes valid values for the CLI.
    fn kind(allowed: &Self::Allowed) -> ValueKind;

    /// Fills missing settings from `fallback`.
    fn inherit(&mut self, _fallback: &Self) {}

    /// Fills missing settings with built-in defaults.
    fn use_built_in(&mut self) {}
}

/// A setting's description for the CLI.
#[derive(Debug, Clone)]
pub struct Setting {
    pub name: &'static str,
    pub kind: ValueKind,
    pub is_required: bool,
    /// The built-in default, as JSON.
    pub default: Option<&'static str>,
    /// What it does, as Markdown.
    pub description: &'static str,
}

/// A setting's own description, or that of its type.
pub(crate) const fn description(of_setting: &'static str, of_type: &'static str) -> &'static str {
    if of_setting.is_empty() {
        of_type
    } else {
        of_setting
    }
}

/// The values a setting accepts.
#[derive(Debug, Clone)]
pub enum ValueKind {
    Boolean,
    True,
    /// Any JSON.
    Json,
    /// A whole number of this range.
    Integer(RangeInclusive<u64>),
    /// A number of bytes of this range, which may have a unit.
    Size(RangeInclusive<u64>),
    /// A duration of this range.
    Duration(&'static str, &'static str),
    /// One of these, each with its meaning.
    Words(Vec<(&'static str, &'static str)>),
    Text {
        /// A regular expression that every allowed text matches.
        pattern: String,
        /// What is allowed, in words.
        allowed: String,
        /// Values that are refused although they match. Case is ignored, and `*` matches any
        /// suffix.
        refused: Vec<&'static str>,
    },
    List {
        items: Box<ValueKind>,
        least: usize,
        most: usize,
        /// Whether the items must be unique.
        distinct: bool,
    },
    /// An object with any of these, or with exactly one of them.
    Object(Vec<Setting>, Members),
    Either(Box<ValueKind>, Box<ValueKind>),
}

impl ValueKind {
    /// Returns the settings of this object, or of this list's items.
    #[must_use]
    pub fn settings(&self) -> &[Setting] {
        match self {
            Self::Object(settings, _) => settings,
            Self::List { items, .. } => items.settings(),
            Self::Either(_, second) => second.settings(),
            Self::Boolean
            | Self::True
            | Self::Json
            | Self::Integer(_)
            | Self::Size(_)
            | Self::Duration(..)
            | Self::Words(_)
            | Self::Text { .. } => &[],
        }
    }
}

/// How many of an object's settings are given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Members {
    Any,
    One,
    /// Exactly one, or these two together.
    OneOrPair(&'static str, &'static str),
}

/// Returns `value`, and reports "got …, expected …" if it is `None`.
fn refuse_none<T: Value>(
    value: Option<T>,
    json: &Json,
    allowed: &T::Allowed,
    path: &str,
    problems: &mut Problems,
) -> Option<T> {
    if value.is_none() {
        problems.refuse(path, got(json, &T::expected(allowed)));
    }
    value
}

/// Like [`refuse_none`], but adds the hint for why a quantity is unreadable, if there is one.
fn refuse_unreadable<T: Value>(
    value: Result<T, Unreadable>,
    json: &Json,
    allowed: &T::Allowed,
    path: &str,
    problems: &mut Problems,
) -> Option<T> {
    if let Err(unreadable) = &value
        && let Some(cause) = unreadable.cause()
    {
        let expected = format!("{}: {cause}", T::expected(allowed));
        problems.refuse(path, got(json, &expected));
        return None;
    }

    refuse_none(value.ok(), json, allowed, path, problems)
}

impl Value for bool {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let value = if let Json::Bool(value) = json {
            Some(*value)
        } else {
            None
        };
        refuse_none(value, json, &(), path, problems)
    }

    fn expected((): &()) -> String {
        "true or false".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        ValueKind::Boolean
    }
}

macro_rules! integers {
    ($($type:ty, $name:literal, $parse:path, $kind:path;)+) => {$(
        impl Value for $type {
            type Allowed = RangeInclusive<u64>;

            fn read(json: &Json, range: &Self::Allowed, path: &str, problems: &mut Problems) -> Option<Self> {
                let value = number_in_range(json, range, $parse);
                let value = value.and_then(|value| value.try_into().map_err(|_| Unreadable::Malformed));
                refuse_unreadable(value, json, range, path, problems)
            }

            fn expected(range: &Self::Allowed) -> String {
                format!("{} from {} to {}", $name, range.start(), range.end())
            }

            fn kind(range: &Self::Allowed) -> ValueKind {
                $kind(range.clone())
            }
        }
    )+};
}

integers! {
    u64, "a size in bytes", quantity::size, ValueKind::Size;
    u32, "an integer", quantity::count, ValueKind::Integer;
    usize, "an integer", quantity::count, ValueKind::Integer;
}

/// The statuses that a setting allows.
pub(crate) type StatusRanges = &'static [RangeInclusive<u64>];

impl Value for u16 {
    type Allowed = StatusRanges;

    fn read(
        json: &Json,
        ranges: &StatusRanges,
        path: &str,
        problems: &mut Problems,
    ) -> Option<Self> {
        let status = read_status(json, ranges);
        refuse_unreadable(status, json, ranges, path, problems)
    }

    fn expected(ranges: &StatusRanges) -> String {
        let ranges: Vec<_> = ranges
            .iter()
            .map(|range| format!("{} to {}", range.start(), range.end()))
            .collect();
        format!("a status from {}", ranges.join(", or "))
    }

    fn kind(ranges: &StatusRanges) -> ValueKind {
        let kinds = ranges.iter().cloned().map(ValueKind::Integer);
        kinds
            .reduce(|first, second| ValueKind::Either(Box::new(first), Box::new(second)))
            .unwrap_or(ValueKind::Words(Vec::new()))
    }
}

/// A size in bytes, or no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SizeLimit {
    Bytes(u64),
    Unlimited,
}

impl Value for SizeLimit {
    type Allowed = RangeInclusive<u64>;

    fn read(
        json: &Json,
        range: &Self::Allowed,
        path: &str,
        problems: &mut Problems,
    ) -> Option<Self> {
        if json.text() == Some("unlimited") {
            return Some(Self::Unlimited);
        }

        let bytes = number_in_range(json, range, quantity::size).map(Self::Bytes);
        refuse_unreadable(bytes, json, range, path, problems)
    }

    fn expected(range: &Self::Allowed) -> String {
        format!("{}, or \"unlimited\"", u64::expected(range))
    }

    fn kind(range: &Self::Allowed) -> ValueKind {
        ValueKind::Either(
            Box::new(u64::kind(range)),
            Box::new(ValueKind::Words(vec![("unlimited", "")])),
        )
    }
}

/// Reads a whole number within `range`. It may be written as text, which `parse` reads: Envoy's
/// YAML reader turns each integer of more than 32 bits into a string.
fn number_in_range(
    json: &Json,
    range: &RangeInclusive<u64>,
    parse: fn(&str) -> Result<u64, Unreadable>,
) -> Result<u64, Unreadable> {
    let value = match json.text() {
        Some(text) => parse(text)?,
        None => whole_number(json).ok_or(Unreadable::Malformed)?,
    };
    within(value, range)
}

fn read_status(json: &Json, ranges: StatusRanges) -> Result<u16, Unreadable> {
    let status = number_in_range(json, &(0..=u64::MAX), quantity::count)?;
    if !ranges.iter().any(|range| range.contains(&status)) {
        return Err(Unreadable::Malformed);
    }

    u16::try_from(status).map_err(|_| Unreadable::Malformed)
}

/// Returns `value` if it is in `range`. `Malformed` has no hint, so the error only names the
/// allowed range.
fn within<T: PartialOrd>(value: T, range: &RangeInclusive<T>) -> Result<T, Unreadable> {
    if range.contains(&value) {
        Ok(value)
    } else {
        Err(Unreadable::Malformed)
    }
}

/// Beyond 2^53 a double no longer holds every integer.
pub(crate) const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;

/// Reads a non-negative integer. A float with an integral value counts, because a
/// `google.protobuf.Struct` has no other numbers.
fn whole_number(json: &Json) -> Option<u64> {
    match json {
        Json::Integer(value) => u64::try_from(*value).ok(),
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        Json::Float(value) if value.fract() == 0.0 && (0.0..=MAX_EXACT_INTEGER).contains(value) => {
            Some(*value as u64)
        }
        Json::Float(_)
        | Json::Null
        | Json::Bool(_)
        | Json::Text(_)
        | Json::List(_)
        | Json::Object(_) => None,
    }
}

/// A duration setting's minimum, maximum and example.
pub(crate) struct Span(pub &'static str, pub &'static str, pub &'static str);

/// The maximum of any duration, which keeps sums from overflowing.
pub(crate) const MAX_DURATION: &str = "8760h";

impl Value for Duration {
    type Allowed = Span;

    fn read(json: &Json, span: &Span, path: &str, problems: &mut Problems) -> Option<Self> {
        let Span(min, max, example) = *span;
        let range = parse_duration(min)?..=parse_duration(max)?;
        let parse = |text: &str| within(quantity::duration(text)?, &range);

        let number = match json {
            Json::Text(text) => return refuse_unreadable(parse(text), json, span, path, problems),
            Json::Integer(_) | Json::Float(_) => whole_number(json).unwrap_or_default(),
            Json::Null | Json::Bool(_) | Json::List(_) | Json::Object(_) => {
                return refuse_none(None, json, span, path, problems);
            }
        };

        // A bare number is always refused. The error suggests a unit that puts it in range.
        let candidates = [format!("{number}s"), format!("{number}ms")];
        let suggestion = candidates
            .iter()
            .find(|text| parse(text).is_ok())
            .map_or(example, String::as_str);
        let unit = if suggestion.ends_with("ms") {
            "milliseconds"
        } else {
            "seconds"
        };

        let expected = format!(
            "{}: a number has no unit, write \"{suggestion}\" for {unit}",
            Self::expected(span)
        );
        problems.refuse(path, got(json, &expected));
        None
    }

    fn expected(Span(min, max, example): &Span) -> String {
        format!(
            "a number and a unit (ms, s, m, h or d) from \"{min}\" to \"{max}\", such as \"{example}\""
        )
    }

    fn kind(span: &Span) -> ValueKind {
        ValueKind::Duration(span.0, span.1)
    }
}

/// Formats a duration in the largest exact unit.
pub fn shown(duration: Duration) -> String {
    let millis = duration.as_millis();
    for (unit, length) in [("h", 3_600_000), ("m", 60_000), ("s", 1000)] {
        if millis >= length && millis.is_multiple_of(length) {
            return format!("{}{unit}", millis / length);
        }
    }
    format!("{millis}ms")
}

/// Returns the position of the given word among `words`, or refuses it.
pub(crate) fn read_word(
    json: &Json,
    words: &[&str],
    path: &str,
    problems: &mut Problems,
) -> Option<usize> {
    // Envoy and kubectl read `off` without quotes as `false`.
    let given = if *json == Json::Bool(false) {
        Some("off")
    } else {
        json.text()
    };
    if let Some(position) = words.iter().position(|word| given == Some(word)) {
        return Some(position);
    }

    let mut expected = one_of(words);
    if *json == Json::Bool(true) && words.contains(&"off") {
        expected += ": YAML reads on and yes as true, which doesn't say which is meant";
    }
    problems.refuse(path, got(json, &expected));
    None
}

/// Formats alternatives for an error.
pub(crate) fn one_of(words: &[&str]) -> String {
    match words {
        [first @ .., last] if !first.is_empty() => {
            format!("\"{}\" or \"{last}\"", first.join("\", \""))
        }
        all => format!("\"{}\"", all.join("\", \"")),
    }
}

/// Constraints on a list.
pub(crate) struct Items<T: Value> {
    pub(crate) of: T::Allowed,
    pub(crate) min: usize,
    pub(crate) max: usize,
    /// Whether the items must be unique.
    pub(crate) distinct: bool,
    /// Describes valid values in errors.
    pub(crate) expected: &'static str,
}

/// Constraints for a list of at least `min` distinct items, each of which `of` constrains.
pub(crate) const fn list<T: Value>(of: T::Allowed, min: usize, expected: &'static str) -> Items<T> {
    Items {
        of,
        min,
        max: usize::MAX,
        distinct: true,
        expected,
    }
}

impl<T: Value + Ord> Value for Vec<T> {
    type Allowed = Items<T>;

    fn read(json: &Json, items: &Items<T>, path: &str, problems: &mut Problems) -> Option<Self> {
        let listed = json.items().unwrap_or_default();
        let mut is_valid =
            json.items().is_some() && (items.min..=items.max).contains(&listed.len());
        if !is_valid {
            problems.refuse(path, got(json, items.expected));
        }

        let mut parsed = Vec::new();
        for (index, item) in listed.iter().enumerate() {
            let path = format!("{path}[{index}]");
            match T::read(item, &items.of, &path, problems) {
                Some(value) => parsed.push((value, item, path)),
                None => is_valid = false,
            }
        }

        let mut seen = BTreeSet::new();
        for (value, item, path) in &parsed {
            if items.distinct && !seen.insert(value) {
                problems.refuse(path, format!("{} is listed twice", item.excerpt()));
                is_valid = false;
            }
        }

        is_valid.then(|| parsed.into_iter().map(|(value, ..)| value).collect())
    }

    fn expected(items: &Items<T>) -> String {
        items.expected.to_owned()
    }

    fn kind(items: &Items<T>) -> ValueKind {
        ValueKind::List {
            items: Box::new(T::kind(&items.of)),
            least: items.min,
            most: items.max,
            distinct: items.distinct,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The value, or why it was refused.
    pub(crate) fn read<T: Value>(json: Json, allowed: &T::Allowed) -> Result<T, String> {
        let mut problems = Problems::default();
        let value = T::read(&json, allowed, "it", &mut problems);
        value.ok_or_else(|| problems.into_warnings().unwrap_err().to_string())
    }

    fn duration(text: &str) -> Result<Duration, String> {
        read(
            Json::Text(text.to_owned()),
            &Span("1ms", MAX_DURATION, "60s"),
        )
    }

    #[test]
    fn a_duration_is_exact_or_refused() {
        for (text, millis) in [
            ("1ms", 1),
            ("500ms", 500),
            ("60s", 60_000),
            ("15m", 900_000),
            ("24h", 86_400_000),
            ("8760h", 31_536_000_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }

        for text in [
            "",
            "s",
            "60",
            "0s",
            "0ms",
            "-5s",
            "+5s",
            "1.5ms",
            " 60s",
            "60s ",
            "366d",
            "8761h",
            "١s",
            "18446744073709551615h",
            "18446744073709551616ms",
            "18446744073709551615ms",
        ] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_bare_number_is_refused_with_the_text_to_write() {
        let long = Span("1ms", MAX_DURATION, "60s");
        let short = Span("10ms", "30s", "250ms");

        for (json, span, hint) in [
            (Json::Integer(60), &long, "\"60s\" for seconds"),
            (Json::Float(60.0), &long, "\"60s\" for seconds"),
            (Json::Integer(0), &long, "\"60s\""),
            (Json::Float(1.5), &long, "\"60s\""),
            (Json::Integer(15), &long, "\"15s\""),
            (Json::Integer(5), &short, "\"5s\" for seconds"),
            (Json::Integer(500), &short, "\"500ms\" for milliseconds"),
            (Json::Integer(0), &short, "\"250ms\""),
            (Json::Integer(99_999), &short, "\"250ms\""),
        ] {
            let message = read::<Duration>(json, span).unwrap_err();
            assert!(message.contains(&format!("write {hint}")), "{message}");
        }
    }

    #[test]
    fn durations_are_shown_as_they_are_written() {
        for text in ["1ms", "1500ms", "90s", "1m", "61m", "24h", "8760h"] {
            assert_eq!(parse_duration(text).map(shown).as_deref(), Some(text));
        }
    }

    #[test]
    fn a_float_with_an_integral_value_is_an_integer() {
        for (json, value) in [
            (Json::Float(1e6), Some(1_000_000)),
            (Json::Float(-0.0), Some(0)),
            (Json::Integer(1_048_576), Some(1_048_576)),
            (Json::Float(0.5), None),
            (Json::Float(-1.0), None),
            (Json::Float(1e300), None),
            (Json::Float(f64::NAN), None),
            (Json::Integer(-1), None),
        ] {
            assert_eq!(
                read::<u64>(json.clone(), &(0..=u64::MAX)).ok(),
                value,
                "{json:?}"
            );
        }
    }

    #[test]
    fn a_range_includes_its_ends() {
        let accepted: Vec<_> = (0..=6)
            .filter(|value| read::<u64>(Json::Integer(*value), &(2..=4)).is_ok())
            .collect();
        assert_eq!(accepted, [2, 3, 4]);
    }
}
