//! Reads options from the member `run` of a file. Each has the name of its flag, with underscores.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use envoy_configuration::starter::RunSetting;
use idempotency::config::{ConfigError, ConfigErrorKind, camel_case};
use idempotency_manifest::Node;
use serde_json::{Value, json};

/// The least similarity at which a name is taken for a slip.
const SIMILAR: f64 = 0.8;

pub struct Member<'a> {
    node: &'a Node,
    /// The folder of the file, to which paths are relative.
    folder: &'a Path,
    /// The names that were asked for.
    pub known: Vec<&'static str>,
    errors: Vec<ConfigError>,
}

/// An option that can't be used.
pub struct Mistake {
    /// Its name under `run`.
    pub setting: &'static str,
    pub why: String,
}

impl<'a> Member<'a> {
    pub fn new(node: &'a Node, folder: &'a Path) -> Self {
        Self { node, folder, known: Vec::new(), errors: Vec::new() }
    }

    pub fn value<T, E: Display>(
        &mut self,
        name: &'static str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Option<T> {
        let node = self.get(name)?;
        self.parse(name, node, &parse)
    }

    /// A list, or its only item.
    pub fn list<T, E: Display>(
        &mut self,
        name: &'static str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Vec<T> {
        let Some(node) = self.get(name) else { return Vec::new() };
        let items = if node.items().is_empty() { std::slice::from_ref(node) } else { node.items() };
        items.iter().filter_map(|item| self.parse(name, item, &parse)).collect()
    }

    pub fn text(&mut self, name: &'static str) -> Option<String> {
        self.value(name, str::parse)
    }

    pub fn path(&mut self, name: &'static str) -> Option<PathBuf> {
        self.text(name).map(|path| self.beside(&path))
    }

    pub const fn folder(&self) -> &'a Path {
        self.folder
    }

    pub fn beside(&self, path: &str) -> PathBuf {
        self.folder.join(path)
    }

    pub fn flag(&mut self, name: &'static str) -> bool {
        let parse = |text: &str| match &*text.to_ascii_lowercase() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" => Ok(false),
            _ => Err("expected true or false"),
        };
        self.value(name, parse).unwrap_or_default()
    }

    /// Returns all mistakes, and the names that nobody has asked for. No message repeats a value, which may be a secret.
    pub fn finish(mut self) -> Result<(), Vec<ConfigError>> {
        if self.node.members().is_empty() && !self.node.is_null() && !self.node.to_json().is_object() {
            self.errors
                .push(error("run", "expected the options of `idempotency run`, such as `upstream: URL`"));
        }
        for (name, _) in self.node.members() {
            let spellings =
                |known: &str| self.node.members().iter().filter(|(it, _)| spells(it, known)).count();
            let why = match self.known.iter().find(|known| spells(name, known)) {
                Some(known) if spellings(known) == 1 => continue,
                Some(known) => format!("{known} is given twice"),
                None => self.unknown(name),
            };
            self.errors.push(error(&format!("run.{name}"), why));
        }
        if self.errors.is_empty() { Ok(()) } else { Err(self.errors) }
    }

    fn unknown(&self, name: &str) -> String {
        let scored = self.known.iter().map(|known| (strsim::jaro_winkler(name, known), known));
        match scored.filter(|(score, _)| *score > SIMILAR).max_by(|one, other| one.0.total_cmp(&other.0)) {
            Some((_, meant)) => format!("unknown field, did you mean {meant}?"),
            None => format!("unknown field, expected one of: {}", self.known.join(", ")),
        }
    }

    fn get(&mut self, name: &'static str) -> Option<&'a Node> {
        self.known.push(name);
        self.node.get(name)
    }

    fn parse<T, E: Display>(
        &mut self,
        name: &str,
        node: &Node,
        parse: &impl Fn(&str) -> Result<T, E>,
    ) -> Option<T> {
        let text =
            node.text().or(node.unquoted.as_deref()).filter(|text| !node.is_null() && !text.is_empty());
        let parsed = text.ok_or_else(|| "expected a value".to_owned());
        let parsed = parsed.and_then(|text| parse(text).map_err(|why| why.to_string()));
        parsed.map_err(|why| self.errors.push(error(&format!("run.{name}"), why))).ok()
    }
}

impl Mistake {
    pub fn new(setting: &'static str, why: impl Into<String>) -> Self {
        Self { setting, why: why.into() }
    }

    /// As a mistake on the command line.
    pub fn of_flag(&self) -> String {
        format!("--{}: {}", self.setting.replace('_', "-"), self.why)
    }

    /// As a mistake in a file.
    pub fn of_file(&self) -> ConfigError {
        error(&format!("run.{}", self.setting), &self.why)
    }
}

/// The options to write into the member, each from its name, its value and its comment. One without a value is left out.
pub fn given(all: impl IntoIterator<Item = (&'static str, Value, &'static str)>) -> Vec<RunSetting> {
    let given = all.into_iter().filter(|(_, value, _)| ![Value::Null, json!([])].contains(value));
    given.map(|(name, value, about)| RunSetting { about, name, value }).collect()
}

fn spells(written: &str, name: &str) -> bool {
    written == name || written == camel_case(name)
}

fn error(path: &str, message: impl Into<String>) -> ConfigError {
    ConfigError { path: path.to_owned(), message: message.into(), kind: ConfigErrorKind::Invalid }
}
