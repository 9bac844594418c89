//! Handles a request's headers and body up to the claim.

use std::borrow::Cow;
use std::rc::Rc;

use super::access_log::{LogEntry, LogOutcome};
use super::call::{OpenCall, check_ended};
use super::claiming::request_claim;
use super::identify::{
    Identity, PartialIdentity, Unclaimed, count_ignored_key, identify, start_hasher, too_large,
};
use super::replying::Rejection;
use super::request::{HeadersToStrip, Request};
use super::router_retries::is_guarded;
use super::service_route::ServiceRoute;
use super::shadow::Shadow;
use super::{Body, Effect, State, StepContext, Target, Warning};
use crate::clock::Timestamp;
use crate::config::{BodyFrom, Mode, Rule};
use crate::http::headers::RequestHead;
use crate::metrics::Counter;
use crate::quota::budget::{QuotaError, Reservation};
use crate::record::Owner;
use crate::record::encryption::LabelPart;
use crate::request::fingerprint::FingerprintHasher;
use crate::request::grpc::{PREFIX_BYTES, is_call};
use crate::request::labels::{LabelReader, with_mark};
use crate::response::refusal::Problem;
use crate::response::refusal_reply::MAX_ORIGIN_BYTES;

/// The smallest likely limit of Envoy's buffer: Envoy Gateway's default, and the least that Envoy
/// recommends.
const MIN_BUFFER_BYTES: u64 = 32 * 1024;
/// The most memory reserved for an upload while the store answers: Envoy's default buffer.
const PENDING_UPLOAD_BYTES: u64 = 1 << 20;

/// A request that is hashed as it arrives.
#[derive(Debug)]
pub(super) struct Reading {
    pub body: Body,
    request: Request,
    /// Set if the key may be in the body.
    partial_identity: Option<PartialIdentity>,
    hasher: FingerprintHasher,
    /// Set for a gRPC call, which is hashed at its end.
    call: Option<OpenCall>,
    labels: Option<Box<LabelReader>>,
    progress_at: Timestamp,
    /// When the whole body must have arrived.
    until: Timestamp,
}

/// Handles a covered request's headers. `end` means there is no body.
pub(super) fn on_head(
    rule: Rc<Rule>,
    head: &RequestHead<'_>,
    end: bool,
    owner: Owner,
    cx: &mut StepContext<'_>,
) -> State {
    if rule.mode == Mode::Shadow {
        HeadersToStrip::own(head.headers).remove(cx);
        return match Shadow::begin(rule, head, end, owner, cx) {
            Some(shadow) => State::Shadow(Box::new(shadow)),
            None => State::Bypassed,
        };
    }

    let is_call = is_call(&rule, head.headers);
    let (identity, partial_identity) = match identify(&rule, head, is_call, cx) {
        Ok(identified) => identified,
        Err(why) => {
            count_ignored_key(&why, &rule, head, cx);
            return refuse_or_bypass(why, &rule, HeadersToStrip::own(head.headers), cx);
        }
    };
    if is_call
        && end
        && let Err(rejection) = check_ended(&[], &rule)
    {
        return cx.reject(rejection, &rule);
    }

    let hasher = start_hasher(&rule, head, is_call, partial_identity.as_ref());
    let labels = cx
        .env
        .stores_labels(&rule)
        .then(|| Box::new(LabelReader::start(&rule, head, is_call)));
    let mut request = Request::new(rule, identity, owner, head, end, cx);
    if end || !hasher.takes_body() {
        request.is_unfinished = !end;
        return finish_and_claim(request, partial_identity, hasher, labels, cx);
    }

    let takes_whole_body =
        hasher.takes_whole_body() || (labels.is_some() && request.rule.labels.reads_body());
    let body = if takes_whole_body && !is_call {
        Body::Whole
    } else {
        Body::Bytes
    };
    let until = cx.now.after(request.rule.body_deadline);
    State::Reading(Box::new(Reading {
        body,
        request,
        partial_identity,
        hasher,
        call: is_call.then(OpenCall::default),
        labels,
        progress_at: cx.now,
        until,
    }))
}

