//! Shows each piece of a stream to the filter, and holds or forwards it as Envoy does.

use idempotency::worker::host::{Action, Direction, StreamId};

use super::Proxy;
use super::messages::{Message, Piece, Request};
use super::stream::{LOSES_DATA, MIN_BUFFER};

const TOO_LARGE_TO_HOLD: &str =
    "more of a response is held than fits Envoy's buffer: the client's answer is cut off";

impl Proxy {
    /// Delivers a piece to the filter, which forwards or holds it.
    pub(super) fn receive(&mut self, id: StreamId, side: Direction, piece: Piece<'_>, end: bool) {
        self.deliver(id, side, piece, end);
        self.settle();
    }

    pub(super) fn deliver(&mut self, id: StreamId, side: Direction, piece: Piece<'_>, end: bool) {
        let host = self.worker.host();
        let is_hidden = side == Direction::Request && host.chain.hides_held_body;
        let stream = host.stream_mut(id);
        let exchange = stream.exchange;
        let half = stream.half(side);
        assert!(!half.has_ended, "{side:?} is sent beyond its end");

        let would_lose = side == Direction::Request && half.is_held_in_part() && !end;
        half.has_ended = end;
        let holds_body = half.is_held && !half.body.is_empty();
        if let (Direction::Response, Piece::Body(bytes)) = (side, &piece) {
            assert!(
                half.is_held || !half.is_buffering || bytes.is_empty(),
                "Envoy 1.36 loses this frame"
            );
            half.hidden_bytes = if half.has_watermark {
                half.body.len()
            } else {
                0
            };
        }

        match &piece {
            Piece::Head(lines) => half.head = Some(lines.clone()),
            Piece::Body(bytes) => half.body.extend_from_slice(bytes),
            Piece::Trailers(lines) => half.trailers = Some(lines.clone()),
        }
        half.has_unseen_body |= half.is_paused_whole && matches!(piece, Piece::Body(_));
        if half.is_paused_whole || (is_hidden && half.is_held) {
            return;
        }

        let size = half.body.len() - half.hidden_bytes;
        let is_head = matches!(piece, Piece::Head(_));
        let is_body = matches!(piece, Piece::Body(_));
        let fits = side == Direction::Request || half.has_watermark || size <= MIN_BUFFER;
        // Envoy appends to its buffer before calling the filter.
        assert!(!holds_body || fits, "{TOO_LARGE_TO_HOLD}");

        host.callback = Some(id);
        let worker = &mut self.worker;
        let action = match (side, piece, exchange) {
            (Direction::Request, Piece::Head(_), _) => {
                let (action, exchange) = worker.on_request_head(id, end);
                worker.host().stream_mut(id).exchange = exchange;
                action
            }
            // No rule covers it.
            (_, _, None) => Action::Continue,
            (Direction::Request, Piece::Body(_), Some(exchange)) => {
                worker.on_request_body(exchange, size, end)
            }
            (Direction::Request, Piece::Trailers(_), Some(exchange)) => {
                worker.on_request_trailers(exchange)
            }
            (Direction::Response, Piece::Head(_), Some(exchange)) => {
                worker.on_response_head(exchange, end)
            }
            (Direction::Response, Piece::Body(_), Some(exchange)) => {
                worker.on_response_body(exchange, size, end)
            }
            (Direction::Response, Piece::Trailers(_), Some(exchange)) => {
                worker.on_response_trailers(exchange)
            }
        };
        worker.host().callback = None;

        if is_body {
            let half = worker.host().stream_mut(id).half(side);
            (half.is_buffering, half.has_watermark) =
                (action == Action::Pause, action == Action::PauseStreaming);
        }

        if action == Action::Continue {
            assert!(!would_lose, "{LOSES_DATA}");
            self.let_go(id, side);
        } else {
            assert!(
                fits || action == Action::PauseStreaming,
                "{TOO_LARGE_TO_HOLD}"
            );
            assert!(
                is_head || action != Action::PauseAll,
                "only a header callback can pause all"
            );
            assert!(
                is_body || action != Action::PauseStreaming,
                "only a body callback can pause so"
            );

            let half = worker.host().stream_mut(id).half(side);
            (half.is_held, half.is_paused_whole) = (true, action == Action::PauseAll);
        }
    }

