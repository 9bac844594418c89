//! What Envoy's `/config_dump` says about the calls and the statistics that a drain needs.

use std::collections::BTreeSet;

use envoy_model::envoy::{Bootstrap, KeptStats};
use envoy_templates::blocks::PauseRoute;
use envoy_yaml::{File, Manifest, Node};
use serde_json::Value;

use super::call::Call;
use super::work::Missing;
use crate::error::Error;

pub struct Dump {
    pub manifest: Manifest,
    document: Node,
}

impl Dump {
    pub fn parse(text: String) -> Result<Self, Error> {
        let documents = Node::parse_all(&text).unwrap_or_default();
        let file = File {
            name: "Envoy's /config_dump".to_owned(),
            bytes: text.into_bytes(),
        };

        Ok(Self {
            manifest: file
                .manifest()
                .map_err(|error| Error::unreachable(error.0))?,
            document: documents.into_iter().next().unwrap_or(Node::NULL),
        })
    }

    /// Whether `allow_paths` lets the call pass; `None` if the dump doesn't tell.
    pub fn allows(&self, call: Call) -> Option<bool> {
        self.bootstrap()?.allows_admin_path(&call.path_and_query())
    }

    /// Fails if `allow_paths` refuses one of these calls, and names them all.
    pub fn check_allowed(&self, calls: &[Call]) -> Result<(), String> {
        let mut refused = calls.to_vec();
        refused.retain(|call| self.allows(*call) == Some(false));
        refused.dedup_by_key(|call| call.path());
        if refused.is_empty() {
            return Ok(());
        }

        let faults: Vec<String> = refused.iter().map(|call| self.refusal(*call)).collect();
        Err(faults.join("\n"))
    }

    /// Says that `allow_paths` refuses the call, and what to write there.
    fn refusal(&self, call: Call) -> String {
        let path = call.path();
        let allows_bare_path = self
            .bootstrap()
            .and_then(|bootstrap| bootstrap.allows_admin_path(path));
        let cause = if allows_bare_path == Some(true) {
            format!(
                "allow_paths allows {path} only without a query string, as an `exact` entry does, but \
                the drain sends one"
            )
        } else {
            format!("allow_paths doesn't include {path}")
        };

        format!(
            "{cause}\n  -> add `{}` to allow_paths",
            call.allow_paths_entry()
        )
    }

    /// The runtime keys of the routes that pause payments. There are none without an admin layer,
    /// because Envoy would log an error at the attempt to set them.
    pub fn pause_keys(&self) -> Vec<String> {
        let mut keys = BTreeSet::new();
        let mut has_admin_layer = false;
        let document = self.document.to_json();
        let mut pending = vec![&document];

        while let Some(value) = pending.pop() {
            match value {
                Value::Array(items) => pending.extend(items),
                Value::Object(fields) => {
                    keys.extend(fields.get("runtime_key").and_then(Value::as_str));
                    has_admin_layer |= fields.contains_key("admin_layer");
                    pending.extend(fields.values());
                }
                Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
            }
        }

        keys.retain(|key| has_admin_layer && key.starts_with(PauseRoute::KEY_PREFIX));
        keys.into_iter().map(str::to_owned).collect()
    }

    /// `None` without a `stats_matcher`.
    pub fn kept_stats(&self) -> Option<KeptStats> {
        Some(self.bootstrap()?.stats_matcher()?.kept())
    }

    /// Says what a missing statistic means, and its likely cause.
    pub fn explain(&self, Missing(name): &Missing) -> String {
        let advice = if self.kept_stats().is_some() {
            "change your stats_matcher so that it keeps all statistics whose names contain `downstream_` or \
             `idempotency`"
        } else {
            "check Envoy's log for a listener or a module that failed to load. The bootstrap has no \
             stats_matcher that could hide the statistic"
        };

        format!(
            "Envoy's statistics don't include {name}, so the drain can't tell which requests are still \
             running\n  -> {advice}"
        )
    }

    fn bootstrap(&self) -> Option<Bootstrap<'_>> {
        Bootstrap::in_dump(&self.document)
    }
}
