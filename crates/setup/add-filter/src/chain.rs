//! Puts the filter among the HTTP filters, and adapts those of their settings that it depends on.

use std::collections::BTreeSet;

use envoy_model::envoy::{ConnectionManager, FilterPosition, HttpFilter, MoveTo};
use envoy_model::meaning::is_movable_limit;
use envoy_templates::blocks::{Gate, Passes, Pinning, SkipList, Uncovered};
use envoy_templates::scope_parts;
use envoy_templates::snippet::Entries;
use envoy_yaml::InputError;
use envoy_yaml::edit::{Part, parse_linked_items};
use idempotency::config::{Config, Rule, ScopePart};
use serde_json::{Map, Value, json};

use crate::detachment::{Inputs, has_room_for_condition};
use crate::diagnostic::{Diagnostic, Error, require_editable};
use crate::settings;

pub const FILTERS: &str = "http_filters";
const PAYLOAD: &str = "payload_in_metadata";
/// The other settings of a provider that name a key in the same metadata.
const OTHER_METADATA: [&str; 2] = ["header_in_metadata", "failed_status_in_metadata"];

/// Ends each advice to give several providers one `payload_in_metadata`.
pub const SHARED_METADATA_KEY: &str = "Whatever reads that key, such as an RBAC policy, then trusts the tokens of \
    all these providers, so first make it check the claim iss too";
/// Ends each advice to change a scope.
const NEW_SCOPE: &str = "If these settings have already been enforced, also under `run`, retries of earlier \
    requests run again with the new scope: see docs/operate/upgrade.md#changes-that-affect-retries";

/// Chooses the filter's index in `http_filters`: as late as possible, since any filter may
/// authenticate, and those in front still see the client's connection. Only transcoders stay behind
/// it, rate and bandwidth limits if no rule is detached, and the rate limits that the user vouches
/// for.
pub fn choose_index(
    manager: ConnectionManager<'_>,
    inputs: Inputs<'_>,
) -> Result<usize, Diagnostic> {
    let config = inputs.config;
    let filters = manager.http_filters();
    let before_router = match filters.split_last() {
        Some((last, rest)) if last.is_router() => rest,
        _ => {
            let message =
                "the last of these http_filters is not the router. Add the router at the end";
            return Err(Diagnostic::at(manager.span().line, message));
        }
    };

    // Filters behind this one are copied to the execution listener, where a rate or bandwidth limit
    // would have a second, separate counter.
    let is_inline = config.longest_execute_timeout().is_none();
    let is_vouched_limit = |filter: &HttpFilter<'_>| {
        let name = filter.name().unwrap_or(filter.kind());
        is_movable_limit(*filter, config) && inputs.vouched.iter().any(|vouched| vouched == name)
    };
    let filters_behind = before_router
        .iter()
        .rev()
        .take_while(|filter| {
            filter.is_transcoder() || (is_inline && is_limit(filter)) || is_vouched_limit(filter)
        })
        .count();
    let filter_index = before_router.len() - filters_behind;

    let position = FilterPosition::planned(inputs.manifest, manager, filter_index, config);
    if let Some(transcoder) = position
        .in_front()
        .into_iter()
        .find(|filter| filter.is_transcoder())
    {
        let message = "the idempotency filter must come before the transcoder, but after the filters that now \
            follow the transcoder. Those filters now see the path of the gRPC method, and in front of the \
            transcoder they would see the path that JSON clients send. To make room for the idempotency filter, \
            move the transcoder right before the router";

        return Err(Diagnostic::at(
            transcoder.span().line,
            position.advise_move(message, transcoder, MoveTo::BeforeRouter),
        ));
    }

    Ok(filter_index)
}

fn is_limit(filter: &HttpFilter<'_>) -> bool {
    filter.is_rate_limit() || filter.package() == Some("bandwidth_limit")
}

