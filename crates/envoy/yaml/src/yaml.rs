//! Types a YAML scalar as its real reader does: Envoy, kubectl, or this command.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use idempotency::config::{Members, Setting, ValueKind, settings};
use saphyr::ScalarStyle;

use crate::node::{Node, Value, spells_field};
use crate::written::Scalar;

/// Types a scalar as Envoy does. Envoy disregards what a tag says, and turns each number that is
/// not a 32-bit integer into a string.
pub fn for_envoy(scalar: &Scalar) -> Value {
    let text = &*scalar.text;
    let is_text = match scalar.tag.as_deref() {
        Some(tag) => matches!(
            (tag.handle.as_str(), tag.suffix.as_str()),
            ("", "!") | ("!", "")
        ),
        None if scalar.is_plain && is_null(text) => return Value::Null,
        None => !scalar.is_plain,
    };
    if is_text {
        return Value::Text(text.to_owned());
    }

    if let Some(value) = boolean(text) {
        return Value::Bool(value);
    }
    match integer(text, &[("0x", 16), ("0X", 16)]) {
        Some(number) if i32::try_from(number).is_ok() => Value::Integer(number),
        Some(number) => Value::Text(number.to_string()),
        None => Value::Text(text.to_owned()),
    }
}

/// Types a scalar as kubectl does, by YAML 1.1. Returns `None` if the value contradicts its tag.
pub fn for_kubectl(scalar: &Scalar) -> Option<Value> {
    let text = &*scalar.text;
    let tag = scalar.tag.as_deref().map(|tag| {
        if tag.is_yaml_core_schema() {
            tag.suffix.as_str()
        } else {
            ""
        }
    });

    match tag {
        None if scalar.is_plain => Some(by_yaml_1_1(text)),
        Some("null") => is_null(text).then_some(Value::Null),
        Some("bool") => boolean(text).map(Value::Bool),
        Some("int") => Some(by_yaml_1_1(text)).filter(|value| matches!(value, Value::Integer(_))),
        Some("float") => Some(by_yaml_1_1(text))
            .filter(|value| matches!(value, Value::Integer(_) | Value::Float(_))),
        Some("binary") => {
            let bytes = BASE64_STANDARD
                .decode(text.replace(['\r', '\n'], ""))
                .ok()?;
            Some(Value::Text(String::from_utf8_lossy(&bytes).into_owned()))
        }
        Some(_) | None => Some(Value::Text(text.to_owned())),
    }
}

fn by_yaml_1_1(text: &str) -> Value {
    if is_null(text) {
        Value::Null
    } else if let Some(value) = boolean(text) {
        Value::Bool(value)
    } else if let Some(number) = number_by_yaml_1_1(text) {
        number
    } else {
        Value::Text(text.to_owned())
    }
}

fn number_by_yaml_1_1(text: &str) -> Option<Value> {
    const PREFIXES: [(&str, u32); 6] = [
        ("0x", 16),
        ("0X", 16),
        ("0o", 8),
        ("0O", 8),
        ("0b", 2),
        ("0B", 2),
    ];

    if !text.starts_with(|c| matches!(c, '0'..='9' | '+' | '-' | '.')) {
        return None;
    }

    let digits = text.replace('_', "");
    if let Some(number) = integer(&digits, &PREFIXES) {
        return Some(Value::Integer(number));
    }

    let number = digits
        .parse::<f64>()
        .ok()
        .filter(|number| number.is_finite())?;
    // JSON has one kind of number, so a whole one is sent without its point.
    match number.to_string().parse() {
        Ok(whole) => Some(Value::Integer(whole)),
        Err(_) => Some(Value::Float(number)),
    }
}

