//! `idempotency explain`: what the filter would do with a request.

mod args;
mod filters_in_front;
mod report;
mod request;

use envoy_templates::blocks::Pinning;
use envoy_yaml::{File, Lookup, Set};
use idempotency::config::Config;
use idempotency_explain::{Verdict, explain, is_detached};
use idempotency_protect::folder::LastOutput;
use idempotency_protect::notes::Notes;
use idempotency_settings::{ConfigFile, Settings, Store, StoreArgs};

pub use self::args::Args;
use crate::config_file;
use crate::exit::{Exit, Failure};
use crate::output::Output;

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let file = read_file(args, output)?;
    let flags = StoreArgs::from_addresses(args.store.clone(), args.redis.clone());
    let settings = Settings::for_rules(&flags, &file)?;

    output.warn_of(settings.warnings.iter().chain(&file.warning()));
    warn_of_unused_store(&settings, &file, &flags, output);

    let mut config = settings.load(&file)?.config;
    // The fake proxy has no body reader, and the result is the same wherever the body comes from.
    config.body_from = idempotency::config::BodyFrom::Envoy;

    output.warn_of(idempotency_check::rule_warnings(&config));
    let set = Set::from_file(file.file.clone(), Lookup::WorkingDirectoryFirst)?;
    filters_in_front::warn(&set, output);

    let mut request = request::read(args)?;
    output.warn_of(request.check_variables(&config.rules)?);
    output.warn_of(request.scope_advice(&config.rules));

    let is_route_detached = is_detached(&set, args.filter.as_deref(), &request);
    if is_route_detached == Some(true) {
        request.meet(Pinning::condition());
    }
    let explanation = explain(&config, &request, is_route_detached)?;

    if output.json {
        output.print_json(&serde_json::json!(explanation));
    } else {
        output.print(&report::to_text(
            &explanation,
            key_label(&settings.store, &file, &config),
        ));
    }
    Ok(if matches!(explanation.verdict, Verdict::Refused { .. }) {
        Exit::Findings
    } else {
        Exit::Ok
    })
}

/// Without FILE, the last output of `protect` comes before its settings, which Envoy may not have
/// yet.
fn read_file(args: &Args, output: &Output) -> Result<ConfigFile, Failure> {
    let filter = args.filter.as_deref();
    if let Some(path) = &args.file {
        return Ok(ConfigFile::read(path, filter)?);
    }

    let settings = File::read(&config_file::find("FILE", output)?)?;
    if let Ok(Some(last)) = LastOutput::read_for(&settings) {
        output.warn_of(last.warning());
        return Ok(last.file);
    }
    Ok(ConfigFile::parse(settings, filter)?)
}

/// Warns of a flag or a variable that names a store to no effect.
fn warn_of_unused_store(
    settings: &Settings,
    file: &ConfigFile,
    flags: &StoreArgs,
    output: &Output,
) {
    match settings.store.named_by() {
        Some(flag) if !settings.completes(file) => output.warn(&format!(
            "{flag} has no effect: the file names its own store"
        )),
        _ if file.run.is_some() && !flags.is_named() => {
            output.warn_of(StoreArgs::unread_variables("explain"))
        }
        _ => {}
    }
}

/// The report's label for the record's key in the store.
fn key_label(store: &Store, file: &ConfigFile, config: &Config) -> &'static str {
    if config.redis().is_none_or(|redis| redis.service.is_none()) {
        return "Redis key";
    }

    match store_behind_service(store, file) {
        Store::Redis(_) => "Redis key",
        Store::Database(_) => "database key",
        Store::Unnamed => "record name",
    }
}

/// The store that the flags or the section `run` name, or else the section `envoy` or its output.
fn store_behind_service(store: &Store, file: &ConfigFile) -> Store {
    if store.is_named() {
        return store.clone();
    }

    let noted = || {
        let manifest = file.file.manifest().ok()?;
        Some(Notes::read(&file.file, &manifest).ok()??.store)
    };
    let of_section = file.envoy.as_ref().map(|section| section.store.clone());

    of_section
        .or_else(noted)
        .and_then(|settings| settings.store("".as_ref()).ok())
        .unwrap_or_default()
}
