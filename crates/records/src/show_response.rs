//! Formats a stored response as text or JSON. The body is shown only on request.

use std::borrow::Cow;

use idempotency::record::codec::{DecodeError, StoredResponse};
use idempotency::record::compression::inflated;
use idempotency::record::encryption::sealed_with;
use idempotency::request::grpc::Message;
use idempotency::request::key::hex;
use idempotency_grpc::{self as grpc, Status};
use serde_json::{Map, Value, json};

/// How many sizes of messages the text lists.
const MAX_SIZES: usize = 8;

/// Returns a trailer, or else a header: a call without messages may have its status in its head.
fn field<'a>(response: &StoredResponse<'a>, wanted: &str) -> Option<&'a [u8]> {
    let mut fields = response.trailers.iter().chain(&response.headers);
    fields
        .find(|(name, _)| *name == wanted.as_bytes())
        .map(|(_, value)| *value)
}

pub fn grpc_status(response: &StoredResponse<'_>) -> Option<Status> {
    Status::read(|name| field(response, name))
}

/// `None` unless the body is kept, and consists of gRPC messages.
fn messages<'a>(response: &StoredResponse<'a>) -> Option<Vec<Message<'a>>> {
    grpc::messages(
        response
            .body
            .filter(|_| field(response, "content-type").is_some_and(grpc::is_grpc))?,
    )
}

/// Decodes the result of [`inflated`].
pub fn decode<'a>(
    inflated: &'a Result<Cow<'_, [u8]>, DecodeError>,
) -> Result<StoredResponse<'a>, DecodeError> {
    StoredResponse::decode(inflated.as_ref().map_err(|error| *error)?)
}

pub fn to_json(stored: &[u8], show_body: bool) -> Value {
    let inflated = inflated(stored);
    let format = inflated.as_deref().unwrap_or(stored).first();
    let response = match decode(&inflated) {
        Ok(response) => response,
        Err(error) => return json!({ "format": format, "error": error.to_string() }),
    };
    if let Some(key) = sealed_with(&response) {
        return json!({ "format": format, "status": response.status, "sealed_with": key });
    }
    let pairs = |lines: &[(&[u8], &[u8])]| -> Value {
        lines
            .iter()
            .map(|(name, value)| json!([text(name), text(value)]))
            .collect()
    };
    let mut json = Map::new();
    let mut add = |name: &str, value| json.insert(name.to_owned(), value);
    add("format", json!(format));
    add("status", json!(response.status));
    add("headers", pairs(&response.headers));
    add("tombstone", json!(response.body.is_none()));
    add("body_bytes", json!(response.body.map(<[u8]>::len)));
    add("kept_for_an_origin", json!(response.origin.is_some()));
    if !response.trailers.is_empty() {
        add("trailers", pairs(&response.trailers));
    }
    if let Some(Status {
        status,
        name,
        message,
    }) = grpc_status(&response)
    {
        let size = |message: &Message<'_>| json!({ "bytes": message.bytes.len(), "compressed": message.is_compressed });
        let sizes = messages(&response).map(|all| all.iter().map(size).collect::<Vec<_>>());
        add(
            "grpc",
            json!({ "status": status, "name": name, "message": message, "messages": sizes }),
        );
    }
    if let (true, Some(body)) = (show_body, response.body) {
        match std::str::from_utf8(body) {
            Ok(text) => add("body", json!(text)),
            Err(_) => add("body_hex", json!(hex(body))),
        };
    }
    Value::Object(json)
}

/// Returns the lines that describe a response that is not sealed, each with its label.
pub fn lines(response: &StoredResponse<'_>) -> Vec<(&'static str, String)> {
    let size = response.body.map_or_else(
        || "its body was not kept".to_owned(),
        |body| format!("a body of {} bytes", body.len()),
    );
    let line = |(name, value): &(&[u8], &[u8])| format!("{}: {}", text(name), text(value));
    let mut lines = vec![("response", format!("{}, {size}", response.status))];
    lines.extend(response.headers.iter().map(|header| ("", line(header))));
    for (index, trailer) in response.trailers.iter().enumerate() {
        lines.push((if index == 0 { "trailers" } else { "" }, line(trailer)));
    }
    if let Some(status) = grpc_status(response) {
        let message = status
            .message
            .as_ref()
            .map(|message| format!(": {}", text(message.as_bytes())));
        lines.push((
            "gRPC status",
            format!("{status}{}", message.unwrap_or_default().replace('\n', " ")),
        ));
        lines.extend(messages(response).map(|messages| ("messages", sizes(&messages))));
    }
    lines
}

fn sizes(messages: &[Message<'_>]) -> String {
    let size = |message: &Message<'_>| {
        format!(
            "{} bytes{}",
            message.bytes.len(),
            if message.is_compressed {
                " compressed"
            } else {
                ""
            }
        )
    };
    let listed = messages
        .iter()
        .take(MAX_SIZES)
        .map(size)
        .collect::<Vec<_>>()
        .join(", ");
    match messages.len() {
        0 => "none".to_owned(),
        count => format!(
            "{count}: {listed}{}",
            if count > MAX_SIZES { ", …" } else { "" }
        ),
    }
}

/// Returns the body as text. Each gRPC message is a line of hexadecimal digits.
pub fn body(response: &StoredResponse<'_>) -> Option<String> {
    match messages(response) {
        Some(messages) => Some(
            messages
                .iter()
                .map(|message| hex(message.bytes))
                .collect::<Vec<_>>()
                .join("\n"),
        ),
        None => response.body.map(text),
    }
}

/// Makes untrusted bytes safe to print on a terminal.
pub fn text(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    text.chars()
        .map(|c| {
            if c.is_control() && c != '\n' && c != '\t' {
                '\u{fffd}'
            } else {
                c
            }
        })
        .collect()
}
