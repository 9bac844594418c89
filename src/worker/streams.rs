//! Handles the callbacks of a stream that has an exchange.

use std::time::Duration;

use super::entry::TrackedExchange;
use super::host::{Action, Direction, HeaderMap, Host, HostError, StreamId, number};
use super::services::WorkerRefs;
use super::{ExchangeId, Worker};
use crate::config::StatusRules;
use crate::encoding::digits::parse_decimal;
use crate::exchange::{Body, Event, Head, Warning};
use crate::http::grpc::is_ok as is_grpc_status_ok;
use crate::http::header_names::NEEDS_BODY;
use crate::http::headers::HeaderBlock;
use crate::http::protocol::is_grpc;
use crate::http::retry_guard;
use crate::metrics::Counter;
use crate::response::outcome::{ClosingFacts, ResponseFacts, UNKNOWN_ATTEMPTS, VIA_UPSTREAM};
use crate::response::replay::are_annotations;

/// The `response.code_details` of Envoy's own 413.
const BUFFER_EXCEEDED: &[u8] = b"request_payload_too_large";

/// Who made a response, the upstream or Envoy, and after how many attempts, according to Envoy's
/// attributes.
#[derive(Default)]
struct Source {
    code_details: Vec<u8>,
    attempts: Option<u64>,
}

impl<H: Host> Worker<H> {
    /// Runs `act` on the exchange of an open stream, then sends the store operations that it has
    /// queued. Returns `otherwise` if the exchange is over or its stream has closed.
    fn with_open_stream(
        &mut self,
        id: ExchangeId,
        otherwise: Action,
        act: impl FnOnce(&mut TrackedExchange, &mut WorkerRefs<'_, H>, StreamId) -> Action,
    ) -> Action {
        let Some(entry) = self.exchanges.get_mut(&id) else {
            return otherwise;
        };
        let Some(stream) = entry.stream else {
            return otherwise;
        };

        let mut refs = WorkerRefs::new(&mut self.env, &mut self.services);
        let action = act(entry, &mut refs, stream);
        self.send_from_stream();
        action
    }

    /// Handles a request body chunk. `size` counts all buffered bytes.
    pub fn on_request_body(&mut self, id: ExchangeId, size: usize, end: bool) -> Action {
        self.with_open_stream(id, Action::Pause, |entry, refs, stream| {
            entry.on_request_body(stream, size, end, refs)
        })
    }

    /// Handles request trailers, which end the request in place of a final body callback.
    pub fn on_request_trailers(&mut self, id: ExchangeId) -> Action {
        self.with_open_stream(id, Action::Pause, |entry, refs, stream| {
            entry.on_request_trailers(stream, refs)
        })
    }

    /// Handles response headers from the service or Envoy.
    pub fn on_response_head(&mut self, id: ExchangeId, end: bool) -> Action {
        self.with_open_stream(id, Action::Continue, |entry, refs, stream| {
            entry.on_response_head(stream, end, refs)
        })
    }

    /// Handles a response body chunk. `size` counts all buffered bytes.
    pub fn on_response_body(&mut self, id: ExchangeId, size: usize, end: bool) -> Action {
        self.with_open_stream(id, Action::Continue, |entry, refs, stream| {
            entry.on_response_body(stream, size, end, refs)
        })
    }

    /// Handles response trailers, which end the response.
    pub fn on_response_trailers(&mut self, id: ExchangeId) -> Action {
        self.with_open_stream(id, Action::Continue, |entry, refs, stream| {
            entry.on_response_trailers(stream, refs)
        })
    }

    /// Handles the stream's close, the last point at which its attributes are readable.
    pub fn on_close(&mut self, id: ExchangeId) {
        self.with_open_stream(id, Action::Continue, |entry, refs, stream| {
            entry.on_close(stream, refs);
            Action::Continue
        });
        self.forget_stream(id);
    }

    /// Detaches a dropped stream. Without a prior [`Self::on_close`], its claim ends when the lease
    /// expires.
    pub fn forget_stream(&mut self, id: ExchangeId) {
        if let Some(entry) = self.exchanges.get_mut(&id) {
            entry.close();
            if entry.is_over() {
                self.exchanges.remove(&id);
            }
        }
    }
}

impl TrackedExchange {
    /// Reads as much of the buffered body as the exchange needs, and feeds it to the exchange.
    /// `size` counts all buffered bytes.
    fn on_request_body<H: Host>(
        &mut self,
        stream: StreamId,
        size: usize,
        end: bool,
        refs: &mut WorkerRefs<'_, H>,
    ) -> Action {
        self.request_shown = size;
        self.check_resumed_body(refs);

        let needs = self.exchange.needs().request;
        // With `allow_on_headers_stop_iteration`, a body arrives here as well as in the reader's
        // report.
        if needs == Body::Unseen || self.awaited_reader_bytes(refs).is_some() {
            return self.request_action();
        }

        let host = &mut refs.services.host;
        let now = host.now();
        // The buffer still contains earlier chunks.
        let arrived = size.saturating_sub(self.request_seen);
        let chunk = match needs {
            Body::Bytes => request_body(host, stream, self.request_seen, arrived),
            Body::Whole if end => request_body(host, stream, 0, size),
            Body::Unseen | Body::Frames | Body::Whole => Some(Vec::new()),
        };

        let event = match &chunk {
            Some(chunk) => Event::RequestBody {
                chunk,
                arrived,
                end,
            },
            // A body that can't be read can't be compared: it is not forwarded.
            None => {
                host.count(Counter::HostErrors, 1);
                Event::RequestUnreadable
            }
        };
        self.feed(event, now, refs);

        let action = self.request_action();
        self.request_seen = if action == Action::Pause { size } else { 0 };
        action
    }

