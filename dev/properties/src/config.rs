//! The plugin configuration, from JSON and from a protobuf Struct; and the paths and hosts that it
//! covers.

use std::collections::BTreeSet;

use idempotency::config::{Config, ConfigErrors, load};
use idempotency::http::authority::Authority;
use idempotency::request::policy::{Bypass, Coverage, RouteOverride, RuleIndex, decide_coverage};
use prost::Message as _;
use prost_types::value::Kind;
use prost_types::{ListValue, Struct, Value};

fn shown(loaded: Result<Config, ConfigErrors>) -> Result<String, ConfigErrors> {
    loaded.map(|plugin| format!("{plugin:?}"))
}

/// Asserts that each error has a path and a message, and fits one line.
fn check(errors: &ConfigErrors) {
    assert!(!errors.0.is_empty());
    for error in &errors.0 {
        assert!(!error.path.is_empty() && !error.message.is_empty());
        let line = error.to_string();
        assert!(!line.contains(char::is_control), "{line:?}");
        assert!(line.len() < 4_000, "{} bytes", line.len());
    }
}

fn paths(errors: &ConfigErrors) -> BTreeSet<&str> {
    errors.0.iter().map(|error| error.path.as_str()).collect()
}

/// Loads arbitrary bytes as a JSON configuration.
pub fn config(data: &[u8]) {
    let loaded = shown(load(data));
    assert_eq!(shown(load(data)), loaded, "a second time");
    if let Err(errors) = &loaded {
        check(errors);
    }

    // Compare with the same tree as a Struct, which has no duplicate members and no integers.
    let Ok(serde_json::Value::Object(tree)) = serde_json::from_slice(data) else {
        return;
    };
    let is_exact =
        |number: &serde_json::Number| number.as_i64().is_none_or(|whole| whole.abs() < 1 << 53);
    if tree.is_empty() || !numbers_of(&tree.clone().into()).iter().all(is_exact) {
        return;
    }

    // Nor has it an order, which shows in the body of a refusal.
    let mut sorted = serde_json::Value::from(tree.clone());
    sorted.sort_all_objects();
    let sorted = sorted.to_string();
    let loaded = if loaded.is_ok() && sorted.contains("\"refusals\"") {
        shown(load(sorted.as_bytes()))
    } else {
        loaded
    };

    match (loaded, shown(load(&encode(tree)))) {
        (Err(json), _) if json.to_string().contains("given twice") => {}
        (Ok(json), from_struct) => assert_eq!(from_struct.as_ref(), Ok(&json)),
        (Err(json), Err(from_struct)) => assert_eq!(paths(&json), paths(&from_struct)),
        (Err(json), Ok(from_struct)) => panic!("{json}\nbut {from_struct}"),
    }
}

fn numbers_of(value: &serde_json::Value) -> Vec<serde_json::Number> {
    match value {
        serde_json::Value::Number(number) => vec![number.clone()],
        serde_json::Value::Array(items) => items.iter().flat_map(numbers_of).collect(),
        serde_json::Value::Object(members) => members.values().flat_map(numbers_of).collect(),
        serde_json::Value::Null | serde_json::Value::Bool(_) | serde_json::Value::String(_) => {
            Vec::new()
        }
    }
}

/// Encodes with an independent protobuf implementation.
pub fn encode(tree: serde_json::Map<String, serde_json::Value>) -> Vec<u8> {
    to_struct(tree).encode_to_vec()
}

fn to_struct(tree: serde_json::Map<String, serde_json::Value>) -> Struct {
    Struct {
        fields: tree
            .into_iter()
            .map(|(name, value)| (name, to_value(value)))
            .collect(),
    }
}

fn to_value(value: serde_json::Value) -> Value {
    let kind = match value {
        serde_json::Value::Null => Kind::NullValue(0),
        serde_json::Value::Bool(truth) => Kind::BoolValue(truth),
        serde_json::Value::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or_default()),
        serde_json::Value::String(text) => Kind::StringValue(text),
        serde_json::Value::Array(items) => Kind::ListValue(ListValue {
            values: items.into_iter().map(to_value).collect(),
        }),
        serde_json::Value::Object(members) => Kind::StructValue(to_struct(members)),
    };
    Value { kind: Some(kind) }
}

