//! The fields of the Gateway API and of Envoy Gateway that the model knows.

use crate::kubernetes::KnownFields;

pub const GATEWAY_API: &[KnownFields] = &[
    (
        "Gateway",
        "",
        "gatewayClassName listeners infrastructure addresses tls",
    ),
    ("Gateway", "listeners", "name port protocol hostname tls"),
    (
        "Gateway",
        "infrastructure",
        "labels annotations parametersRef",
    ),
    (
        "GatewayClass",
        "",
        "controllerName parametersRef description",
    ),
    ("GRPCRoute", "rules", "name matches backendRefs"),
];
pub const ENVOY_GATEWAY: &[KnownFields] = &[
    (
        "EnvoyExtensionPolicy",
        "",
        "targetRef targetRefs targetSelectors mergeType wasm dynamicModule extProc lua backends",
    ),
    ("EnvoyPatchPolicy", "", "targetRef type jsonPatches"),
    (
        "ClientTrafficPolicy",
        "",
        "targetRef targetRefs targetSelectors connection http2 tls tcpKeepalive",
    ),
    (
        "EnvoyProxy",
        "",
        "provider bootstrap filterOrder shutdown mergeType mergeGateways dynamicModules logging telemetry concurrency ipFamily \
         backendTLS routingType",
    ),
    ("EnvoyProxy", "bootstrap", "type value"),
    ("EnvoyProxy", "provider", "type kubernetes"),
    (
        "EnvoyProxy",
        "provider.kubernetes",
        "envoyDeployment envoyDaemonSet envoyHpa envoyService envoyPDB envoyServiceAccount useListenerPortAsContainerPort",
    ),
    (
        "EnvoyProxy",
        "provider.kubernetes.envoyDeployment",
        "name replicas strategy pod container initContainers",
    ),
    (
        "EnvoyProxy",
        "provider.kubernetes.envoyDaemonSet",
        "name strategy pod container",
    ),
    (
        "EnvoyProxy",
        "provider.kubernetes.envoyHpa",
        "name minReplicas maxReplicas metrics behavior",
    ),
];
