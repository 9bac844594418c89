//! Reads one file, and tells a bare plugin configuration from the documents of Envoy and
//! Kubernetes.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use idempotency::config;
use idempotency_transport::text::{decode, decode_lossy};

use crate::documents::{Documents, XdsFile, is_resource};
use crate::error::InputError;
use crate::filter::{Filter, Host};
use crate::find::Manifest;
use crate::kind::FileKind;
use crate::node::Node;
use crate::plugin::{PLUGIN_FIELDS, Plugin};
use crate::syntax::{self, Error};
use crate::{dump, limits, parse, template};

/// An input file.
#[derive(Debug, Clone)]
pub struct File {
    pub name: String,
    pub bytes: Vec<u8>,
}

/// A bare plugin configuration, or the documents of Envoy or Kubernetes.
#[derive(Debug)]
pub enum Content {
    Plugin(Plugin),
    Documents(Documents),
}

/// Where a relative path in a file is looked for first.
#[derive(Debug, Clone, Copy)]
pub enum Lookup<'a> {
    /// As an Envoy that is started here reads it.
    WorkingDirectoryFirst,
    /// For an old copy of a project, since the working directory often has the new one.
    OwnFoldersFirst,
    /// The working directory first, but these canonical paths only if there is no other file.
    Avoiding(&'a HashSet<PathBuf>),
    /// Only among these, which [`File::xds_files`] has read, so that nothing touches the disk.
    Among(&'a [XdsFile]),
}

impl Lookup<'_> {
    fn avoids(self, file: &Path) -> bool {
        let Self::Avoiding(paths) = self else {
            return false;
        };
        file.canonicalize().is_ok_and(|real| paths.contains(&real))
    }
}

impl File {
    /// Reads a file; `-` is standard input.
    pub fn read(path: &Path) -> Result<Self, InputError> {
        Ok(Self {
            name: path.display().to_string(),
            bytes: limits::read(path)?,
        })
    }

