//! One spelling for the name of a statistic.

/// Envoy replaces the colons of a `stat_prefix`, and drops its final dot. Before 1.40 it does
/// neither for a connection manager, so names are compared in this form.
pub fn canonical_stats_name(name: &str) -> String {
    let name = name
        .replace("://", "_")
        .replace(":/", "_")
        .replace(':', "_");
    let parts: Vec<&str> = name.split('.').filter(|part| !part.is_empty()).collect();

    parts.join(".")
}
