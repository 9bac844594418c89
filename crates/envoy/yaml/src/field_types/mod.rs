//! The types of the fields that the checks read.
//!
//! The command has no descriptors of Envoy's messages. [`crate::proto`] respells a value by its
//! type here, and [`crate::unreadable`] reports one that doesn't fit it.
//!
//! A name in a table stands for that field at any depth. `parent.name` stands for it in one parent,
//! `.name` at the top of a document, and `parent.*` for each member of that parent. A parent is a
//! field, `*` for a key of the user's, or the type of an extension.

mod envoy;
pub(crate) mod mesh;

pub use self::envoy::ENVOY_FIELDS;
use crate::node::spells_field;

/// Stands for a parent whose name the user has chosen.
pub(crate) const USERS_KEY: &str = "*";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldType {
    Boolean,
    /// The names of its values, in the order of their numbers.
    Enum(&'static [&'static str]),
    /// A list whose items may be anything.
    List,
    ListOfMaps,
    ListOfTexts,
    Map,
    /// A map in one message, and a list of maps in another.
    MapOrList,
    Text,
    Duration,
    Number,
}

/// The form in which the ID of a route hashes a field. It must never change for any field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InIds {
    AsWritten,
    Respelled,
}

/// Some fields of one type.
#[derive(Debug)]
pub struct FieldRow {
    pub field_type: FieldType,
    pub names: &'static [&'static str],
    pub(crate) in_ids: InIds,
}

const fn row(field_type: FieldType, names: &'static [&'static str]) -> FieldRow {
    FieldRow {
        field_type,
        names,
        in_ids: InIds::AsWritten,
    }
}

/// A row that may neither gain nor lose a name, because IDs hash its fields respelled.
const fn frozen(field_type: FieldType, names: &'static [&'static str]) -> FieldRow {
    FieldRow {
        field_type,
        names,
        in_ids: InIds::Respelled,
    }
}

/// A member of a map as it is spelled, with the parent whose value that map is.
#[derive(Clone, Copy)]
pub(crate) struct Member<'n> {
    pub parent: &'n str,
    pub name: &'n str,
    /// `false` for a key of the user's.
    pub is_field: bool,
}

impl Member<'_> {
    pub fn is_among(self, entries: &[&str]) -> bool {
        let of_name = self.name.bytes().next();
        let of_parent = self.parent.bytes().next().or(Some(b'.'));

        for entry in entries {
            // Most entries end here, and each member of a file meets them all.
            let first = entry.as_bytes().first().copied();
            if (first == of_name || first == of_parent) && self.is(entry) {
                return true;
            }
        }
        false
    }

    fn is(self, entry: &str) -> bool {
        let has_name = |name| self.is_field && spells_field(self.name, name);
        let Some((parent, name)) = entry.split_once('.') else {
            return has_name(entry);
        };

        spells_field(self.parent, parent) && (name == "*" || has_name(name))
    }
}
