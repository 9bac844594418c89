//! Rewrites the other spellings that protobuf's JSON allows to the one of a `/config_dump`, which the checks know.
//!
//! The command has no descriptors of Envoy's messages. A check that reads another enum, boolean or list adds it here.

use std::collections::BTreeMap;
use std::time::Duration;

use idempotency::config::camel_case;

use crate::node::{Node, Value, spells_field};
use crate::reading::{MERGE, Reader};
use crate::syntax::Error;

/// Fields with the names of their values, in the order of their numbers.
type Enums = &'static [(&'static str, &'static [&'static str])];

const ENVOY_ENUMS: Enums = &[
    (
        "append_action",
        &[
            "APPEND_IF_EXISTS_OR_ADD",
            "ADD_IF_ABSENT",
            "OVERWRITE_IF_EXISTS_OR_ADD",
            "OVERWRITE_IF_EXISTS",
        ],
    ),
    (
        "enable_mode",
        &["DISABLED", "REQUEST", "RESPONSE", "REQUEST_AND_RESPONSE"],
    ),
    (
        "forward_client_cert_details",
        &[
            "SANITIZE",
            "FORWARD_ONLY",
            "APPEND_FORWARD",
            "SANITIZE_SET",
            "ALWAYS_FORWARD_ONLY",
        ],
    ),
    (
        "failure_policy",
        &["UNSPECIFIED", "FAIL_RELOAD", "FAIL_CLOSED", "FAIL_OPEN"],
    ),
    (
        "path_with_escaped_slashes_action",
        &[
            "IMPLEMENTATION_SPECIFIC_DEFAULT",
            "KEEP_UNCHANGED",
            "REJECT_REQUEST",
            "UNESCAPE_AND_REDIRECT",
            "UNESCAPE_AND_FORWARD",
        ],
    ),
    (
        "request_body_mode",
        &[
            "NONE",
            "STREAMED",
            "BUFFERED",
            "BUFFERED_PARTIAL",
            "FULL_DUPLEX_STREAMED",
        ],
    ),
    ("require_tls", &["NONE", "EXTERNAL_ONLY", "ALL"]),
    ("route_cache_action", &["DEFAULT", "CLEAR", "RETAIN"]),
    ("traffic_direction", &["UNSPECIFIED", "INBOUND", "OUTBOUND"]),
];

const OF_PLUGINS: Enums = &[
    ("fail_strategy", &["FAIL_CLOSE", "FAIL_OPEN", "FAIL_RELOAD"]),
    (
        "mode",
        &["UNDEFINED", "CLIENT", "SERVER", "CLIENT_AND_SERVER"],
    ),
    ("phase", &["UNSPECIFIED_PHASE", "AUTHN", "AUTHZ", "STATS"]),
    ("type", &["UNSPECIFIED_PLUGIN_TYPE", "HTTP", "NETWORK"]),
    ("value_from", &["INLINE", "HOST"]),
];

const OF_PATCHES: Enums = &[
    (
        "apply_to",
        &[
            "INVALID",
            "LISTENER",
            "FILTER_CHAIN",
            "NETWORK_FILTER",
            "HTTP_FILTER",
            "ROUTE_CONFIGURATION",
            "VIRTUAL_HOST",
            "HTTP_ROUTE",
            "CLUSTER",
            "EXTENSION_CONFIG",
            "BOOTSTRAP",
            "LISTENER_FILTER",
        ],
    ),
    (
        "context",
        &[
            "ANY",
            "SIDECAR_INBOUND",
            "SIDECAR_OUTBOUND",
            "GATEWAY",
            "WAYPOINT",
        ],
    ),
    (
        "operation",
        &[
            "INVALID",
            "MERGE",
            "ADD",
            "REMOVE",
            "INSERT_BEFORE",
            "INSERT_AFTER",
            "INSERT_FIRST",
            "REPLACE",
        ],
    ),
];

const BOOLEANS: &[&str] = &[
    "allow_on_headers_stop_iteration",
    "case_sensitive",
    "clear_route_cache",
    "default_value",
    "disabled",
    "fail_open",
    "hedge_on_per_try_timeout",
    "ignore_case",
    "invert_match",
    "is_optional",
    "keep_matching",
    "merge_slashes",
    "nack_on_cache_miss",
    "normalize_path",
    "use_remote_address",
];

const LISTS: &[&str] = &[
    "bootstrap_extensions",
    "clusters",
    "credentials",
    "domains",
    "endpoints",
    "filter_chains",
    "filters",
    "headers",
    "host_env_keys",
    "http_filters",
    "lb_endpoints",
    "listeners",
    "matchers",
    "on_request_headers",
    "request_headers_to_add",
    "request_headers_to_remove",
    "request_mirror_policies",
    "request_mutations",
    "resources",
    "response_mutations",
    "routes",
    "upgrade_configs",
    "virtual_hosts",
];

/// Fields whose members have names of the user's choice, and are passed on as they are.
const FREE_FORM: &[&str] = &[
    "annotations",
    "data",
    "filter_metadata",
    "key_values",
    "labels",
    "match_labels",
    "plugin_config",
    "selector",
    "static_layer",
];

pub fn normalize(document: &mut Node, reader: Reader) -> Result<(), Error> {
    let own = match document.text_field("kind") {
        Some("WasmPlugin" | "TrafficExtension") => OF_PLUGINS,
        Some("EnvoyFilter") => OF_PATCHES,
        Some(kind) if kind.ends_with("List") => {
            let Value::Map(members) = &mut document.value else {
                return Ok(());
            };
            let lists = members.iter_mut().filter(|(name, _)| name == "items");
            return lists
                .flat_map(|(_, list)| list.children_mut())
                .try_for_each(|item| normalize(item, reader));
        }
        None if reader != Reader::Envoy => return Ok(()),
        Some(_) | None => &[],
    };
    let is_policy = document.text_field("kind") == Some("EnvoyExtensionPolicy");
    Messages {
        own,
        is_policy,
        is_for_envoy: reader == Reader::Envoy,
    }
    .message("", document)
}

