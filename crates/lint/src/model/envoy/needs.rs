//! Finds what a route, a filter or a cluster reads besides the request itself.

use idempotency_manifest::{Node, Span};

use super::enabled_settings;

/// Settings that read the client's connection.
const CONNECTION_SETTINGS: [&str; 15] = [
    "authenticated",
    "connection_pool_per_downstream_connection",
    "connection_properties",
    "destination_ip",
    "destination_port",
    "destination_port_range",
    "direct_remote_ip",
    "include_peer_certificate",
    "local_rate_limit_per_downstream_connection",
    "masked_remote_address",
    "remote_address",
    "remote_ip",
    "requested_server_name",
    "tls_context",
    "use_downstream_protocol_config",
];
/// Settings that read dynamic metadata or filter state.
const STATE_SETTINGS: [&str; 8] = [
    "dynamic_metadata",
    "filter_state",
    "forwarding_namespaces",
    "metadata_context_namespaces",
    "metadata_key",
    "metadata_namespaces",
    "sourced_metadata",
    "typed_metadata_context_namespaces",
];
/// Parts of the types of extensions that read the connection.
const CONNECTION_TYPES: [&str; 6] = [
    ".common_inputs.network.",
    ".common_inputs.ssl.",
    ".IPTagging",
    ".Geoip",
    ".OriginalSrc",
    ".ProxyProtocolUpstreamTransport",
];
const STATE_TYPES: [&str; 2] = [".DynamicMetadataInput", ".FilterStateInput"];
/// The beginnings of the format strings' commands that read the connection.
const CONNECTION_COMMANDS: [&str; 8] = [
    "DOWNSTREAM_",
    "CONNECTION_",
    "TLS_JA",
    "REQUESTED_SERVER_NAME",
    "FILTER_CHAIN_NAME",
    "LISTENER_",
    "PROTOCOL",
    "TRACE_ID",
];
/// What Lua or CEL reads the connection with.
const CONNECTION_CODE: [&str; 9] = [
    ":connection()",
    ":connectionStreamInfo()",
    ":downstream",
    ":requestedServerName()",
    ":protocol()",
    "connection.",
    "source.",
    "destination.",
    "request.protocol",
];
const STATE_CODE: [&str; 6] = [
    ":dynamicMetadata()",
    ":dynamicTypedMetadata(",
    ":filterState()",
    "metadata.",
    "metadata[",
    "filter_state",
];
/// Members of a level that are levels themselves, that only a filter reads, or that change no request.
const INERT: [&str; 9] = [
    "body",
    "cors",
    "decorator",
    "metadata",
    "rate_limits",
    "routes",
    "tracing",
    "typed_per_filter_config",
    "virtual_hosts",
];

#[derive(Debug, Clone)]
pub struct Need {
    /// The setting, the command or the call, as it is written.
    pub name: String,
    pub source: Source,
    pub span: Span,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The client's addresses, certificate or protocol, or the listener's own span.
    Connection,
    /// Dynamic metadata or filter state, with the texts among which its namespace or key is.
    State(Vec<String>),
}

/// The needs of a filter's configuration, of a cluster, or of a list of rate limits.
pub fn needs(node: &Node) -> Vec<Need> {
    let mut found = Vec::new();
    collect(node, &["upstream_log"], &mut found);
    found
}

/// The needs of a route, a virtual host or a table itself.
pub fn routing_needs(level: &Node) -> Vec<Need> {
    let mut found = Vec::new();
    collect(level, &INERT, &mut found);
    found
}

