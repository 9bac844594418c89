//! Warns where the result protects less than it could, although `validate` accepts it.

use envoy_model::envoy::{ConnectionManager, RouteTable};
use envoy_yaml::{File, Manifest, Node};
use idempotency::config::{Config, OnAbandoned};
use idempotency_check::{Code, Finding, group_by_retry};

use crate::diagnostic::Diagnostic;
use crate::warnings::{Harm, Warnings};

/// Warns of the store and of the rules under which a request can run again or be cancelled.
pub fn warn_of_rules(config: &Config, is_native: bool, warnings: &mut Warnings) {
    let mut risks = Vec::new();

    if let Some(rate) = config.sustained_keys_per_100_seconds() {
        let remedy = if is_native {
            "replace the store with store.redis.url, such as redis://10.0.0.1:6379. A detached rule then needs \
             execute_cluster"
        } else {
            "add --redis HOST:PORT. With `protect`, set envoy.store to the URL of a store instead, and remove \
             store.shared_data, and `store` too if it is then empty"
        };
        risks.push(Diagnostic::general(format!(
            "the embedded store forgets its records at a restart, and each Envoy has its own records. So a retry runs \
             again after a restart, or if it reaches another Envoy. This store sustains {}.{:02} new keys per \
             second\n  -> {remedy}",
            rate / 100,
            rate % 100
        )));
    }

    let taking_over: Vec<&str> = config
        .enforced_rules()
        .filter(|rule| rule.on_abandoned == OnAbandoned::Takeover)
        .map(|rule| rule.name.as_str())
        .collect();
    if !taking_over.is_empty() {
        let risk = "if Envoy crashes while a request is running, the retry runs that request again";
        risks.push(rule_warning(&taking_over, risk, "on_abandoned: retain"));
    }

    let inline_rules = config
        .enforced_rules()
        .filter(|rule| rule.execute_timeout().is_none());
    for (retry, names) in group_by_retry(inline_rules) {
        let risk =
            format!("if a client times out, Envoy cancels its request, and its retry {retry}");
        risks.push(rule_warning(&names, &risk, "execution: detached"));
    }

    warnings.add(Harm::ChosenRisk, risks);
}

fn rule_warning(names: &[&str], risk: &str, remedy: &str) -> Diagnostic {
    Diagnostic::general(format!(
        "rule {}: {risk}\n  -> unless a second run or a cancelled request is harmless, set {remedy}",
        names.join(", ")
    ))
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
            "routes from RDS, from scoped_routes or from a matcher are not changed, and keep their timeouts\n  -> make \
             sure, now and whenever these routes change, that none of them hedges or mirrors a request that a rule \
             covers, or has retries that the retry guard can't stop. The retry guard is what keeps the router from \
             sending a request twice. A route needs metadata for the retry guard to retry an inline request, or a \
             refused HTTP/2 stream: see docs/reference/execution.md#the-retry-guard. Alternatively, list the routes in route_config, \
             which ends this warning",
        );
        warnings.add(Harm::ChosenRisk, [warning]);
    }
}

/// The finding that the listeners which Envoy discovers get no filter, if `bootstrap` has any.
pub fn discovered_listeners(bootstrap: &File) -> Option<Finding> {
    let documents = Node::parse_all(&bootstrap.lossy_text()).ok()?;
    let source = documents
        .first()?
        .at(&["dynamic_resources", "lds_config"])?;

    let problem =
        "the listeners from LDS get no filter, so every retry that goes through them runs again";
    let remedy = "if any of these listeners receives requests that a rule covers, move them to static_resources and \
        remove lds_config. If you can't move the listeners, see docs/reference/run.md#listeners-from-lds";
    let mut finding = Finding::needing_acceptance(Code::Bypassed, problem.into(), remedy.into());
    finding.span = source.span();
    "lds".clone_into(&mut finding.subject);
    Some(finding)
}
