//! What `protect` notes in its output, for the commands that read it.
//!
//! The notes are metadata of the store's cluster, because a file of JSON has no comments, and the
//! module reads no metadata of a cluster. An output for the embedded store has none.

use std::path::{Path, PathBuf};

use envoy_model::envoy::Cluster;
use envoy_yaml::{File, Manifest, Node, Plugin};
use idempotency_settings::{ConfigFile, EnvoySection, StoreSettings};
use serde_json::{Value, json};

use crate::error::Error;
use crate::lineage::Lineage;
use crate::text::{is_one_file, short_digest};

const SOURCE: &str = "source";
const SOURCE_FOLDER: &str = "source_folder";
const SETTINGS: &str = "settings";
const STORE_FINDINGS: &str = "store_findings";
const COMPARED_WITH: &str = "compared_with";
const OTHER_STORE_SERVICE: &str = "calls_other_store_service";
const SETTINGS_DIGEST: &str = "settings_digest";
const BOOTSTRAP_DIGEST: &str = "bootstrap_digest";
/// Enough to tell an edit; nothing relies on a digest against forgery.
const DIGEST_DIGITS: usize = 16;

#[derive(Clone)]
pub struct Notes {
    /// The name of the file of settings, without its folder.
    pub source: String,
    /// That folder, as seen from the output's. `None` if either folder was missing.
    source_folder: Option<String>,
    pub store: StoreSettings,
    /// The codes of the findings that the store had when `protect` last asked it. `None` if the file
    /// doesn't say.
    pub store_findings: Option<Vec<String>>,
    /// Whether `seen_by_envoy.address` is the address of `store_service`. Nothing else in the output
    /// then shows that `run` must start no store service.
    pub calls_other_store_service: bool,
    pub(crate) lineage: Lineage,
    settings_digest: String,
    bootstrap_digest: String,
}

impl Notes {
    pub fn new(section: &EnvoySection, settings: &ConfigFile, bootstrap: &File) -> Self {
        let source = Path::new(&settings.file.name).file_name();
        let output = section.path(&section.output);
        let seen_address = section.seen_by_envoy.address.as_ref();
        let seen_address = seen_address.and_then(|address| address.parse().ok());

        Self {
            source: source.unwrap_or_default().to_string_lossy().into_owned(),
            source_folder: folder_from(Path::new(&settings.file.name), &output),
            store: section.store.clone(),
            store_findings: None,
            calls_other_store_service: seen_address.is_some()
                && seen_address == section.store.service,
            lineage: Lineage::default(),
            settings_digest: digest_of_settings(&settings.plugin),
            bootstrap_digest: digest_of_bootstrap(bootstrap),
        }
    }

    /// Reads the notes of `file`. `None` if it has none, as a file of `envoy-snippet`.
    pub fn read(file: &File, manifest: &Manifest) -> Result<Option<Self>, Error> {
        let Some(notes) = Cluster::all(manifest).find_map(Cluster::protect_notes) else {
            return Ok(None);
        };

        let settings = notes.get(SETTINGS).unwrap_or(&Node::NULL);
        let store = StoreSettings::from_output(settings).map_err(|error| {
            Error::usage(format!(
                "{}: the store settings that `protect` saved in this file can't be read: {}. Use the version of \
                 `idempotency` that wrote the file",
                file.name, error.0
            ))
        })?;

        let text = |name| notes.text_field(name).unwrap_or_default().to_owned();
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        Ok(Some(Self {
            source: text(SOURCE),
            source_folder: notes.text_field(SOURCE_FOLDER).map(str::to_owned),
            store,
            store_findings: notes.text_field(STORE_FINDINGS).map(words),
            calls_other_store_service: notes.flag(OTHER_STORE_SERVICE),
            lineage: Lineage::parse(&text(COMPARED_WITH)),
            settings_digest: text(SETTINGS_DIGEST),
            bootstrap_digest: text(BOOTSTRAP_DIGEST),
        }))
    }