fn collect(node: &Node, skipped: &[&str], found: &mut Vec<Need>) {
    let mut add = |name: &str, source, span| {
        found.push(Need {
            name: name.to_owned(),
            source,
            span,
        })
    };
    for (name, span) in enabled_settings(node, &CONNECTION_SETTINGS) {
        add(name, Source::Connection, span);
    }
    // A rate limit can read the route's own metadata.
    if node.text_field("source") != Some("ROUTE_ENTRY") {
        for (name, span) in enabled_settings(node, &STATE_SETTINGS) {
            add(
                name,
                Source::State(node.get(name).map(texts).unwrap_or_default()),
                span,
            );
        }
    }
    if let Some(url) = node
        .text_field("type_url")
        .or_else(|| node.text_field("@type"))
    {
        let name = url.rsplit('.').next().unwrap_or(url);
        if STATE_TYPES.iter().any(|kind| url.ends_with(kind)) {
            add(name, Source::State(texts(node)), node.span());
        } else if CONNECTION_TYPES.iter().any(|kind| url.contains(kind)) {
            add(name, Source::Connection, node.span());
        }
    }
    for (name, source) in node.text().map(in_text).unwrap_or_default() {
        add(&name, source, node.span());
    }
    let is_skipped = |member: &Node| {
        skipped.iter().any(|name| {
            node.get(name)
                .is_some_and(|field| std::ptr::eq(field, member))
        })
    };
    let members = node
        .members()
        .iter()
        .map(|(_, member)| member)
        .filter(|member| !is_skipped(member));
    members
        .chain(node.items())
        .for_each(|child| collect(child, skipped, found));
}

/// The needs of a format string, or of a script.
fn in_text(text: &str) -> Vec<(String, Source)> {
    if text.contains("envoy_on_") {
        // A script's own notes are no need.
        let code = text.replace(":dynamicMetadata():set(", "(");
        return in_code(&code, |mark| mark.starts_with(':'))
            .into_iter()
            .collect();
    }
    let of_command = |command: &str| {
        let (name, arguments) = command.split_once('(').unwrap_or((command, ""));
        let mut arguments = arguments.split([':', ')']);
        let source = match (name, arguments.next()?) {
            ("DYNAMIC_METADATA" | "FILTER_STATE", key) => Source::State(vec![key.to_owned()]),
            ("METADATA", "DYNAMIC") => Source::State(vec![arguments.next()?.to_owned()]),
            ("METADATA", "LISTENER" | "LISTENER_FILTER_CHAIN") => Source::Connection,
            ("CEL" | "TYPED_CEL", _) => in_code(command, |_| true)?.1,
            _ if CONNECTION_COMMANDS
                .iter()
                .any(|start| name.starts_with(start)) =>
            {
                Source::Connection
            }
            _ => return None,
        };
        Some((format!("%{name}%"), source))
    };
    commands(text).into_iter().filter_map(of_command).collect()
}

/// Each `NAME` or `NAME(ARGUMENTS)` that follows a percent sign. Two of those signs are an escape.
fn commands(mut rest: &str) -> Vec<&str> {
    let mut found = Vec::new();
    while let Some((_, command)) = rest.split_once('%') {
        let name =
            command.find(|c: char| !c.is_ascii_uppercase() && !c.is_ascii_digit() && c != '_');
        let arguments = name
            .and_then(|name| command.get(name..))
            .filter(|after| after.starts_with('('));
        let length = name.unwrap_or(0)
            + arguments.map_or(0, |text| {
                text.find(")%").or_else(|| text.find("):")).unwrap_or(0)
            });
        let Some((command, after)) = command.split_at_checked(length) else {
            break;
        };
        found.push(command);
        rest = after.split_once('%').map_or("", |(_, rest)| rest);
    }
    found
}

fn in_code(code: &str, is_of_language: impl Fn(&str) -> bool) -> Option<(String, Source)> {
    // In CEL, the name of a header may look like an attribute.
    let bare: String = code.split(['"', '\'']).step_by(2).collect();
    let has = |mark: &str| {
        if mark.starts_with(':') {
            code.contains(mark)
        } else {
            bare.contains(mark)
        }
    };
    let find = |marks: &[&'static str]| {
        marks
            .iter()
            .copied()
            .find(|mark| is_of_language(mark) && has(mark))
    };
    let name = |mark: &str| format!("the script's {}", mark.trim_matches([':', '(', ')']));
    let quoted = || {
        code.split(['"', '\''])
            .skip(1)
            .step_by(2)
            .map(str::to_owned)
            .collect()
    };
    let of_connection = find(&CONNECTION_CODE).map(|mark| (name(mark), Source::Connection));
    of_connection.or_else(|| find(&STATE_CODE).map(|mark| (name(mark), Source::State(quoted()))))
}

fn texts(node: &Node) -> Vec<String> {
    super::find_all([node], |node| node.text().map(str::to_owned))
}
