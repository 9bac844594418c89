//! Checks that mesh resources agree on names and namespaces.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use idempotency::config::RedisConfig;
use idempotency_manifest::{
    Filter, Host, Manifest, Node, Placed, Span, backend_prefix, filter_name, namespace,
};

use crate::codes::Code;
use crate::report::Report;

pub const USE_SERVICE: &str = "an ordinary cluster of the mesh reaches Redis with store.redis.service (docs/store-service.md) or store.redis.gateway; only a patch can add the link";

pub fn check(manifest: &Manifest, report: &mut Report) {
    let mut names = BTreeSet::new();
    for policy in manifest.of_kind("EnvoyExtensionPolicy") {
        let count = policy.node.list_at(&["spec", "wasm"]).len();
        names.extend((0..count).map(|index| filter_name(policy, index)));
    }
    for patch in manifest.of_kind("EnvoyPatchPolicy") {
        check_patches(&names, patch, report);
    }
}

/// Checks the name of a store's cluster that is not in the file. Returns `false` if the mesh does not make that cluster.
pub fn check_cluster(
    manifest: &Manifest,
    filter: &Filter,
    redis: &RedisConfig,
    at: (&str, Span),
    report: &mut Report,
) -> bool {
    let is_istio = filter.host == Host::Istio
        || manifest.resource_of(filter).is_some_and(|it| it.kind() == "EnvoyFilter");
    if !is_istio {
        return check_backend(manifest, redis, at, report);
    }
    let named = &redis.cluster;
    if outbound(named).is_some() {
        // An EnvoyFilter in another file can make a link of the cluster.
        return redis.service.is_some() || redis.gateway.is_some();
    }
    let is_meant = redis.service.is_some() || named.contains('|');
    if is_meant {
        report.error(
            Code::RedisCluster,
            at,
            format!("Istio makes no cluster {named}"),
            "write outbound|PORT||SERVICE.NAMESPACE.svc.cluster.local",
        );
    }
    is_meant
}

/// The port and the host in the name of one of Istio's outbound clusters. The host of a Service is its full name.
pub fn outbound(cluster: &str) -> Option<(u64, &str)> {
    let ["outbound", port, _subset, host] = *cluster.split('|').collect::<Vec<_>>() else { return None };
    let port = port.parse::<NonZeroU16>().ok()?;
    host.rsplit_once('.').filter(|(_, last)| !["", "svc"].contains(last)).map(|_| (port.get().into(), host))
}

/// The name and the port of the Service behind a cluster that Envoy Gateway makes of a backend.
pub fn backend_service<'m>(manifest: &'m Manifest, cluster: &str) -> Option<(&'m str, u64)> {
    let backend = backends(manifest).into_iter().find(|backend| backend.has_cluster(cluster))?;
    let target = backend
        .node
        .get("backendRef")
        .filter(|it| it.text_of("kind").is_none_or(|kind| kind == "Service"))?;
    Some((target.text_of("name")?, target.get("port")?.integer()?))
}

/// Checks a store that uses `backends` of Envoy Gateway 1.10. Returns `false` if it names no backend in this file.
fn check_backend(manifest: &Manifest, redis: &RedisConfig, at: (&str, Span), report: &mut Report) -> bool {
    let (backends, named) = (backends(manifest), redis.cluster.as_str());
    let is_alias = backends.iter().any(|backend| backend.node.text_of("name") == Some(named));
    if backends.is_empty() || !(is_alias || named.starts_with("envoyextensionpolicy/")) {
        return false;
    }
    if redis.gateway.is_none() && redis.service.is_none() {
        let message = "a cluster of spec.backends carries HTTP, and the link to Redis needs TCP";
        report.error(Code::RedisCluster, at, message, USE_SERVICE);
    } else if !backends.iter().any(|backend| backend.has_cluster(named)) {
        let clusters: Vec<String> = backends.iter().flat_map(Backend::clusters).collect();
        report.error(
            Code::RedisCluster,
            at,
            format!("Envoy Gateway makes no cluster {named} of spec.backends, only {}", clusters.join(", ")),
            "give the whole name: an alias can't be resolved between requests",
        );
    }
    true
}

