//! Tells Envoy's fields from the keys that a user chooses.
//!
//! The command has no descriptors of Envoy's messages, so it knows a field by its name. But in
//! `context_extensions: { route: v1 }`, `route` is no field, and means nothing to Envoy.

use crate::node::{Node, spells_field};

/// A `Struct`, or a map of strings.
const DATA: &[&str] = &[
    "context_extensions",
    "context_params",
    "default_subset",
    "filter_context",
    "filter_metadata",
    "json_format",
    "key_values",
    "record",
    "static_layer",
    "typed_json_format",
];

/// A map whose values are messages.
const NAMED_MESSAGES: &[&str] = &[
    "map",
    "policies",
    "providers",
    "requirement_map",
    "source_codes",
    "typed_extension_protocol_options",
    "typed_filter_metadata",
    "typed_per_filter_config",
];

/// What the keys of a map are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// The fields of a message.
    Fields,
    /// The user's names for messages, such as the providers of `jwt_authn`.
    Names,
    /// The user's own, at any depth.
    Data,
}

impl Keys {
    /// Returns the kind of keys in `member`, which `map` has under `name`. The keys of `map` are of
    /// this kind.
    #[must_use]
    pub fn below(self, map: &Node, name: &str, member: &Node) -> Self {
        match self {
            Self::Data => Self::Data,
            Self::Fields if member.is_map() => Self::for_field(map, name),
            Self::Fields | Self::Names => Self::Fields,
        }
    }

    fn for_field(message: &Node, name: &str) -> Self {
        let is_among = |fields: &[&str]| fields.iter().any(|field| spells_field(name, field));

        if is_among(DATA) || is_struct(message, name) {
            Self::Data
        } else if is_among(NAMED_MESSAGES) {
            Self::Names
        } else {
            Self::Fields
        }
    }
}

/// Whether the field is a `Struct` in this message, although others have a message of that name.
fn is_struct(message: &Node, name: &str) -> bool {
    match name {
        "value" => {
            message.has_type("protobuf.Struct") || message.get("metadata_namespace").is_some()
        }
        // That of a bootstrap's `node`.
        "metadata" => message.get("id").is_some(),
        _ => false,
    }
}

impl Node {
    /// Whether this node, or one at any depth below it, passes the test. The test never gets a map
    /// of the user's [data](Keys::Data), but it gets the values in it.
    pub fn any(&self, test: &impl Fn(&Self) -> bool) -> bool {
        self.search(Keys::Fields, &mut |node| test(node))
    }

    /// Visits each node that [`Self::any`] would test, in the order of the file.
    pub fn visit<'n>(&'n self, mut visit: impl FnMut(&'n Self)) {
        self.search(Keys::Fields, &mut |node| {
            visit(node);
            false
        });
    }

    fn search<'n>(&'n self, keys: Keys, test: &mut impl FnMut(&'n Self) -> bool) -> bool {
        let is_data = keys == Keys::Data && self.is_map();
        if !is_data && test(self) {
            return true;
        }

        for (name, member) in self.members() {
            if member.search(keys.below(self, name, member), test) {
                return true;
            }
        }
        self.items().iter().any(|item| item.search(keys, test))
    }
}
