//! Rewrites the other spellings that protobuf's JSON allows to the one of a `/config_dump`, which
//! the checks know.
//!
//! It knows the type of a field from [`crate::field_types`].

use std::collections::BTreeMap;
use std::time::Duration;

use idempotency::config::camel_case;

use crate::field_types::mesh::{ENVOY_FILTER_ENUMS, ISTIO_PLUGIN_ENUMS};
use crate::field_types::{ENVOY_FIELDS, FieldRow, FieldType, InIds, Member, USERS_KEY};
use crate::keys::Keys;
use crate::node::{Node, Value, spells_field};
use crate::reading::{MERGE, Reader};
use crate::syntax::Error;
use crate::template;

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
    messages.normalize_message("", "", Keys::Fields, document)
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
    resource_enums: &'static [FieldRow],
    /// The resource is an `EnvoyExtensionPolicy`, whose `config` is a plugin configuration.
    is_policy: bool,
    is_for_envoy: bool,
}

impl Messages {
    /// Normalizes `node`, the value of `field`, and everything below it. Drops null members, and
    /// leaves free-form values as they are. Other data of the user is respelled like a message,
    /// since the IDs of routes are made of the result. `parent` is the node's name in the table of
    /// fields, which an item has from its list.
    fn normalize_message(
        &self,
        field: &str,
        parent: &str,
        keys: Keys,
        node: &mut Node,
    ) -> Result<(), Error> {
        if node.has_type("protobuf.Struct") || node.has_type("protobuf.Value") {
            return Ok(());
        }

        let patched_field = patched_field(field, node);
        let extension_type = node.typed().map(|(name, _)| name.to_owned());
        let is_typed_struct = node.has_type("TypedStruct");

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
                .try_for_each(|item| self.normalize_message("", parent, keys, item));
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

            let field_name = match &patched_field {
                Some(patched) if name == "value" => patched.as_str(),
                Some(_) | None => name.as_str(),
            };
            let as_parent = match &extension_type {
                Some(wrapped_type) if is_typed_struct => wrapped_type.as_str(),
                Some(_) | None if keys == Keys::Fields => name.as_str(),
                Some(_) | None => USERS_KEY,
            };
            let in_table = Member {
                parent: extension_type.as_deref().unwrap_or(parent),
                name: field_name,
                is_field: has_fields,
            };

            match self.respelling_row(in_table) {
                Some(row) if row.in_ids == InIds::Respelled => {
                    respell(row.field_type, member);
                    self.normalize_message(name, as_parent, member_keys, member)?;
                }
                Some(row) if keys == Keys::Fields => {
                    self.normalize_message(name, as_parent, member_keys, member)?;
                    respell_for_checks(row.field_type, member);
                }
                Some(_) | None => {
                    if has_fields && self.is_for_envoy {
                        respell_duration(field_name, member);
                    }
                    self.normalize_message(name, as_parent, member_keys, member)?;
                }
            }
        }

        Ok(())
    }

    /// Whether the member `name` of the field `parent` holds any JSON, and not a message.
    fn is_free_form(&self, parent: &str, name: &str) -> bool {
        is_among(name, FREE_FORM)
            || (parent == "node" && name == "metadata")
            || (self.is_policy && name == "config")
    }

    /// The first row that has the member, of those whose type has several spellings.
    fn respelling_row(&self, member: Member<'_>) -> Option<&'static FieldRow> {
        let mut rows = self.resource_enums.iter().chain(ENVOY_FIELDS);

        rows.find(|row| {
            let is_respelled = match row.field_type {
                FieldType::Boolean | FieldType::Enum(_) => true,
                FieldType::List | FieldType::ListOfMaps | FieldType::ListOfTexts => {
                    self.is_for_envoy
                }
                FieldType::Map
                | FieldType::MapOrList
                | FieldType::Text
                | FieldType::Duration
                | FieldType::Number => false,
            };
            is_respelled && member.is_among(row.names)
        })
    }
}

/// Rewrites an enum, a boolean or a list to its usual spelling.
fn respell(field_type: FieldType, node: &mut Node) {
    match field_type {
        FieldType::Enum(values) => {
            if let Some(value) = enum_value(node, values) {
                node.value = Value::Text(value.to_owned());
            }
        }
        FieldType::Boolean => {
            if let Some(value) = boolean(node.unwrapped()) {
                node.value = Value::Bool(value);
            }
        }
        FieldType::List | FieldType::ListOfMaps | FieldType::ListOfTexts => {
            *node = into_flat_list(std::mem::replace(node, Node::NULL));
        }
        FieldType::Map
        | FieldType::MapOrList
        | FieldType::Text
        | FieldType::Duration
        | FieldType::Number => {}
    }
}

/// Like [`respell`], but the IDs of routes keep the value as it is written. A template's variable
/// stays in its place, since it also decides whether an ID has a checksum.
fn respell_for_checks(field_type: FieldType, node: &mut Node) {
    let is_variable = node.text().is_some_and(template::has_variable);
    if is_flat_list(node) || is_variable || has_foreign_tag(node) {
        return;
    }

    let written = node.to_json_for_ids();
    respell(field_type, node);
    node.json_for_ids = Some(Box::new(written));
}

fn is_flat_list(node: &Node) -> bool {
    let Value::List(items) = &node.value else {
        return false;
    };

    !items
        .iter()
        .any(|item| matches!(item.value, Value::List(_) | Value::Null))
}

fn has_foreign_tag(node: &Node) -> bool {
    node.has_foreign_tag || node.children().any(has_foreign_tag)
}

fn respell_duration(name: &str, node: &mut Node) {
    if let Some(seconds) = duration_seconds(name, node) {
        node.value = Value::Text(format!("{seconds}s"));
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
        ..Node::NULL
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
