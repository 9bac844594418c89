//! Adds the retry guard to a connection manager: the filters in and before the router that keep it
//! from sending a claimed request twice.

use std::fmt::Display;

use envoy_templates::blocks::{Gate, GuardFilter, Passes, RetryGuard};
use envoy_yaml::edit::{EditError, Part};
use idempotency::http::retry_guard::{GUARDED, NAMESPACE};

use crate::chain::FILTERS;
use crate::metadata::{self, field_or_empty};

const UPSTREAM_FILTERS: &str = "upstream_http_filters";
const ROUTER_TYPE: &str = "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router";

/// Adds the guard to the router of a listener for clients, and in front of the router the filters
/// that tell the idempotency filter how the attempts ended.
pub fn add(manager: &mut Part) -> Result<(), EditError> {
    let mut filters = manager.list_mut(FILTERS);
    if let Some(router) = filters.last_mut() {
        add_to_router(router, RetryGuard::IN_ROUTER.map(gated))?;
    }

    for filter in RetryGuard::BEFORE_ROUTER {
        insert_before_router(manager, filter)?;
    }
    Ok(())
}

/// Adds the filter that takes the guard's place in a listener for clients.
pub fn forbid_retries(manager: &mut Part) -> Result<(), EditError> {
    insert_before_router(manager, GuardFilter::SingleAttempt)
}

fn insert_before_router(manager: &mut Part, filter: GuardFilter) -> Result<(), EditError> {
    let router_position = manager.list_mut(FILTERS).len().saturating_sub(1);

    let entry = Part::parse(&gated(filter).to_string())?;
    manager.insert(FILTERS, router_position, entry);
    Ok(())
}

fn gated(filter: GuardFilter) -> Gate {
    Gate::new(filter, Passes::Claimed)
}

/// Inserts the filters at the front of the router's `upstream_http_filters`. An empty list also
/// gets the codec, which must be its last filter.
pub fn add_to_router(router: &mut Part, filters: [impl Display; 2]) -> Result<(), EditError> {
    let unexpected_shape = EditError::UnexpectedShape(router.line().unwrap_or(1));
    if router.get("typed_config").is_none() {
        router.set(
            "typed_config",
            Part::parse(&format!("\"@type\": {ROUTER_TYPE}"))?.copy(),
        );
    }

    let mut config = router.get_mut("typed_config").ok_or(unexpected_shape)?;
    // A `TypedStruct` has the fields under `value`.
    if config.get("type_url").is_some() {
        config = field_or_empty(config, "value")?;
    }

    if config.list_mut(UPSTREAM_FILTERS).is_empty() {
        config.push(UPSTREAM_FILTERS, Part::parse(RetryGuard::codec())?);
    }

    for filter in filters.into_iter().rev() {
        config.insert(UPSTREAM_FILTERS, 0, Part::parse(&filter.to_string())?);
    }

    Ok(())
}

/// Marks the route's metadata with `only_safe_resets`, so that the guard lets it retry resets.
pub fn mark_only_safe_resets(route: &mut Part) -> Result<(), EditError> {
    mark(route, RetryGuard::ONLY_SAFE_RESETS, "true")
}

/// Marks the route as guarded, so that the filter leaves the retries of an inline request to the
/// guard.
pub fn mark_guarded(route: &mut Part) -> Result<(), EditError> {
    mark(route, GUARDED, "\"\"")
}

fn mark(route: &mut Part, field: &str, yaml: &str) -> Result<(), EditError> {
    let settings = field_or_empty(metadata::namespaces(route)?, NAMESPACE)?;
    settings.set(field, Part::parse(yaml)?.copy());

    Ok(())
}