fn from_struct(tree: Struct) -> Option<serde_json::Value> {
    let members = tree
        .fields
        .into_iter()
        .map(|(name, value)| Some((name, from_value(value)?)));
    members
        .collect::<Option<_>>()
        .map(serde_json::Value::Object)
}

/// `None` for a number that JSON can't write exactly.
fn from_value(value: Value) -> Option<serde_json::Value> {
    Some(match value.kind {
        None | Some(Kind::NullValue(_)) => serde_json::Value::Null,
        Some(Kind::BoolValue(truth)) => truth.into(),
        Some(Kind::NumberValue(number)) => {
            // Some floats do not round-trip.
            let text = serde_json::Number::from_f64(number)?;
            let again: f64 = serde_json::from_str(&text.to_string()).ok()?;
            (again == number).then_some(text)?.into()
        }
        Some(Kind::StringValue(text)) => text.into(),
        Some(Kind::ListValue(list)) => serde_json::Value::Array(
            list.values
                .into_iter()
                .map(from_value)
                .collect::<Option<_>>()?,
        ),
        Some(Kind::StructValue(members)) => from_struct(members)?,
    })
}

/// Loads arbitrary bytes as a serialized Struct.
pub fn config_struct(data: &[u8]) {
    let loaded = shown(load(data));
    if let Err(errors) = &loaded {
        check(errors);
    }

    if data.first() != Some(&b'\n') || serde_json::from_slice::<serde_json::Value>(data).is_ok() {
        return;
    }
    let decoded = Struct::decode(data).ok();
    if let Ok(loaded) = &loaded {
        let tree = decoded
            .and_then(from_struct)
            .expect("another implementation reads what was accepted");
        assert_eq!(
            shown(load(tree.to_string().as_bytes())).as_ref(),
            Ok(loaded)
        );
        return;
    }

    // A re-encoded Struct must load like its JSON equivalent.
    let Some(tree) = decoded.filter(|tree| !tree.fields.is_empty()) else {
        return;
    };
    let again = shown(load(&tree.encode_to_vec()));
    if let Some(json) = from_struct(tree) {
        match (again, shown(load(json.to_string().as_bytes()))) {
            (Ok(again), json) => assert_eq!(json, Ok(again)),
            (Err(again), Err(json)) => assert_eq!(paths(&again), paths(&json)),
            (Err(again), Ok(json)) => panic!("{again}\nbut {json}"),
        }
    }
}

/// Input: a pattern, an authority and a path, one per line. The pattern is tried as a regular
/// expression, a literal path, a prefix and a host.
pub fn path_match(data: &[u8]) {
    let [pattern, authority, path] = super::lines(data);
    let Ok(pattern) = std::str::from_utf8(pattern) else {
        return;
    };
    let bare = path.split(|byte| *byte == b'?').next().unwrap_or_default();

    // A rule matches canonical paths exactly as its pattern does. For other paths it may match
    // more.
    let is_plain = !bare.ends_with(b"/")
        && bare.starts_with(b"/")
        && !bare.windows(2).any(|pair| pair == b"//")
        && bare
            .iter()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'/' | b'-'));
    let agrees = |covers: bool, matches: bool| covers == matches || covers && !is_plain;

    let lower = pattern.to_ascii_lowercase();
    let (name, begin) = (
        lower.strip_suffix('/').unwrap_or(&lower).as_bytes(),
        lower.as_bytes(),
    );

    if let Some(covers) = covers(
        &serde_json::json!({"path": {"exact": pattern}}),
        authority,
        path,
    ) {
        assert!(agrees(covers, name == bare), "{pattern:?}");
    }

    if let Some(covers) = covers(
        &serde_json::json!({"path": {"prefix": pattern}}),
        authority,
        path,
    ) {
        assert!(
            agrees(covers, bare.starts_with(begin) || bare == name),
            "{pattern:?}"
        );
    }

    if let Some(covers) = covers(
        &serde_json::json!({"path": {"regex": pattern}}),
        authority,
        path,
    ) && pattern.is_ascii()
        && bare.is_ascii()
        && let optional = if pattern.ends_with('/') { "?" } else { "" }
        && let Ok(regex) = regex::Regex::new(&format!(r"\A(?i:{pattern}{optional})\z"))
    {
        // The engines' character classes agree only on ASCII.
        let bare = std::str::from_utf8(bare).unwrap();
        let as_written = regex::Regex::new(&format!(r"\A(?:{pattern})\z"));
        let matches = regex.is_match(bare) || as_written.is_ok_and(|regex| regex.is_match(bare));
        // With these, another spelling of the path may be the one that matches.
        let has_more_spellings = ["[^", "[/]", "/$", r"/\z", "/)", "/|", "/+"]
            .iter()
            .any(|part| pattern.contains(part));
        assert!(
            agrees(covers, matches) || covers && has_more_spellings,
            "{pattern:?}"
        );
    }

    if let Some(covers) = covers(&serde_json::json!({"hosts": [pattern]}), authority, path) {
        assert_eq!(
            covers,
            host_matches(pattern, authority),
            "{pattern:?} {}",
            authority.escape_ascii()
        );
    }
}

