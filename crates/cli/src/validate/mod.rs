//! `idempotency validate`: checks a plugin configuration and the Envoy configuration around it.

mod buffers;
mod direct;
mod drain;
pub mod execution;
mod istio;
mod link;
mod matcher;
mod mesh;
mod mesh_routes;
pub mod native;
mod order;
mod password;
mod reader;
mod reroute;
mod routes;
pub mod rules;
mod service;
pub mod surroundings;

use std::fmt::Write as _;
use std::path::PathBuf;

use idempotency::config::{self, Config, StoreConfig};
use serde::Serialize;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::manifest::{File, Filter, Host, Manifest, Node};
use crate::output::{DIM, ERROR, GOOD, Output, STRONG, WARNING};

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

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Error,
    Warning,
}

/// The field names are those of the `--json` output, as in [`Found`].
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    severity: Severity,
    /// A stable identifier for filtering and suppression.
    code: &'static str,
    path: String,
    line: Option<usize>,
    message: String,
    advice: String,
}

impl Finding {
    /// Whether this finding can be allowed. A missing configuration can not: the filter does not load without it.
    fn is(&self, allowed: &str) -> bool {
        if self.code != "config" {
            return self.code == allowed;
        }
        self.severity == Severity::Warning && self.path.rsplit('.').next() == Some(allowed)
    }
}

/// The findings of one file.
#[derive(Debug, Default)]
pub struct Report {
    findings: Vec<Finding>,
    filters: Vec<Found>,
    link_filters: usize,
    body_readers: usize,
}

#[derive(Debug, Serialize)]
struct Found {
    name: String,
    path: String,
    valid: bool,
    /// `None` if the configuration is invalid.
    rules: Option<Vec<String>>,
    sustained_keys_per_second: Option<f64>,
    /// The average size of a response up to which that rate holds.
    sustained_response_bytes: Option<u64>,
    #[serde(skip)]
    capacity_note: Option<String>,
}

impl Report {
    fn add(
        &mut self,
        severity: Severity,
        code: &'static str,
        at: (&str, usize),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        let (path, line) = (at.0.to_owned(), (at.1 > 0).then_some(at.1));
        let finding = Finding { severity, code, path, line, message: message.into(), advice: advice.into() };
        // Two filters that share a link produce the same findings.
        let is_same = |other: &Finding| {
            (other.code, &other.path, &other.message) == (finding.code, &finding.path, &finding.message)
        };
        if !self.findings.iter().any(is_same) {
            self.findings.push(finding);
        }
    }

    pub fn error(
        &mut self,
        code: &'static str,
        at: (&str, usize),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.add(Severity::Error, code, at, message, advice);
    }

    pub fn warn(
        &mut self,
        code: &'static str,
        at: (&str, usize),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.add(Severity::Warning, code, at, message, advice);
    }

    /// Reports an error for a self-contained file, and otherwise a warning.
    pub fn missing(
        &mut self,
        manifest: &Manifest,
        code: &'static str,
        at: (&str, usize),
        message: impl Into<String>,
        advice: impl Into<String>,
    ) {
        if manifest.is_closed {
            self.error(code, at, message, advice);
        } else {
            let message =
                format!("{}; this file is not a complete bootstrap, so it may be elsewhere", message.into());
            self.warn(code, at, message, advice);
        }
    }

    fn count(&self, severity: Severity) -> usize {
        self.findings.iter().filter(|finding| finding.severity == severity).count()
    }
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

/// The rules that are not switched off.
pub fn active(config: &Config) -> impl Iterator<Item = &config::Rule> {
    config.rules.iter().map(|rule| &**rule).filter(|rule| rule.mode != config::Mode::Off)
}

/// Suggests a similar name, if there is one: ` (did you mean redis-link?)`.
pub fn did_you_mean<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let distance = |one: &&str| strsim::damerau_levenshtein(name, one);
    let nearest = known.into_iter().min_by_key(distance).filter(|nearest| distance(nearest) <= 2);
    nearest.map(|nearest| format!(" (did you mean {nearest}?)")).unwrap_or_default()
}

