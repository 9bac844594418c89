//! Recognises the retry guard: the filters in and before the router that keep it from sending a
//! claimed request twice. Only those that `envoy-snippet` writes count, with the same scripts.

use envoy_templates::blocks::{GuardFilter, RetryGuard};
use envoy_yaml::Node;
use idempotency::http::retry_guard::{CLAIMED_STATE, MAX_RETRIES_HEADER, NAMESPACE};
use serde_json::json;

use super::connection_manager::ConnectionManager;
use super::filter_position::FilterPosition;
use super::guard_need::GuardNeed;
use super::http_filter::HttpFilter;
use super::retry_fields::is_retry_header;
use super::route::Levels;

/// What keeps the router of a connection manager from sending a claimed request twice.
#[derive(Debug, Clone)]
pub enum RetryControl<'m> {
    Guard(Guard<'m>),
    /// This filter forbids every retry.
    SingleAttempt(HttpFilter<'m>),
    /// The idempotency filter itself forbids every retry, except on a route that is marked as
    /// guarded.
    ByModule,
    /// The routes must retry only what has not run, since this filter reports that they do.
    SafeRetries(HttpFilter<'m>),
    None,
}

impl<'m> RetryControl<'m> {
    /// That of the manager which has the idempotency filter.
    pub fn behind(position: FilterPosition<'m>) -> Self {
        let behind = position.behind();
        if let Some(guard) = Guard::in_chain(&behind) {
            return Self::Guard(guard);
        }

        // Any filter after it could change the header again.
        match *behind {
            [.., last, _router] if last.guard_part() == Some(GuardFilter::SingleAttempt) => {
                Self::SingleAttempt(last)
            }
            _ if is_limited_by_module(position) => Self::ByModule,
            _ => Self::None,
        }
    }

    pub fn for_execution(manager: ConnectionManager<'m>) -> Self {
        let mut chain = manager.http_filters().into_iter();

        match chain.find(|filter| filter.guard_part() == Some(GuardFilter::SafeRetries)) {
            Some(filter) => Self::SafeRetries(filter),
            None => Guard::for_execution(manager).map_or(Self::None, Self::Guard),
        }
    }

    /// Whether it stops retries that a route asks for.
    pub const fn stops_retries(&self) -> bool {
        matches!(
            self,
            Self::Guard(_) | Self::SingleAttempt(_) | Self::ByModule
        )
    }
}

/// Whether the files show that each claimed request reaches this manager's router with the module's
/// limit of one attempt. An execution listener may have the same routes, but not that limit.
fn is_limited_by_module(position: FilterPosition<'_>) -> bool {
    let FilterPosition {
        manifest,
        manager,
        config,
        ..
    } = position;
    let Some(table) = manager.routes(manifest) else {
        return false;
    };

    config.rules_through_listener().next().is_none()
        && GuardNeed::for_table(manifest, manager, Some(&table.node), config).is_none()
        && GuardNeed::for_filters(&position.behind()).is_none()
}

/// The guard's filters in a connection manager.
#[derive(Debug, Clone)]
pub struct Guard<'m> {
    filters: Vec<HttpFilter<'m>>,
}

impl<'m> Guard<'m> {
    /// The guard of an execution listener.
    pub fn for_execution(manager: ConnectionManager<'m>) -> Option<Self> {
        let chain = manager.http_filters();
        let claimed = chain.iter().find(|filter| filter.marks_as_claimed())?;

        let mut guard = Self::in_chain(&chain)?;
        guard.filters.push(*claimed);
        Some(guard)
    }

    /// Finds the guard's filters in front of the router and inside it; `None` if any is missing.
    fn in_chain(chain: &[HttpFilter<'m>]) -> Option<Self> {
        let router = chain.last().filter(|last| last.is_router())?;

        let mut filters = find_parts(chain, &RetryGuard::BEFORE_ROUTER)?;
        filters.extend(find_parts(
            &router.upstream_filters(),
            &RetryGuard::IN_ROUTER,
        )?);
        Some(Self { filters })
    }

    /// Whether no level of a route turns one of its filters off, or gives it other settings.
    pub fn applies_on(&self, levels: &Levels<'_>) -> bool {
        let [route, ..] = levels;

        self.filters.iter().all(|filter| {
            filter.is_enabled(levels)
                && filter.route_setting(levels).is_none()
                && !filter.has_setting_below(route)
        })
    }
}

/// Whether a cluster's own `http_filters`, which replace those of the router, have the guard.
pub fn is_guarded(upstream_filters: &[HttpFilter<'_>]) -> bool {
    find_parts(upstream_filters, &RetryGuard::IN_ROUTER).is_some()
}

/// Whether a route of a mesh names a header that steers the router's retries. Such a name is a key
/// in Istio's resources, and a value in the Gateway API.
pub fn names_retry_header(route: &Node) -> bool {
    route.any(&|node| {
        let keys = node.members().iter().map(|(key, _)| key.as_str());
        keys.chain(node.text()).any(is_retry_header)
    })
}

/// Finds consecutive filters in `chain` that are exactly these parts, in this order.
fn find_parts<'m>(chain: &[HttpFilter<'m>], parts: &[GuardFilter]) -> Option<Vec<HttpFilter<'m>>> {
    let is_match = |filters: &&[HttpFilter<'m>]| {
        filters
            .iter()
            .zip(parts)
            .all(|(filter, part)| filter.guard_part() == Some(*part))
    };

    chain.windows(parts.len()).find(is_match).map(<[_]>::to_vec)
}