/// An entry of `spec.backends`, which becomes one cluster for each Gateway.
struct Backend<'m> {
    node: &'m Node,
    prefix: String,
    /// Each as `NAMESPACE/NAME`; empty if the file names none.
    gateways: BTreeSet<String>,
}

impl Backend<'_> {
    fn clusters(&self) -> Vec<String> {
        let any = self.gateways.is_empty().then_some("NAMESPACE/GATEWAY");
        self.gateways
            .iter()
            .map(String::as_str)
            .chain(any)
            .map(|gateway| format!("{}{gateway}/0", self.prefix))
            .collect()
    }

    fn has_cluster(&self, name: &str) -> bool {
        let gateway = name.strip_prefix(&self.prefix).and_then(|rest| rest.strip_suffix("/0"));
        gateway.is_some_and(|gateway| {
            self.gateways.contains(gateway) || (self.gateways.is_empty() && gateway.contains('/'))
        })
    }
}

fn backends(manifest: &Manifest) -> Vec<Backend<'_>> {
    let gateways_of = |resource: &Placed| -> Vec<String> {
        let targets = resource.targets().filter(|(kind, _)| *kind == "Gateway");
        targets.map(|(_, name)| format!("{}/{name}", namespace(resource))).collect()
    };
    let others = manifest.of_kind("EnvoyPatchPolicy").chain(manifest.of_kind("ClientTrafficPolicy"));
    let of_others: BTreeSet<String> = others.flat_map(gateways_of).collect();
    let own = manifest.filters.iter().filter_map(|filter| manifest.resource_of(filter));
    let mut found = Vec::new();
    for policy in own.filter(|resource| resource.kind() == "EnvoyExtensionPolicy") {
        let gateways: BTreeSet<String> = of_others.iter().cloned().chain(gateways_of(policy)).collect();
        for node in policy.node.list_at(&["spec", "backends"]) {
            let prefix = backend_prefix(policy, node.text_of("name").unwrap_or_default());
            found.push(Backend { node, prefix, gateways: gateways.clone() });
        }
    }
    found
}

/// Patches must use Envoy Gateway's generated filter and listener names.
fn check_patches(names: &BTreeSet<String>, patch: &Placed, report: &mut Report) {
    const GENERATED: &str = "envoy.filters.http.wasm/envoyextensionpolicy/";
    const MOST_NAMED: usize = 5;
    let (_, namespace) = patch.identity();
    let gateway = patch.node.at(&["spec", "targetRef", "name"]).and_then(Node::text).unwrap_or_default();
    for entry in patch.node.list_at(&["spec", "jsonPatches"]) {
        let json_path = entry.at(&["operation", "jsonPath"]);
        let named = json_path.and_then(Node::text).and_then(|path| path.get(path.find(GENERATED)?..));
        let named = named.and_then(|rest| rest.split(['\'', '"']).next());
        if let (Some(node), Some(named)) = (json_path, named)
            && !names.is_empty()
            && !names.contains(named)
        {
            let some: Vec<&str> = names.iter().take(MOST_NAMED).map(String::as_str).collect();
            let more = if names.len() > MOST_NAMED { " and others" } else { "" };
            report.error(
                Code::PatchTarget,
                (&patch.path, node.span()),
                format!(
                    "the patch changes nothing: there is no filter {named}, only {}{more}",
                    some.join(", ")
                ),
                "the name has the namespace and the name of the EnvoyExtensionPolicy",
            );
        }
        // The patches of a GatewayClass name listeners of any of its Gateways.
        let listener = entry.get("name").filter(|_| patch.targets().all(|(kind, _)| kind != "GatewayClass"));
        if let Some((node, name)) = listener.and_then(|node| Some((node, node.text()?)))
            && let [in_namespace, of_gateway, _] = name.split('/').collect::<Vec<_>>().as_slice()
            && (*of_gateway != gateway || (!namespace.is_empty() && *in_namespace != namespace))
        {
            report.error(
                Code::PatchTarget,
                (&patch.path, node.span()),
                format!(
                    "the patch changes nothing: {name} is not a listener of the Gateway {gateway} in {namespace}"
                ),
                "a listener is called NAMESPACE/GATEWAY/LISTENER",
            );
        }
    }
}
