//! Completes a local reply in its own response callbacks, because proxy-wasm sends none with
//! trailers, and none with a body to a gRPC call.
//!
//! A plain response goes as a local reply without its trailers. The last body callback adds them
//! and pauses, and a resume sends both. If that callback continued, Envoy would never show the
//! trailers to a filter that buffers the body. The head is not paused: Envoy ends a reply that is
//! resumed while a filter behind, such as a rate limiter, still has a part of its body.
//!
//! A gRPC response needs more steps:
//!
//! 1. The local reply is its fallback, with [`NEEDS_BODY`], for which a Lua filter adds an empty
//!    body. Behind Envoy's `grpc_web` filter the reply keeps its own body.
//! 2. The headers callback puts in the real head, and pauses all. After a resume, the body callback
//!    therefore has Envoy's own buffer, which outlasts it.
//! 3. That callback adds the trailers, and pauses in the way that turns the limit of the buffer
//!    into a watermark.
//! 4. Only then are the messages set, and a second resume sends it all. Beyond a limit, Envoy would
//!    end the stream inside the host call that sets them, which re-enters the VM and crashes Envoy.

use super::host::{Action, Direction, HeaderMap, Host, HostError, StreamId};
use crate::exchange::{Effect, PendingReplay, Warning};
use crate::http::header_names::NEEDS_BODY;
use crate::http::headers::{HeaderBlock, serialize_pairs};
use crate::http::name_set::NameSet;
use crate::metrics::Counter;
use crate::response::reply::{LocalReply, is_made_grpc};

/// What Envoy derives from the body of a local reply.
const BODY_HEADERS: [&[u8]; 3] = [b"content-length", b"content-type", b"grpc-message"];

/// Stands in for an empty body, because only a body callback can add trailers.
const PLACEHOLDER: &[u8] = b"-";

/// The rest of a local reply that is sent in stages: the trailers and gRPC messages that its
/// response callbacks still have to add.
#[derive(Debug)]
pub struct StagedReply {
    /// The whole reply. Its body is empty if that went with the local reply, or Envoy has it
    /// already.
    reply: LocalReply,
    pending: PendingReplay,
    stage: Stage,
    body: Body,
    /// A resume is due.
    is_paused: bool,
}

/// What the body of the local reply is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Body {
    /// The response's own body, of which `missing_bytes` have yet to pass. Envoy may cut it short
    /// if its head `was_resumed`.
    Own {
        missing_bytes: u64,
        was_resumed: bool,
    },
    /// A placeholder that the gRPC messages will replace. Holds its size in bytes, once the body
    /// callback has shown it.
    ForMessages(Option<usize>),
    /// Nothing that the client may see.
    Discarded,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    AwaitsHead,
    AwaitsEnd,
    /// Envoy has it all.
    Complete,
    /// The reply can't be completed: a host call has failed, or the body was cut short or did not
    /// arrive as expected. The next resume resets the stream, so that the client doesn't take a
    /// part for a whole response.
    Broken,
    /// The stream was reset. Envoy is about to destroy it, so it must not be reset again.
    Reset,
}

impl StagedReply {
    /// Splits `reply` into the local reply to send now, and the rest.
    pub fn begin(mut reply: LocalReply, pending: PendingReplay) -> (LocalReply, Self) {
        let (first, body) = if let Some(fallback) = &reply.fallback {
            let first = marked_fallback(fallback, reply.code_details);
            (first, Body::ForMessages(None))
        } else if reply.body().is_empty() {
            let first = LocalReply {
                content: PLACEHOLDER.to_vec(),
                body_at: 0,
                ..reply.clone()
            };
            (first, Body::Discarded)
        } else {
            let first = LocalReply {
                content: std::mem::take(&mut reply.content),
                ..reply.clone()
            };
            let body = Body::Own {
                missing_bytes: 0,
                was_resumed: false,
            };
            (first, body)
        };

        let rest = Self {
            reply,
            pending,
            stage: Stage::AwaitsHead,
            body,
            is_paused: false,
        };
        (first, rest)
    }

    /// Returns how many bytes Envoy will copy at the next resume.
    pub fn bytes(&self) -> usize {
        if matches!(self.body, Body::ForMessages(Some(_))) {
            self.reply.body().len()
        } else {
            0
        }
    }