impl<'m> HttpFilter<'m> {
    /// Whether this is one of the guard's filters, or takes their place. Such a filter changes
    /// nothing that the service or the client sees, so most checks skip it.
    pub fn belongs_to_retry_guard(self) -> bool {
        self.guard_part().is_some() || self.marks_as_claimed()
    }

    /// Identifies the filter by its exact script, header or metadata.
    fn guard_part(self) -> Option<GuardFilter> {
        let gated = self.behind_claim_gate();
        let filter = gated.unwrap_or(self);

        let [released_script, released_ending] = RetryGuard::RELEASED_REPORT;

        match filter.kind() {
            "Lua"
                if filter.has_script(RetryGuard::REPORT_SCRIPT)
                    || filter.has_script(released_script) =>
            {
                Some(GuardFilter::ReportScript)
            }
            "Lua" if filter.has_script(RetryGuard::GUARD_SCRIPT) => Some(GuardFilter::GuardScript),
            "HeaderMutation" => match filter.only_mutation()? {
                ("request_mutations", "x-idempotency-sent", "%UPSTREAM_WIRE_BYTES_SENT%") => {
                    Some(GuardFilter::BytesSent)
                }
                ("response_mutations", "x-idempotency-ending", value)
                    if [RetryGuard::ENDING, released_ending].contains(&value) =>
                {
                    Some(GuardFilter::Ending)
                }
                ("request_mutations", MAX_RETRIES_HEADER, "0") if gated.is_some() => {
                    Some(GuardFilter::SingleAttempt)
                }
                _ => None,
            },
            _ if self.reports_one_attempt() => Some(GuardFilter::SafeRetries),
            _ => None,
        }
    }

    fn reports_one_attempt(self) -> bool {
        let Some([entry]) = self.setting(&["metadata"]).map(Node::items) else {
            return false;
        };

        self.package() == Some("set_metadata")
            && entry.text_field("metadata_namespace") == Some(NAMESPACE)
            && entry.get("value").map(Node::to_json) == Some(json!({ "attempts": "1" }))
    }

    fn has_script(self, script: &str) -> bool {
        let source = self
            .setting(&["default_source_code", "inline_string"])
            .and_then(Node::text);

        source.is_some_and(|source| lua_code(source).eq(lua_code(script)))
    }

    /// Only an execution listener has such a filter. Elsewhere the idempotency filter sets the
    /// state.
    fn marks_as_claimed(self) -> bool {
        self.filter_state_formats(&format!("wasm.{CLAIMED_STATE}"))
            .any(|value| value == "true")
    }

    /// The list, the header and the value of a `header_mutation` that overwrites one header, and
    /// does nothing else.
    fn only_mutation(self) -> Option<(&'static str, &'m str, &'m str)> {
        let mutations = self
            .setting(&["mutations"])
            .filter(|mutations| mutations.members().len() == 1)?;
        let list = ["request_mutations", "response_mutations"]
            .into_iter()
            .find(|list| mutations.get(list).is_some())?;
        let [mutation] = mutations.list(list) else {
            return None;
        };

        let append = mutation.get("append")?;
        if append.text_field("append_action") != Some("OVERWRITE_IF_EXISTS_OR_ADD") {
            return None;
        }

        let header = append.get("header")?;
        Some((list, header.text_field("key")?, header.text_field("value")?))
    }
}

/// The lines of a Lua script, without those that are only a comment. Lua also ends a comment at a
/// carriage return, and `--[[` begins one that hides further lines.
fn lua_code(script: &str) -> impl Iterator<Item = &str> {
    script
        .trim()
        .split(['\n', '\r'])
        .filter(|line| !line.trim_start().starts_with("-- "))
}
