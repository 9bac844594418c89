//! The generated files of `envoy/`, `deploy/` and `scripts/story/`. Each changes a few fields of a
//! plain example: `envoy/redis.yaml`, for one, is `bootstraps::redis`, which adds the link to the
//! bootstrap of `envoy/embedded.yaml`.
//!
//! The comment at the top of each file is in `templates/shipped/about/`. `make configurations`
//! writes the files.

/// The comment at the top of a file.
macro_rules! about {
    ($name:literal) => {
        include_str!(concat!("../../templates/shipped/about/", $name, ".txt")).trim_end()
    };
}

mod bootstraps;
mod envoy_gateway;
mod istio;
mod plugins;

use std::fmt::Display;

use crate::blocks::{RetryGuard, Tracing, lua_source};

/// The path and the text of each shipped file.
///
/// # Errors
/// If a recipe is not YAML.
pub fn shipped() -> Result<Vec<(&'static str, String)>, saphyr::ScanError> {
    Ok(vec![
        file("envoy/embedded.yaml", bootstraps::embedded()),
        file("envoy/least-privilege.yaml", bootstraps::least_privilege()),
        file("envoy/native.yaml", bootstraps::native()),
        file("envoy/grpc.yaml", bootstraps::grpc()),
        file("envoy/remote-code.yaml", bootstraps::remote_code()),
        file("envoy/ecds.yaml", bootstraps::ecds()),
        file("envoy/ecds/idempotency.yaml", bootstraps::ecds_filter()),
        file("envoy/detached.yaml", bootstraps::detached()),
        file("envoy/detached-rds.yaml", bootstraps::detached_rds()),
        file("envoy/rds/routes.yaml", bootstraps::rds_routes()),
        file("envoy/redis.yaml", bootstraps::redis()),
        file("envoy/redis-tls.yaml", bootstraps::redis_tls()),
        file("envoy/redis-cluster.yaml", bootstraps::redis_cluster()),
        file("envoy/istio/envoyfilter-embedded.yaml", istio::embedded()),
        file("envoy/istio/envoyfilter-redis.yaml", istio::redis()),
        file("envoy/istio/envoyfilter-native.yaml", istio::native()),
        file("envoy/istio/wasmplugin.yaml", istio::wasm_plugins()),
        file(
            "envoy/istio/trafficextension.yaml",
            istio::traffic_extensions(),
        ),
        file(
            "envoy/envoy-gateway/embedded.yaml",
            envoy_gateway::embedded(),
        ),
        file("envoy/envoy-gateway/native.yaml", envoy_gateway::native()),
        file("envoy/envoy-gateway/redis.yaml", envoy_gateway::redis()),
        file(
            "envoy/envoy-gateway/backends.yaml",
            envoy_gateway::backends(),
        ),
        file("deploy/helm/envoy-idempotency/files/grpc.lua", lua_source()),
        file(
            "deploy/helm/envoy-idempotency/files/retry-claimed.yaml",
            RetryGuard::claimed_filter(),
        ),
        file(
            "deploy/helm/envoy-idempotency/files/retry-guard.yaml",
            RetryGuard::upstream_filters(),
        ),
        file(
            "deploy/helm/envoy-idempotency/files/retry-report.yaml",
            RetryGuard::report_filters(),
        ),
        file(
            "deploy/helm/envoy-idempotency/files/trace.lua",
            Tracing::SCRIPT.trim_end(),
        ),
        file(
            "deploy/helm/envoy-idempotency/files/trace-cluster.yaml",
            Tracing::cluster(),
        ),
        file(
            "deploy/helm/envoy-idempotency/files/trace-listener.yaml",
            Tracing::listener(),
        ),
        file(
            "deploy/helm/envoy-idempotency/files/trace-headers.yaml",
            format!("[{}]", Tracing::HEADERS.join(", ")),
        ),
        file("envoy/recipes/webhooks.yaml", bootstraps::webhooks()?),
        file("envoy/recipes/apis.yaml", bootstraps::apis()?),
        file("scripts/story/embedded.yaml", bootstraps::first_story()?),
        file("scripts/story/crash.yaml", bootstraps::first_crash()?),
    ])
}

fn file(path: &'static str, text: impl Display) -> (&'static str, String) {
    (path, format!("{text}\n"))
}