    /// Tells the exchange that the request has ended. Trailers that are only Envoy's annotations
    /// count as a plain end of the body.
    fn on_request_trailers<H: Host>(
        &mut self,
        stream: StreamId,
        refs: &mut WorkerRefs<'_, H>,
    ) -> Action {
        self.check_resumed_body(refs);

        let needs = self.exchange.needs().request;
        if needs == Body::Unseen || self.awaited_reader_bytes(refs).is_some() {
            return self.request_action();
        }

        let host = &refs.services.host;
        let now = host.now();
        let body = if needs == Body::Whole {
            request_body(host, stream, 0, self.request_seen)
        } else {
            Some(Vec::new())
        };

        let event = match &body {
            Some(chunk) if has_only_annotations(host, stream, HeaderMap::RequestTrailers) => {
                Event::RequestBody {
                    chunk,
                    arrived: 0,
                    end: true,
                }
            }
            Some(body) => Event::RequestTrailers { body },
            None => Event::RequestUnreadable,
        };
        self.feed(event, now, refs);

        self.request_action()
    }

    /// Feeds the response's headers to the exchange and, if it needs to know, whether the upstream
    /// or Envoy made them. Also removes `NEEDS_BODY`, which is not meant for the client.
    fn on_response_head<H: Host>(
        &mut self,
        stream: StreamId,
        end: bool,
        refs: &mut WorkerRefs<'_, H>,
    ) -> Action {
        if let Some(action) = self.on_staged_head(end, refs) {
            return action;
        }
        let needs = self.exchange.needs().response_head;
        if needs == Head::Unseen {
            return self.pause_for_upload(Action::Continue, &refs.services.host, stream);
        }

        if self.awaited_reader_bytes(refs).is_some()
            && read_source_or_unknown(&refs.services.host, stream).code_details == BUFFER_EXCEEDED
        {
            let text = Warning::BufferTooSmall.as_str();
            let now = refs.services.host.now();
            refs.services.warn(text, text, now);
        }

        let host = &refs.services.host;
        let headers = if needs == Head::Arrival {
            None
        } else {
            host.headers(stream, HeaderMap::Response).ok()
        };
        let (status, source) = if needs == Head::Source {
            let status = response_status(host, stream, headers.as_ref());
            let source = self.assume_or_read_source(host, stream, status, headers.as_ref(), end);
            (status, source)
        } else {
            (0, Source::default())
        };

        let facts = ResponseFacts {
            code_details: &source.code_details,
            attempts: source.attempts,
            status,
            connection_wait: read_connection_wait(host, stream, status),
            service_time: read_service_time(host, stream, status),
        };
        let event = Event::ResponseHead {
            facts,
            headers: headers.as_ref(),
            end,
        };
        let now = host.now();
        self.feed(event, now, refs);

        if headers.is_some_and(|headers| headers.first(NEEDS_BODY).is_some()) {
            let host = &mut refs.services.host;
            let removed = host.remove_header(stream, HeaderMap::Response, NEEDS_BODY);
            refs.services.count_if_failed(removed);
        }

        self.pause_for_upload(self.response_action(), &refs.services.host, stream)
    }

