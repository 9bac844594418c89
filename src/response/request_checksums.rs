//! Checksums by which a refusal tells a filter in front which request it has refused.
//!
//! The key can't tell that, because a service may send its caller's key with a request of its own,
//! and pass on the refusal. Nor can a token in a header, because a service may forward all headers.
//! So both filters compare what a proxy leaves as it is: the method, the host, the path and the
//! body.
//!
//! CRC-32 is enough, because a client gains nothing by a collision that a new key wouldn't give it.

use crc32fast::Hasher;

use crate::encoding::digits::parse_decimal;
use crate::http::headers::{HeaderBlock, trim_ows};

/// Has the members `target` (one or more), `length` and `body`, such as `target=31, length=8,
/// body=27`.
pub const REFUSED_REQUEST_HEADER: &str = "x-idempotency-refused-request";

const TARGET: &str = "target";
const LENGTH: &str = "length";
const BODY: &str = "body";

/// Where Envoy's router keeps the host and the path that it has rewritten.
const ORIGINAL_HOST_HEADER: &str = "x-envoy-original-host";
const ORIGINAL_PATH_HEADER: &str = "x-envoy-original-path";

/// The host and the path with which a request has left this Envoy, after its route's rewrites.
#[derive(Debug, Clone, Copy)]
pub struct SentTarget<'a> {
    pub host: &'a [u8],
    pub path: &'a [u8],
}

/// The checksums of one request, as far as it has arrived.
#[derive(Debug)]
pub struct RequestChecksums {
    /// Has hashed the method, with which each target begins.
    method: Hasher,
    /// Covers the method, the host and the path with its query.
    target: u32,
    /// The same before a proxy in front has rewritten the host, the path or both.
    earlier_targets: Vec<u32>,
    content_length: Option<u64>,
    body: Hasher,
    body_bytes: u64,
    is_body_complete: bool,
}

impl RequestChecksums {
    /// Starts with the request's headers.
    pub fn start(headers: &HeaderBlock) -> Self {
        let mut method = Hasher::new();
        method.update(headers.first(":method").unwrap_or_default());

        let host = headers.first(":authority").unwrap_or_default();
        let path = headers.first(":path").unwrap_or_default();
        let original_host = headers.first(ORIGINAL_HOST_HEADER);
        let original_path = headers.first(ORIGINAL_PATH_HEADER);

        // The proxy that has rewritten one of them may stand in front of the other filter.
        let mut earlier_targets = Vec::new();
        if let Some(original_host) = original_host {
            earlier_targets.push(target_checksum(&method, original_host, path));
        }
        if let Some(original_path) = original_path {
            earlier_targets.push(target_checksum(&method, host, original_path));
        }
        if let Some((original_host, original_path)) = original_host.zip(original_path) {
            earlier_targets.push(target_checksum(&method, original_host, original_path));
        }

        Self {
            target: target_checksum(&method, host, path),
            method,
            earlier_targets,
            content_length: headers.number("content-length"),
            body: Hasher::new(),
            body_bytes: 0,
            is_body_complete: false,
        }
    }

    /// Adds the next bytes of the body. `end` means that they are the last.
    pub fn update_body(&mut self, chunk: &[u8], end: bool) {
        self.body.update(chunk);
        self.body_bytes = self.body_bytes.saturating_add(chunk.len() as u64);
        self.is_body_complete = end;
    }

    /// Returns the value of [`REFUSED_REQUEST_HEADER`].
    pub fn to_header_value(&self) -> String {
        let mut members = vec![format!("{TARGET}={}", self.target)];
        for target in &self.earlier_targets {
            members.push(format!("{TARGET}={target}"));
        }
        if let Some(length) = self.length() {
            members.push(format!("{LENGTH}={length}"));
        }
        if let Some(body) = self.body_checksum() {
            members.push(format!("{BODY}={body}"));
        }

        members.join(", ")
    }

    /// Whether the headers of a refusal show that it is about this request. Only an execution
    /// listener reports the `sent` target. Without it, the target that has arrived is compared.
    pub fn match_refusal(&self, refusal: &HeaderBlock, sent: Option<SentTarget<'_>>) -> bool {
        let Some(value) = refusal.first(REFUSED_REQUEST_HEADER) else {
            return false;
        };
        let own_target = match sent {
            Some(SentTarget { host, path }) => target_checksum(&self.method, host, path),
            None => self.target,
        };
        let has_same_body = self.compare_body(value);

        let mut targets = numbers_named(value, TARGET);
        if targets.next() == Some(own_target.into()) {
            return has_same_body != Some(false);
        }

        // A service may have forwarded the header with an earlier target. So that counts only
        // together with a body, and only if the request didn't have the header when it arrived
        // here.
        targets.any(|target| target == u64::from(own_target))
            && !self.earlier_targets.contains(&own_target)
            && has_same_body == Some(true)
            && self.length() != Some(0)
    }

    /// Whether the refused request had the same body, or else the same length. `None` if neither is
    /// known: a filter doesn't read an upload, and may refuse a request before its body has
    /// arrived.
    fn compare_body(&self, value: &[u8]) -> Option<bool> {
        let refused_body = numbers_named(value, BODY).next();
        if let Some((own, refused)) = self.body_checksum().zip(refused_body) {
            return Some(u64::from(own) == refused);
        }

        let refused_length = numbers_named(value, LENGTH).next()?;
        Some(self.length()? == refused_length)
    }

    fn length(&self) -> Option<u64> {
        if self.is_body_complete {
            Some(self.body_bytes)
        } else {
            self.content_length
        }
    }

    fn body_checksum(&self) -> Option<u32> {
        self.is_body_complete.then(|| self.body.clone().finalize())
    }
}

fn target_checksum(method: &Hasher, host: &[u8], path: &[u8]) -> u32 {
    let mut hasher = method.clone();
    for part in [host, path] {
        hasher.update(b"\n");
        hasher.update(part);
    }
    hasher.finalize()
}

/// Returns the values of the members `name=NUMBER` in a list that is separated by commas.
fn numbers_named<'a>(list: &'a [u8], name: &'a str) -> impl Iterator<Item = u64> {
    list.split(|byte| *byte == b',').filter_map(move |member| {
        let (_, member) = trim_ows(member);
        let digits = member.strip_prefix(name.as_bytes())?.strip_prefix(b"=")?;
        parse_decimal(digits)
    })
}
