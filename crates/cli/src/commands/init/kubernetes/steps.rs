//! What `init --kubernetes` tells the user to do next.

use std::path::Path;

use envoy_mesh::istio::{DestinationRule, PodSettings, Site, SiteKind};

use super::SECRET;
use super::store::Database;
use crate::commands::init::{Args, NEEDS_KEYS, describe_prefix};

const IDLE: &str =
    "a payment is blocked if it is sent just as your server closes an idle connection";
const CHART: &str = concat!(
    "dist/images/envoy-idempotency-",
    env!("CARGO_PKG_VERSION"),
    ".tgz"
);
/// Holds once istiod has put the patch into the Deployment.
const HAS_MODULE: &str = r#"'jsonpath={..initContainers[?(@.name=="module")].name}=module'"#;
const GUIDE: &str = "docs/deploy/istio-gateway.md#6-prepare-the-service";

/// What the two files leave to the user. `rules` may apply to the site's Services.
pub fn warnings(
    site: &Site<'_, '_>,
    pods: &PodSettings<'_>,
    rules: &[DestinationRule<'_>],
    has_own_rule: bool,
) -> Vec<String> {
    let mut warnings = Vec::new();

    for rule in rules {
        warnings.push(format!(
            "{IDLE}\n  -> let the proxies close it first: kubectl -n {} patch destinationrule {} --type merge --patch \
             'spec: {{ trafficPolicy: {{ connectionPool: {{ http: {{ idleTimeout: 1s }} }} }} }}'",
            quoted(envoy_yaml::namespace(rule.placed())),
            quoted(rule.name())
        ));
    }
    if rules.is_empty() && !has_own_rule {
        warnings.push(format!(
            "{IDLE}\n  -> give your Service a DestinationRule with an idle timeout, as in {GUIDE}"
        ));
    }

    if site.kind != SiteKind::Sidecar {
        warnings.push(format!(
            "the patch is only for the proxies\n  -> give your service's pods a readiness probe and a preStop sleep, as in {GUIDE}"
        ));
    } else if !pods.has_readiness_probe {
        warnings.push("your service has no readiness probe, so a new pod gets payments before it can serve them".to_owned());
    }

    for service in &site.services {
        if !service.ports().all(|port| port.declares_protocol()) {
            let title = service.title();
            warnings.push(format!("Istio must guess the protocol of a port of {title}\n  -> give each port an appProtocol such as http"));
        }
    }
    warnings
}

pub fn describe(
    args: &Args,
    site: &Site<'_, '_>,
    database: &Database,
    files: [&Path; 2],
) -> String {
    let [values, patch] = files.map(|file| quoted(&file.to_string_lossy()));
    let namespace = quoted(site.namespace);
    let kubectl = format!("kubectl -n {namespace}");

    let mut lines = vec![format!("wrote {values} and {patch}")];
    lines.extend(
        args.rules
            .path
            .iter()
            .filter_map(|path| describe_prefix(path)),
    );
    lines.push(if args.is_shadow() {
        "In shadow mode, the filter protects nothing, so a retry still runs again.".to_owned()
    } else {
        NEEDS_KEYS.to_owned()
    });

    let from_file = |key: &str, file: &Path| {
        format!(
            " --from-file={}",
            quoted(&format!("{key}={}", file.display()))
        )
    };
    let mut secret = from_file(
        "password",
        database
            .password_file
            .as_deref()
            .unwrap_or("password".as_ref()),
    );
    secret.extend(
        database
            .ca_file
            .iter()
            .map(|file| from_file("ca.crt", file)),
    );
    lines.push(format!(
        "next, with the curl command of a test payment in the file `curl`:\n  {kubectl} create secret generic {SECRET}{secret} --from-file=curl"
    ));

    if site.selector.is_none() {
        lines.push(format!(
            "  kubectl apply --server-side --field-manager idempotency -f {patch}"
        ));
    }
    for workload in &site.workloads {
        let kind = workload.resource.kind().to_lowercase();
        let workload = quoted(&format!("{kind}/{}", workload.resource.name()));
        let change = match site.selector {
            Some(_) => format!("patch {workload} --patch-file {patch}"),
            None => format!("wait {workload} --for {HAS_MODULE}"),
        };
        lines.push(format!(
            "  {kubectl} {change} -o name | xargs {kubectl} rollout status"
        ));
    }

    let release = format!("idempotency {CHART} -n {namespace} -f {values}");
    lines.push(format!(
        "  helm install {release} --set enabled=false --wait"
    ));
    lines.push(format!("  helm upgrade {release} --wait"));
    if !args.is_shadow() {
        lines.push(format!("  helm test idempotency -n {namespace} --logs"));
    }
    lines.join("\n") + "\n"
}

fn quoted(text: &str) -> String {
    shlex::try_quote(text).unwrap_or_default().into_owned()
}