/// Types a scalar by YAML 1.2, whose types include those of JSON. Returns `None` if the value
/// contradicts its tag.
pub fn by_core_schema(scalar: &Scalar) -> Option<Value> {
    let style = if scalar.is_plain {
        ScalarStyle::Plain
    } else {
        ScalarStyle::DoubleQuoted
    };
    let tag = scalar.tag.as_deref().map(Cow::Borrowed);
    let parsed = saphyr::Scalar::parse_from_cow_and_metadata(
        Cow::Borrowed(&scalar.text),
        style,
        tag.as_ref(),
    )?;

    Some(match parsed {
        saphyr::Scalar::Null => Value::Null,
        saphyr::Scalar::Boolean(value) => Value::Bool(value),
        saphyr::Scalar::Integer(number) => Value::Integer(number),
        saphyr::Scalar::FloatingPoint(number) => Value::Float(number.into_inner()),
        saphyr::Scalar::String(text) => Value::Text(text.into_owned()),
    })
}

/// Parses an integer with an optional sign, and optionally one of these prefixes for its radix. A
/// leading zero alone makes it octal.
fn integer(text: &str, prefixes: &[(&str, u32)]) -> Option<i64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let prefixed = prefixes
        .iter()
        .find_map(|(prefix, radix)| Some((unsigned.strip_prefix(prefix)?, *radix)));
    let (digits, radix) = match prefixed {
        Some(prefixed) => prefixed,
        None if unsigned.starts_with('0') => (unsigned, 8),
        None => (unsigned, 10),
    };
    if digits.starts_with(['+', '-']) {
        return None;
    }

    let number = i64::from_str_radix(digits, radix).ok()?;
    Some(if text.starts_with('-') {
        -number
    } else {
        number
    })
}

fn is_null(spelling: &str) -> bool {
    matches!(spelling, "" | "~" | "null" | "Null" | "NULL")
}

/// Types the values of a plugin configuration by their settings, so that `name: no` is a text and
/// `log_fields: no` is not.
pub fn retype_as_settings(configuration: &mut Node) {
    retype_as_kind(configuration, &ValueKind::Object(settings(), Members::Any));
}

/// Changes the types in `node` to those that `kind` expects, where their spelling allows it.
fn retype_as_kind(node: &mut Node, kind: &ValueKind) {
    let spelling = node.unquoted.as_deref();
    match (kind, &mut node.value) {
        (ValueKind::Either(first, second), _) => {
            retype_as_kind(node, first);
            retype_as_kind(node, second);
        }
        (ValueKind::Object(settings, _), Value::Map(members)) => {
            for (name, member) in members {
                let has_name = |setting: &&Setting| spells_field(name, setting.name);
                if let Some(setting) = settings.iter().find(has_name) {
                    retype_as_kind(member, &setting.kind);
                }
            }
        }
        (ValueKind::List { items: kind, .. }, Value::List(items)) => {
            for item in items {
                retype_as_kind(item, kind);
            }
        }
        // A name with nothing below it, or only comments.
        (ValueKind::Object(..), value @ Value::Null) => *value = Value::Map(Vec::new()),
        (ValueKind::Boolean | ValueKind::True, value)
            if let Some(flag) = spelling.and_then(boolean) =>
        {
            *value = Value::Bool(flag)
        }
        (
            ValueKind::Text { .. },
            value @ (Value::Bool(_) | Value::Integer(_) | Value::Float(_)),
        ) if let Some(spelling) = spelling => {
            *value = Value::Text(spelling.to_owned());
        }
        // Passed as text, `1.000` keeps its zeros, so the loader can explain why it is ambiguous.
        (ValueKind::Integer(_) | ValueKind::Size(_), value @ Value::Float(_))
            if let Some(spelling) = spelling.filter(|text| looks_grouped(text)) =>
        {
            *value = Value::Text(spelling.to_owned());
        }
        _ => {}
    }
}

/// Whether a number's point may be meant to separate thousands.
pub fn looks_grouped(number: &str) -> bool {
    let is_group =
        |digits: &str| digits.len() == 3 && digits.bytes().all(|byte| byte.is_ascii_digit());
    number
        .split_once('.')
        .is_some_and(|(whole, fraction)| whole.len() <= 3 && whole != "0" && is_group(fraction))
}

/// The booleans of YAML 1.1.
fn boolean(spelling: &str) -> Option<bool> {
    match spelling {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => {
            Some(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => {
            Some(false)
        }
        _ => None,
    }
}
