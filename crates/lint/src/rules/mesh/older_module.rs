//! Tells which module a release of the Helm chart loads. That of 0.5.0 or earlier ignores the mark
//! `single_attempt`, and that of 0.11.0 or earlier needs it. A digest shows no version.

use idempotency_manifest::Node;
use idempotency_model::envoy::find_all;
use idempotency_model::target_proxies::TargetProxies;

/// The first minor version whose module forbids the retries of an inline request.
const FIRST_WITH_GUARD: u32 = 6;

/// Looks at the module's address, and for a file, at the project's images in the proxies' pods.
pub fn is_loaded(target_proxies: &TargetProxies<'_, '_>) -> bool {
    let (loader, workloads) = match target_proxies {
        TargetProxies::Istio(proxies) => (*proxies.resource, proxies.workloads.as_slice()),
        TargetProxies::EnvoyGateway(attachment) => (**attachment.policy, [].as_slice()),
        TargetProxies::Unknown => return false,
    };
    let Some(url) = module_url(loader.node()).filter(|_| loader.is_of_the_chart()) else {
        return false;
    };

    if url.starts_with("file://") {
        return workloads
            .iter()
            .flat_map(|workload| workload.images_for_files())
            .any(|image| image.contains("envoy-idempotency") && names_older_version(image));
    }
    names_older_version(url)
}

/// Whether the chart loads the image of this release, whose module limits the router by itself.
pub fn is_current(target_proxies: &TargetProxies<'_, '_>) -> bool {
    let loader = match target_proxies {
        TargetProxies::Istio(proxies) => *proxies.resource,
        TargetProxies::EnvoyGateway(attachment) => **attachment.policy,
        TargetProxies::Unknown => return false,
    };

    loader.is_of_the_chart()
        && module_url(loader.node())
            .is_some_and(|url| url.ends_with(concat!(":", env!("CARGO_PKG_VERSION"))))
}

/// On Envoy Gateway, the user's own extensions come before the chart's.
fn module_url(loader: &Node) -> Option<&str> {
    if let Some(extension) = loader.list_at(&["spec", "wasm"]).last() {
        return find_all(extension.get("code"), |source| source.text_field("url")).pop();
    }

    loader.at(&["spec", "url"])?.text()
}

/// Whether the path of an HTTPS address, or the tag of an image, has such a version.
fn names_older_version(source: &str) -> bool {
    let place = match source.strip_prefix("https://") {
        Some(address) => address.split('?').next(),
        None => source.rsplit('/').next(),
    };

    place
        .unwrap_or_default()
        .split([':', '/', '-'])
        .filter_map(minor_version)
        .any(|minor| minor < FIRST_WITH_GUARD)
}

/// The 4 of `0.4.1` or `v0.4.1`.
fn minor_version(word: &str) -> Option<u32> {
    let version = word.trim_start_matches('v').strip_prefix("0.")?;
    version.split_once('.')?.0.parse().ok()
}
