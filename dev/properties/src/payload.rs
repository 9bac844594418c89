//! Properties of comparing bodies by value. The reference is a `serde_json` tree with big integers.

use std::collections::BTreeMap;
use std::fmt;

use idempotency::request::payload::{BodyFormat, Pointer, Selection};
use num_bigint::BigInt;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The filter compares no JSON by value that is nested deeper, or whose exponents reach the limit.
const MAX_DEPTH: usize = 127;
const EXPONENT_LIMIT: u64 = 10_u64.pow(18);

/// Input lines: space-separated JSON pointers, then two JSON texts.
pub fn payload(data: &[u8]) {
    let [pointers, one, other] = super::lines(data);
    let mut selected: Vec<Pointer> = Vec::new();
    for text in String::from_utf8_lossy(pointers).split(' ').take(32) {
        if let Ok(pointer) = Pointer::parse(text)
            && !selected.iter().any(|known| known.overlaps(&pointer))
        {
            selected.push(pointer);
        }
    }

    let paths: Vec<Vec<String>> = selected.iter().map(path).collect();
    let values = [one, other].map(|text| {
        std::str::from_utf8(text)
            .ok()
            .and_then(|text| Value::read(text, 0))
    });

    for (selection, only) in [
        (Selection::All, None),
        (Selection::Only(selected.clone()), Some(true)),
        (Selection::AllBut(selected.clone()), Some(false)),
    ] {
        let forms = [one, other].map(|text| canonical(text, &selection));
        for (form, value) in forms.iter().zip(&values) {
            assert_eq!(
                form.is_some(),
                value.is_some(),
                "{:?} {value:?}",
                form.as_deref().map(String::from_utf8_lossy)
            );
        }

        if let ([Some(one), Some(other)], [Some(first), Some(second)]) = (&forms, &values) {
            let kept = |value: &Value| match only {
                Some(only) => value.select(
                    &paths.iter().map(Vec::as_slice).collect::<Vec<_>>(),
                    only,
                    !only,
                ),
                None => Some(value.clone()),
            };
            assert_eq!(
                one == other,
                kept(first) == kept(second),
                "{:?} {first:?} {second:?}",
                String::from_utf8_lossy(one)
            );
        }

        if let (Some(form), Selection::All) = (&forms[0], &selection) {
            assert_eq!(canonical(form, &selection).as_ref(), Some(form));
        }
    }
}

/// Input lines: a boundary, then two forms. Both are also tested as multipart bodies.
pub fn form(data: &[u8]) {
    let [boundary, one, other] = super::lines(data);
    let forms = [one, other].map(|text| canonical_of(&BodyFormat::Form, text, &Selection::All));
    let fields = [one, other].map(fields);
    for (form, fields) in forms.iter().zip(&fields) {
        assert_eq!(form.is_some(), fields.is_some(), "{fields:?}");
    }
    if let [Some(first), Some(second)] = &fields {
        assert_eq!(
            forms[0] == forms[1],
            first == second,
            "{first:?} {second:?}"
        );
    }

    let _ = canonical_of(
        &BodyFormat::Multipart(boundary.to_vec()),
        other,
        &Selection::All,
    );
    let sent = [one, other].map(parts);
    let as_parts = |parts: &Parts, boundary: &str| {
        let mut body = Vec::new();
        for (name, values) in parts {
            for (more, content) in values {
                let head = format!(
                    "--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"{more}\r\n\r\n"
                );
                body.extend([head.as_bytes(), content, b"\r\n"].concat());
            }
        }
        body.extend(format!("--{boundary}--\r\n").into_bytes());
        canonical_of(
            &BodyFormat::Multipart(boundary.into()),
            &body,
            &Selection::All,
        )
        .unwrap()
    };

    let [first, second] =
        [(&sent[0], "one"), (&sent[1], "an other")].map(|(parts, name)| as_parts(parts, name));
    assert_eq!(first == second, sent[0] == sent[1], "{sent:?}");
}

/// The values of each name, in their order; and the names, where they name parts of an item.
type Fields = (BTreeMap<String, Vec<String>>, Vec<String>);

fn fields(form: &[u8]) -> Option<Fields> {
    let (mut fields, mut names) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for pair in form
        .split(|byte| *byte == b'&')
        .filter(|pair| !pair.is_empty())
    {
        let (name, value) = super::split_once(pair, b"=").unwrap_or((pair, b""));
        names.push(unescaped(name)?);
        fields
            .entry(unescaped(name)?)
            .or_default()
            .push(unescaped(value)?);
    }

    if !names.iter().any(|name| name.contains("[]")) {
        names.clear();
    }
    Some((fields, names))
}

fn unescaped(text: &[u8]) -> Option<String> {
    let text: Vec<u8> = text
        .iter()
        .map(|byte| if *byte == b'+' { b' ' } else { *byte })
        .collect();

    let mut parts = text.split(|byte| *byte == b'%');
    let mut bytes = parts.next()?.to_vec();
    for part in parts {
        let digits = std::str::from_utf8(part.get(..2)?).ok()?;
        // `from_str_radix` takes a sign, too.
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        bytes.push(u8::from_str_radix(digits, 16).unwrap());
        bytes.extend(&part[2..]);
    }
    String::from_utf8(bytes).ok()
}

