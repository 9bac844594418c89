//! Local replies: refusals and replays.

use crate::http::grpc::STATUS;
use crate::http::headers::{HeaderBlock, serialize_pairs};
use crate::http::name_set::NameSet;

/// The status of a reply that can close its connection.
const UNAVAILABLE: u16 = 503;

/// Envoy closes an HTTP/1 connection after a local reply with this status (`onLocalReply` in
/// `source/common/http/conn_manager_impl.cc`). proxy-wasm has no other way to ask for that.
pub(crate) const CLOSING_STATUS: u16 = 400;

/// A reply made by the filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalReply {
    pub status: u16,
    /// Headers in the host's serialization.
    pub headers: Vec<u8>,
    /// Holds the body.
    pub content: Vec<u8>,
    /// Where the body starts in `content`: a replay sends its body out of the record without
    /// copying it.
    pub body_at: usize,
    /// Trailers in the host's serialization; no bytes if there are none.
    pub trailers: Vec<u8>,
    /// `response.code_details`.
    pub code_details: &'static str,
    /// Set for an answer to a gRPC call that has messages: the refusal that the client gets if no
    /// body can be sent.
    pub fallback: Option<Box<LocalReply>>,
}

impl LocalReply {
    /// A reply without trailers whose body is all of `content`.
    #[must_use]
    pub fn new(
        status: u16,
        headers: &[(&[u8], &[u8])],
        content: Vec<u8>,
        code_details: &'static str,
    ) -> Self {
        let headers = serialize_pairs(headers);
        Self {
            status,
            headers,
            content,
            body_at: 0,
            trailers: Vec::new(),
            code_details,
            fallback: None,
        }
    }

    #[must_use]
    pub fn with_trailers(self, trailers: &[(&[u8], &[u8])]) -> Self {
        Self {
            trailers: if trailers.is_empty() {
                Vec::new()
            } else {
                serialize_pairs(trailers)
            },
            ..self
        }
    }

    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.content.get(self.body_at..).unwrap_or_default()
    }

    pub(crate) const fn has_grpc_messages(&self) -> bool {
        self.fallback.is_some()
    }

    /// Asks that the client's connection ends after this reply, if that is a 503.
    pub(crate) fn closing_connection(self) -> Self {
        if self.status != UNAVAILABLE {
            return self;
        }

        Self {
            headers: self.headers_with("connection", "close"),
            ..self
        }
    }

    pub(crate) fn closes_connection(&self) -> bool {
        self.status == UNAVAILABLE
            && HeaderBlock::parse(self.headers.clone())
                .is_ok_and(|headers| headers.first("connection").is_some())
    }

    /// The headers that [`restore_headers`] must put back. A reply that closes its connection
    /// reaches Envoy with [`CLOSING_STATUS`], so its own status is among them.
    pub(crate) fn own_head(&self) -> Option<HeaderBlock> {
        let headers = if self.closes_connection() {
            self.headers_with(":status", &self.status.to_string())
        } else {
            self.headers.clone()
        };

        HeaderBlock::parse(headers).ok()
    }

    fn headers_with(&self, name: &str, value: &str) -> Vec<u8> {
        let headers = HeaderBlock::parse(self.headers.clone()).unwrap_or_default();

        let mut lines = vec![(name.as_bytes(), value.as_bytes())];
        lines.extend(headers.iter());
        serialize_pairs(&lines)
    }
}

/// Restores the headers that the filter `sent` in the head that Envoy `made`. Returns `None` if
/// nothing needs to change.
///
/// Envoy adds `text/plain` to a local reply with a body and no content-type, and removes the
/// content-type of one without a body (`source/common/http/utility.cc`, `prepareLocalReply`).
/// Routes, virtual hosts and later filters add headers to every response, which duplicates them in
/// a replay. The filter's values win for the names it sends; other headers stay. The answer to a
/// gRPC request is left as Envoy makes it: a head with `grpc-status`.
#[must_use]
pub fn restore_headers(sent: &HeaderBlock, made: &HeaderBlock) -> Option<Vec<u8>> {
    if is_made_grpc(sent, made) {
        return None;
    }

    let names = NameSet::new(sent.iter().map(|(name, _)| name).collect());
    // Envoy turns the body that `local_reply_config` gives a gRPC status into its message.
    let has_status = sent.first(STATUS).is_some();
    let is_ours = |name: &[u8]| {
        name == b"content-type" || (has_status && name == b"grpc-message") || names.has(name)
    };

    let is_unchanged = made
        .iter()
        .filter(|(name, _)| is_ours(name))
        .eq(sent.iter());
    if is_unchanged {
        return None;
    }

    let added = made.iter().filter(|(name, _)| !is_ours(name));
    let pairs: Vec<_> = added.chain(sent.iter()).collect();
    Some(serialize_pairs(&pairs))
}

