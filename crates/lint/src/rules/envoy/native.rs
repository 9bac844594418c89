//! Checks the requirements of the native module.

use idempotency::config::Config;
use idempotency::request::native_attributes::{CLAIMS_FORMAT, CLAIMS_STATE, needs_claims, unreadable};
use idempotency_manifest::{Filter, Manifest, Node};

use crate::codes::Code;
use crate::model::lookup::internal_target;
use crate::report::Report;

/// The message and the advice that `validate` and `envoy-snippet` share.
pub const NEEDS_URL: &str =
    "store.redis.cluster is for the Wasm module: the native module connects to Redis itself";
pub const NEEDS_URL_ADVICE: &str =
    "give store.redis.url, such as redis://10.0.0.1:6379, in place of store.redis.cluster";
const SEE: &str = "see docs/native.md";

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    if !filter.is_native {
        return;
    }
    check_source(manifest, filter, report);
    if let Some(redis) = config.redis()
        && redis.server.is_none()
    {
        let at = (filter.path.as_str(), filter.plugin.span_at("store.redis.cluster"));
        report.error(Code::RedisUrl, at, NEEDS_URL, NEEDS_URL_ADVICE);
    }
    for (index, rule) in config.rules.iter().enumerate() {
        if let Some((setting, path)) = unreadable(rule) {
            report.error(
                Code::NativeAttribute,
                (&filter.path, filter.plugin.setting_span(index, setting)),
                format!("the native module can't read {path} for {setting} of rule {}", rule.name),
                "let the filter set_filter_state write it into filter state: docs/native.md shows how",
            );
        }
    }
    check_claims(manifest, filter, config, report);
    let detached = config.rules_through_listener().next().is_some();
    let cluster = config.execute_cluster.as_deref().filter(|_| detached);
    if let Some(cluster) = cluster.and_then(|name| manifest.cluster(name))
        && let Some((_, span)) = internal_target(&cluster.node)
    {
        report.error(
            Code::ExecuteSocket,
            (&cluster.path, span),
            "the native module can't reach an internal listener: every detached request would be refused",
            "give the execution listener and this cluster the address of a socket; print both with `idempotency envoy-snippet`",
        );
    }
}

/// Claims have to be copied after the last `jwt_authn` in front of the filter.
fn check_claims(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let Some(index) = config.rules.iter().position(|rule| needs_claims(rule)) else { return };
    let Some((chain, place)) = filter.chain else { return };
    let Some(chain) = manifest.chains.get(chain) else { return };
    let before = chain.manager.list("http_filters").iter().take(place).rev();
    let is_copied = before
        .filter_map(|other| other.get("typed_config"))
        .take_while(|settings| settings.get("providers").is_none())
        .flat_map(|settings| settings.list("on_request_headers"))
        .filter(|state| state.text_of("object_key") == Some(CLAIMS_STATE))
        .filter_map(|state| state.at(&["format_string", "text_format_source", "inline_string"]))
        .any(|format| format.text() == Some(CLAIMS_FORMAT));
    if !is_copied {
        report.error(
            Code::NativeClaims,
            (&filter.path, filter.plugin.setting_span(index, "scope")),
            format!("nothing writes the claims into the filter state {CLAIMS_STATE}: every covered request is refused with 400"),
            format!("put set_filter_state with {CLAIMS_FORMAT} between jwt_authn and this filter; {SEE}"),
        );
    }
}

/// Envoy skips a filter if its module fails to download.
fn check_source(manifest: &Manifest, filter: &Filter, report: &mut Report) {
    let module = filter.settings.get("dynamic_module_config");
    let own = module
        .filter(|module| !module.flag("nack_on_cache_miss"))
        .and_then(|module| module.at(&["module", "remote"]));
    let mut found: Vec<(&str, &Node)> = own.map(|node| (filter.path.as_str(), node)).into_iter().collect();
    let name = filter.settings.text_of("name");
    for proxy in manifest.of_kind("EnvoyProxy") {
        let modules = proxy.node.list_at(&["spec", "dynamicModules"]);
        let named = modules.iter().filter(|module| module.text_of("name") == name);
        found.extend(
            named.filter_map(|module| Some((proxy.path.as_str(), module.at(&["source", "remote"])?))),
        );
    }
    for (path, node) in found {
        report.error(
            Code::RemoteModule,
            (path, node.span()),
            "if the download of the module fails, Envoy leaves the filter out, and requests run unprotected",
            format!("give Envoy the module as a file; {SEE}"),
        );
    }
}
