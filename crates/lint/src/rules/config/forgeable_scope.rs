//! Finds the headers of a scope that a client can set, where a file shows the whole way from it.
//!
//! A mesh's resources don't show that way, nor does a `/config_dump`, which may be a sidecar's.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use envoy_config::run::forwarded_names;
use envoy_config::scope_parts;
use idempotency::config::{Config, Mode, Rule, ScopePart};
use idempotency_manifest::{FileKind, Filter, Manifest, Node};
use idempotency_model::envoy::Site;
use idempotency_model::meaning::{HeaderOrigin, WayToFilter};

use super::rules::RuleWarnings;
use crate::codes::Code;
use crate::report::Report;

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    if let Some(run) = filter.plugin.run() {
        check_run(run, filter, config, report);
    } else if matches!(manifest.kind, FileKind::Bootstrap | FileKind::ConfigMap(_)) {
        check_bootstrap(manifest, filter, config, report);
    }
}

fn check_bootstrap(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let headers = scope_headers(config);
    if headers.is_empty() {
        return;
    }
    let Some(site) = Site::of(manifest, filter, config) else {
        return;
    };

    let way = WayToFilter::new(site);
    for (header, index) in headers {
        let is_reader = |rule: &Rule| headers_of(rule).contains(&header);
        let (message, advice) = match way.origin(&header, is_reader) {
            HeaderOrigin::Envoy => continue,
            HeaderOrigin::Partly { filter, gap } => (
                format!(
                    "{filter} doesn't set {header} in every covered request, so a client may pose as another caller: {gap}"
                ),
                "list the header in internal_only_headers, which removes the client's own, or let that filter always set it",
            ),
            HeaderOrigin::Copied(filter) => (
                format!(
                    "{filter} copies what a client may set, and {header} gets that value, so a client can pose as another caller"
                ),
                "let your authentication set the copied header first. If no client can set it, accept this with the comment \
                 `# validate --allow scope-forgeable` in Envoy's file",
            ),
            HeaderOrigin::Unseen(filters) => (
                format!(
                    "the file doesn't show that {} sets {header}: if nothing does, a client can pose as another caller",
                    filters.join(" or ")
                ),
                "list it in internal_only_headers, or see that your authentication replaces the client's own, and accept \
                 this with the comment `# validate --allow scope-forgeable` in Envoy's file",
            ),
            HeaderOrigin::Client => (
                format!(
                    "no filter sets {header}, so a client can pose as another caller, unless a proxy in front sets it"
                ),
                "let your authentication set it, or use a claim of jwt_authn as the scope. Behind such a proxy, accept this \
                 with the comment `# validate --allow scope-forgeable` in Envoy's file",
            ),
        };

        let span = filter.plugin.span_at(&format!("rules[{index}].scope"));
        report.warn(Code::ScopeForgeable, (&filter.path, span), message, advice);
    }
}

/// `run` has no filter that sets a caller's header, so only a proxy in front can.
fn check_run(run: &Node, filter: &Filter, config: &Config, report: &mut Report) {
    let Some(listen) = run.text_field("listen").filter(|listen| is_public(listen)) else {
        return;
    };

    let peers = run.get("trusted_proxy").unwrap_or(&Node::NULL);
    if peers.any(&|peer| peer.text().is_some_and(|peer| peer != "none")) {
        return;
    }
    let removes_forwarded = peers.any(&|peer| peer.text().is_some());
    check_public_address(listen, removes_forwarded, filter, config, report);
}

/// Checks a `run` that other machines reach at `listen`, and that trusts no proxy. With
/// `skips_forwarded`, headers such as `x-forwarded-user` don't count.
pub fn check_public_address(
    listen: &str,
    skips_forwarded: bool,
    filter: &Filter,
    config: &Config,
    report: &mut Report,
) {
    let forwarded = forwarded_names(config);

    for (header, index) in scope_headers(config) {
        // Envoy puts the peer's address into x-forwarded-for.
        let is_exempt =
            header == "x-forwarded-for" || (skips_forwarded && forwarded.contains(header.as_str()));
        if is_exempt {
            continue;
        }

        let mut warnings = RuleWarnings {
            filter,
            index,
            report,
        };
        warnings.add(
            Code::ScopeForgeable,
            ".scope",
            format!("every client that reaches {listen} can set {header}, and pose as another caller"),
            "use a token's claim as the scope. If a proxy sets the header and is the only way to this address, name it in \
             run.trusted_proxy or --trusted-proxy",
        );
    }
}

/// Whether other machines may reach a value of `run.listen`. A port alone is on loopback.
fn is_public(listen: &str) -> bool {
    let listen = listen.trim_start_matches("http://").trim_end_matches('/');
    if let Ok(address) = listen.parse::<SocketAddr>() {
        return !address.ip().to_canonical().is_loopback();
    }

    let host = listen.rsplit_once(':').map_or("", |(host, _)| host);
    !host.is_empty() && !host.eq_ignore_ascii_case("localhost")
}

/// The headers of all scopes, each with the index of its first rule.
fn scope_headers(config: &Config) -> BTreeMap<String, usize> {
    let mut headers = BTreeMap::new();

    for (index, rule) in config.rules.iter().enumerate() {
        for header in headers_of(rule) {
            headers.entry(header).or_insert(index);
        }
    }

    headers
}

/// The headers, in lower case, that name the caller of an enforced rule. A credential is meant to
/// come from the client.
fn headers_of(rule: &Rule) -> Vec<String> {
    if rule.mode != Mode::Enforce {
        return Vec::new();
    }

    scope_parts(rule)
        .iter()
        .filter(|part| !part.is_credential())
        .filter_map(header_of)
        .map(str::to_ascii_lowercase)
        .collect()
}

fn header_of(part: &ScopePart) -> Option<&str> {
    if let ScopePart::Header(name) = part {
        return Some(name);
    }

    if let ScopePart::Property(path) = part
        && let [request, headers, name] = path.as_slice()
        && request == "request"
        && headers == "headers"
    {
        return Some(name);
    }
    None
}