/// Refuses or bypasses an unclaimed request.
fn refuse_or_bypass(
    why: Unclaimed,
    rule: &Rule,
    to_strip: HeadersToStrip,
    cx: &mut StepContext<'_>,
) -> State {
    match why {
        Unclaimed::Refused(rejection) => cx.reject(rejection, rule),
        Unclaimed::Passed(bypass) => {
            to_strip.remove(cx);
            if let Some(counter) = Counter::bypassed(bypass) {
                cx.count(counter);
            }
            cx.log(&LogEntry::without_key(
                LogOutcome::Bypassed(bypass),
                Some(&rule.name),
            ));
            State::Bypassed
        }
    }
}

/// Refuses a request because no body reader can provide its body unchanged, and warns the operator.
pub(super) fn refuse_without_reader(
    why: Warning,
    rule: Option<&Rule>,
    cx: &mut StepContext<'_>,
) -> State {
    cx.count(Counter::StopIterationMissing);
    cx.push(Effect::Warn(why));
    cx.refuse(Problem::Misconfigured, Counter::RejectedMisconfigured, rule)
}

/// Finishes the fingerprint, the key and the labels, and requests the claim. The needed parts of
/// the request must have arrived.
fn finish_and_claim(
    mut request: Request,
    partial_identity: Option<PartialIdentity>,
    hasher: FingerprintHasher,
    labels: Option<Box<LabelReader>>,
    cx: &mut StepContext<'_>,
) -> State {
    let digests = hasher.finish();
    if digests.unfit.is_some() {
        cx.count(Counter::FingerprintFallback);
    }

    if let Some(partial_identity) = partial_identity {
        match partial_identity.identify(&request.rule, &digests.found, cx.time_of_day()) {
            Ok(identity) => {
                request.client_key = identity.client_key;
                request.key = identity.key;
                request.mark = identity.mark;
            }
            Err(why) => {
                return refuse_or_bypass(why, &request.rule, request.to_strip.into_own(), cx);
            }
        }
    }

    if let Err(why) = request.reserve_upload(PENDING_UPLOAD_BYTES, cx) {
        return cx.reject(Rejection::no_room(why), &request.rule);
    }

    let is_sealed = cx.env.protection.is_sealing();
    let mut json =
        labels.and_then(|labels| labels.finish(&request.rule, &request.client_key, is_sealed));
    if let Some(mark) = &request.mark
        && cx.env.has_store_for_labels()
    {
        let fingerprint = cx.env.protection.fingerprint(digests.current);
        json = Some(with_mark(
            json,
            &mark.name(fingerprint.bytes(), &cx.refusal_context.variant),
        ));
    }
    if let Some(json) = json {
        let sealed =
            cx.env
                .protection
                .seal_label(&request.key, &request.owner, LabelPart::Request, json);
        Rc::make_mut(&mut request.provenance).labels = sealed;
    }

    request_claim(request, digests, None, cx)
}

/// Reserves memory for a buffered body chunk, or returns the refusal.
pub(super) fn reserve_chunk(
    held: &mut Reservation,
    rule: &Rule,
    arrived: usize,
) -> Result<(), Rejection> {
    if held.bytes().saturating_add(arrived as u64) > rule.max_request_body_bytes {
        return Err(too_large(rule));
    }
    held.grow(arrived as u64).map_err(Rejection::no_room)
}

