//! Checks that Envoy closes an idle connection before the service does.

use envoy_model::envoy::Cluster;
use idempotency::config::Config;

use crate::codes::Code;
use crate::report::{Finding, Report, Severity, with_lines};
use crate::rules::retry::describe_retries;

const EXTENSIONS: &str = "typed_extension_protocol_options";
const OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
const COMMON: &str = "common_http_protocol_options";
const TIMEOUT: &str = "idle_timeout: 1s";

/// Warns of a cluster that may use HTTP/1.1, and leaves it to the service to close idle
/// connections.
pub fn check(cluster: Cluster<'_>, config: &Config, report: &mut Report) {
    if cluster.speaks_only_http2() || cluster.shares_no_connection() {
        return;
    }
    let duration = match cluster.idle_seconds() {
        Some(seconds) if seconds > 0.0 => return,
        Some(_) => "without a limit",
        None => "for an hour",
    };

    let name = cluster.name();
    let (parents, lines) = missing_lines(cluster);
    let place = if parents.is_empty() {
        "in the cluster".to_owned()
    } else {
        format!("in the cluster, under {}", parents.join(" > "))
    };
    let advice = format!(
        "make Envoy close idle connections first \
         (docs/reference/limits.md#connections-to-the-service). To do so, set this {place}, with a \
         time that is shorter than your service's own idle timeout"
    );

    let mut finding = Finding::new(
        Severity::Warning,
        Code::IdleConnections,
        (cluster.path(), cluster.connection_options_span()),
        format!(
            "Envoy keeps idle connections to {name} {duration}: your service may close a \
             connection just as Envoy sends a request on it. The filter then can't know whether \
             that request ran, so its retry {}",
            describe_retries(config.active_rules())
        ),
        with_lines(&advice, &lines),
    );
    finding.cluster = Some(name.to_owned());
    report.push(finding);
}

/// Returns the keys that the cluster has already, from the outermost, and the lines that belong
/// below them. So no line replaces a setting of the user, which could change the protocol.
fn missing_lines(cluster: Cluster<'_>) -> (Vec<&'static str>, Vec<String>) {
    let common = format!("{COMMON}: {{ {TIMEOUT} }}");

    // Typed options would override all deprecated fields, such as `http2_protocol_options`.
    let existing = match cluster.http_options() {
        Some(options) => Some((options, vec![EXTENSIONS, OPTIONS])),
        None if cluster.has_legacy_http_options() => Some((cluster.node(), Vec::new())),
        None => None,
    };
    if let Some((options, mut parents)) = existing {
        if options.get(COMMON).is_none() {
            return (parents, vec![common]);
        }
        parents.push(COMMON);
        return (parents, vec![TIMEOUT.to_owned()]);
    }

    let options = vec![
        format!("{OPTIONS}:"),
        format!("  \"@type\": type.googleapis.com/{OPTIONS}"),
        "  explicit_http_config: { http_protocol_options: {} }".to_owned(),
        format!("  {common}"),
    ];
    if cluster.node().get(EXTENSIONS).is_some() {
        return (vec![EXTENSIONS], options);
    }

    let mut lines = vec![format!("{EXTENSIONS}:")];
    lines.extend(options.iter().map(|line| format!("  {line}")));
    (Vec::new(), lines)
}