    /// Notes a pause. Returns whether the caller must schedule a resume, which is not needed if one
    /// is due already: a resume ends all earlier pauses.
    pub const fn begin_pause(&mut self) -> bool {
        !std::mem::replace(&mut self.is_paused, true)
    }

    /// Handles the head that Envoy made of the local reply. Returns the action, and the effects
    /// that record what the client gets.
    pub fn on_head(
        &mut self,
        host: &mut impl Host,
        stream: StreamId,
        end: bool,
    ) -> (Action, Vec<Effect>) {
        let envoy_head = host
            .headers(stream, HeaderMap::Response)
            .unwrap_or_default();
        let replaced = match self.merged_head(&envoy_head, end) {
            Some(head) => host.replace_response_head(stream, &head),
            None => Ok(()),
        };
        let next = if end {
            Stage::Complete
        } else {
            Stage::AwaitsEnd
        };
        self.stage = next;
        self.check_host_call(host, replaced);

        if let Body::Own { missing_bytes, .. } = &mut self.body {
            *missing_bytes = envoy_head.number("content-length").unwrap_or(0);
        }

        let effects = if end && self.reply.has_grpc_messages() {
            let mut effects = std::mem::take(&mut self.pending.if_refused);
            effects.extend([
                Effect::Count(Counter::ReplayNeedsLua),
                Effect::Warn(Warning::LuaMissing),
            ]);
            effects
        } else {
            std::mem::take(&mut self.pending.if_sent)
        };

        let pauses = self.has_failed() || (!end && self.body == Body::ForMessages(None));
        let action = if pauses {
            Action::PauseAll
        } else {
            Action::Continue
        };
        (action, effects)
    }

    /// Returns the serialized head for the client: the filter's own headers, and those that routes
    /// and other filters have added under other names. Returns `None` if Envoy's head must stay as
    /// it is.
    fn merged_head(&self, envoy_head: &HeaderBlock, end: bool) -> Option<Vec<u8>> {
        let fallback = self.reply.fallback.as_deref();
        let answer = match fallback {
            Some(fallback) if end => fallback,
            Some(_) | None => &self.reply,
        };
        let own_head = parse_headers(&answer.headers);
        let fallback_head = fallback.map(|fallback| parse_headers(&fallback.headers));
        if end && fallback.is_none() && is_made_grpc(&own_head, envoy_head) {
            return None;
        }

        let replaced_names = own_head
            .iter()
            .chain(fallback_head.iter().flat_map(HeaderBlock::iter))
            .map(|(name, _)| name)
            .chain(BODY_HEADERS)
            .chain([b":status", NEEDS_BODY.as_bytes()]);
        let replaced = NameSet::new(replaced_names.collect());

        let own_status = answer.status.to_string();
        // `local_reply_config` may have mapped the status, which is the reply's own unless the
        // fallback was sent.
        let status = match envoy_head.first(":status") {
            Some(mapped) if fallback.is_none() => mapped,
            Some(_) | None => own_status.as_bytes(),
        };

        let mut head = vec![(b":status".as_slice(), status)];
        head.extend(envoy_head.iter().filter(|(name, _)| !replaced.has(name)));
        head.extend(own_head.iter());
        Some(serialize_pairs(&head))
    }

    /// Handles `size` bytes of the local reply's body.
    pub fn on_body(
        &mut self,
        host: &mut impl Host,
        stream: StreamId,
        size: usize,
        end: bool,
    ) -> Action {
        if self.stage == Stage::AwaitsEnd {
            self.on_body_frame(host, stream, size, end);
        }
        if end {
            self.add_trailers(host, stream);
        }

        let pauses = end || self.has_failed() || matches!(self.body, Body::ForMessages(_));
        if pauses {
            Action::PauseStreaming
        } else {
            Action::Continue
        }
    }

