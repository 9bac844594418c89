//! The scope for `--scope jwt:CLAIM`, whose tokens the user's own `jwt_authn` verifies.

use std::collections::BTreeSet;
use std::path::Path;

use envoy_templates::starter::Caller;
use idempotency_add_filter::{SHARED_METADATA_KEY, Survey, TokenProvider};

use crate::exit::Failure;
use crate::output::Output;

/// The key that `protect` gives to providers that have none.
const METADATA_KEY: &str = "jwt";
const ISSUER: &str = "iss";

/// The scope that tells the callers of all providers apart. The filter refuses a request without
/// these claims, so one without a verified token shares no scope.
pub fn caller(
    claim: &str,
    survey: &Survey,
    bootstrap: &Path,
    output: &Output,
) -> Result<Caller, Failure> {
    let file = bootstrap.display();
    let at = |line: usize, message: &str| format!("{file}: line {line}: {message}");

    if let Some(chain) = survey
        .chains
        .iter()
        .find(|chain| chain.providers.is_empty())
    {
        return Err(Failure::usage(at(
            chain.line,
            "--scope jwt: these http_filters have no jwt_authn filter that verifies tokens\n  -> add \
             envoy.filters.http.jwt_authn. If something else authenticates the caller and sets a header, pass --scope \
             header:NAME with that header instead",
        )));
    }

    let providers: Vec<&TokenProvider> = survey
        .chains
        .iter()
        .flat_map(|chain| &chain.providers)
        .collect();
    check_providers(&providers).map_err(|(line, why)| Failure::usage(at(line, &why)))?;

    let written_key = providers
        .iter()
        .find_map(|provider| provider.metadata_key.as_deref());
    let metadata_key = written_key.unwrap_or(METADATA_KEY);
    for provider in providers_left_out(survey) {
        let message = format!(
            "the provider {} has no payload_in_metadata, so the filter can't read the claims of its tokens. Once you \
             enforce, a protected request with such a token gets 400\n  -> if clients use these tokens for protected \
             requests, set payload_in_metadata: {metadata_key}. {SHARED_METADATA_KEY}",
            provider.name
        );
        output.warn(&at(provider.line, &message));
    }

    let mut names = vec![claim.to_owned()];
    if claim != ISSUER && !has_one_issuer(survey, &providers) {
        names.push(ISSUER.to_owned());
    }
    Ok(Caller::Claims {
        names,
        metadata_key: metadata_key.to_owned(),
    })
}

/// The error for a scope with a credential, where a claim can name each caller.
pub fn credential_refusal(bootstrap: &Path) -> Failure {
    Failure::usage(format!(
        "--scope: nothing was written, because {} demands a token for these requests. A token or a cookie can change \
         between a request and its retry. The retry then doesn't get the stored response, and may run again\n  -> pass \
         --scope jwt:sub, which stays the same when a token is refreshed. If several callers share one sub, name a \
         claim that tells them apart instead",
        bootstrap.display()
    ))
}

/// Fails, with a line, if no one scope can tell the callers of these providers apart.
fn check_providers(providers: &[&TokenProvider]) -> Result<(), (usize, String)> {
    let mut keyed = providers
        .iter()
        .filter_map(|provider| Some((provider.line, provider.metadata_key.as_deref()?)));
    if let Some((_, first)) = keyed.next()
        && let Some((line, other)) = keyed.find(|(_, key)| *key != first)
    {
        let why = format!(
            "--scope jwt: the providers put their claims under different metadata keys, {first} and {other}, but a \
             scope can read only one metadata key\n  -> give them the same payload_in_metadata. Also change the key \
             wherever your file reads the old one, such as in an RBAC policy, or that check stops working. \
             {SHARED_METADATA_KEY}"
        );
        return Err((line, why));
    }

    // Several filter chains may repeat one provider.
    let names: BTreeSet<&str> = providers.iter().map(|provider| &*provider.name).collect();
    let unbound = providers.iter().find(|provider| provider.issuer.is_none());
    if let Some(provider) = unbound.filter(|_| names.len() > 1) {
        let why = format!(
            "--scope jwt: the provider {} has no issuer, so one of its tokens could impersonate a caller of another \
             provider\n  -> set its issuer",
            provider.name
        );
        return Err((provider.line, why));
    }

    Ok(())
}

/// The providers to which `protect` adds no key, because another in their chain has it. Filters
/// that read the key would begin to trust them.
fn providers_left_out(survey: &Survey) -> impl Iterator<Item = &TokenProvider> {
    let has_key = |provider: &TokenProvider| provider.metadata_key.is_some();

    survey
        .chains
        .iter()
        .filter(move |chain| chain.providers.iter().any(has_key))
        .flat_map(|chain| &chain.providers)
        .filter(move |provider| !has_key(provider))
}

/// Whether each chain has one provider, and all of them accept only the same issuer.
fn has_one_issuer(survey: &Survey, providers: &[&TokenProvider]) -> bool {
    let issuers: BTreeSet<Option<&str>> = providers
        .iter()
        .map(|provider| provider.issuer.as_deref())
        .collect();

    providers.len() == survey.chains.len() && issuers.len() == 1 && !issuers.contains(&None)
}
