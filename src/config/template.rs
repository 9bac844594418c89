//! The body of a refusal in an API's own format: JSON whose strings have placeholders.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::reader::field::{member_path, nearest};
use super::reader::json::{Json, got, quoted};
use super::reader::problem::Problems;
use super::reader::value::{MAX_EXACT_INTEGER, Value, ValueKind};

/// These bound the work and the size of one refusal.
const MAX_BYTES: usize = 4096;
const MAX_LEVELS: usize = 16;
const MAX_PLACEHOLDERS: usize = 32;

/// What the placeholders of these names stand for in one refusal.
#[derive(Debug, Clone, Copy)]
pub struct RefusalValues<'a> {
    pub status: u16,
    pub refusal: &'a str,
    pub title: &'a str,
    pub detail: &'a str,
    pub reason: Option<&'a str>,
    /// In seconds.
    pub retry_after: Option<u64>,
    pub instance: Option<&'a str>,
    pub record: Option<&'a str>,
}

/// JSON text, cut at its placeholders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Template(Vec<Piece>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece {
    Literal(String),
    /// A placeholder that is a whole JSON value.
    Whole(Placeholder),
    /// A placeholder between the quotes of a longer string.
    InString(Placeholder),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Placeholder {
    Status,
    Refusal,
    Title,
    Detail,
    Reason,
    RetryAfter,
    Instance,
    Record,
    JsonRpcId,
}

const PLACEHOLDERS: [(&str, Placeholder); 9] = [
    ("status", Placeholder::Status),
    ("refusal", Placeholder::Refusal),
    ("title", Placeholder::Title),
    ("detail", Placeholder::Detail),
    ("reason", Placeholder::Reason),
    ("retry_after", Placeholder::RetryAfter),
    ("instance", Placeholder::Instance),
    ("record", Placeholder::Record),
    ("jsonrpc_id", Placeholder::JsonRpcId),
];

/// Whether the filter fills this name into the body of a refusal.
#[must_use]
pub fn is_placeholder(name: &str) -> bool {
    PLACEHOLDERS.iter().any(|(known, _)| *known == name)
}

impl Template {
    /// Writes the JSON with each placeholder filled in. One without a value is `null` on its own,
    /// and empty inside a longer string.
    pub(super) fn render(&self, values: &RefusalValues<'_>, jsonrpc_id: Option<&str>) -> Vec<u8> {
        let texts = self.0.iter().map(|piece| match piece {
            Piece::Literal(text) => Cow::from(text),
            Piece::Whole(placeholder) => match placeholder.text(values, jsonrpc_id) {
                None => "null".into(),
                Some(json) if placeholder.is_json() => json,
                Some(text) => format!("\"{}\"", escaped(&text)).into(),
            },
            Piece::InString(placeholder) => {
                escaped(&placeholder.text(values, jsonrpc_id).unwrap_or_default()).into()
            }
        });
        texts.collect::<String>().into_bytes()
    }
}

impl Placeholder {
    /// Finds a placeholder by its name, or says what is expected in its place.
    fn named(name: &str) -> Result<Self, String> {
        if let Some((_, placeholder)) = PLACEHOLDERS.iter().find(|(known, _)| *known == name) {
            return Ok(*placeholder);
        }

        let names = PLACEHOLDERS.map(|(name, _)| name);
        let given = quoted(&format!("${{{name}}}"));
        Err(match nearest(name, &names) {
            Some(name) => format!("unknown placeholder {given}, did you mean \"${{{name}}}\"?"),
            None => format!(
                "unknown placeholder {given}, expected one of: {}",
                names.join(", ")
            ),
        })
    }

    /// The placeholder's value in this refusal, without quotes or escapes; `None` if it has none.
    fn text<'a>(
        self,
        values: &RefusalValues<'a>,
        jsonrpc_id: Option<&'a str>,
    ) -> Option<Cow<'a, str>> {
        Some(match self {
            Self::Status => values.status.to_string().into(),
            Self::Refusal => values.refusal.into(),
            Self::Title => values.title.into(),
            Self::Detail => values.detail.into(),
            Self::Reason => values.reason?.into(),
            Self::RetryAfter => values.retry_after?.to_string().into(),
            Self::Instance => values.instance?.into(),
            Self::Record => values.record?.into(),
            Self::JsonRpcId => jsonrpc_id?.into(),
        })
    }

    /// Whether the placeholder's text is a JSON value already.
    fn is_json(self) -> bool {
        matches!(self, Self::Status | Self::RetryAfter | Self::JsonRpcId)
    }
}

/// `text` as it stands between the quotes of a JSON string.
fn escaped(text: &str) -> String {
    let json = serde_json::to_string(text).unwrap_or_default();
    json.strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'))
        .unwrap_or_default()
        .to_owned()
}

impl Value for Template {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let mut parser = Parser::default();
        parser.push_value(json, path, 0);