/// The extra headers and content of the parts, by name.
type Parts = BTreeMap<String, Vec<(&'static str, Vec<u8>)>>;

fn parts(form: &[u8]) -> Parts {
    let mut parts = Parts::new();
    for pair in form.split(|byte| *byte == b'&') {
        let (name, content) = super::split_once(pair, b"=").unwrap_or((pair, b""));
        let more = match content.first() {
            Some(b'0'..=b'9') => "; filename=\"f\"",
            Some(b'A'..=b'Z') => "\r\nContent-Type: image/png",
            Some(_) | None => "",
        };
        let name = name
            .iter()
            .filter(|byte| byte.is_ascii_alphanumeric())
            .map(|byte| char::from(*byte))
            .collect();
        if !content.windows(2).any(|bytes| bytes == b"--") {
            parts
                .entry(name)
                .or_default()
                .push((more, content.to_vec()));
        }
    }
    parts
}

fn canonical(text: &[u8], selection: &Selection) -> Option<Vec<u8>> {
    canonical_of(&BodyFormat::Json, text, selection)
}

fn canonical_of(kind: &BodyFormat, body: &[u8], selection: &Selection) -> Option<Vec<u8>> {
    let mut form = Vec::new();
    kind.read(body, selection, &[])
        .ok()?
        .write(&mut |piece| form.extend_from_slice(piece));
    Some(form)
}

fn path(pointer: &Pointer) -> Vec<String> {
    let segments = pointer.as_str().split('/').skip(1);
    segments
        .map(|segment| segment.replace("~1", "/").replace("~0", "~"))
        .collect()
}

#[derive(Debug, Clone, PartialEq)]
enum Value {
    Word(String),
    /// The significand without trailing zeros, and the exponent.
    Number(BigInt, i64),
    Text(String),
    /// `None` for an item that is left out.
    List(Vec<Option<Value>>),
    Object(BTreeMap<String, Value>),
}

struct Members(Vec<(String, Box<RawValue>)>);

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Collect;
        impl<'de> Visitor<'de> for Collect {
            type Value = Members;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Members, A::Error> {
                let mut members = Vec::new();
                while let Some(member) = map.next_entry()? {
                    members.push(member);
                }
                Ok(Members(members))
            }
        }
        deserializer.deserialize_map(Collect)
    }
}

impl Value {
    fn read(text: &str, depth: usize) -> Option<Self> {
        let raw: &RawValue = serde_json::from_str(text).ok()?;
        let text = raw.get();
        let is_container = text.starts_with(['{', '[']);
        if is_container && depth >= MAX_DEPTH {
            return None;
        }
        Some(match text.as_bytes()[0] {
            b'{' => {
                let Members(members) = serde_json::from_str(text).ok()?;
                let mut read = BTreeMap::new();
                for (name, value) in members {
                    if read
                        .insert(name, Self::read(value.get(), depth + 1)?)
                        .is_some()
                    {
                        return None;
                    }
                }
                Self::Object(read)
            }
            b'[' => {
                let items: Vec<&RawValue> = serde_json::from_str(text).ok()?;
                let items: Option<Vec<_>> = items
                    .iter()
                    .map(|item| Self::read(item.get(), depth + 1))
                    .collect();
                Self::List(items?.into_iter().map(Some).collect())
            }
            b'"' => Self::Text(serde_json::from_str(text).ok()?),
            b'-' | b'0'..=b'9' => Self::number(text)?,
            _ => Self::Word(text.to_owned()),
        })
    }

    fn number(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let mut number: BigInt = format!("{whole}{fraction}").parse().unwrap();
        if number == BigInt::ZERO {
            return Some(Self::Number(number, 0));
        }

        let exponent: i64 = exponent.parse().ok()?;
        if exponent.unsigned_abs() >= EXPONENT_LIMIT {
            return None;
        }

        let mut zeros = exponent - fraction.len() as i64;
        while &number % 10 == BigInt::ZERO {
            number /= 10;
            zeros += 1;
        }
        (zeros.unsigned_abs() < EXPONENT_LIMIT).then_some(Self::Number(number, zeros))
    }

    /// Keeps only the values at `paths`, or only the others.
    fn select(&self, paths: &[&[String]], only: bool, is_kept: bool) -> Option<Self> {
        let is_kept = if paths.iter().any(|path| path.is_empty()) {
            only
        } else {
            is_kept
        };

        let below = |name: &str| -> Vec<&[String]> {
            let leads = |path: &&[String]| {
                path.first()
                    .is_some_and(|first| first == name || first == "*")
            };
            paths
                .iter()
                .copied()
                .filter(leads)
                .map(|path| &path[1..])
                .collect()
        };

        let (left, is_empty) = match self {
            Self::List(items) => {
                let select = |(at, item): (usize, &Option<Self>)| {
                    item.as_ref()?
                        .select(&below(&at.to_string()), only, is_kept)
                };
                let items: Vec<_> = items.iter().enumerate().map(select).collect();
                let is_empty = items.iter().all(Option::is_none);
                (Self::List(items), is_empty)
            }
            Self::Object(members) => {
                let select = |(name, value): (&String, &Self)| {
                    Some((name.clone(), value.select(&below(name), only, is_kept)?))
                };
                let members: BTreeMap<_, _> = members.iter().filter_map(select).collect();
                let is_empty = members.is_empty();
                (Self::Object(members), is_empty)
            }
            Self::Word(_) | Self::Number(..) | Self::Text(_) => (self.clone(), true),
        };
        (is_kept || !is_empty).then_some(left)
    }
}