/// What the filter needs for the detached requests of one manager.
#[derive(Default)]
pub struct Detached {
    /// Whether only the requests of marked routes go to the execution listener.
    pub asks_for_mark: bool,
    /// The filters that put a request's context and its trace into headers.
    pub in_front: Vec<String>,
    /// The filters that remove them from a request that runs inline.
    pub behind: Vec<String>,
    /// The headers that those remove.
    pub carriers: Vec<String>,
}

/// Inserts the filter's entries at `filter_index`, and around them those that detached requests
/// need. All skip the same requests, whose list has this anchor.
pub fn insert(
    manager: &mut Part,
    filter_index: usize,
    filter: Entries<'_>,
    detached: Option<&Detached>,
    (anchor, uncovered): (String, Uncovered),
) -> Result<(), Error> {
    let in_front = detached.map_or(&[][..], |detached| &detached.in_front);
    let behind = detached.map_or(&[][..], |detached| &detached.behind);

    let mut first_list = Some(if in_front.is_empty() {
        SkipList::Plain(uncovered)
    } else {
        SkipList::Anchored(anchor.clone(), uncovered)
    });
    let mut next_list = || {
        first_list
            .take()
            .unwrap_or_else(|| SkipList::Alias(anchor.clone()))
    };

    let mut entries = Vec::new();
    for entry in in_front {
        entries.push(Gate::new(entry, Passes::AllBut(next_list())).to_string());
    }
    entries.extend(filter.filters(next_list()).iter().map(ToString::to_string));
    for entry in behind {
        entries.push(Gate::new(entry, Passes::AllBut(next_list())).to_string());
    }

    for entry in parse_linked_items(&entries)?.into_iter().rev() {
        manager.insert(FILTERS, filter_index, entry);
    }
    Ok(())
}

/// The plugin configuration, with the settings that lead to this manager's execution listener.
pub fn plugin(
    filter: Entries<'_>,
    detached: Option<&Detached>,
    execute_cluster: Option<&str>,
) -> Result<Value, InputError> {
    let mut plugin: Map<String, Value> =
        serde_json::from_str(filter.json).map_err(|error| InputError(error.to_string()))?;

    if let Some(detached) = detached {
        settings::set(&mut plugin, "execute_cluster", json!(execute_cluster));

        let mut conditions = filter.config.execute_if.clone();
        if detached.asks_for_mark && !conditions.contains(&Pinning::condition()) {
            // No route is pinned then, so this condition alone says that every request runs inline.
            if !has_room_for_condition(filter.config) {
                conditions.clear();
            }
            conditions.push(Pinning::condition());
            let written = conditions.iter().map(
                |condition| json!({ "property": condition.property, "equals": condition.equals }),
            );
            settings::set(&mut plugin, "execute_if", written.collect());
        }
    }

    Ok(Value::Object(plugin))
}

