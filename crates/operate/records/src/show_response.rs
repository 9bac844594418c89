//! Formats a stored response as text or JSON. The body is shown only on request.

use std::borrow::Cow;

use idempotency::record::codec::{DecodeError, StoredResponse};
use idempotency::record::compression::inflated;
use idempotency::record::encryption::sealed_with;
use idempotency::request::grpc::Message;
use idempotency::request::key::hex;
use idempotency::request::variant::VARIANT_HEADER;
use idempotency_grpc::{self as grpc, Status};
use serde_json::{Map, Value, json};

/// How many sizes of messages the text lists.
const MAX_SIZES: usize = 8;

/// Returns the trailer of this name, or else the header: a gRPC call without messages may have its
/// status among its headers.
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
    let body = response.body?;
    let content_type = field(response, "content-type")?;

    if grpc::is_grpc(content_type) {
        grpc::messages(body)
    } else {
        None
    }
}

/// Decodes a stored response that `inflated` has decompressed, or passes its error on.
pub fn decode<'a>(
    inflated: &'a Result<Cow<'_, [u8]>, DecodeError>,
) -> Result<StoredResponse<'a>, DecodeError> {
    let mut response = StoredResponse::decode(inflated.as_ref().map_err(|error| *error)?)?;
    // That line is about the request, and no client gets it.
    response.headers.retain(|(name, _)| *name != VARIANT_HEADER);
    Ok(response)
}

/// Describes a stored response as JSON. One that is encrypted or can't be decoded gets only a short
/// description.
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

    let mut json = Map::new();
    let mut add = |name: &str, value| json.insert(name.to_owned(), value);
    add("format", json!(format));
    add("status", json!(response.status));
    add("headers", lines_to_json(&response.headers));
    add("tombstone", json!(response.body.is_none()));
    add("body_bytes", json!(response.body.map(<[u8]>::len)));
    add("kept_for_an_origin", json!(response.origin.is_some()));

    if !response.trailers.is_empty() {
        add("trailers", lines_to_json(&response.trailers));
    }
    if let Some(status) = grpc_status(&response) {
        add("grpc", call_to_json(&response, status));
    }
    if show_body && let Some(body) = response.body {
        match std::str::from_utf8(body) {
            Ok(text) => add("body", json!(text)),
            Err(_) => add("body_hex", json!(hex(body))),
        };
    }

    Value::Object(json)
}

fn lines_to_json(lines: &[(&[u8], &[u8])]) -> Value {
    lines
        .iter()
        .map(|(name, value)| json!([text(name), text(value)]))
        .collect()
}

/// The status of a gRPC call, and the sizes of its messages.
fn call_to_json(response: &StoredResponse<'_>, status: Status) -> Value {
    let Status {
        status,
        name,
        message,
    } = status;
    let size = |message: &Message<'_>| json!({ "bytes": message.bytes.len(), "compressed": message.is_compressed });
    let sizes = messages(response).map(|all| all.iter().map(size).collect::<Vec<_>>());

    json!({ "status": status, "name": name, "message": message, "messages": sizes })
}

/// Returns the lines that describe a response that is not sealed, each with its label.
pub fn lines(response: &StoredResponse<'_>) -> Vec<(&'static str, String)> {
    let size = match response.body {
        Some(body) => format!("a body of {} bytes", body.len()),
        None => "its body was not kept".to_owned(),
    };
    let line = |(name, value): &(&[u8], &[u8])| format!("{}: {}", text(name), text(value));

    let mut lines = vec![("response", format!("{}, {size}", response.status))];
    lines.extend(response.headers.iter().map(|header| ("", line(header))));
    for (index, trailer) in response.trailers.iter().enumerate() {
        lines.push((if index == 0 { "trailers" } else { "" }, line(trailer)));
    }

    if let Some(status) = grpc_status(response) {
        let message = match &status.message {
            Some(message) => format!(": {}", text(message.as_bytes())).replace('\n', " "),
            None => String::new(),
        };
        lines.push(("gRPC status", format!("{status}{message}")));
        if let Some(messages) = messages(response) {
            lines.push(("messages", sizes(&messages)));
        }
    }
    lines
}

/// Formats the number of messages, and the sizes of the first few.
fn sizes(messages: &[Message<'_>]) -> String {
    let count = messages.len();
    if count == 0 {
        return "none".to_owned();
    }

    let listed: Vec<String> = messages.iter().take(MAX_SIZES).map(size).collect();
    let more = if count > MAX_SIZES { ", …" } else { "" };
    format!("{count}: {}{more}", listed.join(", "))
}

fn size(message: &Message<'_>) -> String {
    let compressed = if message.is_compressed {
        " compressed"
    } else {
        ""
    };
    format!("{} bytes{compressed}", message.bytes.len())
}

/// Returns the body as text. Each gRPC message is a line of hexadecimal digits.
pub fn body(response: &StoredResponse<'_>) -> Option<String> {
    let Some(messages) = messages(response) else {
        return response.body.map(text);
    };

    let lines: Vec<String> = messages.iter().map(|message| hex(message.bytes)).collect();
    Some(lines.join("\n"))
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
