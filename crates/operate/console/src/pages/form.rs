//! The form for a change, and what it asks for.

use std::rc::Rc;

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use idempotency::config::Rule;
use idempotency::http::grpc::Code;
use idempotency::record::compression::inflated;
use idempotency::store::redis::compact::MAX_NOTE_BYTES;
use idempotency_records::answer::{Answer, Draft};
use idempotency_records::change::Signature;
use idempotency_records::response::Labels;
use idempotency_records::{Error, grpc_answer, show_response};
use serde::Deserialize;
use serde::de::value::{self, MapDeserializer};

use super::Notice;
use crate::access::is_same_secret;
use crate::console::Console;

/// The value of `kind` for a request that was no gRPC call.
pub const PLAIN_HTTP: &str = "http";

/// What a browser sends for a ticked box.
const TICKED: &str = "on";

const LABELS: Labels = Labels {
    status: "Status",
    grpc_status: "gRPC status",
    grpc_message: "gRPC message",
    header: "Headers",
    trailer: "Trailers",
    body: "Body",
};

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct Fields {
    pub csrf: String,
    /// The record that the operator has seen: see [`crate::fence::state_tag`].
    pub seen: String,
    pub action: String,
    pub by: String,
    pub note: String,
    pub rule: String,
    /// For a rule that protects gRPC calls: a gRPC status, or [`PLAIN_HTTP`].
    pub kind: String,
    pub status: String,
    pub grpc_message: String,
    pub headers: String,
    pub trailers: String,
    pub body: String,
    /// Not empty if `body` is in base64.
    pub base64: String,
}

impl Fields {
    /// An empty form in which only the operator's name is filled in.
    pub fn signed_by(by: &str) -> Self {
        Self {
            by: by.to_owned(),
            ..Self::default()
        }
    }

    /// Fills the form in with a stored response, unless that is encrypted or unreadable.
    pub fn with_response(self, encoded: &[u8]) -> Self {
        let inflated = inflated(encoded);
        let response = match show_response::decode(&inflated) {
            Ok(response) if response.seal.is_none() => response,
            Ok(_) | Err(_) => return self,
        };
        let body = response.body.unwrap_or_default();

        if let Some(status) = show_response::grpc_status(&response) {
            // The form has other fields for these, or adds them itself.
            let is_own =
                |name: &[u8]| !matches!(name, b"content-type" | b"grpc-status" | b"grpc-message");
            let messages = idempotency_grpc::messages(body).unwrap_or_default();
            let message = messages.first().map(|message| message.bytes);
            return Self {
                kind: status.name.unwrap_or_default().to_owned(),
                grpc_message: status.message.unwrap_or_default(),
                headers: header_lines(&response.headers, is_own),
                trailers: header_lines(&response.trailers, is_own),
                body: STANDARD.encode(message.unwrap_or_default()),
                base64: TICKED.to_owned(),
                ..self
            };
        }

        // A text area would change any other body.
        let is_text = show_response::text(body).as_bytes() == body;
        let (body, base64) = if is_text {
            (show_response::text(body), "")
        } else {
            (STANDARD.encode(body), TICKED)
        };
        Self {
            kind: PLAIN_HTTP.to_owned(),
            status: response.status.to_string(),
            headers: header_lines(&response.headers, |_| true),
            trailers: header_lines(&response.trailers, |_| true),
            body,
            base64: base64.to_owned(),
            ..self
        }
    }

    pub fn check_csrf_token(&self, console: &Console) -> Result<(), Notice> {
        if is_same_secret(&self.csrf, &console.csrf_token) {
            return Ok(());
        }
        let text = "It doesn't come from this console, or the console has restarted. Nothing was changed. Open the record again.";
        Err(Notice::new(
            StatusCode::FORBIDDEN,
            "The form is not valid",
            text,
        ))
    }

