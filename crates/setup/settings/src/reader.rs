//! Reads options from the field `run` or `envoy` of a file. Each has the name of its flag, with
//! underscores.

use std::fmt::Display;
use std::path::Path;

use envoy_yaml::{Node, nearest_name};
use idempotency::config::{ConfigError, camel_case};

use crate::invalid_option::invalid;

/// A field of a file that is for the command, and not for the filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    Run,
    Envoy,
    SeenByEnvoy,
}

impl Section {
    /// The path of one of its options, for messages.
    pub fn path(self, option: &str) -> String {
        format!("{}.{option}", self.name())
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Run => "run",
            Self::Envoy => "envoy",
            Self::SeenByEnvoy => "envoy.seen_by_envoy",
        }
    }

    const fn expected(self) -> &'static str {
        match self {
            Self::Run => "expected the options of `idempotency run`, such as `upstream: URL`",
            Self::Envoy => {
                "expected the settings of `idempotency protect`, such as `file: envoy.yaml`"
            }
            Self::SeenByEnvoy => "expected settings such as `module: /etc/envoy/idempotency.wasm`",
        }
    }
}

/// Hands out the values of a section, and collects their errors.
pub struct Reader<'a> {
    section: Section,
    node: &'a Node,
    /// The folder of the file, to which paths are relative.
    folder: &'a Path,
    /// The names that were asked for, each with its comment.
    pub known: Vec<(&'static str, &'static str)>,
    errors: Vec<ConfigError>,
}

impl<'a> Reader<'a> {
    pub fn new(section: Section, node: &'a Node, folder: &'a Path) -> Self {
        Self {
            section,
            node,
            folder,
            known: Vec::new(),
            errors: Vec::new(),
        }
    }

    /// Parses the option `name`. Returns `None` if it is absent or invalid; `finish` reports the
    /// latter.
    pub fn value<T, E: Display>(
        &mut self,
        name: &'static str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Option<T> {
        let node = self.register_and_get(name)?;
        self.parse(name, node, &parse)
    }

    /// Parses the option `name` as a list. A single value counts as a list of one.
    pub fn list<T, E: Display>(
        &mut self,
        name: &'static str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Vec<T> {
        let Some(node) = self.register_and_get(name) else {
            return Vec::new();
        };

        let items = if node.items().is_empty() {
            std::slice::from_ref(node)
        } else {
            node.items()
        };
        items
            .iter()
            .filter_map(|item| self.parse(name, item, &parse))
            .collect()
    }

    pub fn text(&mut self, name: &'static str) -> Option<String> {
        self.value(name, str::parse)
    }

    /// Reads a list of texts, which may be empty.
    pub fn texts(&mut self, name: &'static str) -> Vec<String> {
        if self.node.get(name).is_some_and(Node::is_empty_list) {
            self.register_and_get(name);
            return Vec::new();
        }

        self.list(name, str::parse)
    }

    /// Reads the option `name` as a section of its own.
    pub fn map<T>(
        &mut self,
        name: &'static str,
        section: Section,
        read: impl FnOnce(&mut Reader<'_>) -> T,
    ) -> T {
        let node = self.register_and_get(name).unwrap_or(&Node::NULL);
        let mut reader = Reader::new(section, node, self.folder);
        let value = read(&mut reader);

        self.errors
            .extend(reader.finish().err().unwrap_or_default());
        value
    }

    /// Notes an error if the option is absent.
    pub fn require(&mut self, name: &str, advice: &str) {
        if !self.has(name) {
            let why = format!("missing: {advice}");
            self.errors.push(invalid(&self.section.path(name), why));
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.node.get(name).is_some()
    }

    /// Sets the comment of a name that was asked for.
    pub fn set_comment(&mut self, name: &str, comment: &'static str) {
        if let Some((_, known_comment)) = self.known.iter_mut().find(|(known, _)| *known == name) {
            *known_comment = comment;
        }
    }

    pub const fn folder(&self) -> &'a Path {
        self.folder
    }

    pub fn switch(&mut self, name: &'static str) -> bool {
        let parse = |text: &str| match &*text.to_ascii_lowercase() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" => Ok(false),
            _ => Err("expected true or false"),
        };
        self.value(name, parse).unwrap_or_default()
    }

    /// Ends the reading, and fails with the collected errors and one for each field that is unknown
    /// or given twice. No message repeats a value, which may be a secret.
    pub fn finish(mut self) -> Result<(), Vec<ConfigError>> {
        let fields = self.node.members();
        // A section must be a mapping, or empty.
        if fields.is_empty() && !self.node.is_null() && !self.node.to_json().is_object() {
            self.errors
                .push(invalid(self.section.name(), self.section.expected()));
        }

        for (name, _) in fields {
            let why = match self.names().find(|known| is_spelling_of(name, known)) {
                Some(known) if self.count_spellings(known) == 1 => continue,
                Some(known) => format!("{known} is given twice"),
                None => self.unknown_field_message(name),
            };
            self.errors.push(invalid(&self.section.path(name), why));
        }

        if self.errors.is_empty() {
            Ok(())
        } else {
            Err(self.errors)
        }
    }

    /// How many fields are spellings of this name.
    fn count_spellings(&self, name: &str) -> usize {
        let fields = self.node.members().iter();
        fields
            .filter(|(written, _)| is_spelling_of(written, name))
            .count()
    }

    fn names(&self) -> impl Iterator<Item = &'static str> {
        self.known.iter().map(|(name, _)| *name)
    }

    /// Words the error for an unknown field, with the closest known name or else all of them.
    fn unknown_field_message(&self, name: &str) -> String {
        match nearest_name(name, self.names()) {
            Some(meant) => format!("unknown field, did you mean {meant}?"),
            None => format!(
                "unknown field, expected one of: {}",
                Vec::from_iter(self.names()).join(", ")
            ),
        }
    }

    /// Returns the node of an option, and notes its name as known.
    fn register_and_get(&mut self, name: &'static str) -> Option<&'a Node> {
        self.known.push((name, ""));
        self.node.get(name)
    }

    /// Parses the text of a node. On failure, it keeps the error for `finish` and returns `None`.
    fn parse<T, E: Display>(
        &mut self,
        name: &str,
        node: &Node,
        parse: &impl Fn(&str) -> Result<T, E>,
    ) -> Option<T> {
        let parsed = self
            .text_of(name, node)
            .and_then(|text| parse(text).map_err(|why| why.to_string()));

        match parsed {
            Ok(value) => Some(value),
            Err(why) => {
                self.errors.push(invalid(&self.section.path(name), why));
                None
            }
        }
    }

    /// The text of the option `name`, or why its node has none.
    fn text_of<'n>(&self, name: &str, node: &'n Node) -> Result<&'n str, String> {
        let text = match node.text().or(node.unquoted.as_deref()) {
            Some(text) if !node.is_null() && !text.is_empty() => text,
            _ => return Err("expected a value".to_owned()),
        };

        // Version 0.4.0 ignored a tag on `store` and made a file of that name. If that exists, it
        // has records, and stays usable.
        if node.has_foreign_tag && !(name == "store" && self.folder.join(text).is_file()) {
            return Err(
                "nothing carries out a tag such as !ENV here: write the value itself".to_owned(),
            );
        }

        Ok(text)
    }
}

fn is_spelling_of(written: &str, name: &str) -> bool {
    written == name || written == camel_case(name)
}
