//! The fields of Istio's resources that the model knows.

use crate::kubernetes::{ISTIO_GATEWAY, KnownFields};

pub const NETWORKING: &[KnownFields] = &[
    (ISTIO_GATEWAY, "", "selector"),
    ("VirtualService", "", "hosts gateways http"),
    ("Sidecar", "", "workloadSelector"),
];
/// For the resource that loads the filter.
pub const LOADER: &[KnownFields] = &[
    (
        "WasmPlugin",
        "",
        "selector targetRef targetRefs match type phase priority url sha256 imagePullPolicy imagePullSecret pluginName pluginConfig \
         failStrategy vmConfig",
    ),
    ("WasmPlugin", "selector", "matchLabels"),
    ("WasmPlugin", "match", "mode"),
    (
        "TrafficExtension",
        "",
        "selector targetRefs match phase priority wasm",
    ),
    ("TrafficExtension", "selector", "matchLabels"),
    ("TrafficExtension", "match", "mode"),
    (
        "EnvoyFilter",
        "",
        "workloadSelector targetRefs priority configPatches",
    ),
    ("EnvoyFilter", "workloadSelector", "labels"),
    (
        "EnvoyFilter",
        "configPatches.match",
        "context listener routeConfiguration cluster",
    ),
    ("EnvoyFilter", "configPatches.match.listener", "filterChain"),
    (
        "EnvoyFilter",
        "configPatches.match.listener.filterChain",
        "filter",
    ),
];
