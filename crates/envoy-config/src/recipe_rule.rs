//! The rule of a recipe as a list of settings that can be changed. Their comments and their spelling stay.

use std::fmt;

use saphyr::{LoadableYamlNode as _, MarkedYaml};

use crate::recipe::Recipe;

/// Its text is an item for the list `rules`.
pub struct RecipeRule {
    pub recipe: &'static Recipe,
    /// The first is the name.
    settings: Vec<Setting>,
    /// The value in `match.path`.
    path: String,
}

struct Setting {
    /// The lines above it, each with its `#`.
    comments: Vec<String>,
    name: String,
    /// All that follows the colon.
    value: String,
}

impl RecipeRule {
    /// `None` unless the recipe is one rule in block style, with a path.
    pub fn parse(recipe: &'static Recipe) -> Option<Self> {
        let documents = MarkedYaml::load_from_str(recipe.yaml).ok()?;
        let [rule] = documents.first()?.data.as_sequence()?.as_slice() else {
            return None;
        };
        let (_, path) = rule
            .data
            .as_mapping_get("match")?
            .data
            .as_mapping_get("path")?
            .data
            .as_mapping()?
            .front()?;
        let mut lines: Vec<&str> = recipe.yaml.lines().collect();
        let mut settings = Vec::new();
        // From the end, so that each setting has the lines that the one below has left.
        for key in rule.data.as_mapping()?.keys().rev() {
            let own = lines
                .split_off(
                    key.span
                        .start
                        .line()
                        .checked_sub(1)
                        .filter(|line| *line < lines.len())?,
                )
                .join("\n");
            let comments = lines
                .iter()
                .rev()
                .take_while(|line| line.trim_start().starts_with('#'))
                .count();
            let comments = lines
                .split_off(lines.len() - comments)
                .iter()
                .map(|line| line.trim_start().to_owned())
                .collect();
            let value = own.split_once(':')?.1.to_owned();
            settings.insert(
                0,
                Setting {
                    comments,
                    name: key.data.as_str()?.to_owned(),
                    value,
                },
            );
        }
        Some(Self {
            recipe,
            settings,
            path: path.data.as_str()?.to_owned(),
        })
    }

    /// The value as it is written.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.settings
            .iter()
            .find(|setting| setting.name == name)
            .map(|setting| setting.value.trim())
    }

    /// Replaces the setting, or adds it below the rule's name.
    pub fn set(&mut self, name: &str, value: &str) {
        match self
            .settings
            .iter_mut()
            .find(|setting| setting.name == name)
        {
            Some(setting) => setting.value = format!(" {value}"),
            None => self.insert_below("name", name, value, None),
        }
    }

    pub fn insert_below(&mut self, above: &str, name: &str, value: &str, comment: Option<&str>) {
        let at = self
            .settings
            .iter()
            .position(|setting| setting.name == above)
            .map_or(self.settings.len(), |at| at + 1);
        let comments = Vec::from_iter(comment.map(|text| format!("# {text}")));
        self.settings.insert(
            at,
            Setting {
                comments,
                name: name.to_owned(),
                value: format!(" {value}"),
            },
        );
    }

    /// Removes the setting and its comments.
    pub fn remove(&mut self, name: &str) {
        self.settings.retain(|setting| setting.name != name);
    }

    /// Replaces a part of a value, and returns whether the value had it.
    pub fn replace_in(&mut self, name: &str, part: &str, new: &str) -> bool {
        let Some(value) = self.get(name).filter(|value| value.contains(part)) else {
            return false;
        };
        self.set(name, &value.replace(part, new));
        true
    }

    pub fn set_path(&mut self, path: &str) {
        self.replace_in(
            "match",
            &self.path.clone(),
            &serde_json::json!(path).to_string(),
        );
    }
}

impl fmt::Display for RecipeRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (
            index,
            Setting {
                comments,
                name,
                value,
            },
        ) in self.settings.iter().enumerate()
        {
            let (before_comment, before_name) = if index == 0 { ("", "- ") } else { ("  ", "  ") };
            if index > 0 {
                writeln!(f)?;
            }
            comments
                .iter()
                .try_for_each(|comment| writeln!(f, "{before_comment}{comment}"))?;
            write!(f, "{before_name}{name}:{value}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_recipe_is_written_as_it_was_read() {
        for recipe in crate::recipe::all() {
            assert_eq!(
                RecipeRule::parse(recipe).unwrap().to_string(),
                recipe.yaml.trim_end(),
                "{}",
                recipe.name
            );
        }
    }
}
