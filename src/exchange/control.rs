//! Keeps the control header between the filter and the service, and reports one that is not obeyed.
//!
//! The control header is a response header in which the service tells the filter how to end the
//! claim. No client may send or see it.

use super::{Body, Effect, Event, EventInterest, Head, StepContext, Warning};
use crate::config::Rule;
use crate::metrics::Counter;
use crate::response::verdict::{Objection, Verdict};

/// Removes the control header from a request and its response in every state, also if the request
/// passes without a claim. The header of `not_processed` is removed from the request only.
#[derive(Debug, Default)]
pub(super) struct ControlGuard {
    /// The header's name, while a part of the response that may have it is still to come.
    header: Option<String>,
    /// The rule protects gRPC calls, whose trailers may have it too.
    is_in_trailers: bool,
    has_seen_head: bool,
}

impl ControlGuard {
    pub const fn is_waiting(&self) -> bool {
        self.header.is_some()
    }

    /// Extends `interest` so that the exchange sees the response's head, and then its trailers,
    /// while they may have the control header.
    pub const fn widen(&self, mut interest: EventInterest) -> EventInterest {
        if self.is_waiting()
            && !self.has_seen_head
            && matches!(interest.response_head, Head::Unseen)
        {
            interest.response_head = Head::Arrival;
        }
        if self.is_waiting() && self.has_seen_head && matches!(interest.response, Body::Unseen) {
            interest.response = Body::Frames;
        }
        interest
    }

    /// Removes the control header from the request or response that `event` carries. Runs before
    /// the state handles the event. A removal from the response is returned, because it must follow
    /// the state's effects, which may replace the whole head.
    pub fn on_event(&mut self, event: &Event<'_>, cx: &mut StepContext<'_>) -> Option<Effect> {
        if let Some(rule) = event.rule()
            && let Some(control) = &rule.control
        {
            self.header = Some(control.header.clone());
            self.is_in_trailers = rule.grpc_calls.is_some();
        }

        if let Event::RequestHead { rule, head, .. } = event {
            // A service that echoes request headers would let the client speak for it.
            let not_processed = rule
                .not_processed
                .as_ref()
                .map(|not_processed| &not_processed.header);
            for name in self.header.iter().chain(not_processed) {
                if head.headers.first(name).is_some() {
                    cx.push(Effect::RemoveRequestHeader(name.clone().into()));
                }
            }
        }

        // Remove the header even if it seems absent: Envoy returns an empty map in place of one
        // that is too large.
        if let Event::ResponseHead { end, .. } = event {
            self.has_seen_head = true;
            let header = if self.is_in_trailers && !end {
                self.header.clone()
            } else {
                self.header.take()
            };
            return header.map(Effect::RemoveResponseHeader);
        }

        if let Event::ResponseTrailers { .. } = event {
            return self.header.take().map(Effect::RemoveResponseTrailer);
        }

        None
    }
}

/// Counts and logs a control header that is not obeyed as it stands.
pub(super) fn report_ignored_control_header(
    verdict: &Verdict,
    rule: &Rule,
    cx: &mut StepContext<'_>,
) {
    let Some(objection) = verdict.objection else {
        return;
    };

    let (counter, warning) = match objection {
        Objection::Malformed => (Counter::ControlMalformed, Warning::ControlMalformed),
        Objection::ReleaseOfSuccess => (Counter::ControlOverruled, Warning::ControlReleasesSuccess),
        Objection::TtlTooLong => (Counter::ControlOverruled, Warning::ControlTtlTooLong),
        Objection::TtlTooShort => (Counter::ControlOverruled, Warning::ControlTtlTooShort),
    };

    cx.count(counter);
    cx.push(Effect::WarnOfRule(warning, format!("rule {}", rule.name)));
}
