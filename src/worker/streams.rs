//! Handles the callbacks of a stream that has an exchange.

use super::entry::Entry;
use super::host::{Action, Direction, HeaderMap, Host, HostError, StreamId, number};
use super::services::WorkerRefs;
use super::{ExchangeId, Worker};
use crate::encoding::digits::parse_decimal;
use crate::exchange::{Body, Event, Head, Warning};
use crate::http::grpc::is_ok;
use crate::http::header_names::NEEDS_BODY;
use crate::http::headers::HeaderBlock;
use crate::http::protocol::is_grpc;
use crate::http::retry_guard;
use crate::metrics::Counter;
use crate::response::outcome::{ClosingFacts, ResponseFacts, VIA_UPSTREAM};
use crate::response::replay::are_annotations;

/// The `response.code_details` of Envoy's own 413.
const BUFFER_EXCEEDED: &[u8] = b"request_payload_too_large";

impl<H: Host> Worker<H> {
    /// Runs a callback of an open stream: returns `otherwise` when its exchange is over.
    fn on_stream(
        &mut self,
        id: ExchangeId,
        otherwise: Action,
        act: impl FnOnce(&mut Entry, &mut WorkerRefs<'_, H>, StreamId) -> Action,
    ) -> Action {
        let Some(entry) = self.exchanges.get_mut(&id) else {
            return otherwise;
        };
        let Some(stream) = entry.stream else {
            return otherwise;
        };
        let action = act(
            entry,
            &mut WorkerRefs {
                env: &mut self.env,
                shared: &mut self.shared,
            },
            stream,
        );
        self.send_from_stream();
        action
    }

    /// Handles a request body chunk. `size` counts all buffered bytes.
    pub fn on_request_body(&mut self, id: ExchangeId, size: usize, end: bool) -> Action {
        self.on_stream(id, Action::Pause, |entry, refs, stream| {
            entry.request_shown = size;
            entry.check_resumed_body(refs);
            let needs = entry.exchange.needs().request;
            // With `allow_on_headers_stop_iteration`, a body arrives here as well as in the reader's report.
            if needs == Body::Unseen || entry.awaits_reader(refs).is_some() {
                return entry.request_action();
            }
            let host = &mut refs.shared.host;
            let now = host.now();
            // The buffer still contains earlier chunks.
            let fresh = size.saturating_sub(entry.request_seen);
            let (start, wanted) = match needs {
                Body::Bytes => (entry.request_seen, fresh),
                Body::Whole if end => (0, size),
                Body::Unseen | Body::Frames | Body::Whole => (0, 0),
            };
            let chunk = request_body(host, stream, start, wanted);
            let event = match &chunk {
                Some(chunk) => Event::RequestBody {
                    chunk,
                    arrived: fresh,
                    end,
                },
                // A body that can't be read can't be compared: it is not forwarded.
                None => {
                    host.count(Counter::HostErrors, 1);
                    Event::RequestUnreadable
                }
            };
            entry.feed(event, now, refs);
            let action = entry.request_action();
            entry.request_seen = if action == Action::Pause { size } else { 0 };
            action
        })
    }

    /// Handles request trailers, which end the request in place of a final body callback.
    pub fn on_request_trailers(&mut self, id: ExchangeId) -> Action {
        self.on_stream(id, Action::Pause, |entry, refs, stream| {
            entry.check_resumed_body(refs);
            let needs = entry.exchange.needs().request;
            if needs != Body::Unseen && entry.awaits_reader(refs).is_none() {
                let host = &refs.shared.host;
                let now = host.now();
                let body = if needs == Body::Whole {
                    request_body(host, stream, 0, entry.request_seen)
                } else {
                    Some(Vec::new())
                };
                let event = match &body {
                    Some(chunk)
                        if has_only_annotations(host, stream, HeaderMap::RequestTrailers) =>
                    {
                        Event::RequestBody {
                            chunk,
                            arrived: 0,
                            end: true,
                        }
                    }
                    Some(chunk) => Event::RequestTrailers { body: chunk },
                    None => Event::RequestUnreadable,
                };
                entry.feed(event, now, refs);
            }
            entry.request_action()
        })
    }

    /// Handles response headers from the service or Envoy.
    pub fn on_response_head(&mut self, id: ExchangeId, end: bool) -> Action {
        self.on_stream(id, Action::Continue, |entry, refs, stream| {
            if let Some(action) = entry.on_staged_head(end, refs) {
                return action;
            }
            let needs = entry.exchange.needs().response_head;
            if needs == Head::Unseen {
                return entry.linger(Action::Continue, &refs.shared.host, stream);
            }
            if entry.awaits_reader(refs).is_some()
                && source(&refs.shared.host, stream).0 == BUFFER_EXCEEDED
            {
                let (text, now) = (Warning::BufferTooSmall.as_str(), refs.shared.host.now());
                refs.shared.warn(text, text, now);
            }
            let host = &refs.shared.host;
            let headers = if needs == Head::Arrival {
                None
            } else {
                host.headers(stream, HeaderMap::Response).ok()
            };
            let status = if needs == Head::Source {
                status(host, stream, headers.as_ref())
            } else {
                0
            };
            let (code_details, attempts) = if needs != Head::Source {
                Default::default()
            } else if let Some(headers) = &headers
                && is_marked_by_router(headers)
                && entry.exchange.keeps(status, headers, end)
            {
                entry.owes_source = is_grpc(headers);
                (VIA_UPSTREAM.to_vec(), None)
            } else {
                source(host, stream)
            };
            let facts = ResponseFacts {
                code_details: &code_details,
                attempts,
                status,
            };
            let now = host.now();
            entry.feed(
                Event::ResponseHead {
                    facts,
                    headers: headers.as_ref(),
                    end,
                },
                now,
                refs,
            );
            if headers.is_some_and(|lines| lines.first(NEEDS_BODY).is_some()) {
                let removed =
                    refs.shared
                        .host
                        .remove_header(stream, HeaderMap::Response, NEEDS_BODY);
                refs.shared.note(removed);
            }
            entry.linger(entry.response_action(), &refs.shared.host, stream)
        })
    }

    /// Handles a response body chunk. `size` counts all buffered bytes.
    pub fn on_response_body(&mut self, id: ExchangeId, size: usize, end: bool) -> Action {
        self.on_stream(id, Action::Continue, |entry, refs, stream| {
            if let Some(action) = entry.on_staged_body(size, end, refs) {
                return action;
            }
            let needs = entry.exchange.needs().response;
            if needs == Body::Unseen {
                return entry.response_body_action(size, end);
            }
            let host = &refs.shared.host;
            let fresh = size.saturating_sub(entry.response_seen);
            let chunk = if fresh > 0 && needs == Body::Bytes {
                host.body(stream, Direction::Response, entry.response_seen, fresh)
                    .unwrap_or_default()
            } else {
                Vec::new()
            };
            let skipped = fresh.saturating_sub(chunk.len());
            let now = host.now();
            entry.feed(
                Event::ResponseBody {
                    chunk: &chunk,
                    skipped,
                    end,
                },
                now,
                refs,
            );
            entry.response_body_action(size, end)
        })
    }

    /// Handles response trailers, which end the response.
    pub fn on_response_trailers(&mut self, id: ExchangeId) -> Action {
        self.on_stream(id, Action::Continue, |entry, refs, stream| {
            if let Some(action) = entry.on_staged_trailers(refs) {
                return action;
            }
            if entry.exchange.needs().response != Body::Unseen {
                let host = &refs.shared.host;
                let now = host.now();
                let mut trailers = host.headers(stream, HeaderMap::ResponseTrailers).ok();
                let mut attempts = None;
                if entry.owes_source && !trailers.as_ref().is_some_and(is_ok) {
                    let code_details;
                    (code_details, attempts) = source(host, stream);
                    // Only the service's status can release a claim.
                    trailers = trailers.filter(|_| code_details == VIA_UPSTREAM);
                }
                entry.feed(
                    Event::ResponseTrailers {
                        trailers: trailers.as_ref(),
                        attempts,
                    },
                    now,
                    refs,
                );
            }
            entry.response_action()
        })
    }

    /// Handles the stream's close, the last point at which its attributes are readable.
    pub fn on_close(&mut self, id: ExchangeId) {
        self.on_stream(id, Action::Continue, |entry, refs, stream| {
            if !entry.exchange.is_inert() {
                let host = &refs.shared.host;
                let is_asked = entry.exchange.needs().end;
                let attribute = |path| {
                    if is_asked {
                        host.attribute(stream, path).ok().flatten()
                    } else {
                        None
                    }
                };
                let code_details = attribute(&["response", "code_details"]).unwrap_or_default();
                let flags = attribute(&["response", "flags"])
                    .as_deref()
                    .and_then(number)
                    .unwrap_or(0);
                let facts = ClosingFacts {
                    code_details: &code_details,
                    flags,
                };
                let now = host.now();
                entry.feed(Event::StreamClosed(facts), now, refs);
            }
            Action::Continue
        });
        self.forget_stream(id);
    }

    /// Detaches a dropped stream. Without a prior [`Self::on_close`], its claim ends when the lease expires.
    pub fn forget_stream(&mut self, id: ExchangeId) {
        if let Some(entry) = self.exchanges.get_mut(&id) {
            entry.close();
            if entry.is_over() {
                self.exchanges.remove(&id);
            }
        }
    }
}

fn status<H: Host>(host: &H, stream: StreamId, headers: Option<&HeaderBlock>) -> u16 {
    let status = match headers {
        Some(headers) => headers.number(":status"),
        None => host
            .header(stream, HeaderMap::Response, ":status")
            .as_deref()
            .and_then(parse_decimal),
    };
    status
        .and_then(|status| status.try_into().ok())
        .unwrap_or(0)
}

/// Whether the router marked the response as an upstream's. Local replies never get this header. With `suppress_envoy_headers`,
/// attributes decide instead.
fn is_marked_by_router(headers: &HeaderBlock) -> bool {
    headers.first("x-envoy-upstream-service-time").is_some()
}

/// Reads the response's code details, and the number of attempts.
fn source<H: Host>(host: &H, stream: StreamId) -> (Vec<u8>, Option<u64>) {
    // A missing attribute doesn't prove that nothing ran.
    read_source(host, stream).unwrap_or_else(|_| (b"not_reported".to_vec(), Some(u64::MAX)))
}

fn read_source<H: Host>(host: &H, stream: StreamId) -> Result<(Vec<u8>, Option<u64>), HostError> {
    let mut details = host
        .attribute(stream, &["response", "code_details"])?
        .unwrap_or_default();
    let count = host.attribute(stream, &["upstream", "request_attempt_count"])?;
    let mut attempts = count.as_deref().and_then(number);

    if details == VIA_UPSTREAM && attempts == Some(1) {
        return Ok((details, attempts));
    }

    // Envoy describes only the last attempt. The retry guard, if there is one, has seen all.
    if let Some(reported) = host.attribute(stream, &retry_guard::DETAILS)? {
        details = reported;
    }
    if let Some(reported) = host.attribute(stream, &retry_guard::ATTEMPTS)? {
        attempts = Some(parse_decimal(&reported).unwrap_or(u64::MAX));
    }

    Ok((details, attempts))
}

/// Reads exactly `size` bytes of the request body.
fn request_body<H: Host>(host: &H, stream: StreamId, start: usize, size: usize) -> Option<Vec<u8>> {
    if size == 0 {
        return Some(Vec::new());
    }
    host.body(stream, Direction::Request, start, size)
        .ok()
        .filter(|body| body.len() == size)
}

/// Whether the trailers are only Envoy's annotations.
fn has_only_annotations<H: Host>(host: &H, stream: StreamId, trailers: HeaderMap) -> bool {
    host.headers(stream, trailers)
        .is_ok_and(|trailers| are_annotations(&trailers))
}