        let bytes = parser.bytes;
        if bytes > MAX_BYTES {
            parser.refuse(
                path,
                format!("got {bytes} bytes of JSON, expected at most {MAX_BYTES}"),
            );
        }

        let placeholders = parser
            .pieces
            .iter()
            .filter(|piece| !matches!(piece, Piece::Literal(_)))
            .count();
        if placeholders > MAX_PLACEHOLDERS {
            parser.refuse(
                path,
                format!("got {placeholders} placeholders, expected at most {MAX_PLACEHOLDERS}"),
            );
        }

        for (path, message) in &parser.errors {
            problems.refuse(path, message);
        }
        parser.errors.is_empty().then_some(Self(parser.pieces))
    }

    fn expected((): &()) -> String {
        "any JSON, such as {\"error\": \"${title}\"}".to_owned()
    }

    fn kind((): &()) -> ValueKind {
        ValueKind::Json
    }
}

/// Serializes JSON into the pieces of a template.
#[derive(Default)]
struct Parser {
    pieces: Vec<Piece>,
    /// The length of all literals.
    bytes: usize,
    /// The path and the message of each error.
    errors: Vec<(String, String)>,
}

impl Parser {
    fn refuse(&mut self, path: &str, message: String) {
        self.errors.push((path.to_owned(), message));
    }

    fn push_literal(&mut self, text: &str) {
        self.bytes += text.len();
        match self.pieces.last_mut() {
            Some(Piece::Literal(last)) => last.push_str(text),
            _ => self.pieces.push(Piece::Literal(text.to_owned())),
        }
    }

    /// Appends a value as compact JSON. `level` counts the lists and objects around `json`.
    fn push_value(&mut self, json: &Json, path: &str, level: usize) {
        match json {
            Json::Null => self.push_literal("null"),
            Json::Bool(value) => self.push_literal(&value.to_string()),
            Json::Integer(value) => self.push_literal(&value.to_string()),
            Json::Float(value) => match format_number(*value) {
                Some(number) => self.push_literal(&number),
                None => self.refuse(path, got(json, "a finite number")),
            },
            Json::Text(text) => {
                if let Err(message) = self.push_string(text) {
                    self.refuse(path, message);
                }
            }
            Json::List(_) | Json::Object(_) if level == MAX_LEVELS => {
                self.refuse(
                    path,
                    format!("nested too deeply, expected at most {MAX_LEVELS} levels"),
                );
            }
            Json::List(items) => {
                self.push_literal("[");
                for (index, item) in items.iter().enumerate() {
                    self.push_literal(if index == 0 { "" } else { "," });
                    self.push_value(item, &format!("{path}[{index}]"), level + 1);
                }
                self.push_literal("]");
            }
            Json::Object(members) => self.push_object(members, path, level),
        }
    }

    /// Appends an object, and refuses a name that it has twice.
    fn push_object(&mut self, members: &[(String, Json)], path: &str, level: usize) {
        let mut names = BTreeSet::new();

        self.push_literal("{");
        for (name, value) in members {
            let path = member_path(path, name);
            let comma = if names.is_empty() { "" } else { "," };
            if !names.insert(name) {
                self.refuse(&path, "given twice, expected once".to_owned());
            }

            self.push_literal(&format!("{comma}\"{}\":", escaped(name)));
            self.push_value(value, &path, level + 1);
        }
        self.push_literal("}");
    }

    /// Appends a string, cut at its placeholders. A string that is just one placeholder becomes a
    /// whole JSON value.
    fn push_string(&mut self, text: &str) -> Result<(), String> {
        if let Some((name, "")) = text
            .strip_prefix("${")
            .and_then(|rest| rest.split_once('}'))
        {
            self.pieces.push(Piece::Whole(Placeholder::named(name)?));
            return Ok(());
        }

        self.push_literal("\"");
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("${") {
            self.push_literal(&escaped(before));

            // `$${` stands for the characters `${`. Its first `$` was just written as the end of
            // `before`.
            if before.ends_with('$') {
                self.push_literal("{");
                rest = after;
                continue;
            }

            let Some((name, after)) = after.split_once('}') else {
                return Err(format!(
                    "got {}, expected \"}}\" after \"${{\": write \"$${{\" for these characters",
                    quoted(text)
                ));
            };
            self.pieces.push(Piece::InString(Placeholder::named(name)?));
            rest = after;
        }
        self.push_literal(&escaped(rest));
        self.push_literal("\"");

        Ok(())
    }
}

/// Formats a finite number, without a fraction if it is integral. A `google.protobuf.Struct` has
/// only doubles, and a typed client would refuse `409.0`.
fn format_number(value: f64) -> Option<String> {
    if value.fract() == 0.0 && value.abs() <= MAX_EXACT_INTEGER {
        #[allow(
            clippy::cast_possible_truncation,
            reason = "it is integral and in range"
        )]
        return Some((value as i64).to_string());
    }

    if value.is_finite() {
        serde_json::to_string(&value).ok()
    } else {
        None
    }
}
