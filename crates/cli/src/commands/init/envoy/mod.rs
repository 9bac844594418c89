//! `idempotency init --envoy`: the file with which `protect` adds the filter to a user's own Envoy.

mod claims;
pub mod private;
mod section;
pub mod store;

use std::path::Path;

use envoy_templates::defaults::{RATE, RECORD_TTL};
use envoy_templates::starter::{Caller, Preamble};
use envoy_yaml::File;
use idempotency::config::Config;
use idempotency_add_filter::{CoveredRoutes, Survey};
use idempotency_protect::own::{insertion_error, routing_headers};

use self::store::Demand;
use super::draft::Draft;
use super::recipe::Rules;
use super::{Args, missing_scope};
use crate::exit::Failure;
use crate::output::Output;

/// Drafts the file for the user's `bootstrap`, and applies the options to the recipes' `rules`.
pub fn draft(
    args: &Args,
    bootstrap: &Path,
    rules: &mut Rules,
    output: &Output,
) -> Result<Draft, Failure> {
    let survey = read(args, bootstrap)?;
    output.warn_of(section::pause_warning(&survey));

    let mut options = args.rules.clone();
    if let Some(Caller::Jwt(claim)) = &options.scope {
        options.scope = Some(claims::caller(claim, &survey, bootstrap, output)?);
    }

    let (record_ttl, span) = if args.recipe.is_empty() {
        check_timeout(args, options.inline)?;
        options.scope.as_ref().ok_or_else(missing_scope)?;
        let record_ttl = args.record_ttl.unwrap_or(RECORD_TTL);
        (record_ttl, record_ttl)
    } else {
        if let Some(record_ttl) = args.record_ttl {
            rules.set_record_ttl(record_ttl)?;
        }
        rules.apply(&options, true)?;
        check_timeout(args, !rules.has_detached())?;

        // As for the embedded store, the default has room for the records of one day.
        let record_ttl = rules.record_ttl();
        let span = args.rate.map_or(record_ttl.min(RECORD_TTL), |_| record_ttl);
        (record_ttl, span)
    };
    let demand = Demand {
        rate: args.rate.unwrap_or(RATE),
        span,
        record_ttl,
    };

    let preamble = preamble(args, bootstrap, &survey, demand)?;
    if args.recipe.is_empty() {
        check_mode(args)?;
    }
    Ok(Draft {
        options,
        preamble,
        earlier_file: None,
    })
}

/// Compares the drafted rules of `config` with the routes that they cover. Fails if the scope doesn't
/// fit those routes, and otherwise returns the headers that the fingerprint needs.
pub fn check_routes(
    args: &Args,
    bootstrap: &Path,
    config: &Config,
) -> Result<Vec<String>, Failure> {
    let file = File::read(bootstrap)?;
    let routes = CoveredRoutes::from_file(&file, &args.listener, config)
        .map_err(|error| insertion_error(error, &file.name))?;

    if routes.has_token_beside_credential {
        return Err(claims::credential_refusal(bootstrap));
    }
    Ok(routing_headers::for_fingerprint(
        routes.choosing_headers,
        config,
    ))
}

fn read(args: &Args, bootstrap: &Path) -> Result<Survey, Failure> {
    const REMEDY: &str = "give the file that Envoy gets with -c";

    if bootstrap == Path::new("-") {
        return Err(Failure::usage(format!(
            "--envoy: the file can't be standard input, because `protect` must read it again later\n  -> {REMEDY}"
        )));
    }
    let file = File::read(bootstrap)
        .map_err(|error| Failure::usage(format!("--envoy: {error}\n  -> {REMEDY}")))?;

    let name = &file.name;
    if args.file.canonicalize().ok() == bootstrap.canonicalize().ok() {
        return Err(Failure::usage(format!(
            "{name} is your Envoy configuration, which `init` never overwrites. Specify another file to write"
        )));
    }

    Survey::from_file(&file, &args.listener).map_err(|error| insertion_error(error, name).into())
}

fn preamble(
    args: &Args,
    bootstrap: &Path,
    survey: &Survey,
    demand: Demand,
) -> Result<Preamble, Failure> {
    let mut preamble = store::preamble(args, survey, demand)?;

    let of_store = std::mem::take(&mut preamble.envoy);
    preamble.envoy = section::files(args, bootstrap);
    preamble.envoy.extend(of_store);
    preamble.envoy.extend(section::admin(args, survey));
    preamble.is_shadow = args.is_shadow();
    preamble.namespace.clone_from(&args.namespace.name);
    preamble.has_several_listeners = args.listener.len() > 1;
    Ok(preamble)
}

/// A gateway usually serves more than payments, so a rule for all its paths needs a decision.
pub fn check_mode(args: &Args) -> Result<(), Failure> {
    if args.mode.is_none() && args.rules.path.is_empty() {
        return Err(Failure::usage(
            "without --path, every POST and PATCH that has no Idempotency-Key would get 400, even a login\n  -> pass --path \
             with the prefix of your payments, such as /payments. To cover all paths, pass --mode shadow to watch the \
             traffic first, or --mode enforce",
        ));
    }
    Ok(())
}

fn check_timeout(args: &Args, is_inline: bool) -> Result<(), Failure> {
    if is_inline && args.rules.handling.timeout.is_some() {
        return Err(Failure::usage(
            "--timeout: an inline request is limited by the timeout of its route. Set that timeout in your Envoy \
             configuration, and leave out --timeout",
        ));
    }
    Ok(())
}
