//! Checks the requirements of the native module.

use envoy_model::envoy::{Cluster, FilterPosition, ModuleSettings};
use envoy_model::execution::ExecutionTarget;
use envoy_yaml::{Filter, Manifest};
use idempotency::config::Config;
use idempotency::request::native_attributes::{
    CLAIMS_FORMAT, CLAIMS_STATE, needs_claims, unreadable,
};

use crate::codes::Code;
use crate::report::Report;

/// The message and the advice that `validate` and `envoy-snippet` share.
pub const NEEDS_URL: &str =
    "store.redis.cluster is for the Wasm module: the native module connects to Redis itself";
pub const NEEDS_URL_ADVICE: &str =
    "give store.redis.url, such as redis://10.0.0.1:6379, in place of store.redis.cluster";
const SEE: &str = "see docs/reference/native.md";

/// Reports what a native module can't work with: a download, a Redis cluster in place of a URL,
/// attributes that it can't read, and an internal execution listener.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    if !filter.is_native {
        return;
    }

    check_download(manifest, filter, report);

    if let Some(redis) = config.redis()
        && redis.server.is_none()
    {
        let at = (
            filter.path.as_str(),
            filter.plugin.span_at("store.redis.cluster"),
        );
        report.error(Code::RedisUrl, at, NEEDS_URL, NEEDS_URL_ADVICE);
    }

    for (index, rule) in config.rules.iter().enumerate() {
        if let Some((setting, path)) = unreadable(rule) {
            report.error(
                Code::NativeAttribute,
                (&filter.path, filter.plugin.setting_span(index, setting)),
                format!("the native module can't read {path} for {setting} of rule {}", rule.name),
                "let the filter set_filter_state write it into filter state: docs/reference/native.md shows how",
            );
        }
    }

    check_claims(manifest, filter, config, report);

    for target in ExecutionTarget::all(config) {
        let Some(cluster) = Cluster::named(manifest, target.cluster) else {
            continue;
        };
        let Some((_, span)) = cluster.internal_target() else {
            continue;
        };

        report.error(
            Code::ExecuteSocket,
            (cluster.path(), span),
            "the native module can't reach an internal listener: every detached request would be refused",
            "give the execution listener and this cluster the address of a socket; print both with `idempotency envoy-snippet`",
        );
    }
}

/// Reports a rule that needs JWT claims if no filter copies them into filter state between the last
/// `jwt_authn` and this filter.
fn check_claims(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let Some(index) = config.rules.iter().position(|rule| needs_claims(rule)) else {
        return;
    };
    let Some(position) = FilterPosition::for_filter(manifest, filter, config) else {
        return;
    };

    let before = position.in_front().into_iter().rev();
    let is_copied = before
        .take_while(|entry| !entry.has_jwt_providers())
        .flat_map(|entry| entry.filter_state_formats(CLAIMS_STATE))
        .any(|format| format == CLAIMS_FORMAT);

    if !is_copied {
        report.error(
            Code::NativeClaims,
            (&filter.path, filter.plugin.setting_span(index, "scope")),
            format!("nothing writes the claims into the filter state {CLAIMS_STATE}: every covered request is refused with 400"),
            format!("put set_filter_state with {CLAIMS_FORMAT} between jwt_authn and this filter; {SEE}"),
        );
    }
}

/// Reports a module that is downloaded, since Envoy leaves the filter out if the download fails.
fn check_download(manifest: &Manifest, filter: &Filter, report: &mut Report) {
    let settings = ModuleSettings::new(filter);
    let in_filter = settings
        .unguarded_download()
        .map(|span| (filter.path.as_str(), span));
    for at in in_filter
        .into_iter()
        .chain(settings.gateway_downloads(manifest))
    {
        report.error(
            Code::RemoteModule,
            at,
            "if the download of the module fails, Envoy leaves the filter out, and requests run unprotected",
            format!("give Envoy the module as a file; {SEE}"),
        );
    }
}
