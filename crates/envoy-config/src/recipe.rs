//! The recipes: rules for well-known senders of webhooks and for APIs, each a commented YAML list in `recipes/`.

use saphyr::{LoadableYamlNode as _, Scalar, ScanError, Yaml};
use serde_json::json;

/// Begins a comment that allows a warning of `idempotency validate`.
const ALLOWANCE: &str = "# validate --allow ";
/// The longest value that stays on one line of JSON.
const WIDTH: usize = 110;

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

/// The comments that allow the warnings about these recipes.
pub(crate) fn allowances(recipes: &[Recipe]) -> String {
    let lines = recipes
        .iter()
        .flat_map(|recipe| recipe.yaml.lines())
        .map(str::trim_start);
    lines
        .filter(|line| line.starts_with(ALLOWANCE))
        .collect::<Vec<_>>()
        .join("\n")
}

fn as_json(node: &Yaml<'_>) -> String {
    match node {
        Yaml::Mapping(members) => {
            let members = members
                .iter()
                .map(|(name, value)| format!("{}: {}", as_json(name), as_json(value)));
            enclosed(('{', '}'), &members.collect::<Vec<_>>())
        }
        Yaml::Sequence(items) => {
            enclosed(('[', ']'), &items.iter().map(as_json).collect::<Vec<_>>())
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

fn enclosed((open, close): (char, char), items: &[String]) -> String {
    let line = items.join(", ");
    if items.is_empty() {
        format!("{open}{close}")
    } else if line.len() <= WIDTH {
        format!("{open} {line} {close}")
    } else {
        format!(
            "{open}\n  {}\n{close}",
            items.join(",\n").replace('\n', "\n  ")
        )
    }
}
