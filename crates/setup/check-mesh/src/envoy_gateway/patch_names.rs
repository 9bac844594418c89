//! Checks that patches use the names that Envoy Gateway generates for filters and listeners.

use std::collections::BTreeSet;

use envoy_mesh::gateway::{EnvoyExtensionPolicy, EnvoyPatchPolicy, GatewayClass, JsonPatch};
use envoy_mesh::kubernetes::{ResourceKind, resources};
use envoy_yaml::Manifest;

use idempotency_check::Code;
use idempotency_check::Report;

pub fn check(manifest: &Manifest, report: &mut Report) {
    let names = resources(manifest)
        .flat_map(EnvoyExtensionPolicy::filter_names)
        .collect();

    for policy in resources(manifest) {
        check_policy(&names, policy, report);
    }
}

/// Reports the patches that name a listener of another Gateway, or a Wasm filter that is not among
/// `names`, the generated names of all filters in the files.
fn check_policy(names: &BTreeSet<String>, policy: EnvoyPatchPolicy<'_>, report: &mut Report) {
    for patch in policy.patches() {
        check_filter_name(names, policy, patch, report);
        check_listener_name(policy, patch, report);
    }

    /// Reports a patch of a Wasm filter that is not among `names`.
    fn check_filter_name(
        names: &BTreeSet<String>,
        policy: EnvoyPatchPolicy<'_>,
        patch: JsonPatch<'_>,
        report: &mut Report,
    ) {
        const MAX_NAMED: usize = 5;

        let Some((named, span)) = patch
            .operation()
            .and_then(|operation| operation.wasm_filter_name())
        else {
            return;
        };
        if names.is_empty() || names.contains(named) {
            return;
        }

        let listed: Vec<&str> = names.iter().take(MAX_NAMED).map(String::as_str).collect();
        let more = if names.len() > MAX_NAMED {
            " and others"
        } else {
            ""
        };
        report.error(
            Code::PatchTarget,
            (policy.path(), span),
            format!(
                "the patch changes nothing: there is no filter {named}, only {}{more}",
                listed.join(", ")
            ),
            "the name has the namespace and the name of the EnvoyExtensionPolicy",
        );
    }

    /// Reports a patch of a listener that is not of the policy's Gateway.
    fn check_listener_name(
        policy: EnvoyPatchPolicy<'_>,
        patch: JsonPatch<'_>,
        report: &mut Report,
    ) {
        // The patches of a GatewayClass name listeners of any of its Gateways.
        if policy.targets().any(|(kind, _)| kind == GatewayClass::KIND) {
            return;
        }
        let Some((name, span)) = patch.resource_name() else {
            return;
        };
        let parts: Vec<&str> = name.split('/').collect();
        let [in_namespace, in_gateway, _] = parts[..] else {
            return;
        };

        let gateway = policy.target_name().unwrap_or_default();
        let namespace = policy.namespace();
        let is_other_namespace = !namespace.is_empty() && in_namespace != namespace;
        if in_gateway != gateway || is_other_namespace {
            report.error(
            Code::PatchTarget,
            (policy.path(), span),
            format!(
                "the patch changes nothing: {name} is not a listener of the Gateway {gateway} in {namespace}"
            ),
            "a listener is called NAMESPACE/GATEWAY/LISTENER",
        );
        }
    }
}
