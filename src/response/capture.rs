//! Follows the upstream's response as it arrives: what it says about the execution, and what is
//! kept of it.

use std::time::Duration;

use super::doubt::{Doubt, is_doubted};
use super::event_stream::{LastEvent, is_compressed, is_event_stream};
use super::grpc_status::{Ending, GrpcHead, code_of, is_protected_grpc, message_of};
use super::hop::HopReply;
pub(crate) use super::hop::SentRequest;
use super::intermediary::{inflate_if_gzip, is_passed_on_by_envoy};
use super::kept::Kept;
pub(crate) use super::kept::{Captured, Purpose};
use super::mcp::{CallEnding, Progress};
use super::outcome::{
    ClosingFacts, MAX_ERROR_PREFIX_BYTES, Outcome, closed_reason, may_be_intermediary,
    may_become_intermediary, may_report_loss,
};
use super::replay::with_grpc_status;
use super::temporary::{TemporaryError, asks_for_retry, has_pushback};
use super::verdict::Verdict;
use crate::config::{Rule, StatusMeaning};
use crate::http::grpc::ends_in_trailers;
use crate::http::header_names::SERVER_HEADER;
use crate::http::headers::HeaderBlock;
use crate::record::Reason;
use crate::record::codec::ResponseEncoder;
use crate::request::labels::{MAX_ERROR_BYTES, error_label};

/// A response that is arriving.
#[derive(Debug)]
pub(crate) struct Capture {
    verdict: Verdict,
    hop: Option<HopReply>,
    doubt: Option<Doubt>,
    /// The beginning of the body, or of a `grpc-message`, if that has to identify the sender.
    error_prefix: Option<Vec<u8>>,
    /// No body has arrived yet, and the headers may come from an upstream Envoy.
    is_head_undecided: bool,
    /// An upstream Envoy's error may stand anywhere in the body.
    may_report_loss: bool,
    /// The head, or the status of a gRPC response, tells the client to try again.
    asks_for_retry: bool,
    is_grpc: bool,
    /// Set until the status of a gRPC response has come.
    grpc_head: Option<GrpcHead>,
    grpc_status: Option<u32>,
    /// The search for the event without which the response is incomplete.
    last_event: Option<LastEvent>,
    /// The response is complete only with a last event, even if that can't be searched for.
    needs_last_event: bool,
    /// The body's length in bytes, according to `content-length`.
    announced: Option<u64>,
    /// The head says that trailers follow the body.
    expects_trailers: bool,
    received: u64,
    kept: Kept,
    /// Set if the rule has `mcp`.
    mcp: Option<Box<Progress>>,
}

/// The head of a response.
#[derive(Clone, Copy)]
pub(crate) struct ResponseHead<'a> {
    pub status: u16,
    /// `None` if the host could not return them.
    pub headers: Option<&'a HeaderBlock>,
    /// Neither a body nor trailers follow.
    pub end: bool,
    /// Envoy reports the response as an upstream's, and not as a reply of its own.
    pub is_from_upstream: bool,
    /// The response has passed the execution listener.
    pub is_from_execution_listener: bool,
    /// How long the service has taken for it.
    pub service_time: Duration,
}

impl<'a> ResponseHead<'a> {
    fn header(&self, name: &str) -> Option<&'a [u8]> {
        self.headers?.first(name)
    }

    /// The length of the body that follows, if the head states it.
    fn announced_length(&self) -> Option<u64> {
        // A response without a body may still announce the length that another one would have (304,
        // RFC 9110 section 8.6).
        if self.end {
            return None;
        }
        self.headers?.number("content-length")
    }

    /// Returns what the head of a gRPC response contributes to its verdict, or `None` if its HTTP
    /// status is not 200.
    fn grpc_head(
        &self,
        rule: &Rule,
        is_from_service: bool,
        passes_on_refusal: bool,
    ) -> Option<GrpcHead> {
        if self.status != 200 {
            return None;
        }

        let grpc_head = GrpcHead::new(self.headers?, rule, is_from_service, passes_on_refusal);
        Some(grpc_head.with_server_header(self.server_header()))
    }

    /// Returns the name of the header that has the upstream's `server`. An execution listener may
    /// overwrite `server` itself in every response.
    const fn server_header(&self) -> &'static str {
        if self.is_from_execution_listener {
            SERVER_HEADER
        } else {
            "server"
        }
    }

    /// Returns what may speak against a release that rests on the status alone.
    fn doubt(&self, rule: &Rule, verdict: &Verdict) -> Option<Doubt> {
        if !is_doubted(rule, self.status) || verdict.terms.stated.is_some() {
            return None;
        }
        Doubt::from_head(self.headers, self.server_header(), self.service_time)
    }

    /// Returns the verdict of the HTTP status, and of the headers if they are the service's.
    fn http_verdict(&self, rule: &Rule, is_from_service: bool, passes_on_refusal: bool) -> Verdict {
        if is_from_service && let Some(headers) = self.headers {
            Verdict::from_service_response(rule, self.status, headers, passes_on_refusal)
        } else {
            Verdict::from_status(rule, self.status)
        }
    }
}

