//! Warns where the result protects less than it could, although `validate` accepts it.

use idempotency::config::{Config, OnAbandoned, Rule};
use idempotency_manifest::Manifest;
use idempotency_manifest::edit::Part;
use idempotency_model::envoy::{ConnectionManager, RouteTable};

use crate::diagnostic::Diagnostic;
use crate::listeners::lds_source;
use crate::warnings::{Harm, Warnings};

/// Warns of the store and of the rules under which a request can run again or be cancelled.
pub fn warn_of_rules(config: &Config, is_native: bool, warnings: &mut Warnings) {
    let mut risks = Vec::new();

    if let Some(rate) = config.sustained_keys_per_100_seconds() {
        let remedy = if is_native {
            "replace the store by store.redis.url, such as redis://10.0.0.1:6379. A detached rule then needs execute_cluster"
        } else {
            "add --redis HOST:PORT (for `protect`: a URL in envoy.store, in place of store.shared_data)"
        };
        risks.push(Diagnostic::general(format!(
            "the embedded store forgets its records at a restart, and each Envoy has its own, so retries then run again. It takes {}.{:02} \
             new keys per second\n  -> {remedy}",
            rate / 100,
            rate % 100
        )));
    }

    risks.extend(rule_warning(
        config,
        |rule| rule.on_abandoned == OnAbandoned::Takeover,
        "a request that is running when Envoy crashes runs again",
        "on_abandoned: retain",
    ));
    risks.extend(rule_warning(
        config,
        |rule| rule.execute_timeout().is_none(),
        "a client that times out cancels its request, and its retry gets 424",
        "execution: detached",
    ));

    warnings.add(Harm::ChosenRisk, risks);
}

/// One warning that names all enforced rules with this risk, if there are any.
fn rule_warning(
    config: &Config,
    has_risk: fn(&Rule) -> bool,
    risk: &str,
    remedy: &str,
) -> Option<Diagnostic> {
    let names: Vec<&str> = config
        .enforced_rules()
        .filter(|rule| has_risk(rule))
        .map(|rule| &*rule.name)
        .collect();
    if names.is_empty() {
        return None;
    }

    Some(Diagnostic::general(format!(
        "rule {}: {risk}\n  -> for payments, set {remedy}",
        names.join(", ")
    )))
}

/// Warns of routes that stay unchanged.
pub fn warn_of_listener(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    warnings: &mut Warnings,
) {
    let lists_all_routes = manager
        .routes(manifest)
        .is_some_and(|table| RouteTable::from(&table.node).lists_all_routes());
    if manager.uses_rds() || !lists_all_routes {
        let warning = Diagnostic::at(
            manager.route_source_span().line,
            "routes from RDS, from scopes or from a matcher are not changed, and keep their timeouts\n  -> see that none hedges or \
             mirrors a covered request, or has retries that the retry guard doesn't cover, now or later. One that retries \
             refused HTTP/2 streams must tell the guard so: docs/reference/execution.md#refused-http2-streams. Or list the routes \
             in route_config, which ends this warning",
        );
        warnings.add(Harm::ChosenRisk, [warning]);
    }
}

/// Warns of the listeners that Envoy discovers, which get no filter.
pub fn discovered_listeners_warning(root: &Part) -> Option<Diagnostic> {
    let source = lds_source(root)?;

    Some(Diagnostic {
        line: source.line(),
        message: "the listeners from LDS get no filter, so each retry through them runs again\n  -> if one takes covered \
                  requests, move them to static_resources and remove lds_config, which ends this warning. If you \
                  can't, see docs/reference/envoy.md#listeners-from-lds"
            .to_owned(),
    })
}
