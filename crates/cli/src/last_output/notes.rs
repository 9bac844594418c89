//! What `protect` notes in its output, for the commands that read it.
//!
//! The notes are metadata of the store's cluster, because a file of JSON has no comments, and the
//! module reads no metadata of a cluster. An output for the embedded store has none.

use std::path::{Path, PathBuf};

use idempotency_manifest::{File, Manifest, Node, Plugin};
use idempotency_model::envoy::Cluster;
use idempotency_options::{ConfigFile, StoreSettings};
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::generated::text::short_digest;

const SOURCE: &str = "source";
const SETTINGS: &str = "settings";
const SETTINGS_DIGEST: &str = "settings_digest";
const BOOTSTRAP_DIGEST: &str = "bootstrap_digest";
/// Enough to tell an edit; nothing relies on a digest against forgery.
const DIGEST_DIGITS: usize = 16;

#[derive(PartialEq)]
pub struct Notes {
    /// The name of the file of settings, without its folder.
    pub source: String,
    pub store: StoreSettings,
    settings_digest: String,
    bootstrap_digest: String,
}

impl Notes {
    pub fn new(store: &StoreSettings, settings: &ConfigFile, bootstrap: &File) -> Self {
        let source = Path::new(&settings.file.name).file_name();

        Self {
            source: source.unwrap_or_default().to_string_lossy().into_owned(),
            store: store.clone(),
            settings_digest: digest_of_settings(&settings.plugin),
            bootstrap_digest: digest_of_bootstrap(bootstrap),
        }
    }

    /// Reads the notes of `file`. `None` if it has none, as a file of `envoy-snippet`.
    pub fn read(file: &File, manifest: &Manifest) -> Result<Option<Self>, Failure> {
        let Some(notes) = Cluster::all(manifest).find_map(Cluster::protect_notes) else {
            return Ok(None);
        };

        let settings = notes.get(SETTINGS).unwrap_or(&Node::NULL);
        let store = StoreSettings::from_output(settings).map_err(|error| {
            Failure::usage(format!(
                "{}: the store settings that `protect` saved in this file can't be read: {}. Use the version of \
                 `idempotency` that wrote the file",
                file.name, error.0
            ))
        })?;

        let text = |name| notes.text_field(name).unwrap_or_default().to_owned();
        Ok(Some(Self {
            source: text(SOURCE),
            store,
            settings_digest: text(SETTINGS_DIGEST),
            bootstrap_digest: text(BOOTSTRAP_DIGEST),
        }))
    }

    pub fn to_yaml(&self) -> String {
        let mut lines = vec![
            format!("{SOURCE}: {}", json!(self.source)),
            format!("{SETTINGS}:"),
        ];
        for (name, value) in self.store.to_json() {
            lines.push(format!("  {name}: {value}"));
        }

        lines.push(format!("{SETTINGS_DIGEST}: \"{}\"", self.settings_digest));
        lines.push(format!("{BOOTSTRAP_DIGEST}: \"{}\"", self.bootstrap_digest));
        lines.join("\n")
    }

    /// The folder to which the paths of `store` are relative, for one who has only the `output`. That
    /// is where the settings are, or for a copy on another machine, the folder of the copy.
    pub fn folder(&self, output: &File) -> PathBuf {
        let neighbour = output.beside(&self.source);
        let neighbour = neighbour.as_deref().unwrap_or(output.name.as_ref());

        neighbour.parent().map(Path::to_owned).unwrap_or_default()
    }

    pub fn is_of_settings(&self, settings: &Plugin) -> bool {
        self.settings_digest == digest_of_settings(settings)
    }

    pub fn is_of_bootstrap(&self, bootstrap: &File) -> bool {
        if self.bootstrap_digest == digest_of_bootstrap(bootstrap) {
            return true;
        }

        // Version 0.9.0 noted the digest of the bytes, with either kind of line end.
        let with_lf = String::from_utf8_lossy(&bootstrap.bytes).replace("\r\n", "\n");
        let with_crlf = with_lf.replace('\n', "\r\n");
        [&bootstrap.bytes, with_lf.as_bytes(), with_crlf.as_bytes()]
            .into_iter()
            .any(|bytes| self.bootstrap_digest == digest(bytes))
    }
}

/// Comments and layout don't count.
fn digest_of_settings(settings: &Plugin) -> String {
    let mut written = settings.as_written().to_json();
    written.sort_all_objects();

    digest(written.to_string().as_bytes())
}

/// Line ends, comments and layout don't count, because Git and formatters change them.
fn digest_of_bootstrap(bootstrap: &File) -> String {
    let text = String::from_utf8_lossy(bootstrap.text_bytes().unwrap_or_default());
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
