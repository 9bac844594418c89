//! Checks the filter's loading options, connection manager and listener.

use envoy_mesh::gateway::EnvoyPatchPolicy;
use envoy_mesh::kubernetes::resources;
use envoy_model::envoy::{ConnectionManager, Field, FilterPosition, HttpFilter, ModuleSettings};
use envoy_model::meaning::Detours;
use envoy_yaml::{Filter, Host, Manifest};
use idempotency::config::{BodyFrom, BodyPart, Config, PathMatcher, Rule};

use super::buffers;
use crate::codes::Code;
use crate::report::{Report, with_lines};
use crate::spelling::did_you_mean;

/// Checks how the module is loaded, and the buffers, upgrades and path normalization around it.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    if filter.host == Host::None {
        return;
    }

    if !filter.is_native {
        let has_reader = config.body_from == BodyFrom::Reader;
        if !has_reader {
            check_stop_iteration(filter, config, report);
        }
        check_failure_policy(manifest, filter, has_reader, report);
        check_environment(filter, config, report);
        check_capabilities(filter, report);
    }

    let Some(manager) = ConnectionManager::containing(manifest, filter) else {
        buffers::check_mesh(manifest, filter, config, report);
        return;
    };
    buffers::check_chain(manifest, manager, filter, config, report);
    check_upgrades(manager, ConnectionManager::entry(manifest, filter), report);

    let matches_path = config
        .active_rules()
        .any(|rule| !matches!(rule.matcher.path, PathMatcher::Any));
    if !manager.is_bare_list() && matches_path {
        check_path_normalization(
            manager,
            FilterPosition::for_filter(manifest, filter, config),
            report,
        );
    }
}

fn check_path_normalization(
    manager: ConnectionManager<'_>,
    position: Option<FilterPosition<'_>>,
    report: &mut Report,
) {
    const NORMALIZE: &str = "let Envoy normalize paths. This changes all paths, so that /a//b/../c \
        reaches your service as /a/c, and /a%2Fb gets a 307 redirect to /a/b. If your API needs // \
        (merge_slashes) or %2F (path_with_escaped_slashes_action), leave out that line, and add \
        the comment `# validate --allow path-normalization`. Set this in the HTTP connection \
        manager, beside http_filters";

    let settings = [
        (manager.normalizes_path(), "true"),
        (manager.merges_slashes(), "true"),
        (manager.handles_escaped_slashes(), "UNESCAPE_AND_REDIRECT"),
    ];

    let missing: Vec<_> = settings.iter().filter(|(field, _)| !field.value).collect();
    let Some((first, _)) = missing.first() else {
        return;
    };

    let names: Vec<&str> = missing.iter().map(|(field, _)| field.name).collect();
    let assignments: Vec<String> = missing
        .iter()
        .map(|(field, value)| format!("{}: {value}", field.name))
        .collect();
    let verb = if missing.len() == 1 { "is" } else { "are" };
    let unset = format!("{} {verb} not turned on", names.join(", "));
    let at = (manager.path(), first.span);
    let advice = with_lines(NORMALIZE, &assignments);

    match position.map_or(Detours::Risky, Detours::find) {
        Detours::Impossible => {}
        Detours::Harmless => {
            let message = format!(
                "{unset}, so a client can write the same path in several spellings, such as /payments \
             and /static/../payments. Your rules cover all spellings, and your routes treat them \
             alike"
            );
            report.note(Code::PathNormalization, at, message, advice);
        }
        Detours::Risky => {
            let message = format!(
                "{unset}, so a client can write the same path in several spellings, such as /payments \
             and /static/../payments. A request can then reach a different route than you intended"
            );
            report.warn(Code::PathNormalization, at, message, advice);
        }
    }
}

/// Checks how a body reader is loaded.
pub fn check_reader(manifest: &Manifest, reader: &Filter, report: &mut Report) {
    check_failure_policy(manifest, reader, true, report);
    check_capabilities(reader, report);
}

/// Warns of an upgrade whose own filter list lacks the filter. The `filters` of an upgrade replace
/// `http_filters` for each request that asks for it, whatever its method.
fn check_upgrades(
    manager: ConnectionManager<'_>,
    entry: Option<HttpFilter<'_>>,
    report: &mut Report,
) {
    let name = entry.and_then(HttpFilter::name);
    for filters in manager.upgrades().map(|upgrade| upgrade.filters()) {
        if !filters.value.is_empty() && filters.value.iter().all(|filter| filter.name() != name) {
            report.warn(
                Code::UpgradeFilters,
                (manager.path(), filters.span),
                "this entry of upgrade_configs has its own list of filters, without the \
                 idempotency filter. A POST with an Upgrade header therefore reaches your service \
                 unprotected",
                "add the idempotency filter to that list, behind its authentication. Or remove \
                 filters from the entry, if http_filters has the same checks",
            );
        }
    }
}

/// The first rule that needs the body of a request.
pub fn rule_with_body(config: &Config) -> Option<&Rule> {
    config.active_rules().find(|rule| {
        let mut specs = std::iter::once(&rule.fingerprint).chain(&rule.fingerprint_previous);
        !rule.key_pointers.is_empty() || specs.any(|spec| spec.body != BodyPart::Ignored)
    })
}