impl Capture {
    /// Begins to follow a response: classifies its head, and decides whether to keep all of it, a
    /// tombstone or nothing.
    pub fn start(
        head: ResponseHead<'_>,
        rule: &Rule,
        request: SentRequest<'_>,
        purpose: Purpose<'_>,
    ) -> Self {
        let ResponseHead {
            status,
            headers,
            end,
            is_from_upstream,
            ..
        } = head;
        let announced = head.announced_length();
        let hop = headers.and_then(|headers| HopReply::from_head(headers, status, end, request));
        let is_from_service = is_from_upstream && !hop.is_some_and(HopReply::is_refusal);
        let passes_on_refusal = !hop.is_some_and(HopReply::is_refusal)
            && headers.is_some_and(|headers| request.is_passing_on_refusal(headers));

        let is_grpc = headers.is_some_and(|headers| is_protected_grpc(rule, headers));
        let grpc_head = if is_grpc {
            head.grpc_head(rule, is_from_service, passes_on_refusal)
        } else {
            None
        };
        let mut verdict = if grpc_head.is_some() {
            // Any status may follow, so the response is captured.
            Verdict::from_grpc_status(StatusMeaning::Replay, Reason::Truncated, true)
        } else {
            head.http_verdict(rule, is_from_service, passes_on_refusal)
        };
        let variant = request.variant;
        if is_from_service
            && !is_grpc
            && !passes_on_refusal
            && headers.is_some_and(|headers| variant.is_only_validated(headers))
        {
            verdict.release_as_validated();
        }

        let is_stream =
            headers.is_some_and(is_event_stream) && verdict.meaning == StatusMeaning::Replay;
        let last_event = match &rule.event_streams {
            Some(streams) if is_stream => streams.last_event.as_deref(),
            Some(_) | None => None,
        };
        let is_unsearchable = last_event.is_some() && headers.is_some_and(is_compressed);

        let is_omitted = verdict.omits_response
            || is_unsearchable
            || (is_stream && rule.event_streams.is_none());
        let kept = match headers {
            _ if verdict.meaning != StatusMeaning::Replay => Kept::Nothing,
            None => Kept::Tombstone(ResponseEncoder::tombstone(status, []).unwrap_or_default()),
            Some(headers) if is_omitted => Kept::tombstone(status, headers, variant, rule),
            Some(headers) => {
                let awaits_status = grpc_head.is_some() && !end;
                Kept::begin(
                    status,
                    headers,
                    announced,
                    awaits_status,
                    variant,
                    rule,
                    purpose,
                )
                .unwrap_or_else(|| Kept::tombstone(status, headers, variant, rule))
            }
        };

        let mut capture = Self {
            verdict,
            hop,
            doubt: head.doubt(rule, &verdict).filter(|_| is_from_service),
            error_prefix: verdict.may_be_proxy_error.then(Vec::new),
            is_head_undecided: !end
                && announced != Some(0)
                && may_be_intermediary(head.header("server"), head.header("content-type")),
            may_report_loss: announced != Some(0) && may_report_loss(status, head.header("server")),
            asks_for_retry: headers.is_some_and(|headers| asks_for_retry(status, headers)),
            is_grpc,
            grpc_head,
            grpc_status: None,
            last_event: if is_unsearchable {
                None
            } else {
                last_event.map(LastEvent::new)
            },
            needs_last_event: last_event.is_some(),
            announced,
            expects_trailers: headers.is_some_and(announces_trailers),
            received: 0,
            kept,
            mcp: rule.mcp.then(|| Box::new(Progress::new(is_stream))),
        };

        if end && let Some(headers) = headers {
            capture.classify_grpc(Ending::TrailersOnly(headers), rule);
        }
        capture
    }

