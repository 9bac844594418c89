//! What an exchange keeps of its request until that is forwarded or answered.

use std::rc::Rc;

use super::service_route::ServiceRoute;
use super::{Effect, StepContext, Target};
use crate::clock::Timestamp;
use crate::config::Rule;
use crate::http::header_names::{COPIES, REMOVED};
use crate::http::headers::HeaderBlock;
use crate::quota::budget::Reservation;
use crate::record::{Owner, Provenance};
use crate::request::key::{IdempotencyKey, MarkStem, StoreKey};

/// The request data that the exchange needs after the headers callback.
#[derive(Debug)]
pub(super) struct Request {
    pub rule: Rc<Rule>,
    pub client_key: IdempotencyKey,
    pub key: StoreKey,
    pub mark: Option<MarkStem>,
    pub owner: Owner,
    pub provenance: Rc<Provenance>,
    pub origin: Option<Vec<u8>>,
    pub to_strip: HeadersToStrip,
    /// The reservation for the buffered body.
    pub held: Reservation,
    /// The body from a reader, kept for a detached execution. `held` covers it.
    pub copy: Option<Vec<u8>>,
    /// Part of the body is buffered, and more is expected.
    pub is_body_open: bool,
    /// The claim needs no body, and the end of the request has not arrived yet.
    pub is_unfinished: bool,
    /// Set for an upload: a request with a body under a rule that takes any size. Holds the
    /// `content-length`, or `u64::MAX` without one. The exchange sees none of that body before its
    /// claim.
    pub upload: Option<u64>,
    /// Where a detached execution goes. `None` if the request runs inline.
    pub target: Option<Target>,
    /// Whether the request is meant to run inline, on a route that is marked as guarded.
    pub is_guarded: bool,
    /// Empty unless the rule has `wait_for_service`.
    pub route: ServiceRoute,
    /// Set once the request has waited for its service.
    pub service_wait: Option<ServiceWait>,
}

/// The start of a wait for the service, and its slots. The request keeps them while it is tried, so
/// that a newer one can't take its place.
#[derive(Debug)]
pub(super) struct ServiceWait {
    pub first_claim: Timestamp,
    /// It has been given a turn to try the service, and has not used it yet.
    pub has_turn: bool,
    pub _service_slot: Reservation,
    pub _waiter_slot: Reservation,
}

/// Request headers to strip before forwarding.
#[derive(Debug, Default)]
pub(super) struct HeadersToStrip(Vec<&'static str>);

impl HeadersToStrip {
    /// Finds the headers that only this filter may set.
    pub fn own(headers: &HeaderBlock) -> Self {
        Self(headers.found(&REMOVED))
    }

    /// Finds the filter's own headers and, unless the rule trusts the route's retries, those that
    /// make Envoy retry or hedge a request.
    pub fn for_covered_request(rule: &Rule, headers: &HeaderBlock) -> Self {
        let mut to_strip = Self::own(headers);
        if !rule.trust_route_retries {
            to_strip.0.extend(headers.found(&COPIES));
        }
        to_strip
    }

    /// Keeps only the filter's own headers.
    pub fn into_own(mut self) -> Self {
        self.0.retain(|name| REMOVED.contains(name));
        self
    }

    /// Removes the headers from the request. The list has only those that are present, because any
    /// change makes Envoy recompute the route.
    pub fn remove(self, cx: &mut StepContext<'_>) {
        for name in self.0 {
            cx.push(Effect::RemoveRequestHeader(name.into()));
        }
    }
}
