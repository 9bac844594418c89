//! Reads a request from a HAR file.

use std::path::Path;

use idempotency_manifest::File;
use idempotency_verify::curl::ClientRequest;
use serde_json::Value;

use crate::exit::Failure;

/// Parses one HAR entry. From a whole file, it takes the last request with an unsafe method.
pub fn read(path: &Path, has_other_body: bool) -> Result<ClientRequest, Failure> {
    let file = File::read(path)?;
    let wrong = |what: &str| Failure::usage(format!("{}: {what}", file.name));
    let har: Value =
        serde_json::from_slice(file.text_bytes()?).map_err(|error| wrong(&error.to_string()))?;
    let is_unsafe = |entry: &&Value| {
        !matches!(
            entry.pointer("/request/method").and_then(Value::as_str),
            Some("GET" | "HEAD" | "OPTIONS")
        )
    };
    let entries = har.pointer("/log/entries").and_then(Value::as_array);
    let entry = entries.map_or(Some(&har), |entries| entries.iter().rfind(is_unsafe));
    let request = entry.and_then(|entry| entry.get("request"));
    let request = request.ok_or_else(|| {
        wrong("expected an entry of a HAR file, or a file with a POST or another unsafe request")
    })?;
    let text = |pointer: &str| {
        request
            .pointer(pointer)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    let mut given = ClientRequest {
        method: text("/method").to_owned(),
        ..ClientRequest::default()
    };
    given
        .url(text("/url"))
        .ok_or_else(|| wrong("the request has no URL with a host"))?;
    for header in request
        .get("headers")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
    {
        let part = |name| header.get(name).and_then(Value::as_str).unwrap_or_default();
        // Browsers list the pseudo headers of HTTP/2 too.
        if !part("name").starts_with(':') {
            given
                .headers
                .push((part("name").to_ascii_lowercase(), part("value").to_owned()));
        }
    }
    given.body = text("/postData/text").as_bytes().to_vec();
    let had_body = request.pointer("/postData/params/0").is_some()
        || request.get("bodySize").and_then(Value::as_i64) > Some(0);
    let is_coded = !text("/postData/encoding").is_empty();
    if !has_other_body && (is_coded || (had_body && given.body.is_empty())) {
        return Err(wrong(
            "postData.text is not the request's body: give that with --body FILE",
        ));
    }
    Ok(given)
}