/// Reports a missing `allow_on_headers_stop_iteration` if a rule needs the request's body.
fn check_stop_iteration(filter: &Filter, config: &Config, report: &mut Report) {
    let Some(Rule { name, .. }) = rule_with_body(config) else {
        return;
    };

    let settings = ModuleSettings::new(filter);
    let allowed = settings.allows_stop_iteration();
    if allowed.value {
        return;
    }

    let misspelt = settings
        .written_fields()
        .find(|(name, _)| !did_you_mean(name, [allowed.name]).is_empty());
    let span = match misspelt {
        Some((_, span)) => span,
        // Istio does not expose this setting, so the configuration must change.
        None if filter.host == Host::Istio => filter.plugin.span_at("body_from"),
        None => allowed.span,
    };
    let at = (filter.path.as_str(), span);

    match filter.host {
        Host::None => {}
        Host::Envoy => report.error(
            Code::StopIteration,
            at,
            format!(
                "allow_on_headers_stop_iteration is not true, so the filter can't hold a request for its body, which rule \
                 {name} needs: covered requests with a body are refused with 408"
            ),
            "set allow_on_headers_stop_iteration: true beside vm_config (Envoy 1.35 or later), or use a body reader: docs/reference/execution.md#the-body-reader",
        ),
        Host::Istio | Host::EnvoyGateway => report.error(
            Code::StopIteration,
            at,
            format!(
                "a resource of this kind can't set allow_on_headers_stop_iteration, which rule {name} needs for the body: \
                 covered requests with a body are refused with 408"
            ),
            "set body_from: reader, and load the module once more in front of the filter, as a body reader with the configuration \
             {\"role\": \"body_reader\"}: docs/reference/execution.md#the-body-reader",
        ),
    }
}

/// Reports a failure policy that lets requests pass a crashed VM, or never replaces that VM.
/// `filter` may also be a body reader.
fn check_failure_policy(
    manifest: &Manifest,
    filter: &Filter,
    is_or_has_reader: bool,
    report: &mut Report,
) {
    let Field {
        name,
        value: policy,
        span,
    } = ModuleSettings::new(filter).failure_policy();
    let at = (filter.path.as_str(), span);
    let is_envoy_gateway = filter.host == Host::EnvoyGateway;
    // Only an `EnvoyPatchPolicy` can set `FAIL_RELOAD` under Envoy Gateway, and those who use a
    // reader often can't have one. The chart's own is only for the backstop.
    let can_reload = !(is_envoy_gateway && is_or_has_reader)
        || resources::<EnvoyPatchPolicy>(manifest).any(|policy| !policy.is_of_the_chart());

    if policy == Some("FAIL_OPEN") {
        let is_reader = manifest
            .readers
            .iter()
            .any(|reader| std::ptr::eq(reader, filter));
        report.error(
            Code::FailOpen,
            at,
            if is_reader {
                "while the reader's VM is down, requests go on without it, and the filter gets no bodies"
            } else {
                "requests run unprotected while the filter's VM is down"
            },
            "set failure_policy: FAIL_RELOAD, and remove any fail_open (Istio: failStrategy: FAIL_RELOAD; Envoy Gateway: failOpen: false)",
        );
    } else if policy != Some("FAIL_RELOAD") && can_reload {
        let location = if is_envoy_gateway {
            " in an EnvoyPatchPolicy"
        } else {
            ""
        };
        report.warn(
            Code::FailurePolicy,
            at,
            "a worker whose VM crashed refuses every request until Envoy is restarted",
            format!("set {name}: FAIL_RELOAD{location}, and the worker gets a new VM"),
        );
    }
}

/// Reports each environment variable that the configuration needs and that is not listed for the
/// VM.
fn check_environment(filter: &Filter, config: &Config, report: &mut Report) {
    let settings = ModuleSettings::new(filter);
    let Field {
        value: known, span, ..
    } = settings.variable_names();

    let variables = settings.variables_path().join(".");
    let list = match filter.host {
        Host::None | Host::Envoy => format!("{variables}.host_env_keys"),
        Host::Istio | Host::EnvoyGateway => variables,
    };

    for name in config.environment_variables() {
        if !known.contains(&name) {
            report.error(
                Code::Environment,
                (&filter.path, span),
                format!(
                    "the VM has no environment variable {name}, so the filter does not load{}",
                    did_you_mean(name, known.iter().copied())
                ),
                format!("list {name} in {list}"),
            );
        }
    }
}

/// Reports the functions that the module needs and `allowed_capabilities` lacks. A function that
/// Envoy withholds fails in each request, or keeps the module from loading.
fn check_capabilities(filter: &Filter, report: &mut Report) {
    let Some(allowed) = ModuleSettings::new(filter).allowed_capabilities() else {
        return;
    };

    let missing: Vec<&str> = envoy_templates::capabilities()
        .filter(|name| !allowed.contains(name))
        .collect();

    if !missing.is_empty() {
        report.error(
            Code::Capabilities,
            (&filter.path, allowed.span()),
            format!("Envoy keeps the module from calling {}", missing.join(", ")),
            "add them to allowed_capabilities: envoy/least-privilege.yaml has the whole list",
        );
    }
}
