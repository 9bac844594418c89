//! Keeps two files of settings in one folder from sharing an output, and so each other's store.

use std::path::{Path, PathBuf};

use envoy_yaml::{File, is_same_place};
use idempotency_settings::EnvoySection;

use super::search::{files_for_envoy, source_in_heading};
use crate::error::Error;
use crate::notes::Notes;
use crate::text::is_one_file;

/// An output that some settings name, although `protect` wrote it from another file.
pub struct SharedOutput {
    output: String,
    settings: PathBuf,
    owner: PathBuf,
}

impl SharedOutput {
    /// `None` if `output` was written from `settings`, or from a file that is gone, as after a
    /// rename.
    pub fn find(settings: &Path, output: &File, notes: Option<&Notes>) -> Option<Self> {
        let source = match notes {
            Some(notes) => notes.source.clone(),
            None => source_in_heading(output)?,
        };
        let owner = settings.with_file_name(source);

        // Standard input and a pipe have no name that could be noted.
        let is_other_file = settings.is_file() && owner.is_file() && !is_one_file(&owner, settings);
        is_other_file.then(|| Self {
            output: output.name.clone(),
            settings: settings.to_owned(),
            owner,
        })
    }

    pub fn warning(&self) -> String {
        let Self { output, .. } = self;
        let settings = self.settings.display();
        let owner = self.owner.display();

        format!(
            "{settings} has {output} as its output, but `protect` wrote that file from {owner}. So {output} has the \
             rules and the store of {owner}\n  -> if {settings} replaces {owner}, move {owner} out of this folder, so \
             that `protect` compares their settings. Only if {settings} is for another Envoy, set another envoy.output in \
             it, and run `idempotency protect {settings}`. Nothing is compared then"
        )
    }

    pub fn refusal(&self) -> Error {
        Error::usage(self.warning())
    }
}

/// Chooses the name of the output for new `settings`: the usual one, unless a neighbour names that.
pub fn unused_output_name(settings: &Path, bootstrap: &Path) -> String {
    let usual = EnvoySection::default_output(bootstrap);
    if settings == Path::new("-") {
        return usual.to_owned();
    }

    let taken = outputs_of_neighbours(settings);
    let is_taken = |name: &str| {
        let path = settings.with_file_name(name);
        taken.iter().any(|other| is_same_place(other, &path))
    };
    let own_name = settings.file_stem().unwrap_or_default().to_string_lossy();

    let mut name = usual.to_owned();
    while is_taken(&name) {
        name = format!("{own_name}-{name}");
    }
    name
}

/// The outputs that the other settings in the folder of `settings` name.
fn outputs_of_neighbours(settings: &Path) -> Vec<PathBuf> {
    let folder = settings.parent().unwrap_or("".as_ref());

    files_for_envoy(folder)
        .iter()
        .filter(|path| !is_one_file(path, settings))
        .filter_map(|path| named_output(path))
        .collect()
}

fn named_output(settings: &Path) -> Option<PathBuf> {
    let file = File::read(settings).ok()?;
    let plugin = file.plugin(None).ok()?;
    let (_bootstrap, output) = EnvoySection::paths_despite_errors(&plugin, &file.name)?;

    Some(output)
}