    pub fn to_yaml(&self) -> String {
        let mut lines = vec![format!("{SOURCE}: {}", json!(self.source))];
        if let Some(folder) = &self.source_folder {
            lines.push(format!("{SOURCE_FOLDER}: {}", json!(folder)));
        }

        lines.push(format!("{SETTINGS}:"));
        for (name, value) in self.store.to_json() {
            lines.push(format!("  {name}: {value}"));
        }

        if let Some(codes) = &self.store_findings {
            lines.push(format!("{STORE_FINDINGS}: {}", json!(codes.join(" "))));
        }

        if self.calls_other_store_service {
            lines.push(format!("{OTHER_STORE_SERVICE}: true"));
        }

        if !self.lineage.is_empty() {
            lines.push(format!("{COMPARED_WITH}: \"{}\"", self.lineage));
        }

        lines.push(format!("{SETTINGS_DIGEST}: \"{}\"", self.settings_digest));
        lines.push(format!("{BOOTSTRAP_DIGEST}: \"{}\"", self.bootstrap_digest));
        lines.join("\n")
    }

    /// The folder to which the paths of `store` are relative, for one who has only the `output`.
    /// That is where the settings are, or for a copy on another machine, the folder of the copy.
    pub fn folder(&self, output: &File) -> PathBuf {
        let neighbour = output.beside(&self.source);
        let neighbour = neighbour.as_deref().unwrap_or(output.name.as_ref());

        neighbour.parent().map(Path::to_owned).unwrap_or_default()
    }

    /// Whether `output` may have been written from the file `settings`. That of another environment
    /// can have the same name in another folder. If the noted file is gone, it may have been moved.
    pub fn may_come_from(&self, settings: &Path, output: &Path) -> bool {
        let folder = self.source_folder.as_ref();
        let noted = folder.map(|folder| output.with_file_name(folder).join(&self.source));
        let is_of_other_file =
            noted.is_some_and(|noted| noted.is_file() && !is_one_file(&noted, settings));

        settings.file_name() == Some(self.source.as_ref()) && !is_of_other_file
    }

    /// Whether the notes of both files pass `test`, or neither has any.
    pub fn agree(left: &File, right: &File, test: fn(&Self, &Self) -> bool) -> bool {
        let notes = |file: &File| Self::read(file, &file.manifest().ok()?).ok();

        match (notes(left), notes(right)) {
            (Some(Some(left)), Some(Some(right))) => test(&left, &right),
            (Some(None), Some(None)) => true,
            _ => false,
        }
    }

    pub fn has_settings_of(&self, other: &Self) -> bool {
        self.settings_digest == other.settings_digest
    }

    pub fn has_inputs_of(&self, other: &Self) -> bool {
        self.has_settings_of(other) && self.bootstrap_digest == other.bootstrap_digest
    }

    pub fn is_of_settings(&self, settings: &Plugin) -> bool {
        self.settings_digest == digest_of_settings(settings)
    }

    pub fn is_of_bootstrap(&self, bootstrap: &File) -> bool {
        self.bootstrap_digest == digest_of_bootstrap(bootstrap)
    }
}

/// Whether two files for Envoy differ at most in line ends, comments and layout.
pub fn has_same_content(left: &File, right: &File) -> bool {
    digest_of_bootstrap(left) == digest_of_bootstrap(right)
}

/// The path from the folder of `output` to that of `settings`.
fn folder_from(settings: &Path, output: &Path) -> Option<String> {
    let real_folder = |file: &Path| Path::new(".").join(file.parent()?).canonicalize().ok();
    let path = pathdiff::diff_paths(real_folder(settings)?, real_folder(output)?)?;

    Some(if path.as_os_str().is_empty() {
        ".".to_owned()
    } else {
        path.to_string_lossy().into_owned()
    })
}

/// Comments and layout don't count.
fn digest_of_settings(settings: &Plugin) -> String {
    let mut written = settings.as_written().to_json();
    written.sort_all_objects();

    digest(written.to_string().as_bytes())
}

/// Line ends, comments and layout don't count, because Git and formatters change them.
fn digest_of_bootstrap(bootstrap: &File) -> String {
    let text = bootstrap.lossy_text();
    let Ok(documents) = Node::parse_all(&text) else {
        return digest(&bootstrap.bytes);
    };

    let documents = documents.iter().filter(|document| !document.is_null());
    let mut content: Value = documents.map(Node::to_json).collect();
    content.sort_all_objects();
    digest(content.to_string().as_bytes())
}

fn digest(bytes: &[u8]) -> String {
    short_digest(bytes, DIGEST_DIGITS)
}
