//! Rewrites the other spellings that protobuf's JSON allows to the one of a `/config_dump`, which
//! the checks know.
//!
//! The command has no descriptors of Envoy's messages. A check that reads another enum, boolean or
//! list adds it here.

use std::collections::BTreeMap;
use std::time::Duration;

use idempotency::config::camel_case;

use crate::keys::Keys;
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

const ISTIO_PLUGIN_ENUMS: Enums = &[
    ("fail_strategy", &["FAIL_CLOSE", "FAIL_OPEN", "FAIL_RELOAD"]),
    (
        "mode",
        &["UNDEFINED", "CLIENT", "SERVER", "CLIENT_AND_SERVER"],
    ),
    ("phase", &["UNSPECIFIED_PHASE", "AUTHN", "AUTHZ", "STATS"]),
    ("type", &["UNSPECIFIED_PLUGIN_TYPE", "HTTP", "NETWORK"]),
    ("value_from", &["INLINE", "HOST"]),
];

const ENVOY_FILTER_ENUMS: Enums = &[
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

pub const BOOLEANS: &[&str] = &[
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
    "claim_to_headers",
    "clusters",
    "credentials",
    "domains",
    "early_header_mutation_extensions",
    "endpoints",
    "filter_chains",
    "filters",
    "headers",
    "host_env_keys",
    "http_filters",
    "internal_only_headers",
    "lb_endpoints",
    "listener_filters",
    "listeners",
    "matchers",
    "on_request_headers",
    "query_parameters",
    "request_headers_to_add",
    "request_headers_to_remove",
    "request_mirror_policies",
    "request_mutations",
    "resources",
    "response_mutations",
    "routes",
    "upgrade_configs",
    "upstream_http_filters",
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

/// Rewrites the enums, booleans, lists and durations of a document to one spelling. Fails on what
/// Envoy would refuse or misread.
pub fn normalize(document: &mut Node, reader: Reader) -> Result<(), Error> {
    let resource_enums = match document.text_field("kind") {
        Some("WasmPlugin" | "TrafficExtension") => ISTIO_PLUGIN_ENUMS,
        Some("EnvoyFilter") => ENVOY_FILTER_ENUMS,
        Some(kind) if kind.ends_with("List") => return normalize_items(document, reader),
        None if reader != Reader::Envoy => return Ok(()),
        Some(_) | None => &[],
    };

    let messages = Messages {
        resource_enums,
        is_policy: document.text_field("kind") == Some("EnvoyExtensionPolicy"),
        is_for_envoy: reader == Reader::Envoy,
    };
    messages.normalize_message("", Keys::Fields, document)
}

/// Normalizes each resource of a Kubernetes list.
fn normalize_items(list: &mut Node, reader: Reader) -> Result<(), Error> {
    let Value::Map(members) = &mut list.value else {
        return Ok(());
    };

    for (_, items) in members.iter_mut().filter(|(name, _)| name == "items") {
        for item in items.children_mut() {
            normalize(item, reader)?;
        }
    }
    Ok(())
}

/// The rules for normalizing the protobuf messages of one document.
struct Messages {
    /// The enums of the resource's kind.
    resource_enums: Enums,
    /// The resource is an `EnvoyExtensionPolicy`, whose `config` is a plugin configuration.
    is_policy: bool,
    is_for_envoy: bool,
}

impl Messages {
    /// Normalizes `node`, the value of `field`, and everything below it. Drops null members, and
    /// leaves free-form values as they are. Other data of the user is respelled like a message,
    /// since the IDs of routes are made of the result.
    fn normalize_message(&self, field: &str, keys: Keys, node: &mut Node) -> Result<(), Error> {
        if node.has_type("protobuf.Struct") || node.has_type("protobuf.Value") {
            return Ok(());
        }

        let patched_field = patched_field(field, node);

        if let Value::Map(members) = &mut node.value {
            members.retain(|(_, member)| !member.is_null());
        }
        let keys_below: Vec<Keys> = node
            .members()
            .iter()
            .map(|(name, member)| keys.below(node, name, member))
            .collect();

        let Value::Map(members) = &mut node.value else {
            return node
                .children_mut()
                .try_for_each(|item| self.normalize_message("", keys, item));
        };

        // The keys of these maps are the user's own, and are not fields of a message.
        let has_fields = !is_among(
            field,
            &[
                "map",
                "providers",
                "requirement_map",
                "typed_per_filter_config",
            ],
        );
        if self.is_for_envoy && keys == Keys::Fields {
            check_spellings(members)?;
        }

        for ((name, member), member_keys) in members.iter_mut().zip(keys_below) {
            if self.is_for_envoy && name == MERGE {
                let why = "Envoy has no merge keys (<<): it refuses a bootstrap with one, and ignores one in an xDS file. \
                           Write the members out, or use an alias for the whole value";
                return Err(Error::Refused(member.line, why.to_owned()));
            }

            if self.is_free_form(field, name) {
                continue;
            }

            if has_fields {
                let field_name = match &patched_field {
                    Some(patched) if name == "value" => patched.as_str(),
                    Some(_) | None => name.as_str(),
                };
                self.respell(field_name, member);
            }
            self.normalize_message(name, member_keys, member)?;
        }

        Ok(())
    }

    /// Whether the member `name` of the field `parent` holds any JSON, and not a message.
    fn is_free_form(&self, parent: &str, name: &str) -> bool {
        is_among(name, FREE_FORM)
            || (parent == "node" && name == "metadata")
            || (self.is_policy && name == "config")
    }

    /// Rewrites the value of a known enum, boolean, list or duration field to its usual spelling.
    fn respell(&self, name: &str, node: &mut Node) {
        let mut enums = ENVOY_ENUMS.iter().chain(self.resource_enums);

        if let Some((_, values)) = enums.find(|(field, _)| spells_field(name, field)) {
            if let Some(value) = enum_value(node, values) {
                node.value = Value::Text(value.to_owned());
            }
        } else if is_among(name, BOOLEANS) {
            if let Some(value) = boolean(node.unwrapped()) {
                node.value = Value::Bool(value);
            }
        } else if self.is_for_envoy && is_among(name, LISTS) {
            *node = into_flat_list(std::mem::replace(node, Node::NULL));
        } else if self.is_for_envoy
            && let Some(seconds) = duration_seconds(name, node)
        {
            node.value = Value::Text(format!("{seconds}s"));
        }
    }
}

/// If `node` is the operation of a JSON patch, returns the field that its value belongs to: the
/// one that its path ends with.
fn patched_field(field: &str, node: &Node) -> Option<String> {
    if field != "operation" {
        return None;
    }
    let path = node.text_field("path")?;
    path.rsplit('/').next().map(str::to_owned)
}

/// Refuses a field that is set in both snake case and camel case. Envoy accepts that, and which one
/// wins is a matter of chance.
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
    for (name, node) in members {
        if let Some(snake_case) = in_camel_case.get(name) {
            let why = format!(
                "{snake_case} and {name} are one field, and Envoy may take either: remove one"
            );
            return Err(Error::Refused(node.line, why));
        }
    }

    Ok(())
}

fn is_among(name: &str, fields: &[&str]) -> bool {
    fields.iter().any(|field| spells_field(name, field))
}

/// The value of an enum, which may be written in any case, or as its number.
fn enum_value(node: &Node, values: &[&'static str]) -> Option<&'static str> {
    if let Some(text) = node.text()
        && let Some(value) = values.iter().find(|value| value.eq_ignore_ascii_case(text))
    {
        return Some(value);
    }

    let number = usize::try_from(node.integer()?).ok()?;
    values.get(number).copied()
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

/// Turns a node into a flat list with the same lines.
fn into_flat_list(node: Node) -> Node {
    let Node {
        file,
        line,
        value_line,
        last_line,
        ..
    } = node;

    let mut items = Vec::new();
    flatten(node, &mut items);

    Node {
        file,
        line,
        value_line,
        last_line,
        value: Value::List(items),
        unquoted: None,
        has_foreign_tag: false,
    }
}

/// Appends the node's items to `items`. As in Envoy, a single value counts as a list of one, and
/// nested lists are flattened.
fn flatten(node: Node, items: &mut Vec<Node>) {
    match node.value {
        Value::List(nested) => nested.into_iter().for_each(|item| flatten(item, items)),
        Value::Null => {}
        Value::Bool(_) | Value::Integer(_) | Value::Float(_) | Value::Text(_) | Value::Map(_) => {
            items.push(node)
        }
    }
}

/// Reads a timeout that is written as a message with `seconds` and `nanos`.
fn duration_seconds(name: &str, node: &Node) -> Option<f64> {
    let Value::Map(members) = &node.value else {
        return None;
    };
    if !name.ends_with("timeout") && !name.ends_with("Timeout") {
        return None;
    }

    let mut seconds = 0.0;
    for (unit, amount) in members {
        let part = match unit.as_str() {
            "seconds" => Duration::from_secs(amount.integer()?),
            "nanos" => Duration::from_nanos(amount.integer()?),
            _ => return None,
        };
        seconds += part.as_secs_f64();
    }
    Some(seconds)
}
