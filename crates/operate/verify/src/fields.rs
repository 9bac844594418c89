//! Finds and adds fields in a query, a form or JSON. All other bytes stay as they are, so no number
//! is ever rewritten.

use std::ops::Range;

use percent_encoding::percent_decode;

/// The name of the probe: a field that is added to make a request differ. No service knows it, so a
/// request that runs with it does what the original does.
pub const PROBE: &str = "verify_probe";

/// A name with a string or a number.
pub struct Field {
    pub name: String,
    /// Its JSON pointer; empty in a query or a form.
    pub pointer: String,
    /// The place of the value, without its quotes.
    pub value: Range<usize>,
}

/// Lists the `name=value` pairs of a query or a form. Skips a pair without `=`.
pub fn parse_form(form: &[u8]) -> Vec<Field> {
    let mut fields = Vec::new();
    let mut start = 0;

    for pair in form.split(|byte| *byte == b'&') {
        let name = pair.split(|byte| *byte == b'=').next().unwrap_or_default();
        let value_start = start + name.len() + 1;
        let end = start + pair.len();

        if pair.contains(&b'=') {
            fields.push(Field {
                name: percent_decode(name).decode_utf8_lossy().into_owned(),
                pointer: String::new(),
                value: value_start..end,
            });
        }

        start = end + 1;
    }

    fields
}

/// An object or an array that the scan of JSON is inside of.
enum Container {
    /// With the name of its latest member, escaped for a JSON pointer.
    Object(String),
    /// With the index of its latest item.
    Array(usize),
}

/// Finds the members with a string or a number in valid JSON, at any depth. It scans by hand,
/// because it needs the byte range of each value.
fn parse_json(json: &[u8]) -> Vec<Field> {
    let mut fields = Vec::new();
    let mut path = Vec::new();
    // The latest string or number, which is a member's name if a colon follows.
    let mut previous = 0..0;
    // The name of the member whose value comes next.
    let mut name = None;

    let mut at = 0;
    while let Some(&byte) = json.get(at) {
        let start = at;
        at += 1;

        update_path(&mut path, byte, json, &previous);

        let value = match byte {
            b'"' => {
                at = end_of_string(json, at);
                start + 1..at - 1
            }
            b'-' | b'0'..=b'9' => {
                at = end_of_number(json, at);
                start..at
            }
            b':' => {
                name = Some(text_at(json, &previous));
                continue;
            }
            _ => {
                if !byte.is_ascii_whitespace() {
                    name = None;
                }
                continue;
            }
        };

        previous = value.clone();
        if let Some(name) = name.take() {
            fields.push(Field {
                name,
                pointer: json_pointer(&path),
                value,
            });
        }
    }

    fields
}

/// Moves `path` past a byte of punctuation. `previous` is the place of the latest string or number.
fn update_path(path: &mut Vec<Container>, byte: u8, json: &[u8], previous: &Range<usize>) {
    match (byte, path.last_mut()) {
        (b'{', _) => path.push(Container::Object(String::new())),
        (b'[', _) => path.push(Container::Array(0)),
        (b'}' | b']', _) => drop(path.pop()),
        (b',', Some(Container::Array(index))) => *index += 1,
        (b':', Some(Container::Object(last))) => {
            *last = text_at(json, previous)
                .replace('~', "~0")
                .replace('/', "~1")
        }
        _ => {}
    }
}

/// Returns the offset behind the closing quote of the string that `at` is inside of.
fn end_of_string(json: &[u8], mut at: usize) -> usize {
    while let Some(&byte) = json.get(at)
        && byte != b'"'
    {
        at += if byte == b'\\' { 2 } else { 1 };
    }
    at + 1
}

/// Returns the offset behind the number that goes on at `at`.
fn end_of_number(json: &[u8], at: usize) -> usize {
    let rest = json.iter().skip(at);
    at + rest
        .take_while(|next| b"0123456789.eE+-".contains(next))
        .count()
}

fn json_pointer(path: &[Container]) -> String {
    path.iter()
        .map(|container| match container {
            Container::Object(name) => format!("/{name}"),
            Container::Array(index) => format!("/{index}"),
        })
        .collect()
}

pub fn text_at(bytes: &[u8], range: &Range<usize>) -> String {
    String::from_utf8_lossy(bytes.get(range.clone()).unwrap_or_default()).into_owned()
}

/// How a body is written.
#[derive(Debug, Clone, Copy)]
pub enum Syntax {
    Json,
    Form,
    Opaque,
}

impl Syntax {
    /// Detects the syntax of a body. The content decides first, because `curl -d` labels JSON as a
    /// form.
    pub fn new(body: &[u8], content_type: &[u8]) -> Self {
        if serde_json::from_slice::<serde::de::IgnoredAny>(body).is_ok() {
            Self::Json
        } else if content_type.starts_with(b"application/x-www-form-urlencoded")
            && body.contains(&b'=')
            && !body.starts_with(b"<")
        {
            Self::Form
        } else {
            Self::Opaque
        }
    }

    pub fn fields(self, body: &[u8]) -> Vec<Field> {
        match self {
            Self::Json => parse_json(body),
            Self::Form => parse_form(body),
            Self::Opaque => Vec::new(),
        }
    }

    /// Adds the field `PROBE` to a JSON object or a form. Other bodies give `None`: one more item
    /// in a list could be one more payment.
    pub fn with_probe(self, body: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Json => {
                let open = body.trim_ascii_end().strip_suffix(b"}")?;
                let comma = if open.trim_ascii() == b"{" { "" } else { "," };
                Some([open, format!("{comma}\"{PROBE}\":\"1\"}}").as_bytes()].concat())
            }
            Self::Form => Some([body, format!("&{PROBE}=1").as_bytes()].concat()),
            Self::Opaque => None,
        }
    }
}
