//! `idempotency validate`: checks a plugin configuration and the Envoy configuration around it.

mod buffers;
mod direct;
mod drain;
pub mod execution;
mod istio;
mod link;
mod lookup;
mod matcher;
mod mesh;
mod mesh_routes;
pub mod native;
mod order;
mod password;
mod print;
mod reader;
mod report;
mod reroute;
mod routes;
pub mod rules;
mod service;
pub mod surroundings;

use std::path::PathBuf;

use idempotency::config::{self, Config, StoreConfig};

pub use self::lookup::active;
use self::lookup::{
    did_you_mean, endpoint_addresses, http_options, internal_target, network_filters, protocol_line,
};
use self::print::{to_json, to_text};
use self::report::{Found, Report, Severity};
use crate::exit::{Exit, Failure};
use crate::manifest::{File, Filter, Host};
use crate::output::Output;

/// Check a plugin configuration, or a whole Envoy, Istio or Envoy Gateway file.
///
/// A file is a plugin configuration (JSON or YAML), or contains some: an Envoy bootstrap, xDS file or /config_dump, EnvoyFilter, WasmPlugin,
/// TrafficExtension, EnvoyExtensionPolicy, EnvoyPatchPolicy, or a ConfigMap with one of them, with any number of
/// documents. Files that an Envoy file refers to are read too. Each configuration is read by the filter's own loader.
/// In a file of Envoy, the command also checks everything that the filter relies on: how it is loaded, the filters in front
/// of it and behind it, the body reader, the way to Redis, the execution listener, and what copies requests. If a part is missing from the
/// file, the finding is only a warning.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit code 0: no errors; 1: errors, or warnings with --strict; 2: a file can't be read.\n\
    The codes in brackets are explained in docs/command.md."
)]
pub struct Args {
    /// The files to check; - is standard input.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Treat warnings as errors.
    #[arg(long)]
    strict: bool,
    /// Don't report this finding: its code, or for a `config` warning the setting, such as on_failure. May be repeated.
    #[arg(long, value_name = "CODE")]
    allow: Vec<String>,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let mut reports = Vec::new();
    for path in &args.files {
        let file = File::read(path)?;
        let mut report = check(&file)?;
        report.findings.retain(|finding| !args.allow.iter().any(|allowed| finding.is(allowed)));
        reports.push((file.name, report));
    }
    let errors: usize = reports.iter().map(|(_, report)| report.count(Severity::Error)).sum();
    let warnings: usize = reports.iter().map(|(_, report)| report.count(Severity::Warning)).sum();
    if output.json {
        output.print_json(&to_json(&reports));
    } else {
        output.print(
            &reports.iter().map(|(name, report)| to_text(name, report, args.strict)).collect::<String>(),
        );
    }
    Ok(if errors > 0 || (args.strict && warnings > 0) { Exit::Findings } else { Exit::Ok })
}

fn check(file: &File) -> Result<Report, Failure> {
    let manifest = file.manifest()?;
    let mut report = Report {
        link_filters: manifest.link_filters.len(),
        body_readers: manifest.readers.len(),
        ..Report::default()
    };
    let mut loaded = Vec::new();
    for missing in &manifest.unread {
        report.warn(
            "unread-file",
            ("", missing.node.line),
            format!("{} can't be read, so what is in it is not checked", missing.path),
            "run the command where Envoy runs, or in a folder above the file",
        );
    }
    for filter in &manifest.filters {
        if let Some(config) = load(filter, &mut report) {
            rules::check(&manifest, filter, &config, &mut report);
            surroundings::check(&manifest, filter, &config, &mut report);
            order::check(&manifest, filter, &config, &mut report);
            matcher::check(filter, &config, &mut report);
            routes::check(&manifest, filter, &config, &mut report);
            reroute::check(&manifest, filter, &config, &mut report);
            if let StoreConfig::Redis(redis) = &config.store {
                link::check(&manifest, filter, redis, &mut report);
                service::check(&manifest, filter, redis, &mut report);
            }
            execution::check(&manifest, filter, &config, &mut report);
            direct::check(&manifest, filter, &config, &mut report);
            native::check(&manifest, filter, &config, &mut report);
            drain::check(&manifest, filter, &config, &mut report);
            loaded.push((filter, config));
        }
    }
    order::check_pairs(&loaded, &mut report);
    reader::check(&manifest, &loaded, &mut report);
    if loaded.iter().any(|(_, config)| matches!(config.store, StoreConfig::Redis(_))) {
        password::check(file, &manifest, &mut report);
    }
    mesh::check(&manifest, &mut report);
    istio::check(&manifest, &mut report);
    link::warn_of_old_link(&manifest, &mut report);
    let is_link_plugin = manifest.link_filters.iter().any(|filter| filter.host == Host::None);
    // The filter of a reader can be in another file, unless this one shows all that a request passes.
    let is_beside_filter = |reader: &Filter| reader.host == Host::EnvoyGateway || manifest.is_closed;
    let is_reader_alone = !manifest.readers.iter().all(is_beside_filter);
    if manifest.filters.is_empty() && !is_link_plugin && !is_reader_alone {
        report.error(
            "no-filter",
            ("", 0),
            "there is no idempotency filter in this file",
            "a filter is found by its configuration (store and rules), or by \"idempotency\" in its name, root_id or \
             module; a file of routes is checked with the file that refers to it",
        );
    }
    report.findings.sort_by_key(|finding| finding.severity);
    Ok(report)
}

/// Reads a plugin configuration with the filter's own loader, and reports its messages unchanged.
fn load(filter: &Filter, report: &mut Report) -> Option<Config> {
    let Filter { name, path, plugin, .. } = filter;
    let at = |inner: &str| match (path.as_str(), inner) {
        ("", inner) => inner.to_owned(),
        (path, "") => path.to_owned(),
        (path, inner) => format!("{path}: {inner}"),
    };
    let config = match config::load_with_warnings(&plugin.json) {
        Ok((config, warnings)) => {
            for warning in warnings {
                let line = plugin.line_at(&warning.path);
                report.warn("config", (&at(&warning.path), line), warning.message, "");
            }
            for number in plugin.grouped_numbers() {
                let (written, read) = (number.unquoted.as_deref(), number.integer());
                let message =
                    format!("{} is read as {}", written.unwrap_or_default(), read.unwrap_or_default());
                report.warn(
                    "ambiguous-number",
                    (path, number.line),
                    message,
                    "write the number without a point",
                );
            }
            Some(config)
        }
        Err(errors) => {
            for error in errors.0 {
                let line = plugin.line_of(&error.path, &error.message);
                let advice = plugin.advice(&error.message);
                report.error("config", (&at(&error.path), line), error.message, advice);
            }
            None
        }
    };
    let sustained = config.as_ref().and_then(Config::sustained_keys_per_100_seconds);
    report.filters.push(Found {
        name: name.clone(),
        path: path.clone(),
        valid: config.is_some(),
        rules: config.as_ref().map(|config| config.rules.iter().map(|rule| rule.name.clone()).collect()),
        sustained_keys_per_second: sustained.map(|keys| keys as f64 / 100.0),
        sustained_response_bytes: config.as_ref().and_then(Config::sustained_response_bytes),
        capacity_note: config.as_ref().and_then(Config::capacity_note),
    });
    config
}
