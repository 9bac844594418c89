//! `idempotency validate`: checks a plugin configuration and the Envoy configuration around it.

mod against;
mod allow;
mod buffers;
mod codes;
mod direct;
pub mod execution;
mod grpc;
mod istio;
mod link;
mod lookup;
mod matcher;
mod mesh;
mod mesh_routes;
mod module_path;
pub mod native;
mod neighbours;
mod order;
mod outcome;
mod outline;
mod overlap;
mod password;
mod path_set;
mod paths;
mod presence;
mod print;
mod reader;
mod report;
mod reroute;
mod route_match;
mod route_table;
mod routes;
pub mod rules;
mod service;
pub mod surroundings;
mod trie;

use std::path::PathBuf;

use idempotency::config::{self, Config};
use idempotency_manifest::{Filter, Group, Set};

use self::lookup::{
    did_you_mean, endpoint_addresses, http_options, internal_target, network_filters, protocol_line,
};
use self::outcome::Outcome;
use self::print::{to_json, to_text};
use self::report::{Finding, Found, Report, Severity};
use crate::exit::{Exit, Failure};
use crate::output::Output;

pub use self::allow::allowed_warnings;

/// Check a plugin configuration, or the files of Envoy, Istio or Envoy Gateway as one set.
///
/// A file is a plugin configuration (JSON or YAML), or contains some: an Envoy bootstrap, xDS file or /config_dump, EnvoyFilter, WasmPlugin,
/// TrafficExtension, EnvoyExtensionPolicy, EnvoyPatchPolicy, or a ConfigMap with one of them, with any number of
/// documents. Kubernetes resources are compared across files. Files that an Envoy file refers to are read too. Each configuration is read by the filter's own loader.
/// In a file of Envoy, the command also checks everything that the filter relies on: how it is loaded, the filters in front
/// of it and behind it, the body reader, the way to Redis, the execution listener, and what copies requests. If a part is missing from the
/// file, the finding is only a warning.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit code 0: no errors; 1: errors, or warnings with --strict; 2: a file can't be read.\n\
    The codes in brackets are explained in docs/validate.md."
)]
pub struct Args {
    /// The files and folders to check; - is standard input.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Also report the changes since this file or folder that make retries of earlier requests run again or fail; - is standard
    /// input. May be repeated.
    #[arg(long, value_name = "OLD")]
    against: Vec<PathBuf>,
    /// Treat warnings as errors.
    #[arg(long)]
    strict: bool,
    /// Don't report this finding: its code, or for a `config` warning the setting, such as on_failure. CODE@PLACE allows it
    /// in one place: FILE, FILE:LINE, FILE:PATH, KIND/NAME or rule/NAME. May be repeated.
    #[arg(long, value_name = "CODE")]
    allow: Vec<String>,
    /// Check each file alone, and not as one set.
    #[arg(long)]
    separately: bool,
    /// Treat a module path that doesn't exist on this machine as an error.
    #[arg(long)]
    require_module: bool,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let old = against::read(&args.against, &args.files, args.separately)?;
    let set = Set::read(&args.files, args.separately)?;
    let has_filter = !args.separately && set.filters().next().is_some();
    let mut reports: Vec<Report> = set.groups.iter().map(|group| check(&set, group)).collect();
    for (group, report) in set.groups.iter().zip(&mut reports) {
        presence::check_filter(group, has_filter && !set.needs_own_filter(group), args.separately, report);
        presence::check_kinds(&group.manifest, report);
        module_path::check(&set, group, args.require_module, report);
    }
    if !args.separately {
        presence::check_duplicates(&set, &mut reports);
    }
    if let Some(old) = &old {
        against::check(&set, old, &mut reports);
    }
    let outcome = Outcome::new(&set, reports, &args.allow);
    if output.json {
        output.print_json(&to_json(&set, &outcome));
    } else {
        output.print(&to_text(&set, &outcome, args.strict));
    }
    let fails = outcome.count(Severity::Error) > 0 || (args.strict && outcome.count(Severity::Warning) > 0);
    Ok(if fails { Exit::Findings } else { Exit::Ok })
}

fn check(set: &Set, group: &Group) -> Report {
    let manifest = &group.manifest;
    let mut report = Report::default();
    let mut loaded = Vec::new();
    for missing in &manifest.unread {
        report.warn(
            "unread-file",
            ("", missing.node.line),
            format!("{} can't be read, so what is in it is not checked", missing.path),
            "run the command where Envoy runs, or in a folder above the file",
        );
        report.unchecked("files that can't be read");
    }
    for filter in &manifest.filters {
        if let Some(config) = load(filter, &mut report) {
            rules::check(manifest, filter, &config, &mut report);
            surroundings::check(manifest, filter, &config, &mut report);
            order::check(manifest, filter, &config, &mut report);
            matcher::check(filter, &config, &mut report);
            routes::check(manifest, filter, &config, &mut report);
            reroute::check(manifest, filter, &config, &mut report);
            if let Some(redis) = config.redis() {
                link::check(manifest, filter, redis, &mut report);
                service::check(manifest, filter, redis, &mut report);
            }
            execution::check(manifest, filter, &config, &mut report);
            direct::check(manifest, filter, &config, &mut report);
            grpc::check(manifest, filter, &config, &mut report);
            native::check(manifest, filter, &config, &mut report);
            presence::note_gaps(manifest, filter, &mut report);
            loaded.push((filter, config));
        } else {
            report.unchecked("all around a configuration with errors");
        }
    }
    order::check_pairs(&loaded, &mut report);
    reader::check(manifest, &loaded, &mut report);
    if loaded.iter().any(|(_, config)| config.redis().is_some()) {
        password::check(set, group, &mut report);
    }
    mesh::check(manifest, &mut report);
    istio::check(manifest, &mut report);
    neighbours::check(manifest, &loaded, &mut report);
    link::warn_of_old_link(manifest, &mut report);
    report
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
                let place = (&*at(&warning.path), plugin.line_at(&warning.path));
                report.push(Finding::of_loader(&warning, &config, place));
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
