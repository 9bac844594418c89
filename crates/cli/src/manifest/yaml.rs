//! Reads a YAML value without quotes as its real reader does: Envoy, kubectl, or this command.

use idempotency::config::{Kind, Members, Setting, camel_case, settings};

use super::node::{Node, Value};

/// Types a document's values as kubectl does if it is a Kubernetes resource, and otherwise as Envoy does.
pub fn as_deployed(document: &mut Node) {
    let is_resource = document.get("kind").is_some();
    retype(document, is_resource);
}

/// Both read YAML 1.1. Envoy turns each number that is not a 32-bit integer into a string.
fn retype(node: &mut Node, is_resource: bool) {
    if let Some(spelling) = &node.unquoted {
        let digits = if is_resource { spelling.replace('_', "") } else { spelling.clone() };
        let is_number = spelling.starts_with(|c: char| c.is_ascii_digit());
        let integer = match (digits.strip_prefix('0'), &node.value) {
            (Some(octal), _) if is_number && let Ok(number) = i64::from_str_radix(octal, 8) => Some(number),
            (_, Value::Integer(number)) => Some(*number),
            _ => digits.parse().ok().filter(|_| is_number),
        };
        match (boolean(spelling), integer) {
            (Some(value), _) => node.value = Value::Bool(value),
            (None, Some(number)) if is_resource || i32::try_from(number).is_ok() => {
                node.value = Value::Integer(number);
            }
            (None, Some(number)) => node.value = Value::Text(number.to_string()),
            (None, None) if !is_resource && matches!(node.value, Value::Float(_)) => {
                node.value = Value::Text(spelling.clone());
            }
            (None, None) => {}
        }
    }
    node.children_mut().for_each(|child| retype(child, is_resource));
}

/// Types the values of a plugin configuration by their settings, so that `name: no` is a text and `log_fields: no` is not.
pub fn as_settings(configuration: &mut Node) {
    conform(configuration, &Kind::Object(settings(), Members::Any));
}

fn conform(node: &mut Node, kind: &Kind) {
    let spelling = node.unquoted.as_deref();
    match (kind, &mut node.value) {
        (Kind::Either(one, other), _) => {
            conform(node, one);
            conform(node, other);
        }
        (Kind::Object(settings, _), Value::Map(members)) => {
            for (name, member) in members {
                let is_its = |setting: &&Setting| setting.name == name || camel_case(setting.name) == *name;
                if let Some(setting) = settings.iter().find(is_its) {
                    conform(member, &setting.kind);
                }
            }
        }
        (Kind::List { items: kind, .. }, Value::List(items)) => {
            items.iter_mut().for_each(|item| conform(item, kind));
        }
        // A name with nothing below it, or only comments.
        (Kind::Object(..), value @ Value::Null) => *value = Value::Map(Vec::new()),
        (Kind::Boolean | Kind::True, value) if let Some(flag) = spelling.and_then(boolean) => {
            *value = Value::Bool(flag)
        }
        (Kind::Text { .. }, value @ (Value::Bool(_) | Value::Integer(_) | Value::Float(_)))
            if let Some(spelling) = spelling =>
        {
            *value = Value::Text(spelling.to_owned());
        }
        // The loader explains why `1.000` is ambiguous, but only a text shows it the zeros.
        (Kind::Integer(_) | Kind::Size(_), value @ Value::Float(_))
            if let Some(spelling) = spelling.filter(|it| looks_grouped(it)) =>
        {
            *value = Value::Text(spelling.to_owned());
        }
        _ => {}
    }
}

/// Whether a number's point may be meant to separate thousands.
pub fn looks_grouped(number: &str) -> bool {
    let is_group = |digits: &str| digits.len() == 3 && digits.bytes().all(|byte| byte.is_ascii_digit());
    number
        .split_once('.')
        .is_some_and(|(whole, fraction)| whole.len() <= 3 && whole != "0" && is_group(fraction))
}

/// The booleans of YAML 1.1.
fn boolean(spelling: &str) -> Option<bool> {
    match spelling {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => Some(true),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}