    /// All that the operator has entered, to carry it through the preview.
    pub fn entries(&self) -> [(&'static str, &str); 12] {
        [
            ("seen", &self.seen),
            ("action", &self.action),
            ("by", &self.by),
            ("note", &self.note),
            ("rule", &self.rule),
            ("kind", &self.kind),
            ("status", &self.status),
            ("grpc_message", &self.grpc_message),
            ("headers", &self.headers),
            ("trailers", &self.trailers),
            ("body", &self.body),
            ("base64", &self.base64),
        ]
    }

    /// The reverse of [`Self::entries`].
    pub fn from_entries(entries: &[(String, String)]) -> Self {
        let entries = MapDeserializer::<_, value::Error>::new(entries.iter().cloned());
        Self::deserialize(entries).unwrap_or_default()
    }

    /// Returns who makes the change and why, if both are fit for the audit line.
    pub fn signature(&self) -> Result<Signature<'_>, Error> {
        let by = self.by.trim();
        let note = self.note.trim();
        if by.is_empty() || note.is_empty() {
            return Err(Error::invalid(
                "Who and Why: both are needed for the audit line",
            ));
        }
        if by.len() + note.len() > MAX_NOTE_BYTES
            || by.chars().chain(note.chars()).any(char::is_control)
        {
            return Err(Error::invalid(format!(
                "Who and Why: one line each, and {MAX_NOTE_BYTES} bytes together"
            )));
        }
        Ok(Signature { by, note })
    }

    /// Builds the response that the form describes, and checks it against the rule.
    pub fn answer(&self, rule: &Rc<Rule>) -> Result<Answer, Error> {
        let grpc_status = self.grpc_status(rule)?;
        let status = self.status(grpc_status)?;
        let body = self.body(grpc_status)?;
        let has_body = !body.is_empty() || grpc_status == Some(Code::Ok);

        let draft = Draft {
            status,
            grpc_status,
            grpc_message: Some(self.grpc_message.as_str()).filter(|text| !text.is_empty()),
            headers: &non_blank_lines(&self.headers),
            trailers: &non_blank_lines(&self.trailers),
            body: has_body.then_some(body),
            labels: LABELS,
        };
        Answer::from_draft(draft, rule)
    }

    /// Parses the chosen gRPC status. Returns `None` for plain HTTP.
    fn grpc_status(&self, rule: &Rule) -> Result<Option<Code>, Error> {
        if self.kind == PLAIN_HTTP || (self.kind.is_empty() && rule.grpc_calls.is_none()) {
            return Ok(None);
        }

        let advice = "gRPC status: choose one, or plain HTTP. A record doesn't show whether its request was a gRPC call";
        grpc_answer::parse_code(&self.kind)
            .map(Some)
            .map_err(|_| Error::invalid(advice))
    }

    fn status(&self, grpc_status: Option<Code>) -> Result<u16, Error> {
        let status = self.status.trim();
        if grpc_status.is_some() {
            return match status {
                "" | "200" => Ok(200),
                _ => Err(Error::invalid("Status: only plain HTTP has one")),
            };
        }

        if !self.grpc_message.is_empty() {
            return Err(Error::invalid("gRPC message: plain HTTP has none"));
        }
        status
            .parse()
            .map_err(|_| Error::invalid("Status: expected a number, such as 201"))
    }

    /// Returns the body's bytes, decoded from base64 if that box is ticked.
    fn body(&self, grpc_status: Option<Code>) -> Result<Vec<u8>, Error> {
        let decoded = STANDARD.decode(self.body.split_whitespace().collect::<String>());
        if !self.base64.is_empty() {
            return decoded.map_err(|_| Error::invalid("Body: expected base64"));
        }

        // Some texts in base64 also pass for protobuf, and would be replayed as they are.
        if grpc_status == Some(Code::Ok) && decoded.is_ok_and(|message| !message.is_empty()) {
            return Err(Error::invalid(
                "Body: this looks like base64, so tick the box below it",
            ));
        }

        // A browser sends each line break as CR LF.
        Ok(self.body.replace("\r\n", "\n").into_bytes())
    }
}

fn header_lines(headers: &[(&[u8], &[u8])], is_wanted: impl Fn(&[u8]) -> bool) -> String {
    let lines: Vec<String> = headers
        .iter()
        .filter(|(name, _)| is_wanted(name))
        .map(|(name, value)| show_response::text(&[*name, b": ", *value].concat()))
        .collect();
    lines.join("\n")
}

fn non_blank_lines(text: &str) -> Vec<String> {
    text.lines()
        .filter(|line| !line.trim().is_empty())
        .map(str::to_owned)
        .collect()
}