impl Request {
    fn new(
        rule: Rc<Rule>,
        identity: Identity,
        owner: Owner,
        head: &RequestHead<'_>,
        end: bool,
        cx: &StepContext<'_>,
    ) -> Self {
        let origin = head
            .headers
            .first("origin")
            .filter(|origin| origin.len() <= MAX_ORIGIN_BYTES);
        let is_upload = rule.takes_any_size() && !end;
        let target = Target::for_request(&rule, &cx.env.config, head);

        Self {
            key: identity.key,
            mark: identity.mark,
            client_key: identity.client_key,
            owner,
            provenance: cx.env.provenance(&rule, head.headers),
            origin: origin.map(<[u8]>::to_vec),
            to_strip: HeadersToStrip::for_covered_request(&rule, head.headers),
            held: cx.env.held.begin(identity.key.caller()),
            copy: None,
            is_body_open: false,
            is_unfinished: false,
            upload: is_upload.then(|| head.headers.number("content-length").unwrap_or(u64::MAX)),
            // A detached request rarely turns inline, so it is spared the call to Envoy.
            is_guarded: target.is_none() && is_guarded(head.attributes),
            target,
            route: ServiceRoute::for_request(&rule, head),
            service_wait: None,
            rule,
        }
    }

    /// Reserves memory for the first `max_bytes` of an upload, which Envoy buffers without showing
    /// it to the filter. Takes at most a quarter of `limits.held_bytes`, so that it fits an empty
    /// budget of any size. Does nothing for other requests.
    pub fn reserve_upload(
        &mut self,
        max_bytes: u64,
        cx: &StepContext<'_>,
    ) -> Result<(), QuotaError> {
        let Some(length) = self.upload else {
            return Ok(());
        };

        let bytes = length
            .min(max_bytes)
            .min(cx.env.config.limits.held_bytes / 4);
        self.held.grow(bytes.saturating_sub(self.held.bytes()))
    }

    /// Notes that trailers have ended the request while its claim is pending.
    pub const fn on_trailers(&mut self) {
        self.is_body_open = false;
        self.is_unfinished = false;
    }

    /// Accounts for an unhashed body chunk while the claim is pending. Returns the next state if
    /// the request is refused.
    pub fn on_body(
        &mut self,
        arrived: usize,
        end: bool,
        cx: &mut StepContext<'_>,
    ) -> Option<State> {
        self.is_body_open = !end;
        self.is_unfinished = !end;

        // Don't send 413 yet: it implies that nothing ran, but an earlier attempt may have been
        // forwarded unbuffered.
        match self.held.grow(arrived as u64) {
            Ok(()) => None,
            Err(why) => Some(cx.reject(Rejection::no_room(why), &self.rule)),
        }
    }
}

impl Reading {
    pub fn max_bytes(&self) -> u64 {
        self.request.rule.max_request_body_bytes
    }

    /// Returns how many of the body's first bytes must be seen before its end: a gRPC call's
    /// prefix.
    pub const fn start_bytes(&self) -> usize {
        if self.call.is_some() { PREFIX_BYTES } else { 0 }
    }

    /// Reserves memory for the `arrived` bytes and hashes `chunk`, or checks it if it is part of a
    /// gRPC call. Requests the claim at the end of the body.
    pub fn on_body(
        mut self: Box<Self>,
        chunk: &[u8],
        arrived: usize,
        end: bool,
        cx: &mut StepContext<'_>,
    ) -> State {
        cx.env.has_seen_body = true;
        if let Err(rejection) = reserve_chunk(&mut self.request.held, &self.request.rule, arrived) {
            return cx.reject(rejection, &self.request.rule);
        }
        if end {
            return self.on_end(Cow::Borrowed(chunk), cx);
        }

        if let Some(call) = &mut self.call {
            if let Err(rejection) = call.on_part(chunk, arrived, &self.request.rule, cx.now) {
                return cx.reject(rejection, &self.request.rule);
            }
            if call.has_prefix() {
                self.body = Body::Whole;
            }
        } else {
            self.hasher.update_body(chunk);
            cx.refusal_context.update_body(chunk, false);
        }

        self.progress_at = cx.now;
        State::Reading(self)
    }

