//! A JSON tree that keeps what `serde_json::Value` loses: members given twice, and their order.

use std::fmt::{self, Write as _};

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

/// Longest excerpt of a value in a message, in characters.
const MAX_EXCERPT_CHARS: usize = 64;

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    /// An integer written as one.
    Integer(i128),
    /// Anything with a fraction or an exponent; a `google.protobuf.Struct` has only these.
    Float(f64),
    Text(String),
    List(Vec<Json>),
    /// Members as written, repeats included.
    Object(Vec<(String, Json)>),
}

impl Json {
    /// Parses a whole document. Nesting is bounded by serde_json (128), and so is every recursion
    /// over the tree.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        if matches!(
            bytes,
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', ..]
        ) {
            return Err("UTF-16, expected JSON in UTF-8".to_owned());
        }

        // RFC 8259 section 8.1 lets a parser ignore a byte order mark.
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
        if bytes.iter().all(u8::is_ascii_whitespace) {
            return Err("empty, expected a JSON object".to_owned());
        }

        let text = std::str::from_utf8(bytes).map_err(|error| {
            format!(
                "not UTF-8 from byte {} on, expected JSON",
                error.valid_up_to()
            )
        })?;
        serde_json::from_str(text).map_err(|error| format!("not valid JSON: {error}"))
    }

    pub(crate) fn items(&self) -> Option<&[Self]> {
        if let Self::List(items) = self {
            Some(items)
        } else {
            None
        }
    }

    pub(crate) fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self {
            Some(text)
        } else {
            None
        }
    }

    /// The value as JSON on one line, cut off after [`MAX_EXCERPT_CHARS`] characters.
    pub(crate) fn excerpt(&self) -> String {
        let mut excerpt = Excerpt::default();
        // Rendering fails only when the excerpt is full.
        let _ = self.render(&mut excerpt);
        excerpt.text
    }

    fn render(&self, out: &mut Excerpt) -> fmt::Result {
        match self {
            Self::Null => out.write_str("null"),
            Self::Bool(value) => write!(out, "{value}"),
            Self::Integer(value) => write!(out, "{value}"),
            Self::Float(value) => render_float(*value, out),
            Self::Text(text) => render_text(text, out),
            Self::List(items) => {
                out.write_char('[')?;
                for (index, item) in items.iter().enumerate() {
                    if index > 0 {
                        out.write_str(", ")?;
                    }
                    item.render(out)?;
                }
                out.write_char(']')
            }
            Self::Object(members) => {
                out.write_char('{')?;
                for (index, (name, value)) in members.iter().enumerate() {
                    if index > 0 {
                        out.write_str(", ")?;
                    }
                    render_text(name, out)?;
                    out.write_str(": ")?;
                    value.render(out)?;
                }
                out.write_char('}')
            }
        }
    }
}

/// Formats a "got …, expected …" error.
pub(crate) fn got(json: &Json, expected: &str) -> String {
    format!("got {}, expected {expected}", json.excerpt())
}

/// Writes a number with up to fifteen integer and six fractional digits.
fn render_float(value: f64, out: &mut Excerpt) -> fmt::Result {
    const MAX_PRINTED: f64 = 1e15;
    const MILLIONTHS: f64 = 1e6;

    if value.is_nan() {
        return out.write_str("NaN");
    }
    if value < 0.0 {
        out.write_char('-')?;
    }

    let value = value.abs();
    if value >= MAX_PRINTED {
        return out.write_str("1e15 or more");
    }

    // The casts are in bounds: checked above.
    let whole = value.trunc() as u64;
    let millionths = ((value - value.trunc()) * MILLIONTHS).trunc() as u64;
    if millionths.is_multiple_of(100_000) {
        write!(out, "{whole}.{}", millionths / 100_000)
    } else {
        write!(out, "{whole}.{millionths:06}")
    }
}

/// `text` as a JSON string on one line, cut off after [`MAX_EXCERPT_CHARS`] characters.
pub(crate) fn quoted(text: &str) -> String {
    let mut excerpt = Excerpt::default();
    let _ = render_text(text, &mut excerpt);
    excerpt.text
}

fn render_text(text: &str, out: &mut Excerpt) -> fmt::Result {
    out.write_char('"')?;
    for c in text.chars() {
        match c {
            '"' | '\\' => write!(out, "\\{c}")?,
            '\n' => out.write_str("\\n")?,
            '\t' => out.write_str("\\t")?,
            // A no-break space would look like a plain one.
            _ if c.is_control() || (c.is_whitespace() && c != ' ') => {
                write!(out, "\\u{:04x}", u32::from(c))?
            }
            _ => out.write_char(c)?,
        }
    }
    out.write_char('"')
}

/// A writer that appends `…` and fails once it is full, which stops the rendering.
#[derive(Default)]
struct Excerpt {
    text: String,
    char_count: usize,
}

impl fmt::Write for Excerpt {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for c in text.chars() {
            if self.char_count >= MAX_EXCERPT_CHARS {
                self.text.push('…');
                return Err(fmt::Error);
            }
            self.text.push(c);
            self.char_count += 1;
        }
        Ok(())
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Integer(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Integer(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json, E> {
        Ok(Json::Float(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::Text(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Json, E> {
        Ok(Json::Text(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Json, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Json::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Json, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = entries.next_entry()? {
            members.push(member);
        }
        Ok(Json::Object(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_one_json_document_is_refused() {
        for text in [
            "{}{}",
            "{",
            "{} x",
            "'a'",
            "{\"a\": 1,}",
            "NaN",
            "1e999",
            "store: {}",
        ] {
            assert!(
                Json::parse(text.as_bytes())
                    .unwrap_err()
                    .starts_with("not valid JSON"),
                "{text}"
            );
        }
        assert_eq!(
            Json::parse(b" \n").unwrap_err(),
            "empty, expected a JSON object"
        );
        assert_eq!(
            Json::parse(b"{\"a\xff").unwrap_err(),
            "not UTF-8 from byte 3 on, expected JSON"
        );
    }

    #[test]
    fn an_excerpt_stays_on_one_line_and_is_cut_off() {
        let tree = Json::parse(br#"{"a": [1, -2.5, null, true, "x\ny\"\u007f"]}"#).unwrap();
        assert_eq!(
            tree.excerpt(),
            r#"{"a": [1, -2.5, null, true, "x\ny\"\u007f"]}"#
        );

        let long = Json::Text("é".repeat(1000)).excerpt();
        assert_eq!(long.chars().count(), 65);
        assert!(long.ends_with("é…"), "{long}");
    }
}