    /// The content of a text file, without a byte order mark.
    pub fn text(&self) -> Result<Cow<'_, str>, InputError> {
        decode(&self.bytes).map_err(|error| InputError(format!("{}: {error}", self.name)))
    }

    /// Like [`Self::text`], for a file that has been parsed already, or is only searched.
    pub fn lossy_text(&self) -> Cow<'_, str> {
        decode_lossy(&self.bytes)
    }

    /// Parses this file, and the xDS files that it refers to, which `beside` finds on disk. One
    /// that can't be found, opened or parsed is listed in `unread`. Broken JSON can pass as a
    /// plugin configuration, for the filter's loader to report.
    pub fn manifest(&self) -> Result<Manifest, InputError> {
        self.manifest_with(Lookup::WorkingDirectoryFirst)
    }

    pub fn manifest_with(&self, lookup: Lookup) -> Result<Manifest, InputError> {
        Ok(match self.parse_content(lookup)? {
            Content::Plugin(plugin) => Manifest::from_plugin(plugin),
            Content::Documents(documents) => Manifest::from_documents([&documents]),
        })
    }

    /// Reads the xDS files that this one refers to.
    pub fn xds_files(&self) -> Result<Vec<XdsFile>, InputError> {
        Ok(match self.parse_content(Lookup::WorkingDirectoryFirst)? {
            Content::Plugin(_) => Vec::new(),
            Content::Documents(documents) => documents.referred,
        })
    }

    /// Parses the file as a bare plugin configuration, or as documents of Envoy or Kubernetes with
    /// the xDS files that they refer to.
    pub(crate) fn parse_content(&self, lookup: Lookup) -> Result<Content, InputError> {
        let text = self.text()?;
        let is_json = self.is_meant_as_json(&text);

        if let Some(line) = template::ytt_line(&text) {
            let advice = template::YTT_ADVICE;
            return Err(InputError(format!("{}: line {line}: {advice}", self.name)));
        }

        // First the file is parsed as Envoy or kubectl would, to see which kind of file it is.
        let is_json_object = is_json && syntax::begins_as_json(&text, true);
        let as_written = match Node::parse_all(&text) {
            Ok(documents) if !is_plugin(&documents, is_json_object) => {
                return self
                    .follow_references(documents, lookup)
                    .map(Content::Documents);
            }
            // A plugin configuration has other rules for types, so it is parsed again.
            Ok(_) => Node::parse_as_written(&text),
            Err(error) => Err(error),
        };

        match as_written {
            Ok(documents) => {
                let plugin = match documents.into_iter().find(|document| !document.is_null()) {
                    Some(document) if !is_json && !document.members().is_empty() => {
                        Plugin::from_yaml(document)
                    }
                    tree => Plugin::from_json(text.as_bytes(), tree),
                };
                Ok(Content::Plugin(plugin.into_bare()))
            }
            // Broken JSON is passed on, so that the filter's loader reports the syntax error.
            Err(Error::Syntax(..) | Error::Parser { .. })
                if syntax::begins_as_json(&text, is_json) =>
            {
                Ok(Content::Plugin(Plugin::from_json(text.as_bytes(), None)))
            }
            Err(error) => Err(self.describe_parse_error(&error)),
        }
    }

    fn describe_parse_error(&self, error: &Error) -> InputError {
        if let Error::Syntax(line, _) | Error::Parser { line, .. } = error
            && let Some(template_error) = self.template_error(*line)
        {
            return template_error;
        }
        InputError(format!("{}: {error}", self.name))
    }

    /// The error for a template, if a placeholder explains a syntax error at this line.
    pub fn template_error(&self, error_line: usize) -> Option<InputError> {
        let line = template::placeholder_line(&self.lossy_text(), error_line)?;
        Some(InputError(format!(
            "{}: line {line}: {}",
            self.name,
            template::ADVICE
        )))
    }

    /// Finds the plugin configuration in this file, without validating it. `filter` selects one by
    /// name if there are several. Of one filter's copies in several listeners, it takes the first.
    pub fn plugin(&self, filter: Option<&str>) -> Result<Plugin, InputError> {
        self.plugin_in(&self.manifest()?, filter)
    }

    /// Like [`Self::plugin`], for a caller that has this file's manifest already.
    pub fn plugin_in(
        &self,
        manifest: &Manifest,
        filter: Option<&str>,
    ) -> Result<Plugin, InputError> {
        let Manifest {
            kind,
            filters,
            readers,
            ..
        } = manifest;
        let mut filters = Vec::from_iter(filters);
        let is_selected = |instance: &Filter| filter.is_none_or(|name| name == instance.name);

        let mut all_names: Vec<String> = filters.iter().map(|found| found.name.clone()).collect();
        all_names.dedup();

        filters.retain(|found| is_selected(found));
        // A configuration that a module is loaded with wins over one that only sits in a ConfigMap.
        if filters.iter().any(|found| found.host != Host::None) {
            filters.retain(|found| found.host != Host::None);
        }

        filters.dedup_by(|next, first| {
            next.name == first.name && next.plugin.is_copy_of(&first.plugin)
        });

        if filters.len() > 1 {
            let names: Vec<&str> = filters.iter().map(|filter| filter.name.as_str()).collect();
            let message = format!(
                "{}: several filters, choose one with --filter: {}",
                self.name,
                names.join(", ")
            );
            return Err(InputError(message));
        }
        if let Some(found) = filters.pop() {
            return Ok(found.plugin.clone());
        }

        let reason = if readers.iter().any(is_selected) {
            "this is a body reader, which has no rules: give the configuration of the filter behind it".to_owned()
        } else {
            why_no_filter(kind, &all_names)
        };
        Err(InputError(format!("{}: {reason}", self.name)))
    }

    /// The loader's messages about a configuration in this file, each with its line.
    pub fn describe_errors(&self, plugin: &Plugin, errors: &[config::ConfigError]) -> InputError {
        let mut messages = Vec::new();
        for error in errors {
            let line = plugin.error_span(error).line;
            let advice = plugin.advice(error);
            let separator = if advice.is_empty() { "" } else { ": " };
            messages.push(format!(
                "{}: line {line}: {error}{separator}{advice}",
                self.name
            ));
        }

        InputError(messages.join("\n"))
    }

    /// Guesses whether the author meant to write JSON. Broken JSON, with a comment or without
    /// quotes, can still be valid YAML, so the extension decides where there is one.
    fn is_meant_as_json(&self, text: &str) -> bool {
        match Path::new(&self.name).extension().and_then(OsStr::to_str) {
            Some("yaml" | "yml") => parse::is_json(text),
            Some("json") => true,
            Some(_) | None => syntax::begins_as_json(text, false),
        }
    }

    /// Reads the xDS files that the documents refer to. A `/config_dump` is pruned instead.
    ///
    /// A file that can't be found, opened or parsed is passed over. One that exceeds a limit, or
    /// that its reader would refuse, is an error.
    fn follow_references(
        &self,
        mut top_level: Vec<Node>,
        lookup: Lookup,
    ) -> Result<Documents, InputError> {
        // A dump has what Envoy read from other files.
        if top_level.iter().any(dump::is_dump) {
            for document in &mut top_level {
                dump::keep_what_is_in_use(document);
                document.join_split_dump();
            }
            return Ok(Documents {
                top_level,
                ..Documents::default()
            });
        }

        Documents::with_xds_files(top_level, |name| {
            if let Lookup::Among(files) = lookup {
                return Ok(files.iter().find(|file| file.name == name).cloned());
            }
            let Some(path) = self.find(name, lookup) else {
                return Ok(None);
            };
            parse::read_referred(name, &path)
        })
    }

    /// Finds a file that this one refers to. Envoy resolves paths from its working directory, which
    /// may be any folder above the file.
    pub fn beside(&self, path: &str) -> Option<PathBuf> {
        self.find(path, Lookup::WorkingDirectoryFirst)
    }

    /// Like [`Self::beside`], with a choice of the order.
    pub fn find(&self, path: &str, lookup: Lookup) -> Option<PathBuf> {
        let mut folders: Vec<&Path> = Path::new(&self.name).ancestors().skip(1).collect();
        let working_directory = Path::new("");
        match lookup {
            Lookup::WorkingDirectoryFirst | Lookup::Avoiding(_) => {
                folders.insert(0, working_directory)
            }
            Lookup::OwnFoldersFirst => folders.push(working_directory),
            Lookup::Among(_) => return None,
        }

        let candidates = folders.into_iter().map(|folder| folder.join(path));
        candidates
            .filter(|file| file.is_file())
            .min_by_key(|file| lookup.avoids(file))
    }
}