    /// Returns the verdict so far. It is final only after `end` or `on_closed`, because the status
    /// of a gRPC response comes last.
    pub const fn verdict(&self) -> &Verdict {
        &self.verdict
    }

    /// Returns the error of a response that asks for a retry, but is replayed by its status. A
    /// service that has stated the outcome in a header wants that replay.
    pub fn temporary_error(&self) -> Option<TemporaryError> {
        if !self.asks_for_retry
            || self.verdict.terms.stated.is_some()
            || self.outcome() != Outcome::Completed
        {
            return None;
        }

        match self.grpc_status {
            Some(code) => TemporaryError::from_grpc_code(code),
            None => Some(TemporaryError::Http(self.verdict.status)),
        }
    }

    /// Returns the outcome as far as the response's head shows it. What looks like another proxy's
    /// own error counts as a lost request, because only the body can prove the opposite.
    pub fn outcome_by_head(&self, headers: Option<&HeaderBlock>) -> Outcome {
        let is_envoys_own = self.is_head_undecided || !headers.is_some_and(is_passed_on_by_envoy);
        if (self.may_report_loss && is_envoys_own) || self.may_be_apaches_page() {
            self.outcome_without_body()
        } else {
            self.outcome()
        }
    }

    /// Returns the `grpc-status` of a gRPC response, once that has come.
    pub const fn grpc_status(&self) -> Option<u32> {
        self.grpc_status
    }

    /// Returns the label `error` of a failure.
    pub fn error_label(&self) -> Option<String> {
        if self.verdict.meaning == StatusMeaning::Replay {
            return None;
        }

        let prefix = self.error_prefix.as_deref()?;
        error_label(&inflate_if_gzip(prefix, MAX_ERROR_BYTES))
    }

    /// Whether the capture reads the body's bytes, and not only their number.
    pub const fn reads_body(&self) -> bool {
        matches!(self.kept, Kept::Whole { .. })
            || self.last_event.is_some()
            || matches!(&self.error_prefix, Some(bytes) if bytes.len() < MAX_ERROR_PREFIX_BYTES)
    }

    /// Whether the client takes the response for complete, because the body has reached its
    /// announced length. A gRPC client also waits for the status.
    pub fn has_announced_length(&self) -> bool {
        self.announced == Some(self.received) && self.grpc_head.is_none()
    }

    /// Whether an event stream has reached the rule's `last_event`, or the response to an MCP call.
    /// Nothing that follows counts.
    pub fn has_last_event(&self) -> bool {
        self.last_event.as_ref().is_some_and(LastEvent::is_reached)
            || self.mcp.as_deref().is_some_and(Progress::has_last_event)
    }

    /// Whether a retry would get the response that has ended, and not only a tombstone.
    pub fn is_whole(&self) -> bool {
        let is_complete = match &self.last_event {
            Some(last_event) => last_event.is_reached(),
            // If the length differs from `content-length`, the capture is unreliable.
            None => {
                self.has_last_event() || self.announced.is_none_or(|length| length == self.received)
            }
        };
        is_complete && self.is_kept_so_far()
    }

    /// Whether nothing that has arrived reduces the response to a tombstone.
    pub const fn is_kept_so_far(&self) -> bool {
        matches!(self.kept, Kept::Whole { .. } | Kept::Measured { .. })
    }

    /// The bytes that a response which is only measured would take in the store, before
    /// compression.
    pub const fn measured_bytes(&self) -> u64 {
        match self.kept {
            Kept::Measured { head_bytes } => head_bytes.saturating_add(self.received),
            Kept::Whole { .. } | Kept::Tombstone(_) | Kept::Nothing => 0,
        }
    }