    /// Returns who made the response. If the router has marked it and the claim is kept in any
    /// case, skips reading the attributes and assumes the upstream. For gRPC, notes that
    /// assumption, so that the trailers callback can check it.
    fn assume_or_read_source<H: Host>(
        &mut self,
        host: &H,
        stream: StreamId,
        status: u16,
        headers: Option<&HeaderBlock>,
        end: bool,
    ) -> Source {
        if let Some(headers) = headers
            && is_marked_by_router(headers)
            && self.exchange.is_claim_always_kept(status, headers, end)
        {
            self.is_upstream_assumed = is_grpc(headers);
            return Source {
                code_details: VIA_UPSTREAM.to_vec(),
                attempts: None,
            };
        }

        read_source_or_unknown(host, stream)
    }

    /// Feeds the new part of the response's body to the exchange, with its bytes only if they are
    /// needed. `size` counts all buffered bytes.
    fn on_response_body<H: Host>(
        &mut self,
        stream: StreamId,
        size: usize,
        end: bool,
        refs: &mut WorkerRefs<'_, H>,
    ) -> Action {
        if let Some(action) = self.on_staged_body(size, end, refs) {
            return action;
        }
        let needs = self.exchange.needs().response;
        if needs == Body::Unseen {
            return self.response_body_action(size, end);
        }

        let host = &refs.services.host;
        let arrived = size.saturating_sub(self.response_seen);
        let chunk = if arrived > 0 && needs == Body::Bytes {
            host.body(stream, Direction::Response, self.response_seen, arrived)
                .unwrap_or_default()
        } else {
            Vec::new()
        };

        let event = Event::ResponseBody {
            chunk: &chunk,
            skipped: arrived.saturating_sub(chunk.len()),
            end,
        };
        let now = host.now();
        self.feed(event, now, refs);

        self.response_body_action(size, end)
    }

    /// Feeds the response's trailers to the exchange. A failed gRPC status may release the claim,
    /// but only if it is the service's. So if Envoy made the trailers, the exchange doesn't get
    /// them.
    fn on_response_trailers<H: Host>(
        &mut self,
        stream: StreamId,
        refs: &mut WorkerRefs<'_, H>,
    ) -> Action {
        if let Some(action) = self.on_staged_trailers(refs) {
            return action;
        }
        if self.exchange.needs().response == Body::Unseen {
            return self.response_action();
        }

        let host = &refs.services.host;
        let now = host.now();
        let mut trailers = host.headers(stream, HeaderMap::ResponseTrailers).ok();
        let mut attempts = None;
        let has_call_succeeded = trailers.as_ref().is_some_and(is_grpc_status_ok);
        if self.is_upstream_assumed && !has_call_succeeded {
            let source = read_source_or_unknown(host, stream);
            attempts = source.attempts;
            if source.code_details != VIA_UPSTREAM {
                trailers = None;
            }
        }

        let event = Event::ResponseTrailers {
            trailers: trailers.as_ref(),
            attempts,
        };
        self.feed(event, now, refs);

        self.response_action()
    }

