//! Every setting of the plugin configuration, once: its type, what is allowed, its default, its
//! description.
//!
//! The loader reads and checks by this table, and the command makes the JSON Schema and the
//! reference in `docs/reference/settings.md` of it. A comment on a setting or a word is its
//! description there, as Markdown. The module that Envoy loads has no descriptions: only
//! [`settings()`] returns them. Larger subjects, such as `scope` and `refusals`, have their part of
//! the table in a file of their name.

mod encryption;
mod policy;
mod rule;
mod store;

pub use self::{encryption::*, policy::*, rule::*, store::*};

use std::ops::RangeInclusive;

use crate::config::execute_if::{ALTERNATIVES, Alternative, CONDITIONS, Condition};
use crate::config::reader::field::{Field, Object};
use crate::config::reader::json::Json;
use crate::config::reader::problem::Problems;
use crate::config::reader::table::{Group, read_group, refuse_absent};
use crate::config::reader::text::Text;
use crate::config::reader::value::{
    Members, Setting, Value, ValueKind, description, one_of, read_word,
};
use crate::config::refusals::{Formats, StatusSettings};

words! {
    /// What happens to a request when the store can't answer its claim.
    pub enum OnStoreError {
        /// The request is refused: 503 with `Retry-After`.
        Deny = "deny",
        /// It is forwarded without protection, marked and counted.
        Allow = "allow",
    }

    /// Where the filter gets the body of a request that it holds. The native module ignores this.
    pub enum BodyFrom {
        /// From Envoy, which needs `allow_on_headers_stop_iteration`.
        Envoy = "envoy",
        /// From a [body reader](reference/execution.md#the-body-reader) in front of the filter.
        Reader = "reader",
    }
}

/// What one worker of Envoy may hold.
const HELD_BYTES: RangeInclusive<u64> = 0..=64 * 1024 * 1024 * 1024;
/// Half of what V8 gives one VM.
const WORKER_BYTES: RangeInclusive<u64> = 0..=512 * 1024 * 1024;

settings! {
    /// The filter's whole configuration.
    PluginSettings {
        store: StoreSettings = required;
        on_store_error: OnStoreError = "deny";
        /// Settings for every rule that doesn't have its own, see [Defaults](#defaults).
        defaults: SharedSettings = {};
        /// Which requests are covered, and how, see [Rules](#rules). The first rule that matches
        /// applies; a request that no rule matches is not covered.
        rules: Vec<RuleSettings> = required;
        statuses: StatusSettings = {};
        refusals: Formats = {};
        /// The beginning of the `type` of every problem detail (RFC 9457 section 3.1.1), to which
        /// the problem's name is added; at most 512 bytes.
        problem_type_base: String [Text::ProblemTypeBase] = "urn:envoy-idempotency:problems/";
        limits: LimitSettings = {};
        protect: ProtectSettings;
        /// Also sets outcome, rule, attempt, record, caller, trace and age of each request as
        /// filter states of their own, for [traces and an audit
        /// trail](reference/metrics.md#metrics-by-rule-traces-and-audit-trail).
        log_fields: bool = false;
        /// Whether the filter reads `filter_metadata.idempotency` of each route. If no route has
        /// it, `false` saves a call to Envoy for each unsafe request.
        route_metadata: bool = true;
        metrics: MetricSettings = {};
        /// The Envoy cluster of the execution listener, see [Detached
        /// execution](reference/execution.md). It is required if the `execution` of a rule is
        /// `"detached"`.
        execute_cluster: String [Text::Cluster];
        /// A request goes to the execution listener only if all of these hold, and runs inline
        /// otherwise. Use it if the execution listener has only some of the filter's routes, as in
        /// a mesh. The request then has the name of its route in `x-idempotency-execution-route`,
        /// which that listener compares with its own choice, and removes. The native module refuses
        /// this setting.
        execute_if: Vec<Condition> [CONDITIONS];
        /// Further execution listeners, for a proxy with several route tables. A request that
        /// doesn't meet `execute_if` goes to the first whose own conditions hold, and runs inline
        /// if there is none. It needs `execute_if`.
        execute_else: Vec<Alternative> [ALTERNATIVES];
        body_from: BodyFrom = "envoy";
    }
}

settings! {
    /// Optional metrics.
    MetricSettings: Any "an object such as {\"per_rule\": true}" {
        /// Also counts the outcomes of each rule. It allows at most 64 rules.
        per_rule: bool = false;
    }
}

settings! {
    /// How much memory one worker may use, see [Limits](#limits).
    LimitSettings => Limits: Any "an object with any of: captured_bytes, detached_bytes, held_bytes, waiters" {
        /// The total size of the responses that are being captured or stored. Beyond that, a new
        /// one is not kept.
        captured_bytes: u64 [WORKER_BYTES] = 67108864;
        /// The total memory of detached executions. Each takes its request body and
        /// `max_response_body_bytes`, and the largest that a rule allows must fit. From the default
        /// upwards, most of a response's part comes from [a
        /// reserve](reference/execution.md#memory). A request that finds no room is refused before
        /// it runs: 503 `execution-unavailable`.
        detached_bytes: u64 [WORKER_BYTES] = 67108864;
        /// The total size of the request bodies that wait for their claim. Envoy holds them. A
        /// request that finds no room is refused before any claim: 503 `execution-unavailable`.
        held_bytes: u64 [HELD_BYTES] = 268435456;
        /// How many requests may wait for another one (`in_flight` `"wait"`). A further one gets
        /// 409 at once. Envoy holds the body of each, up to `max_request_body_bytes`. Requests that
        /// wait for their service may take half of these slots, and a further one gets 503 at once.
        waiters: u32 [1..=65_536] = 1024;
    }
}

/// Every setting, by the objects that they belong to.
#[must_use]
pub fn settings() -> Vec<Setting> {
    PluginSettings::settings()
}
