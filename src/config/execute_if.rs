//! The settings `execute_if` and `execute_else`: which execution listener has the routes of a
//! request.

use super::reader::field::{Field, Object};
use super::reader::json::Json;
use super::reader::problem::Problems;
use super::reader::table::{Group, read_group, refuse_absent};
use super::reader::text::Text;
use super::reader::value::{Items, Members, Setting, Value, ValueKind, description};
use super::scope::ATTRIBUTE_PATH;

pub(super) const CONDITIONS: Items<Condition> = Items {
    of: (),
    min: 1,
    max: 4,
    distinct: true,
    expected: "a list such as [{\"property\": [\"xds\", \"filter_chain_name\"], \"equals\": \"public\"}]",
};

pub(super) const ALTERNATIVES: Items<Alternative> = Items {
    of: (),
    min: 1,
    max: 63,
    distinct: true,
    expected: "a list of objects with execute_cluster and execute_if",
};

/// Holds if an attribute of Envoy is this text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Condition {
    pub property: Vec<String>,
    pub equals: String,
}

settings! {
    /// One condition.
    ConditionSettings: Any "an object with property and equals" {
        /// The path of an Envoy attribute whose value is a string.
        property: Vec<String> [ATTRIBUTE_PATH] = required;
        /// The value that it must have.
        equals: String [Text::Printable(1, 1024)] = required;
    }
}

impl Value for Condition {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let settings = ConditionSettings::read(json, &(), path, problems)?;
        Some(Self {
            property: settings.property.value()?,
            equals: settings.equals.value()?,
        })
    }

    fn expected((): &()) -> String {
        ConditionSettings::expected(&())
    }

    fn kind((): &()) -> ValueKind {
        ConditionSettings::kind(&())
    }
}

/// A further execution listener, and the requests whose routes it has.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alternative {
    pub execute_cluster: String,
    pub execute_if: Vec<Condition>,
}

settings! {
    /// One further execution listener.
    AlternativeSettings: Any "an object with execute_cluster and execute_if" {
        /// The Envoy cluster of this listener.
        execute_cluster: String [Text::Cluster] = required;
        /// A request goes to this listener if all of these hold.
        execute_if: Vec<Condition> [CONDITIONS] = required;
    }
}

impl Value for Alternative {
    type Allowed = ();

    fn read(json: &Json, (): &(), path: &str, problems: &mut Problems) -> Option<Self> {
        let settings = AlternativeSettings::read(json, &(), path, problems)?;
        Some(Self {
            execute_cluster: settings.execute_cluster.value()?,
            execute_if: settings.execute_if.value()?,
        })
    }

    fn expected((): &()) -> String {
        AlternativeSettings::expected(&())
    }

    fn kind((): &()) -> ValueKind {
        AlternativeSettings::kind(&())
    }
}
