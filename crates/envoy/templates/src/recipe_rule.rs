//! The rule of a recipe as a list of settings that can be changed. Their comments and their
//! spelling stay.

use std::fmt;

use saphyr::{LoadableYamlNode as _, MarkedYaml};

use crate::path_option::{self, Extent};
use crate::recipe::Recipe;

/// A recipe's rule, whose text is an item for the list `rules`.
pub struct RecipeRule {
    pub recipe: &'static Recipe,
    /// The first is the name.
    settings: Vec<Setting>,
    /// The value in `match.path`.
    path: String,
    extent: Extent,
}

struct Setting {
    /// The lines above the setting, each with its `#`.
    comments: Vec<String>,
    name: String,
    /// All that follows the colon.
    value: String,
}

impl Setting {
    /// Takes the last setting, which begins at `key`, and the comments above it from the end of
    /// `lines`.
    fn split_off(lines: &mut Vec<&str>, key: &MarkedYaml<'_>) -> Option<Self> {
        let first_line = key.span.start.line().checked_sub(1)?;
        if first_line >= lines.len() {
            return None;
        }

        let text = lines.split_off(first_line).join("\n");
        let (_, value) = text.split_once(':')?;

        let comment_count = lines
            .iter()
            .rev()
            .take_while(|line| line.trim_start().starts_with('#'))
            .count();
        let comments = lines.split_off(lines.len() - comment_count);

        Some(Self {
            comments: comments
                .iter()
                .map(|line| line.trim_start().to_owned())
                .collect(),
            name: key.data.as_str()?.to_owned(),
            value: value.to_owned(),
        })
    }
}

impl RecipeRule {
    /// Splits a recipe's YAML into its settings, each with its comments. Returns `None` unless the
    /// recipe is one rule in block style, with a path.
    pub fn parse(recipe: &'static Recipe) -> Option<Self> {
        let documents = MarkedYaml::load_from_str(recipe.yaml).ok()?;
        let [rule] = documents.first()?.data.as_sequence()?.as_slice() else {
            return None;
        };

        let matcher = rule.data.as_mapping_get("match")?;
        let path_matcher = matcher.data.as_mapping_get("path")?;
        let (kind, path) = path_matcher.data.as_mapping()?.front()?;
        let extent = [Extent::Prefix, Extent::Exact]
            .into_iter()
            .find(|extent| kind.data.as_str() == Some(extent.setting()))?;

        // From the end, so that each setting has the lines that the one below has left.
        let mut lines: Vec<&str> = recipe.yaml.lines().collect();
        let mut settings = Vec::new();
        for key in rule.data.as_mapping()?.keys().rev() {
            settings.push(Setting::split_off(&mut lines, key)?);
        }
        settings.reverse();

        Some(Self {
            recipe,
            settings,
            path: path.data.as_str()?.to_owned(),
            extent,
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

    /// Adds a setting below the one named `above`, or else at the end.
    pub fn insert_below(&mut self, above: &str, name: &str, value: &str, comment: Option<&str>) {
        let setting = Setting {
            comments: Vec::from_iter(comment.map(|text| format!("# {text}"))),
            name: name.to_owned(),
            value: format!(" {value}"),
        };

        match self
            .settings
            .iter()
            .position(|setting| setting.name == above)
        {
            Some(index) => self.settings.insert(index + 1, setting),
            None => self.settings.push(setting),
        }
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

    /// Replaces the recipe's own path in `match`. It works only once, since `self.path` stays the
    /// same.
    pub fn set_path(&mut self, path: &str) {
        let old = format!("{}: {}", self.extent.setting(), self.path);
        self.replace_in("match", &old, &path_option::condition(path, self.extent));
    }
}

impl fmt::Display for RecipeRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, setting) in self.settings.iter().enumerate() {
            let is_first = index == 0;
            if !is_first {
                writeln!(f)?;
            }

            let indent = if is_first { "" } else { "  " };
            for comment in &setting.comments {
                writeln!(f, "{indent}{comment}")?;
            }

            let dash = if is_first { "- " } else { "" };
            write!(f, "{indent}{dash}{}:{}", setting.name, setting.value)?;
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