    /// Continues a resumed half. After [`Action::PauseAll`], the head goes on before the filter
    /// sees what waited behind it.
    fn resume(&mut self, id: StreamId, side: Direction) {
        let half = self.host().stream_mut(id).half(side);
        let has_body = std::mem::take(&mut half.has_unseen_body);
        if !std::mem::take(&mut half.is_paused_whole) || (!has_body && half.trailers.is_none()) {
            return self.let_go(id, side);
        }

        let (body, trailers) = (std::mem::take(&mut half.body), half.trailers.take());
        let end = std::mem::take(&mut half.has_ended);
        self.let_go(id, side);
        if has_body {
            self.host().stream_mut(id).half(side).is_in_own_buffer = true;
            self.deliver(id, side, Piece::Body(&body), end && trailers.is_none());
        }
        if let Some(lines) = trailers {
            self.deliver(id, side, Piece::Trailers(lines), true);
        }
    }

    /// Forwards the buffered data to the upstream or the client.
    fn let_go(&mut self, id: StreamId, side: Direction) {
        let half = self.worker.host().stream_mut(id).half(side);
        (half.is_held, half.is_resumed, half.has_watermark) = (false, false, false);
        (half.is_in_own_buffer, half.hidden_bytes) = (false, 0);
        let (head, body, is_whole) = (
            half.head.take(),
            std::mem::take(&mut half.body),
            half.has_ended,
        );
        let trailers = half.trailers.take();

        let arrived = if side == Direction::Request {
            &mut self.forwarded
        } else {
            &mut self.received
        };
        if let Some(lines) = head {
            let status = lines.first(":status").map_or(0, |status| {
                std::str::from_utf8(status).unwrap().parse().unwrap()
            });
            arrived.insert(
                id,
                Message {
                    status,
                    lines,
                    body: Vec::new(),
                    trailers: None,
                    is_whole: false,
                },
            );
            if side == Direction::Request {
                self.executions.push(id);
            }
        }

        let message = arrived.get_mut(&id).expect("its head went on before");
        message.body.extend(body);
        message.trailers = trailers;
        message.is_whole = is_whole;
        if side == Direction::Response && is_whole {
            self.close(id);
        }
    }

    pub(super) fn close(&mut self, id: StreamId) -> Request {
        let host = self.worker.host();
        let stream = host.stream_mut(id);
        stream.is_closing = true;
        if let Some(exchange) = stream.exchange {
            host.callback = Some(id);
            self.worker.on_close(exchange);
            self.worker.host().callback = None;
        }

        self.worker
            .host()
            .streams
            .remove(&id)
            .expect("a stream that was open")
            .origin
    }

    /// Does what Envoy does once a callback has returned.
    pub(super) fn settle(&mut self) {
        loop {
            let host = self.worker.host();
            host.actions = 0;
            let mut streams = host.streams.iter_mut();
            if let Some((id, reply)) =
                streams.find_map(|(id, stream)| Some((*id, stream.reply.take()?)))
            {
                self.send_reply(id, &reply);
            } else if let Some((&id, _)) = host.streams.iter().find(|(_, stream)| stream.is_reset) {
                self.close(id);
            } else if let Some((id, side)) = host.next_resumed() {
                self.resume(id, side);
            } else if host.report_callbacks > 0 && !host.chain.delays_reports {
                host.report_callbacks -= 1;
                self.worker.on_reports();
            } else if std::mem::take(&mut host.is_woken) {
                self.worker.on_wake();
            } else {
                break;
            }
        }
        self.take_requests();
    }
}
