//! The recipes: rules for well-known senders of webhooks and for APIs, each a commented YAML list
//! in `recipes/`.

use saphyr::{LoadableYamlNode as _, Scalar, ScanError, Yaml};
use serde_json::json;

/// Begins a comment that allows a warning of `idempotency validate`.
const ALLOWANCE: &str = "# validate --allow ";
/// The longest value that stays on one line of JSON.
const MAX_LINE_BYTES: usize = 110;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Recipe {
    pub name: &'static str,
    /// Items for the list `rules`, with one setting on each line.
    pub yaml: &'static str,
}

macro_rules! recipes {
    ($($name:literal),* $(,)?) => {
        &[$(Recipe { name: $name, yaml: include_str!(concat!("../recipes/", $name, ".yaml")) }),*]
    };
}

pub const WEBHOOKS: &[Recipe] = recipes![
    "stripe",
    "github",
    "standard-webhooks",
    "adyen",
    "cloudevents",
    "square",
    "shopify",
    "slack",
    "sns",
    "paypal-ipn"
];
pub const APIS: &[Recipe] = recipes!["checkout", "mcp", "openai", "iceberg", "aip-155"];

/// Every recipe, in the order in which their rules are written.
pub fn all() -> impl Iterator<Item = &'static Recipe> {
    WEBHOOKS.iter().chain(APIS)
}

/// The rules as a JSON list, with their settings in the written order.
///
/// # Errors
/// If a recipe is not YAML.
pub fn rules_as_json(recipes: &[Recipe]) -> Result<String, ScanError> {
    let mut rules = Vec::new();
    for recipe in recipes {
        rules.extend(Yaml::load_from_str(recipe.yaml)?.into_iter().flatten());
    }
    Ok(as_json(&Yaml::Sequence(rules)))
}

/// A plugin configuration in YAML as JSON, with its settings in the written order.
pub(crate) fn settings_as_json(yaml: &str) -> Result<String, ScanError> {
    Ok(Yaml::load_from_str(yaml)?.iter().map(as_json).collect())
}

/// The comments that allow the warnings about these recipes.
pub(crate) fn allowances(recipes: &[Recipe]) -> String {
    let comments: Vec<&str> = recipes
        .iter()
        .flat_map(|recipe| recipe.yaml.lines())
        .map(str::trim_start)
        .filter(|line| line.starts_with(ALLOWANCE))
        .collect();

    comments.join("\n")
}

/// Writes a YAML node as JSON, with the members in their written order.
fn as_json(node: &Yaml<'_>) -> String {
    match node {
        Yaml::Mapping(members) => {
            let members: Vec<String> = members
                .iter()
                .map(|(name, value)| format!("{}: {}", as_json(name), as_json(value)))
                .collect();
            enclosed('{', &members, '}')
        }
        Yaml::Sequence(items) => {
            let items: Vec<String> = items.iter().map(as_json).collect();
            enclosed('[', &items, ']')
        }
        Yaml::Value(Scalar::String(text)) => json!(text).to_string(),
        Yaml::Value(Scalar::Integer(number)) => number.to_string(),
        Yaml::Value(Scalar::FloatingPoint(number)) => number.to_string(),
        Yaml::Value(Scalar::Boolean(flag)) => flag.to_string(),
        // The filter refuses `null` as a setting, so a recipe with a tag doesn't go unnoticed.
        Yaml::Value(Scalar::Null)
        | Yaml::Representation(..)
        | Yaml::Tagged(..)
        | Yaml::Alias(_)
        | Yaml::BadValue => "null".to_owned(),
    }
}

/// Puts the items in brackets: on one line if they fit, and otherwise indented on a line each.
fn enclosed(open: char, items: &[String], close: char) -> String {
    if items.is_empty() {
        return format!("{open}{close}");
    }

    let line = items.join(", ");
    if line.len() <= MAX_LINE_BYTES {
        return format!("{open} {line} {close}");
    }

    let indented = items.join(",\n").replace('\n', "\n  ");
    format!("{open}\n  {indented}\n{close}")
}
