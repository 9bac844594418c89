//! Reads a request from a HAR file.

use std::path::Path;

use envoy_yaml::{File, InputError, limits};
use idempotency_verify::curl::ClientRequest;
use serde_json::Value;

/// Parses one HAR entry. From a whole file, it takes the last request with an unsafe method. It
/// fails if the entry lacks the body or has it encoded, unless `--body` or `--data` gives one
/// (`has_other_body`).
pub fn read(path: &Path, has_other_body: bool) -> Result<ClientRequest, InputError> {
    let file = File::read(path)?;
    let invalid = |what: &str| InputError(format!("{}: {what}", file.name));

    let text = file.text()?;
    limits::check_json(text.as_bytes())
        .map_err(|limit| invalid(&format!("{limit}: give one entry")))?;
    let har: Value = serde_json::from_str(&text).map_err(|error| invalid(&error.to_string()))?;
    let request = find_request(&har).ok_or_else(|| {
        invalid("expected an entry of a HAR file, or a file with a POST or another unsafe request")
    })?;

    let mut parsed = ClientRequest {
        method: text_at(request, "/method").to_owned(),
        ..ClientRequest::default()
    };
    parsed
        .set_url(text_at(request, "/url"))
        .ok_or_else(|| invalid("the request has no URL with a host"))?;

    let headers = request.get("headers").and_then(Value::as_array);
    for header in headers.into_iter().flatten() {
        let name = text_at(header, "/name");
        // Browsers list the pseudo headers of HTTP/2 too.
        if !name.starts_with(':') {
            let value = text_at(header, "/value");
            parsed
                .headers
                .push((name.to_ascii_lowercase(), value.to_owned()));
        }
    }

    parsed.body = text_at(request, "/postData/text").as_bytes().to_vec();
    let had_body = request.pointer("/postData/params/0").is_some()
        || request.get("bodySize").and_then(Value::as_i64) > Some(0);
    let is_encoded = !text_at(request, "/postData/encoding").is_empty();
    if !has_other_body && (is_encoded || (had_body && parsed.body.is_empty())) {
        return Err(invalid(
            "postData.text is not the request's body: give that with --body FILE",
        ));
    }
    Ok(parsed)
}

fn find_request(har: &Value) -> Option<&Value> {
    let entry = match har.pointer("/log/entries").and_then(Value::as_array) {
        Some(entries) => entries.iter().rfind(|entry| !has_safe_method(entry))?,
        None => har,
    };
    entry.get("request")
}

fn has_safe_method(entry: &Value) -> bool {
    matches!(
        text_at(entry, "/request/method"),
        "GET" | "HEAD" | "OPTIONS"
    )
}

/// The string at a JSON pointer, or an empty one.
fn text_at<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}
