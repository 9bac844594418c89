//! Keeps Envoy's router from sending a claimed inline request twice.

use super::{Effect, StepContext};
use crate::config::Rule;
use crate::http::headers::Attributes;
use crate::http::retry_guard::{CLAIMED_STATE, GUARDED_MARK, MAX_RETRIES_HEADER};

/// Whether the metadata of the request's route says that the retry guard stops its unsafe retries.
pub(super) fn is_guarded(attributes: &dyn Attributes) -> bool {
    attributes
        .attribute(&GUARDED_MARK)
        .is_some_and(|value| value.is_empty())
}

impl StepContext<'_> {
    /// Tells the retry guard, an optional upstream filter of the router, not to send this request
    /// twice. Unless the guard or the rule answers for the route's retries, also limits the router
    /// to one attempt.
    pub(super) fn restrict_router(&mut self, rule: &Rule, is_guarded: bool) {
        self.push(Effect::Publish(CLAIMED_STATE, "true".to_owned()));

        if !is_guarded && !rule.trust_route_retries {
            self.push(Effect::SetRequestHeader(MAX_RETRIES_HEADER, "0".to_owned()));
        }
    }
}