    /// Counts, searches and keeps the next part of the body. `skipped_bytes` is the number of
    /// further bytes that arrived but were not read. After such a gap, only a tombstone is kept.
    pub fn on_body(&mut self, chunk: &[u8], skipped_bytes: usize, rule: &Rule) {
        let has_gap = skipped_bytes > 0;
        // No event can be recognised after a gap, so the search for the last one ends.
        let was_searching = has_gap && self.last_event.take().is_some();
        let is_spoiled = was_searching || (has_gap && matches!(self.kept, Kept::Whole { .. }));

        let chunk = match &mut self.last_event {
            Some(last_event) => last_event.search(chunk),
            None => chunk,
        };

        self.received = self
            .received
            .saturating_add(chunk.len().saturating_add(skipped_bytes) as u64);
        if !chunk.is_empty() {
            self.is_head_undecided = false;
        }
        if self.received > rule.max_response_body_bytes || is_spoiled {
            self.kept.reduce_to_tombstone();
        }

        if let Some(bytes) = &mut self.error_prefix {
            let free_bytes = MAX_ERROR_PREFIX_BYTES.saturating_sub(bytes.len());
            bytes.extend(chunk.iter().take(free_bytes));
        }

        self.kept.push(chunk);
        if let (Some(mcp), Some(body)) = (&mut self.mcp, self.kept.body()) {
            mcp.on_body(body);
        }
    }

    /// Keeps the trailers, and classifies a gRPC response by them. `trailers` is `None` if the host
    /// could not return them, which leaves only a tombstone.
    pub fn on_trailers(&mut self, trailers: Option<&HeaderBlock>, rule: &Rule) {
        let Some(trailers) = trailers else {
            self.kept.reduce_to_tombstone();
            return;
        };

        let ending = Ending::Trailers {
            trailers,
            after_messages: self.received > 0,
        };
        self.classify_grpc(ending, rule);
        self.kept
            .add_trailers(trailers, self.received, self.is_grpc, rule);
    }

    /// Ends the response: finishes the searches in its body, and counts a gRPC response that still
    /// has no status as truncated.
    pub fn end(&mut self, rule: &Rule) {
        self.classify_grpc(Ending::Missing(Reason::Truncated), rule);
        if let Some(last_event) = &mut self.last_event {
            last_event.end();
        }
        if let (Some(mcp), Some(body)) = (&mut self.mcp, self.kept.body()) {
            mcp.end(body);
        }
    }

    /// Processes the body and the trailers at once, and ends the response. Either is `None` if it
    /// could not be read.
    pub fn on_rest(&mut self, body: Option<&[u8]>, trailers: Option<&HeaderBlock>, rule: &Rule) {
        // A body that could not be read had at least one byte.
        self.on_body(body.unwrap_or_default(), usize::from(body.is_none()), rule);
        self.on_trailers(trailers, rule);
        self.end(rule);
    }

    /// Decides the verdict of a gRPC response, if that is still open.
    fn classify_grpc(&mut self, ending: Ending<'_>, rule: &Rule) {
        let Some(head) = self.grpc_head.take() else {
            return;
        };

        self.grpc_status = ending.lines().and_then(code_of);
        self.asks_for_retry = ending.lines().is_some_and(has_pushback);
        self.verdict = head.classify(ending, rule);
        self.error_prefix = if self.verdict.may_be_proxy_error {
            ending.lines().map(message_of)
        } else {
            None
        };

        if self.verdict.meaning != StatusMeaning::Replay {
            self.kept = Kept::Nothing;
        } else if self.verdict.omits_response || self.grpc_status.is_none() {
            self.kept.reduce_to_tombstone();
        }
    }

    /// Returns the outcome of a response that has ended. An MCP response can overrule its status,
    /// unless the service has stated an outcome in a header.
    pub fn outcome(&self) -> Outcome {
        if self.verdict.terms.stated.is_none() {
            match self.mcp.as_deref().and_then(Progress::ending) {
                Some(CallEnding::AsksForRetry) => return Outcome::NotProcessed,
                Some(CallEnding::Cancelled) => return Outcome::Failed(Reason::ClientGone),
                Some(CallEnding::Answered) | None => {}
            }
        }

        let body = self.error_prefix.as_deref().unwrap_or_default();
        let outcome = self.verdict.outcome(self.hop, body);
        if outcome == Outcome::NotProcessed
            && let Some(reason) = self.doubt.and_then(|doubt| doubt.reason(body))
        {
            return Outcome::Failed(reason);
        }
        outcome
    }

