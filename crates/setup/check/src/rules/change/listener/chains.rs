//! Reads by which conditions a listener chooses a filter chain, and finds the chains to which a
//! change of those may move clients.

use std::collections::BTreeSet;

use envoy_model::envoy::spelling::{as_in_dump, with_proto_names};
use envoy_yaml::Node;
use serde_json::{Value, json};

use super::settings::items;

/// The chains of a listener, in their order, and last its default chain.
pub struct Chains {
    /// The `filter_chain_match` of each. It is null for the default chain.
    conditions: Vec<Value>,
    /// The same as texts, to look them up.
    known: BTreeSet<String>,
}

impl Chains {
    pub fn new(listener: &Node) -> Self {
        let mut conditions = Vec::new();
        for chain in listener.list("filter_chains") {
            let written = chain.get("filter_chain_match").map(with_proto_names);
            let written = written.filter(Value::is_object).unwrap_or(json!({}));

            let mut condition = as_in_dump(&written);
            condition.sort_all_objects();
            conditions.push(condition);
        }
        conditions.extend(listener.get("default_filter_chain").map(|_| Value::Null));

        let known = conditions.iter().map(Value::to_string).collect();
        Self { conditions, known }
    }

    /// The index of the chain at a place below the listener, such as
    /// `.filter_chains[1].filters[0]`.
    pub fn index_at(&self, place: &str) -> Option<usize> {
        let field = place.trim_start_matches('.').split('.').next()?;
        if field.starts_with("default") {
            return self.conditions.len().checked_sub(1);
        }

        match field.split_once('[') {
            Some((_, index)) => index.strip_suffix(']')?.parse().ok(),
            None => Some(0),
        }
    }

    pub fn condition(&self, index: usize) -> Option<&Value> {
        self.conditions.get(index)
    }

    /// The indexes of the `new` chains with another condition that may get clients of this one.
    pub fn destinations(&self, index: usize, new: &Self) -> Vec<usize> {
        let Some(from) = self.condition(index).filter(|_| self.known != new.known) else {
            return Vec::new();
        };
        let is_gone = !new.known.contains(&from.to_string());

        let mut found = Vec::new();
        for (index, to) in new.conditions.iter().enumerate() {
            // The closest match wins, so a chain without a condition only gets what is left.
            let has_condition = to.as_object().is_some_and(|fields| !fields.is_empty());
            let may_win =
                (has_condition || from.is_null()) && !self.known.contains(&to.to_string());

            if (is_gone || may_win) && !exclude_each_other(from, to) {
                found.push(index);
            }
        }
        found
    }
}

/// Whether no connection can meet both conditions.
fn exclude_each_other(first: &Value, second: &Value) -> bool {
    let fields = ["/destination_port", "/server_names", "/transport_protocol"];

    fields.into_iter().any(|field| {
        let ours = items(first, field);
        let theirs = items(second, field);
        let is_pattern =
            |value: &Value| value.as_str().is_some_and(|text| text.contains(['*', '$']));

        !ours.is_empty()
            && !theirs.is_empty()
            && !ours.iter().chain(theirs).any(is_pattern)
            && !ours.iter().any(|value| theirs.contains(value))
    })
}