    /// Tells the exchange that its stream has closed and, if it needs to know, why.
    fn on_close<H: Host>(&mut self, stream: StreamId, refs: &mut WorkerRefs<'_, H>) {
        if self.exchange.is_inert() {
            return;
        }

        let host = &refs.services.host;
        let mut code_details = Vec::new();
        let mut flags = 0;
        if self.exchange.needs().end {
            let attribute = |name| host.attribute(stream, &["response", name]).ok().flatten();
            code_details = attribute("code_details").unwrap_or_default();
            flags = attribute("flags").as_deref().and_then(number).unwrap_or(0);
        }

        let facts = ClosingFacts {
            code_details: &code_details,
            flags,
        };
        let now = host.now();
        self.feed(Event::StreamClosed(facts), now, refs);
    }
}

/// Returns the response's status, from `headers` or else from the host, or 0 if it is unreadable.
fn response_status<H: Host>(host: &H, stream: StreamId, headers: Option<&HeaderBlock>) -> u16 {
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

/// Reads how long the request has waited for a connection, if its status makes that matter.
fn read_connection_wait<H: Host>(host: &H, stream: StreamId, status: u16) -> Duration {
    if !StatusRules::OF_TIMEOUT_HANDLERS.contains(&status) {
        return Duration::ZERO;
    }

    let value = host.attribute(stream, &["upstream", "cx_pool_ready_duration"]);
    let nanos = value.ok().flatten().as_deref().and_then(number);
    Duration::from_nanos(nanos.unwrap_or(0))
}

/// Reads the retry guard's report of the service's time, if the status and a retry make that matter.
fn read_service_time<H: Host>(host: &H, stream: StreamId, status: u16) -> Option<Duration> {
    if !StatusRules::OF_TIMEOUT_HANDLERS.contains(&status) {
        return None;
    }

    // The filter's own clock is right about a first attempt, whatever Envoy makes of a 1xx response.
    let attempts = host.attribute(stream, &["upstream", "request_attempt_count"]);
    number(&attempts.ok()??).filter(|attempts| *attempts > 1)?;

    let millis = host
        .attribute(stream, &retry_guard::SERVICE_MILLIS)
        .ok()??;
    parse_decimal(&millis).map(Duration::from_millis)
}

/// Whether the router marked the response as an upstream's. Local replies never get this header.
/// With `suppress_envoy_headers`, attributes decide instead.
fn is_marked_by_router(headers: &HeaderBlock) -> bool {
    headers.first("x-envoy-upstream-service-time").is_some()
}

/// Reads the response's code details and the number of attempts. If that fails, returns values
/// under which the request may have run.
fn read_source_or_unknown<H: Host>(host: &H, stream: StreamId) -> Source {
    // A missing attribute doesn't prove that nothing ran.
    read_source(host, stream).unwrap_or_else(|_| Source {
        code_details: b"not_reported".to_vec(),
        attempts: Some(UNKNOWN_ATTEMPTS),
    })
}

/// Reads the source from Envoy's attributes. The retry guard's values take precedence, unless the
/// upstream answered the first attempt.
fn read_source<H: Host>(host: &H, stream: StreamId) -> Result<Source, HostError> {
    let mut code_details = host
        .attribute(stream, &["response", "code_details"])?
        .unwrap_or_default();
    let count = host.attribute(stream, &["upstream", "request_attempt_count"])?;
    let mut attempts = count.as_deref().and_then(number);

    if code_details == VIA_UPSTREAM && attempts == Some(1) {
        return Ok(Source {
            code_details,
            attempts,
        });
    }

    // Envoy describes only the last attempt. The retry guard, if there is one, has seen all.
    if let Some(reported) = host.attribute(stream, &retry_guard::DETAILS)? {
        code_details = reported;
    }
    if let Some(reported) = host.attribute(stream, &retry_guard::ATTEMPTS)? {
        attempts = Some(parse_decimal(&reported).unwrap_or(UNKNOWN_ATTEMPTS));
    }

    Ok(Source {
        code_details,
        attempts,
    })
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

/// Whether all trailers are Envoy's own `x-envoy-*` annotations, which can be ignored.
fn has_only_annotations<H: Host>(host: &H, stream: StreamId, trailers: HeaderMap) -> bool {
    host.headers(stream, trailers)
        .is_ok_and(|trailers| are_annotations(&trailers))
}