/// Whether both paths lead to one place, where no file need exist.
pub fn is_same_place(left: &Path, right: &Path) -> bool {
    let resolve = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path));

    matches!((resolve(left), resolve(right)), (Ok(left), Ok(right)) if left == right)
}

/// Says why no configuration was found in a file of this kind. `names` are those of its filters,
/// which `--filter` has ruled out.
fn why_no_filter(kind: &FileKind, names: &[String]) -> String {
    if kind == &FileKind::Rules {
        return "there is no such filter in it: it has only rules, so leave out --filter"
            .to_owned();
    }
    if !names.is_empty() {
        return format!("there is no such filter in it, only: {}", names.join(", "));
    }

    let advice = kind
        .advice_without_filter()
        .unwrap_or("give the file of the rules, or the one that loads the filter");
    format!("it is {kind}, and has no idempotency filter: {advice}")
}

/// Whether a file is a standalone plugin configuration rather than an Envoy or Kubernetes manifest.
/// An empty file, a scalar, and JSON without a manifest's field count as one, so that the filter's
/// loader says what is wrong.
fn is_plugin(documents: &[Node], is_json: bool) -> bool {
    const MANIFEST_FIELDS: [&str; 11] = [
        "configs",
        "static_resources",
        "dynamic_resources",
        "bootstrap_extensions",
        "admin",
        "resources",
        "kind",
        "apiVersion",
        "filter_chains",
        "http_filters",
        "typed_config",
    ];

    let documents: Vec<&Node> = documents
        .iter()
        .filter(|document| !document.is_null())
        .collect();
    let [document] = documents.as_slice() else {
        return documents.is_empty();
    };

    let has = |names: &[&str]| names.iter().any(|name| document.get(name).is_some());
    let is_container = !document.members().is_empty()
        || document
            .items()
            .iter()
            .any(|item| !item.members().is_empty());

    // A Role of Kubernetes has `rules` too.
    !is_container
        || (has(&PLUGIN_FIELDS) && !is_resource(document))
        || (is_json && !has(&MANIFEST_FIELDS))
}