/// How the messages of one document are read.
struct Messages {
    /// The enums of the resource's kind.
    own: Enums,
    /// Its `config` is a plugin configuration.
    is_policy: bool,
    is_for_envoy: bool,
}

impl Messages {
    fn message(&self, field: &str, node: &mut Node) -> Result<(), Error> {
        if node.has_type("protobuf.Struct") || node.has_type("protobuf.Value") {
            return Ok(());
        }
        // The value of a JSON patch belongs to the field that its path ends with.
        let patched = node.text_field("path").filter(|_| field == "operation");
        let patched = patched
            .and_then(|path| path.rsplit('/').next())
            .map(str::to_owned);
        let Value::Map(members) = &mut node.value else {
            return node
                .children_mut()
                .try_for_each(|item| self.message("", item));
        };
        members.retain(|(_, member)| !member.is_null());
        let has_fields = !is_among(field, &["map", "typed_per_filter_config"]);
        if self.is_for_envoy && has_fields {
            check_spellings(members)?;
        }
        for (name, member) in members {
            if self.is_for_envoy && name == MERGE {
                let why = "Envoy has no merge keys (<<): it refuses a bootstrap with one, and ignores one in an xDS file. \
                           Write the members out, or use an alias for the whole value";
                return Err(Error::Refused(member.line, why.to_owned()));
            }
            let is_free_form = is_among(name, FREE_FORM)
                || (field == "node" && name == "metadata")
                || (self.is_policy && name == "config");
            if is_free_form {
                continue;
            }
            if has_fields {
                self.respell(
                    patched
                        .as_deref()
                        .filter(|_| name == "value")
                        .unwrap_or(name),
                    member,
                );
            }
            self.message(name, member)?;
        }
        Ok(())
    }

    fn respell(&self, name: &str, node: &mut Node) {
        if let Some((_, values)) = ENVOY_ENUMS
            .iter()
            .chain(self.own)
            .find(|(field, _)| spells_field(name, field))
        {
            let by_name = |text| values.iter().find(|value| value.eq_ignore_ascii_case(text));
            let by_number = || values.get(usize::try_from(node.integer()?).ok()?);
            if let Some(value) = node.text().and_then(by_name).or_else(by_number) {
                node.value = Value::Text((*value).to_owned());
            }
        } else if is_among(name, BOOLEANS) {
            if let Some(value) = boolean(node.unwrapped()) {
                node.value = Value::Bool(value);
            }
        } else if self.is_for_envoy && is_among(name, LISTS) {
            let (line, value_line, last_line) = (node.line, node.value_line, node.last_line);
            let mut items = Vec::new();
            flatten(std::mem::replace(node, Node::NULL), &mut items);
            *node = Node {
                file: node.file,
                line,
                value_line,
                last_line,
                value: Value::List(items),
                unquoted: None,
                has_foreign_tag: false,
            };
        } else if self.is_for_envoy
            && let Some(seconds) = duration(name, node)
        {
            node.value = Value::Text(format!("{seconds}s"));
        }
    }
}

/// Envoy takes a field in both of its spellings, and which one wins is a matter of chance.
fn check_spellings(members: &[(String, Node)]) -> Result<(), Error> {
    let is_camel = |name: &str| name.bytes().any(|byte| byte.is_ascii_uppercase());
    if !members.iter().any(|(name, _)| is_camel(name)) {
        return Ok(());
    }
    let in_camel_case: BTreeMap<String, &String> = members
        .iter()
        .filter(|(name, _)| name.contains('_'))
        .map(|(name, _)| (camel_case(name), name))
        .collect();
    let twice = members
        .iter()
        .find_map(|(name, node)| Some((in_camel_case.get(name)?, name, node.line)));
    twice.map_or(Ok(()), |(one, other, line)| {
        Err(Error::Refused(
            line,
            format!("{one} and {other} are one field, and Envoy may take either: remove one"),
        ))
    })
}

fn is_among(name: &str, fields: &[&str]) -> bool {
    fields.iter().any(|field| spells_field(name, field))
}

fn boolean(node: &Node) -> Option<bool> {
    if let Value::Bool(value) = node.value {
        return Some(value);
    }
    match node.text()?.to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "1" => Some(true),
        "false" | "f" | "no" | "n" | "0" => Some(false),
        _ => None,
    }
}

/// Envoy takes one item for a list, and the items of a list in a list.
fn flatten(node: Node, items: &mut Vec<Node>) {
    match node.value {
        Value::List(nested) => nested.into_iter().for_each(|item| flatten(item, items)),
        Value::Null => {}
        Value::Bool(_) | Value::Integer(_) | Value::Float(_) | Value::Text(_) | Value::Map(_) => {
            items.push(node)
        }
    }
}

/// The seconds of a `google.protobuf.Duration` that is written as a message.
fn duration(name: &str, node: &Node) -> Option<f64> {
    let Value::Map(members) = &node.value else {
        return None;
    };
    if !name.ends_with("timeout") && !name.ends_with("Timeout") {
        return None;
    }
    let part = |(unit, amount): &(String, Node)| match unit.as_str() {
        "seconds" => Some(Duration::from_secs(amount.integer()?).as_secs_f64()),
        "nanos" => Some(Duration::from_nanos(amount.integer()?).as_secs_f64()),
        _ => None,
    };
    members
        .iter()
        .try_fold(0.0, |seconds, member| Some(seconds + part(member)?))
}
