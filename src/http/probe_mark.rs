//! The metadata of a cluster that must get no probe, because its service doesn't expect `OPTIONS`.

/// The namespace in the cluster's `filter_metadata`.
pub const NAMESPACE: &str = "idempotency_probe";
/// The key that is `true` in a marked cluster.
pub const SKIP: &str = "skip";
/// The attribute that has the mark of a request's cluster.
pub const ATTRIBUTE: [&str; 5] = [
    "xds",
    "cluster_metadata",
    "filter_metadata",
    NAMESPACE,
    SKIP,
];
