//! Finds the headers of a scope that a client can set, if a file shows the whole path from the
//! client to the filter.
//!
//! A mesh's resources don't show that path, nor does a `/config_dump`, which may be a sidecar's.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use envoy_model::envoy::{FilterPosition, Listener};
use envoy_model::meaning::{HeaderOrigin, PrecedingFilters};
use envoy_templates::run::forwarded_names;
use envoy_templates::{SUBJECT, caller_headers, has_authorization, has_subject};
use envoy_yaml::{FileKind, Filter, Manifest, Node};
use idempotency::config::{Config, Rule};

use super::rules::RuleWarnings;
use crate::codes::Code;
use crate::report::Report;

const ACCEPT: &str = "accept this with the comment `# validate --allow scope-forgeable`";
const IS_SECRET: &str = "if the value is a secret such as an API key";
const NEW_SCOPE: &str = "With a new scope, retries of earlier requests run again";
const REMOVE_EARLY: &str = "remove the client's own header in early_header_mutation_extensions";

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
    let Some(position) = FilterPosition::for_filter(manifest, filter, config) else {
        return;
    };

    let way = PrecedingFilters::new(position);
    let has_internal_callers = position.manager.has_internal_callers();
    let is_local = position
        .manager
        .listener()
        .is_some_and(Listener::is_on_this_machine);
    let proven = rules_that_prove_callers(&way, config, &headers);
    let is_exposed = |rule: &Rule| !proven.contains(rule.name.as_str());

    for header in &headers {
        let is_reader = |rule: &Rule| is_exposed(rule) && caller_headers(rule).contains(header);
        let Some(index) = config.rules.iter().position(|rule| is_reader(rule)) else {
            continue;
        };
        let origin = way.origin(header, is_reader);
        let Some((mut message, mut advice)) = describe(header, &origin, has_internal_callers)
        else {
            continue;
        };

        if way.is_internal_only(header) && !matches!(origin, HeaderOrigin::Copied(_)) {
            message.push_str(
                ". internal_only_headers doesn't remove it from requests that come through a load \
                 balancer whose address is in internal_address_config",
            );
            advice = format!(
                "{REMOVE_EARLY}, or remove internal_address_config. Then a filter must set the \
                 header, or every covered request gets 400. If your load balancer overwrites the \
                 header, or no client's request comes through such an address, {ACCEPT}"
            );
        }

        let span = filter.plugin.span_at(&format!("rules[{index}].scope"));
        let at = (filter.path.as_str(), span);
        report.warn_or_stop(
            !is_local,
            (Code::ScopeForgeable, header.clone()),
            at,
            message,
            advice,
        );
    }
}

/// The names of the rules whose scope tells each caller from all others. With any header beside
/// that, a client reaches only its own records.
fn rules_that_prove_callers<'c>(
    way: &PrecedingFilters<'_>,
    config: &'c Config,
    headers: &BTreeSet<String>,
) -> BTreeSet<&'c str> {
    let mut names = BTreeSet::new();
    let mut add = |is_proven: &dyn Fn(&Rule) -> bool| {
        let proven = config.rules.iter().filter(|rule| is_proven(rule));
        names.extend(proven.map(|rule| rule.name.as_str()));
    };

    // A filter in front may replace the clients' credentials with one for all.
    if config.rules.iter().any(|rule| has_authorization(rule))
        && way.origin("authorization", has_authorization) == HeaderOrigin::Client
    {
        add(&has_authorization);
    }

    if way.has_one_issuer() {
        add(&has_subject);

        for header in headers {
            let is_reader = |rule: &Rule| caller_headers(rule).contains(header);
            if way.has_claim(header, SUBJECT, is_reader) {
                add(&is_reader);
            }
        }
    }

    names
}

/// Words the message and the advice; `None` if no client can set the header.
fn describe(
    header: &str,
    origin: &HeaderOrigin<'_>,
    has_internal_callers: bool,
) -> Option<(String, String)> {
    let removal = |of_others: &'static str| {
        if has_internal_callers {
            REMOVE_EARLY
        } else {
            of_others
        }
    };

    Some(match origin {
        HeaderOrigin::Envoy => return None,
        HeaderOrigin::Partly { filter, gap } => (
            format!(
                "{filter} doesn't set {header} in every covered request, because {gap}. A client \
                 may then send that header itself, pose as another caller, and get that caller's \
                 stored responses"
            ),
            format!(
                "{}, or make that filter set the header in every request",
                removal(
                    "list the header in internal_only_headers, so that Envoy removes the value \
                     that a client sends"
                )
            ),
        ),
        HeaderOrigin::Copied(filter) => (
            format!(
                "{filter} copies a value that a client may set, and {header} gets that value. A \
                 client can therefore pose as another caller, and get that caller's stored \
                 responses"
            ),
            format!(
                "let your authentication set the copied header before that filter runs. If no \
                 client can set the copied header, {ACCEPT}"
            ),
        ),
        HeaderOrigin::Unseen(filters) => (
            format!(
                "the file doesn't show that {} sets {header}. If nothing sets that header, a \
                 client can send it, pose as another caller, and get that caller's stored \
                 responses",
                filters.join(" or ")
            ),
            format!(
                "{}. If your authentication replaces the value that a client sends, or \
                 {IS_SECRET}, {ACCEPT}",
                removal(
                    "list it in internal_only_headers, so that Envoy removes the value that a \
                     client sends"
                )
            ),
        ),
        HeaderOrigin::Client => (
            format!(
                "no filter sets {header}, the header that identifies the caller. Unless a proxy in \
                 front of Envoy sets that header, a client can pose as another caller, and get \
                 that caller's stored responses"
            ),
            format!(
                "let your authentication set it, or use a claim of jwt_authn as the scope. \
                 {NEW_SCOPE}. If a proxy that no client can bypass sets the header, or \
                 {IS_SECRET}, {ACCEPT}"
            ),
        ),
    })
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
    let is_exposed = |rule: &Rule| !has_subject(rule) && !has_authorization(rule);

    for header in scope_headers(config) {
        let is_reader = |rule: &Rule| is_exposed(rule) && caller_headers(rule).contains(&header);
        let Some(index) = config.rules.iter().position(|rule| is_reader(rule)) else {
            continue;
        };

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
        warnings.stop(
            Code::ScopeForgeable,
            &header,
            ".scope",
            format!("every client that reaches {listen} can set {header}, and pose as another caller"),
            &format!(
                "use a token's claim as the scope. {NEW_SCOPE}. If a proxy sets the header and is the only way to this \
                 address, name it in run.trusted_proxy or --trusted-proxy. If the value is a secret such as an API key, \
                 {ACCEPT}"
            ),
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

fn scope_headers(config: &Config) -> BTreeSet<String> {
    config
        .rules
        .iter()
        .flat_map(|rule| caller_headers(rule))
        .collect()
}