    /// Handles a frame of `size` bytes: counts it if it is the response's own, notes its size if
    /// gRPC messages will replace it, and otherwise removes it. Marks the reply as broken if the
    /// body ends early, or a placeholder has a second frame.
    fn on_body_frame(&mut self, host: &mut impl Host, stream: StreamId, size: usize, end: bool) {
        match &mut self.body {
            Body::Own {
                missing_bytes,
                was_resumed,
            } => {
                *missing_bytes = missing_bytes.saturating_sub(size as u64);
                if end && *was_resumed && *missing_bytes > 0 {
                    self.stage = Stage::Broken;
                }
            }
            Body::ForMessages(placeholder_bytes @ None) => *placeholder_bytes = Some(size),
            // The buffer of a second frame may be another filter's, and gone after the callback.
            Body::ForMessages(Some(_)) => self.stage = Stage::Broken,
            Body::Discarded => {
                let emptied = host.replace_response_body(stream, size, &[]);
                self.check_host_call(host, emptied);
            }
        }
    }

    /// Handles trailers that a filter behind this one has added to the local reply.
    pub fn on_trailers(&mut self, host: &mut impl Host, stream: StreamId) -> Action {
        let is_cut_short = match self.body {
            Body::Own {
                missing_bytes,
                was_resumed,
            } => was_resumed && missing_bytes > 0,
            Body::ForMessages(placeholder_bytes) => placeholder_bytes.is_none(),
            Body::Discarded => false,
        };
        if is_cut_short && !self.has_failed() {
            self.stage = Stage::Broken;
        }

        self.add_trailers(host, stream);
        if self.is_paused || self.has_failed() {
            Action::Pause
        } else {
            Action::Continue
        }
    }

    const fn has_failed(&self) -> bool {
        matches!(self.stage, Stage::Broken | Stage::Reset)
    }

    fn add_trailers(&mut self, host: &mut impl Host, stream: StreamId) {
        if self.stage == Stage::AwaitsEnd {
            let added = host.add_response_trailers(stream, &parse_headers(&self.reply.trailers));
            self.stage = Stage::Complete;
            self.check_host_call(host, added);
        }
    }

    /// Marks the reply as broken and counts the error, if a host call has failed.
    fn check_host_call(&mut self, host: &mut impl Host, result: Result<(), HostError>) {
        if result.is_err() {
            self.stage = Stage::Broken;
            host.count(Counter::HostErrors, 1);
        }
    }

    /// Replaces the placeholder of `size` bytes with the gRPC messages, and frees their memory.
    fn set_messages(&mut self, host: &mut impl Host, stream: StreamId, size: usize) {
        if !self.has_failed() {
            let set = host.replace_response_body(stream, size, self.reply.body());
            self.check_host_call(host, set);
        }

        self.reply.content = Vec::new();
        self.body = Body::Discarded;
        self.pending.release_room();
    }

    /// Ends a pause: resumes the response, or resets the stream if the reply is broken. Must run
    /// outside the stream's callbacks.
    pub fn resume(&mut self, host: &mut impl Host, stream: StreamId) -> Result<(), HostError> {
        self.is_paused = false;
        match &mut self.body {
            Body::Own { was_resumed, .. } => *was_resumed |= self.stage == Stage::AwaitsEnd,
            &mut Body::ForMessages(Some(size)) => self.set_messages(host, stream, size),
            Body::ForMessages(None) | Body::Discarded => {}
        }

        match self.stage {
            Stage::AwaitsHead | Stage::AwaitsEnd | Stage::Complete => {
                host.resume(stream, Direction::Response)
            }
            Stage::Broken => {
                self.stage = Stage::Reset;
                host.reset(stream)
            }
            Stage::Reset => Ok(()),
        }
    }
}

/// Returns `fallback`, the refusal that a gRPC client gets if its messages can't be added, with the
/// `NEEDS_BODY` header. Its `grpc-message` is also its body, because Envoy derives that header from
/// the body.
fn marked_fallback(fallback: &LocalReply, code_details: &'static str) -> LocalReply {
    let own_head = parse_headers(&fallback.headers);
    let headers: Vec<_> = own_head
        .iter()
        .chain([(NEEDS_BODY.as_bytes(), b"1".as_slice())])
        .collect();
    let body = own_head.first("grpc-message").unwrap_or_default().to_vec();
    LocalReply::new(fallback.status, &headers, body, code_details)
}

fn parse_headers(serialized: &[u8]) -> HeaderBlock {
    HeaderBlock::parse(serialized.to_vec()).unwrap_or_default()
}
