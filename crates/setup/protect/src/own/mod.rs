//! What is particular to the user's own bootstrap, which `protect` and `envoy-snippet` add the filter
//! to.
//!
//! `store` and `link` describe Envoy's way to the store.

pub mod link;
pub mod password;
pub mod reported;
pub mod routing_headers;
pub mod store;

use std::path::Path;

use envoy_templates::snippet::Entries;
use envoy_yaml::{File, XdsFile};
use idempotency_add_filter::{self as add_filter, AdminSettings, Diagnostic, Inserted, Insertion};
use idempotency_check::{Code, allowed_by_comments, repeats};
use idempotency_settings::{Completed, ConfigFile, EnvoySection};

use crate::accepted::Accepted;
use crate::error::Error;
use crate::notes::Notes;
use crate::text::{self, PROTECT_HEADING};

/// All that an output is made of.
#[derive(Clone, Copy)]
pub struct Own<'a> {
    pub settings: &'a ConfigFile,
    pub section: &'a EnvoySection,
    pub completed: &'a Completed,
    pub bootstrap: &'a File,
    /// The files that `bootstrap` refers to.
    pub xds_files: &'a [XdsFile],
    pub notes: &'a Notes,
    /// The arguments of `--allow`.
    pub allow: &'a [String],
    /// Where Envoy finds the module, and where the output will be written.
    pub module: &'a str,
    pub output: &'a Path,
}

impl Own<'_> {
    /// Returns the bootstrap with the filter, in its final form.
    pub(crate) fn add_filter(self) -> Result<Inserted, Error> {
        let Self { section, .. } = self;
        let Completed { json, config, .. } = self.completed;

        let insertion = Insertion {
            filter: Entries {
                config,
                json,
                is_native: false,
                module: self.module,
                skips_uncovered: false,
            },
            written_settings: self.settings.plugin.as_written(),
            store: store::for_envoy(section, config)?,
            store_notes: Some(&self.notes.to_yaml()),
            admin: AdminSettings {
                address: section.admin.as_ref(),
                has_layer: section.admin_layer,
            },
            listeners: &section.listeners,
            vouched: &section.vouch_for,
            allowed: &Accepted::new(self.allow, &[&self.settings.file]).all(),
            xds_files: self.xds_files,
        };
        let mut inserted = insert(self.bootstrap, &insertion)?;

        let heading = self.heading(&inserted.changes);
        inserted.text = text::finish(&inserted.text, Some(self.output), &heading)?;
        Ok(inserted)
    }

    /// It has no folder, so that the output is the same from wherever the command runs.
    fn heading(self, differences: &[Diagnostic]) -> Vec<String> {
        let file = &self.settings.file;
        let name = Path::new(&file.name).file_name().unwrap_or_default();

        let mut lines = vec![
            format!(
                "{PROTECT_HEADING} from {} and {}. Make your changes there, and run it again.",
                name.display(),
                self.section.file
            ),
            reported::heading_line(differences),
        ];

        // `validate` of the output must accept the same warnings, such as those of a recipe. An
        // accepted change would hide the next one too.
        for allowed in allowed_by_comments(&file.bytes) {
            let code = allowed.split('@').next().and_then(Code::from_name);
            if !code.is_some_and(Code::is_change) {
                lines.push(format!("validate --allow {allowed}"));
            }
        }
        lines
    }
}

pub fn insert(file: &File, insertion: &Insertion<'_>) -> Result<Inserted, Error> {
    add_filter::insert(file, insertion).map_err(|error| insertion_error(error, &file.name))
}

/// Words an error about the user's bootstrap of this name.
pub fn insertion_error(error: add_filter::Error, name: &str) -> Error {
    match error {
        add_filter::Error::Input(error) => error.into(),
        add_filter::Error::Choice(message) => Error::usage(format!("{name}: {message}")),
        add_filter::Error::Refused(refusals) => {
            let lines = repeats::group(&Vec::from_iter(&refusals), |refusal| &refusal.message)
                .iter()
                .map(|group| format!("{name}: {}{}", group.first, group.describe_others(place)))
                .collect::<Vec<_>>();
            Error::refused(lines.join("\n"))
        }
    }
}

/// Names one of several places that get the same message.
pub fn place(diagnostic: &Diagnostic) -> Option<String> {
    let line = diagnostic.line.map(|line| format!("line {line}"));
    diagnostic.cluster.clone().or(line)
}