/// Sets `payload_in_metadata` on each `jwt_authn` provider, so that the scopes find their claims.
/// Refuses the file if the providers use another key already, or that key for something else, or if
/// there are several and a scope lacks the issuer.
pub fn provide_claims(
    manager: ConnectionManager<'_>,
    config: &Config,
    part: &mut Part,
    changes: &mut Vec<Diagnostic>,
) -> Result<(), Error> {
    let filters = manager.http_filters();
    let provided_keys: BTreeSet<&str> = filters
        .iter()
        .flat_map(|filter| filter.jwt_payload_keys())
        .collect();
    let wanted_keys: BTreeSet<&str> = config
        .active_rules()
        .flat_map(claims)
        .map(|claim| claim.metadata_key)
        .collect();
    let Some(key) = wanted_keys.difference(&provided_keys).next() else {
        return Ok(());
    };

    let providers: Vec<_> = filters
        .iter()
        .flat_map(|filter| filter.jwt_providers())
        .collect();
    let Some((_, first_provider)) = providers.first() else {
        return Ok(());
    };

    let needs_issuer = providers.len() > 1 && config.active_rules().any(has_claims_without_issuer);

    if let Some(provided) = provided_keys.first() {
        let mut message = format!(
            "jwt_authn stores the claims under the metadata key {provided}, but a rule's scope reads them from {key}. \
             Set metadata_key: {provided} in that scope"
        );
        if provided_keys.len() > 1 {
            message += &format!(
                ". Give every provider {PAYLOAD}: {provided}, or its tokens get 400, and change the key wherever your \
                 file reads the old one, such as in an RBAC policy. {SHARED_METADATA_KEY}"
            );
        }
        if needs_issuer {
            message += &format!(". Also, {}", advice_to_add_issuer(provided));
        }
        message += &format!(". {NEW_SCOPE}");
        return Err(Diagnostic::at(first_provider.span_at(&[PAYLOAD]).line, message).into());
    }

    let other_use = providers.iter().find_map(|(_, provider)| {
        let is_taken = |setting: &&str| provider.text_field(setting) == Some(key);
        let setting = OTHER_METADATA.into_iter().find(is_taken)?;
        Some((setting, provider.span_at(&[setting]).line))
    });
    if let Some((setting, line)) = other_use {
        let message = format!(
            "{setting} already uses the metadata key {key}, so the claims can't be stored there. Give the rule's scope \
             another metadata_key. {NEW_SCOPE}"
        );
        return Err(Diagnostic::at(line, message).into());
    }

    if needs_issuer {
        let message = format!("{}. {NEW_SCOPE}", advice_to_add_issuer(key));
        return Err(Diagnostic::at(first_provider.line, message).into());
    }

    for (index, filter) in filters.iter().enumerate() {
        for (name, provider) in filter.jwt_providers() {
            let provider_part = part
                .find_mut(&format!("{FILTERS}[{index}].typed_config"))
                .and_then(|typed_config| typed_config.at_mut(&["providers", name]));
            require_editable(provider_part, provider.span())?.set(PAYLOAD, Part::from_text(key));

            let message = format!(
                "the provider {name} has {PAYLOAD}: {key}, so that the rule's scope can read the token's claims"
            );
            changes.push(
                Diagnostic::at(provider.line, message).about(format!("payload {name} {key}")),
            );
        }
    }

    Ok(())
}

fn advice_to_add_issuer(metadata_key: &str) -> String {
    format!(
        "jwt_authn has several providers, so two different callers may have the same value in a claim. To tell \
         them apart, add {{ jwt_claim: iss, metadata_key: {metadata_key} }} to the scope"
    )
}

/// Whether the rule's scope reads JWT claims, but not `iss`.
fn has_claims_without_issuer(rule: &Rule) -> bool {
    claims(rule).next().is_some() && claims(rule).all(|claim| claim.name != "iss")
}

/// A JWT claim that a scope reads.
struct Claim<'r> {
    name: &'r str,
    metadata_key: &'r str,
}

fn claims(rule: &Rule) -> impl Iterator<Item = Claim<'_>> {
    scope_parts(rule).iter().filter_map(|part| {
        let ScopePart::JwtClaim {
            claim,
            metadata_key,
        } = part
        else {
            return None;
        };
        Some(Claim {
            name: claim,
            metadata_key,
        })
    })
}

/// Exempts the filter's responses from `local_reply_config`, which would wrap the service's
/// response as if it were an error of Envoy.
pub fn exempt_own_replies(
    manager: ConnectionManager<'_>,
    part: &mut Part,
    changes: &mut Vec<Diagnostic>,
) -> Result<(), Error> {
    let Some(replies) = part.get_mut("local_reply_config") else {
        return Ok(());
    };

    let mapper = Part::parse(include_str!("../parts/own-replies.yaml"))?;
    replies.insert("mappers", 0, mapper);

    changes.push(Diagnostic::at(
        replies.line().unwrap_or(manager.span().line),
        "local_reply_config has a new first mapper, so that your own mappers and formats don't change the filter's \
         responses",
    ).about("local-replies"));
    Ok(())
}