/// Whether a rule with this `match` covers a POST; `None` if the rule is refused.
fn covers(matcher: &serde_json::Value, authority: &[u8], path: &[u8]) -> Option<bool> {
    let json = serde_json::json!({"store": {"shared_data": {}},
        "rules": [{"name": "r", "scope": "shared", "match": matcher}]});
    let config = load(json.to_string().as_bytes()).ok()?;
    let authority = Authority::parse(authority, b"");
    let rules = RuleIndex::new(&config.rules).candidates(
        &config.rules,
        b"POST",
        path,
        &RouteOverride::None,
    );
    Some(
        match decide_coverage(
            rules.unwrap_or_default(),
            b"POST",
            &authority,
            path,
            &RouteOverride::None,
        ) {
            Coverage::Covered(rule) => {
                assert_eq!(rule.name, "r");
                true
            }
            Coverage::Bypass(bypass) => {
                assert_eq!(bypass, Bypass::NotCovered);
                false
            }
            Coverage::Misconfigured => panic!("no route names a rule"),
        },
    )
}

fn host_matches(pattern: &str, authority: &[u8]) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let authority = authority.to_ascii_lowercase();
    let (name, port) = split_port(&authority);
    let has_colon = name.contains(&b':') && !name.ends_with(b"]");
    let name = name.strip_suffix(b".").unwrap_or(name);

    // A request with an ambiguous host, or with none, is refused.
    if pattern == "*"
        || name.is_empty()
        || has_colon
        || authority.iter().any(|byte| b"@,/\\?#% ".contains(byte))
    {
        return true;
    }

    let number = |port: &[u8]| {
        String::from_utf8_lossy(port)
            .trim_start_matches('0')
            .to_owned()
    };
    let (expected, expected_port) = split_port(pattern.as_bytes());
    // A pattern without a port covers every port.
    if expected_port.is_some_and(|expected| port.map_or(String::new(), number) != number(expected))
    {
        return false;
    }

    match expected.strip_prefix(b"*") {
        Some(suffix) => name.len() > suffix.len() && name.ends_with(suffix),
        None => name == expected,
    }
}

/// Splits off the digits after the last colon, except in an unbracketed IPv6 address.
fn split_port(authority: &[u8]) -> (&[u8], Option<&[u8]>) {
    let Some(colon) = authority.iter().rposition(|byte| *byte == b':') else {
        return (authority, None);
    };
    let (name, port) = (&authority[..colon], &authority[colon + 1..]);
    let is_address = name.contains(&b':') && !name.ends_with(b"]");
    if is_address || !port.iter().all(u8::is_ascii_digit) {
        (authority, None)
    } else {
        (name, Some(port))
    }
}
