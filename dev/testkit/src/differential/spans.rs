//! Reads the spans that Envoy has sent to the collector, in Zipkin's JSON or OpenTelemetry's
//! protobuf.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::FakeService;

/// `SPAN_KIND_SERVER` of OpenTelemetry.
const SERVER_KIND: u8 = 2;

pub struct Span {
    pub trace: String,
    pub id: String,
    /// Empty for the root of a trace.
    pub parent: String,
    pub name: String,
    /// Whether a listener has made it, and not a call of a filter or the router.
    pub is_of_listener: bool,
    pub tags: BTreeMap<String, String>,
}

pub fn collected(collector: &FakeService) -> Vec<Span> {
    let mut spans = Vec::new();

    for report in collector.requests() {
        if report.path == "/zipkin" {
            let list: Vec<Value> = serde_json::from_slice(&report.body).unwrap();
            spans.extend(list.iter().map(from_zipkin));
            continue;
        }

        for resource in fields(&report.body, 1) {
            for scope in fields(resource, 2) {
                spans.extend(fields(scope, 2).into_iter().map(from_open_telemetry));
            }
        }
    }

    spans
}

fn from_zipkin(span: &Value) -> Span {
    let text = |name: &str| span[name].as_str().unwrap_or_default().to_owned();

    Span {
        trace: text("traceId"),
        id: text("id"),
        parent: text("parentId"),
        name: text("name"),
        is_of_listener: span["kind"] == "SERVER",
        tags: serde_json::from_value(span["tags"].clone()).unwrap_or_default(),
    }
}

fn from_open_telemetry(span: &[u8]) -> Span {
    let mut tags = BTreeMap::new();
    for attribute in fields(span, 9) {
        let value = field(field(attribute, 2), 1);
        tags.insert(text(field(attribute, 1)), text(value));
    }

    Span {
        trace: hex::encode(field(span, 1)),
        id: hex::encode(field(span, 2)),
        parent: hex::encode(field(span, 4)),
        name: text(field(span, 5)),
        is_of_listener: field(span, 6) == [SERVER_KIND],
        tags,
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn field(message: &[u8], number: usize) -> &[u8] {
    fields(message, number).pop().unwrap_or_default()
}

/// Returns the bytes of each field of a protobuf message that has this number.
fn fields(mut message: &[u8], number: usize) -> Vec<&[u8]> {
    let mut found = Vec::new();

    while !message.is_empty() {
        let tag = take_varint(&mut message);
        let length = match tag & 7 {
            0 => message.iter().position(|byte| *byte < 0x80).unwrap() + 1,
            1 => 8,
            2 => take_varint(&mut message),
            _ => 4,
        };

        let (value, rest) = message.split_at(length);
        if tag >> 3 == number {
            found.push(value);
        }
        message = rest;
    }

    found
}

fn take_varint(bytes: &mut &[u8]) -> usize {
    let mut value = 0;
    let mut shift = 0;

    loop {
        let byte = *bytes.split_off_first().unwrap();
        value |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return value;
        }
        shift += 7;
    }
}
