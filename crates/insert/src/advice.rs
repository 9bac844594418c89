//! Says where the result gives less than the README's table, although `validate` accepts it.

use idempotency::config::{Config, OnAbandoned, Rule, Scope, ScopePart};
use idempotency_lint::envoy::{ConnectionManager, HttpFilter, RouteTable};
use idempotency_manifest::Manifest;

use crate::diagnostic::Diagnostic;

pub fn on_rules(config: &Config, warnings: &mut Vec<Diagnostic>) {
    if let Some(rate) = config.sustained_keys_per_100_seconds() {
        warnings.push(Diagnostic::general(format!(
            "the embedded store forgets its records at a restart, and each Envoy has its own, so retries then run again. It takes {}.{:02} \
             new keys per second\n  -> add --redis HOST:PORT",
            rate / 100,
            rate % 100
        )));
    }
    let mut warn = |test: fn(&Rule) -> bool, what: &str, remedy: &str| {
        let names: Vec<&str> = config
            .enforced_rules()
            .filter(|rule| test(rule))
            .map(|rule| &*rule.name)
            .collect();
        if !names.is_empty() {
            warnings.push(Diagnostic::general(format!(
                "rule {}: {what}\n  -> for payments, set {remedy}",
                names.join(", ")
            )));
        }
    };
    warn(
        |rule| rule.on_abandoned == OnAbandoned::Takeover,
        "a request that is running when Envoy crashes runs again",
        "on_abandoned: retain",
    );
    warn(
        |rule| rule.execute_timeout().is_none(),
        "a client that times out cancels its request, and its retry gets 424",
        "execution: detached",
    );
}

/// `place` is the filter's position among the manager's filters.
pub fn on_listener(
    manifest: &Manifest,
    (manager, place): (ConnectionManager<'_>, usize),
    config: &Config,
    warnings: &mut Vec<Diagnostic>,
) {
    let table = manager.routes(manifest).filter(|_| !manager.uses_rds());
    if !table.is_some_and(|it| RouteTable::from(&it.node).lists_all_routes()) {
        warnings.push(Diagnostic::at(
            manager.route_source_span().line,
            "routes from RDS, from scopes or from a matcher are not changed, and keep their timeouts\n  -> see that none hedges or \
             mirrors a covered request, or has retries that the retry guard doesn't cover, now or later. One that retries \
             refused HTTP/2 streams must tell the guard so: docs/reference/execution.md#refused-http2-streams",
        ));
    }
    let is_opaque =
        |filter: &HttpFilter<'_>| filter.package() == Some("ext_authz") || filter.may_reroute();
    if manager.http_filters().iter().take(place).any(is_opaque) {
        return;
    }
    let parts = config.enforced_rules().flat_map(|rule| {
        if let Scope::Parts(parts) = &rule.scope {
            &parts[..]
        } else {
            &[]
        }
    });
    for part in parts {
        if let ScopePart::Header(name) = part
            && !manager.may_set_header(name)
        {
            warnings.push(Diagnostic::general(format!(
                "no filter sets {name}, so a client can pose as another caller, unless a proxy in front sets it\n  -> let your \
                 authentication set it, or use a claim of jwt_authn as the scope"
            )));
        }
    }
}