    pub fn on_trailers(mut self: Box<Self>, body: &[u8], cx: &mut StepContext<'_>) -> State {
        // A callout can't carry trailers, so the request runs inline.
        self.request.target = None;
        self.on_end(Cow::Borrowed(body), cx)
    }

    /// Checks and hashes the rest of the body, then requests the claim. `last` is what `self.body`
    /// asks for: the last chunk or all of the body. It is owned if it is a reader's copy.
    fn on_end(mut self: Box<Self>, last: Cow<'_, [u8]>, cx: &mut StepContext<'_>) -> State {
        let unhashed = match &self.call {
            Some(call) if self.body == Body::Bytes && !call.start().is_empty() => {
                &[call.start(), &last].concat()
            }
            Some(_) | None => &*last,
        };
        cx.refusal_context.update_body(unhashed, true);

        if self.call.is_some()
            && let Err(rejection) = check_ended(unhashed, &self.request.rule)
        {
            return cx.reject(rejection, &self.request.rule);
        }
        if let Some(mcp_call) = cx.refusal_context.mcp()
            && let Err(why) = mcp_call.read_id(unhashed)
        {
            let rejection = Rejection::new(
                Problem::InvalidRequest { why },
                Counter::RejectedInvalidRequest,
            );
            return cx.reject(rejection, &self.request.rule);
        }

        self.hasher.update_body(unhashed);
        cx.env.add_work(self.hasher.inflated_bytes());
        if let Some(labels) = &mut self.labels {
            cx.env
                .add_work(labels.read_body(&self.request.rule, unhashed));
        }

        if let Cow::Owned(copy) = last {
            self.request.copy = self.request.target.is_some().then_some(copy);
        }
        finish_and_claim(
            self.request,
            self.partial_identity,
            self.hasher,
            self.labels,
            cx,
        )
    }

    /// Handles the whole body from a body reader. `arrived` counts the bytes not reported before.
    pub fn on_copied(
        mut self: Box<Self>,
        body: Vec<u8>,
        arrived: usize,
        has_trailers: bool,
        cx: &mut StepContext<'_>,
    ) -> State {
        if let Err(rejection) = reserve_chunk(&mut self.request.held, &self.request.rule, arrived) {
            return cx.reject(rejection, &self.request.rule);
        }

        self.body = Body::Whole;
        if has_trailers {
            self.on_trailers(&body, cx)
        } else {
            self.on_end(Cow::Owned(body), cx)
        }
    }

    pub fn on_reader_unavailable(&self, why: Warning, cx: &mut StepContext<'_>) -> State {
        refuse_without_reader(why, Some(&self.request.rule), cx)
    }

    /// Refuses a request whose body has stalled or missed its deadline, and warns if Envoy's
    /// configuration may be the cause.
    pub fn on_ticked(self: Box<Self>, cx: &mut StepContext<'_>) -> State {
        if let Some(call) = &self.call {
            if let Err(rejection) = call.on_ticked(&self.request.rule, cx.now) {
                return cx.reject(rejection, &self.request.rule);
            }
            if call.has_message() {
                return State::Reading(self);
            }
        }

        let is_silent = cx.now.since(self.progress_at) >= self.request.rule.body_timeout;
        if !is_silent && cx.now < self.until {
            return State::Reading(self);
        }

        if !cx.env.has_seen_body && cx.env.config.body_from == BodyFrom::Envoy {
            cx.count(Counter::StopIterationMissing);
            cx.push(Effect::Warn(Warning::StopIterationMissing));
        }
        // Envoy may have stopped reading at its buffer's limit. That looks the same as a silent
        // client, so it can only be reported at the timeout.
        if is_silent
            && cx.env.config.body_from == BodyFrom::Reader
            && self.request.held.bytes() >= MIN_BUFFER_BYTES
        {
            cx.push(Effect::Warn(Warning::BodyStalled));
        }

        cx.refuse(
            Problem::BodyTimeout,
            Counter::RejectedBodyTimeout,
            Some(&self.request.rule),
        )
    }
}