/// The addresses of a cluster's endpoints.
pub fn endpoint_addresses(cluster: &Node) -> impl Iterator<Item = &Node> {
    let localities = cluster.list_at(&["load_assignment", "endpoints"]);
    let endpoints = localities.iter().flat_map(|locality| locality.list("lb_endpoints"));
    endpoints.filter_map(|endpoint| endpoint.at(&["endpoint", "address"]))
}

/// The internal listener that a cluster leads to, and the line that names it.
pub fn internal_target(cluster: &Node) -> Option<(&str, usize)> {
    endpoint_addresses(cluster).find_map(|address| {
        let name = address.at(&["envoy_internal_address", "server_listener_name"])?;
        Some((name.text()?, name.line))
    })
}

/// Returns the line that sets a cluster's protocol.
pub fn protocol_line(cluster: &Node) -> usize {
    http_options(cluster).map_or(cluster.line, |options| options.line_at(&["explicit_http_config"]))
}

/// A cluster's `HttpProtocolOptions`.
pub fn http_options(cluster: &Node) -> Option<&Node> {
    let options = cluster.get("typed_extension_protocol_options")?;
    options.members().iter().find(|(name, _)| name.ends_with("HttpProtocolOptions")).map(|(_, node)| node)
}

/// The network filters of a listener.
pub fn network_filters(listener: &Node) -> impl Iterator<Item = &Node> {
    let chains = listener.list("filter_chains").iter().chain(listener.get("default_filter_chain"));
    chains.flat_map(|chain| chain.list("filters"))
}

fn to_json(reports: &[(String, Report)]) -> serde_json::Value {
    let files = reports.iter().map(|(name, report)| {
        json!({
            "file": name,
            "filters": report.filters,
            "link_filters": report.link_filters,
            "body_readers": report.body_readers,
            "errors": report.count(Severity::Error),
            "warnings": report.count(Severity::Warning),
            "findings": report.findings,
        })
    });
    json!({ "files": files.collect::<Vec<_>>() })
}

fn to_text(file: &str, report: &Report, strict: bool) -> String {
    let mut text = String::new();
    let count = |count: usize, one: &str| format!("{count} {one}{}", if count == 1 { "" } else { "s" });
    let names: Vec<&str> =
        report.filters.iter().map(|found| found.name.as_str()).filter(|name| !name.is_empty()).collect();
    let named = if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
    let readers = match report.body_readers {
        0 => String::new(),
        readers => format!(", and {}", count(readers, "body reader")),
    };
    let _ = writeln!(
        text,
        "{STRONG}{file}{STRONG:#}: found {}{named}{readers}",
        count(report.filters.len(), "filter")
    );
    for Finding { severity, code, path, line, message, advice } in &report.findings {
        let (style, word) = match severity {
            Severity::Error => (ERROR, "error"),
            Severity::Warning => (WARNING, "warning"),
        };
        let line = line.map(|line| format!("line {line}, ")).unwrap_or_default();
        let path = if path.is_empty() { "the file" } else { path };
        let _ = writeln!(text, "{style}{word}[{code}]{style:#} {DIM}{line}{DIM:#}{path}: {message}");
        if !advice.is_empty() {
            let _ = writeln!(text, "  {DIM}->{DIM:#} {advice}");
        }
    }
    for found in &report.filters {
        if let (Some(rate), Some(note)) = (found.sustained_keys_per_second, &found.capacity_note) {
            let _ =
                writeln!(text, "{file}: the embedded store sustains {rate:.1} new keys per second {note}");
        }
    }
    let (errors, warnings) = (report.count(Severity::Error), report.count(Severity::Warning));
    let rules: Vec<_> = report.filters.iter().filter_map(|found| found.rules.clone()).flatten().collect();
    let rules = match rules.as_slice() {
        [] => String::new(),
        [one] => format!(", rule {one}"),
        all => format!(", rules {}", all.join(", ")),
    };
    if errors == 0 && !(strict && warnings > 0) {
        let warned = if warnings > 0 { format!(", {}", count(warnings, "warning")) } else { String::new() };
        let _ = writeln!(text, "{file}: {GOOD}ok{GOOD:#}{rules}{warned}");
    } else {
        let _ = writeln!(
            text,
            "{file}: {ERROR}{}{ERROR:#}, {}",
            count(errors, "error"),
            count(warnings, "warning")
        );
    }
    text
}
