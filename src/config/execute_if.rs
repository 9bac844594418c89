//! The `execute_if` setting: the requests whose routes the execution listener has.

use super::reader::field::{Field, Object};
use super::reader::json::Json;
use super::reader::problem::Problems;
use super::reader::table::{Group, read_group, refuse_absent};
use super::reader::text::Text;
use super::reader::value::{Items, Kind, Members, Setting, Value, description};
use super::scope::ATTRIBUTE_PATH;

pub(super) const CONDITIONS: Items<Condition> = Items {
    of: (),
    min: 1,
    max: 4,
    distinct: true,
    expected: "a list such as [{\"property\": [\"xds\", \"filter_chain_name\"], \"equals\": \"public\"}]",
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

    fn kind((): &()) -> Kind {
        ConditionSettings::kind(&())
    }
}
