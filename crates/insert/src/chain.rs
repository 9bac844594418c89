//! Puts the filter among the HTTP filters, and adapts those of their settings that it depends on.

use std::collections::BTreeSet;

use envoy_config::snippet::Entries;
use idempotency::config::{Config, Rule, Scope, ScopePart, camel_case};
use idempotency_lint::envoy::{ConnectionManager, HttpFilter};
use idempotency_manifest::InputError;
use idempotency_manifest::edit::Part;
use serde_json::{Map, Value};

use crate::diagnostic::{Diagnostic, Error, found};

pub const FILTERS: &str = "http_filters";
const PAYLOAD: &str = "payload_in_metadata";

/// The filter's position: as late as it can be, since any filter may authenticate, and those in front keep the client's connection.
pub fn place(manager: ConnectionManager<'_>, config: &Config) -> Result<usize, Diagnostic> {
    let filters = manager.http_filters();
    let Some((_, others)) = filters.split_last().filter(|(last, _)| last.is_router()) else {
        return Err(Diagnostic::at(
            manager.span().line,
            "the last of these http_filters is not the router: add it",
        ));
    };
    let is_transcoder = |filter: &&HttpFilter<'_>| filter.package() == Some("grpc_json_transcoder");
    // In an execution listener, a limit would count apart from that for the other requests.
    let is_inline = config.longest_execute_timeout().is_none();
    let is_limit = |filter: &HttpFilter<'_>| {
        filter.is_rate_limit() || filter.package() == Some("bandwidth_limit")
    };
    let behind = others
        .iter()
        .rev()
        .take_while(|filter| is_transcoder(filter) || (is_inline && is_limit(filter)));
    let place = others.len() - behind.count();
    match others.iter().take(place).find(is_transcoder) {
        None => Ok(place),
        Some(transcoder) => Err(Diagnostic::at(
            transcoder.span().line,
            "the idempotency filter must be in front of the transcoder, and behind the filters that follow it: move the \
             transcoder right before the router",
        )),
    }
}

/// `cluster` leads to the execution listener of this manager.
pub fn insert(
    manager: &mut Part,
    place: usize,
    filter: Entries<'_>,
    cluster: Option<&str>,
) -> Result<(), Error> {
    let mut plugin: Map<String, Value> =
        serde_json::from_str(filter.json).map_err(|error| InputError(error.to_string()))?;
    if let Some(cluster) = cluster {
        plugin.remove(&camel_case("execute_cluster"));
        plugin.insert("execute_cluster".to_owned(), cluster.into());
    }
    let json = format!("{:#}", Value::Object(plugin));
    for entry in (Entries {
        json: &json,
        ..filter
    })
    .filters()
    .iter()
    .rev()
    {
        manager.insert(FILTERS, place, Part::parse(&entry.to_string())?);
    }
    Ok(())
}

/// Lets `jwt_authn` leave the claims where the scopes read them.
pub fn provide_claims(
    manager: ConnectionManager<'_>,
    config: &Config,
    part: &mut Part,
    changes: &mut Vec<Diagnostic>,
) -> Result<(), Error> {
    let filters = manager.http_filters();
    let providers: Vec<_> = (0..)
        .zip(&filters)
        .flat_map(|(index, filter)| filter.jwt_providers().map(move |it| (index, it)))
        .collect();
    let provided: BTreeSet<&str> = filters
        .iter()
        .flat_map(|filter| filter.jwt_payload_keys())
        .collect();
    let wanted: BTreeSet<&str> = config
        .active_rules()
        .flat_map(claims)
        .map(|(_, key)| key)
        .collect();
    let (Some(key), Some((_, (_, first)))) =
        (wanted.difference(&provided).next(), providers.first())
    else {
        return Ok(());
    };
    if let Some(own) = provided.first() {
        let message = format!(
            "jwt_authn leaves the claims under {own}, and a scope reads {key}: set metadata_key: {own} in that scope"
        );
        return Err(Diagnostic::at(first.span_at(&[PAYLOAD]).line, message).into());
    }
    let names_issuer =
        |rule| claims(rule).next().is_none() || claims(rule).any(|(claim, _)| claim == "iss");
    if providers.len() > 1 && !config.active_rules().all(names_issuer) {
        let message = format!(
            "jwt_authn has several providers, which may give two callers the same claim: add \
             {{ jwt_claim: iss, metadata_key: {key} }} to the scope"
        );
        return Err(Diagnostic::at(first.line, message).into());
    }
    for (index, (name, provider)) in providers {
        let config = part.find_mut(&format!("{FILTERS}[{index}].typed_config"));
        let own = config.and_then(|config| config.at_mut(&["providers", name]));
        found(own, provider.span())?.set(PAYLOAD, Part::from_text(key));
        changes.push(Diagnostic::at(
            provider.line,
            format!("the provider {name} has {PAYLOAD}: {key}, for the scope"),
        ));
    }
    Ok(())
}

/// Each claim of a rule's scope, with its metadata key.
fn claims(rule: &Rule) -> impl Iterator<Item = (&str, &str)> {
    let parts = if let Scope::Parts(parts) = &rule.scope {
        parts.as_slice()
    } else {
        &[]
    };
    parts.iter().filter_map(|part| {
        let ScopePart::JwtClaim {
            claim,
            metadata_key,
        } = part
        else {
            return None;
        };
        Some((claim.as_str(), metadata_key.as_str()))
    })
}

/// `local_reply_config` would wrap the service's response as if it were an error of Envoy.
pub fn keep_own_replies(
    manager: ConnectionManager<'_>,
    part: &mut Part,
    changes: &mut Vec<Diagnostic>,
) -> Result<(), Error> {
    if let Some(replies) = part.get_mut("local_reply_config") {
        replies.insert(
            "mappers",
            0,
            Part::parse(include_str!("../parts/own-replies.yaml"))?,
        );
        let line = replies.line().unwrap_or(manager.span().line);
        changes.push(Diagnostic::at(
            line,
            "local_reply_config has a first mapper, which leaves the filter's responses as they are",
        ));
    }
    Ok(())
}