    /// Returns the outcome of a response whose body could not be read. "Not processed" becomes a
    /// failure if that body might have been the error of a proxy that lost the request.
    pub fn outcome_without_body(&self) -> Outcome {
        let outcome = self.outcome();
        let is_uncertain =
            outcome == Outcome::NotProcessed && self.error_prefix.is_some() && self.hop.is_none();
        if is_uncertain {
            Outcome::Failed(Reason::Intermediary)
        } else {
            outcome
        }
    }

    /// Handles a stream that closed before the response ended, and returns the outcome that the
    /// close causes.
    ///
    /// Returns `None` if what has arrived decides the outcome. The caller then treats the response
    /// as ended.
    pub fn on_closed(&mut self, facts: &ClosingFacts<'_>, rule: &Rule) -> Option<Outcome> {
        let reason = closed_reason(facts, true);
        if self.grpc_head.is_some() {
            self.classify_grpc(Ending::Missing(reason), rule);
            return self.verdict.terms.stated.is_none().then(|| self.outcome());
        }

        // To close the stream of an MCP call is to cancel it.
        if self.verdict.terms.stated.is_none()
            && self.mcp.as_deref().is_some_and(Progress::lacks_last_event)
        {
            return Some(Outcome::Failed(reason));
        }

        if self.has_announced_length() && self.received > 0 {
            // The body was complete, so the close doesn't affect the outcome.
            if self.expects_trailers {
                self.kept.reduce_to_tombstone();
            }
            return None;
        }

        if self.may_still_be_proxy_error() {
            return Some(Outcome::Failed(Reason::Intermediary));
        }

        self.on_body_cut_short(reason)
    }

    /// Handles a body that the close has cut short for `reason`. Returns `None` if the head still
    /// decides the outcome.
    fn on_body_cut_short(&mut self, reason: Reason) -> Option<Outcome> {
        let is_stated = self.verdict.terms.stated.is_some();
        if let Some(last_event) = &mut self.last_event {
            last_event.end();
        }
        // If a stream needs a last event, its head says only that the work has begun.
        let is_unfinished = self.needs_last_event && !self.has_last_event();

        // The service has responded. If only the client has left, just the body is lost.
        let is_proven_by_head = is_stated || (reason == Reason::ClientGone && !is_unfinished);

        match self.verdict.meaning {
            StatusMeaning::Failure if !is_stated => Some(Outcome::Failed(reason)),
            // The head decides the outcome.
            StatusMeaning::Release | StatusMeaning::Failure => None,
            StatusMeaning::Replay => match self.outcome() {
                Outcome::Completed if is_proven_by_head => {
                    self.kept.reduce_to_tombstone();
                    None
                }
                Outcome::Completed => Some(Outcome::Failed(reason)),
                other @ (Outcome::NotProcessed
                | Outcome::ClientRedirected
                | Outcome::NotSent
                | Outcome::Failed(_)) => Some(other),
            },
        }
    }

    /// Returns the encoding to store: the response if it is whole, and otherwise a tombstone.
    /// Returns `None` if nothing was kept.
    pub fn finish(mut self) -> Option<Captured> {
        if !self.is_whole() {
            self.kept.reduce_to_tombstone();
        }
        if let (Kept::Tombstone(encoded), Some(code)) = (&mut self.kept, self.grpc_status) {
            *encoded = with_grpc_status(encoded, code).unwrap_or_default();
        }

        self.kept.finish(self.verdict.status, self.is_grpc)
    }

    fn may_be_apaches_page(&self) -> bool {
        self.doubt.is_some_and(|doubt| doubt.may_be_apaches)
    }

    /// Whether the response may still turn out to be another proxy's error for a lost request.
    fn may_still_be_proxy_error(&self) -> bool {
        let Some(prefix) = &self.error_prefix else {
            return false;
        };
        self.is_head_undecided
            || self.may_be_apaches_page()
            || (self.may_report_loss && prefix.len() < MAX_ERROR_PREFIX_BYTES)
            || (!prefix.is_empty() && may_become_intermediary(prefix))
    }
}

/// Whether the head of a response says that trailers follow its body (RFC 9110 section 6.6.2).
fn announces_trailers(headers: &HeaderBlock) -> bool {
    headers.first("trailer").is_some() || ends_in_trailers(headers)
}