/// Whether Envoy has turned a plain reply into a gRPC status. The filter `sent` the first headers,
/// and Envoy `made` the second of them.
pub(crate) fn is_made_grpc(sent: &HeaderBlock, made: &HeaderBlock) -> bool {
    made.first(STATUS).is_some() && sent.first(STATUS).is_none()
}

/// Whether these headers fit one reply. The host takes at most 1024 of them and 1 MiB serialized,
/// and drops *all* of them silently beyond that (proxy-wasm-cpp-host
/// `include/proxy-wasm/limits.h`). A little is left for what the filter adds.
#[must_use]
pub fn fit_a_reply<'a>(lines: impl IntoIterator<Item = (&'a [u8], &'a [u8])>) -> bool {
    const MAX_LINES: usize = 1000;
    const MAX_BYTES: usize = (1024 - 16) * 1024;
    /// Two sizes and two NULs.
    const FRAMING_BYTES: usize = 10;

    let mut count: usize = 0;
    let mut bytes: usize = 0;
    for (name, value) in lines {
        count = count.saturating_add(1);
        bytes = bytes
            .saturating_add(name.len())
            .saturating_add(value.len())
            .saturating_add(FRAMING_BYTES);
    }

    count <= MAX_LINES && bytes <= MAX_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_added_to_a_reply_are_removed_unless_the_filter_sends_the_same_name() {
        let restore_headers = |own: &[(&str, &str)], made: &[(&str, &str)]| {
            let lines = restore_headers(
                &HeaderBlock::from_pairs(own.to_vec()),
                &HeaderBlock::from_pairs(made.to_vec()),
            )?;
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let lines = HeaderBlock::parse(lines).unwrap();
            Some(
                lines
                    .iter()
                    .map(|(name, value)| text(name) + "=" + &text(value))
                    .collect::<Vec<_>>()
                    .join(" "),
            )
        };

        // The filter's own lines are intact, so there is nothing to restore.
        let own = [("content-type", "a/b"), ("x", "1"), ("y", "1"), ("x", "2")];
        let made = [
            (":status", "201"),
            ("content-type", "a/b"),
            ("x", "1"),
            ("z", "0"),
            ("y", "1"),
            ("x", "2"),
        ];
        assert_eq!(restore_headers(&own, &made), None);
        assert_eq!(
            restore_headers(&[], &[(":status", "204"), ("z", "0")]),
            None
        );

        // A line of the filter's has been doubled, or joined with another value.
        let doubled = [
            (":status", "200"),
            ("x", "1"),
            ("z", "0"),
            ("content-length", "2"),
            ("x", "1"),
        ];
        assert_eq!(
            restore_headers(&[("x", "1")], &doubled).unwrap(),
            ":status=200 z=0 content-length=2 x=1"
        );
        let joined = [(":status", "200"), ("cache-control", "private,no-store")];
        let no_store = [("cache-control", "no-store")];
        assert_eq!(
            restore_headers(&no_store, &joined).unwrap(),
            ":status=200 cache-control=no-store"
        );

        // The content type is the filter's, whether it has sent one or not.
        let invented = [(":status", "200"), ("content-type", "text/plain")];
        assert_eq!(restore_headers(&[], &invented).unwrap(), ":status=200");
        let removed = [(":status", "201")];
        assert_eq!(
            restore_headers(&[("content-type", "a/b")], &removed).unwrap(),
            ":status=201 content-type=a/b"
        );
    }

    #[test]
    fn headers_above_the_hosts_limits_do_not_fit_a_reply() {
        let line = |length: usize| (b"n".as_slice(), vec![b'v'; length]);
        for (count, length, fits) in [
            (0, 0, true),
            (1000, 10, true),
            (1001, 0, false),
            (1, 1_000_000, true),
            (2, 600_000, false),
        ] {
            let lines = vec![line(length); count];
            let lines = lines.iter().map(|(name, value)| (*name, value.as_slice()));
            assert_eq!(fit_a_reply(lines), fits, "{count} lines of {length} bytes");
        }
    }
}
