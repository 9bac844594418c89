//! Checks that patches use the names that Envoy Gateway generates for filters and listeners.

use std::collections::BTreeSet;

use idempotency_manifest::Manifest;

use crate::codes::Code;
use crate::model::gateway::{EnvoyExtensionPolicy, EnvoyPatchPolicy, GatewayClass};
use crate::model::kubernetes::{Kind, resources};
use crate::report::Report;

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
    const MAX_NAMED: usize = 5;
    let gateway = policy.target_name().unwrap_or_default();
    let namespace = policy.namespace();

    for patch in policy.patches() {
        if let Some((named, span)) = patch
            .operation()
            .and_then(|operation| operation.wasm_filter_name())
            && !names.is_empty()
            && !names.contains(named)
        {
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

        // The patches of a GatewayClass name listeners of any of its Gateways.
        if let Some((name, span)) = patch.resource_name()
            && policy.targets().all(|(kind, _)| kind != GatewayClass::KIND)
            && let [in_namespace, in_gateway, _] = name.split('/').collect::<Vec<_>>().as_slice()
            && (*in_gateway != gateway || (!namespace.is_empty() && *in_namespace != namespace))
        {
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
