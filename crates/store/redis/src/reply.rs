//! Encodes the client's replies as RESP, which is what the library reads.

use std::io::Write as _;

use idempotency::store::redis::resp::{push_bulk, push_length};
use redis::{RedisResult, Value};

/// Encodes a server's reply or error as RESP. Returns `None` if there was none.
pub fn encode(reply: RedisResult<Value>) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    match reply {
        Ok(value) => encode_value(&value, &mut bytes)?,
        // An error without a code comes from the client, not from a server.
        Err(error) => {
            let detail = error
                .detail()
                .unwrap_or_default()
                .replace(['\r', '\n'], " ");
            write!(bytes, "-{} {detail}\r\n", error.code()?).ok()?;
        }
    }
    Some(bytes)
}

/// Appends a value as RESP. Returns `None` for reply types that this filter's commands never
/// produce.
#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "the crate may add kinds of values"
)]
fn encode_value(value: &Value, out: &mut Vec<u8>) -> Option<()> {
    match value {
        Value::Nil => out.extend_from_slice(b"$-1\r\n"),
        Value::Int(number) => write!(out, ":{number}\r\n").ok()?,
        Value::BulkString(bytes) => push_bulk(out, bytes),
        Value::Array(values) => {
            push_length(out, b'*', values.len());
            for value in values {
                encode_value(value, out)?;
            }
        }
        Value::SimpleString(text) => write!(out, "+{text}\r\n").ok()?,
        Value::Okay => out.extend_from_slice(b"+OK\r\n"),
        _ => return None,
    }
    Some(())
}
