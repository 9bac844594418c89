//! The files that `protect` reads and writes.

use std::path::{Path, PathBuf};
use std::{fs, io};

use envoy_yaml::{File, InputError, is_same_place, limits};
use idempotency_settings::EnvoySection;

use super::ownership::SharedOutput;
use super::{module, replace_file, search};
use crate::error::Error;
use crate::protected::Protected;
use crate::text::{has_content, is_one_file, sources};

pub struct Files {
    pub settings: PathBuf,
    /// The user's own file.
    pub bootstrap: File,
    pub output: PathBuf,
    pub module: PathBuf,
    /// What `output` has before this run; `None` at a first run.
    pub last: Option<Protected>,
    /// An output of the same settings under another name, if `output` is missing.
    pub earlier_output: Option<PathBuf>,
    /// Whether `module` is missing before this run, or of another version.
    pub is_module_new: bool,
    /// What `module` has before this run.
    last_module: Option<Vec<u8>>,
    /// That of this command.
    new_module: &'static [u8],
}

impl Files {
    /// Reads the inputs and the last output. Fails if a file that is needed would be replaced.
    pub fn find(
        settings: &Path,
        section: &EnvoySection,
        new_module: &'static [u8],
    ) -> Result<Self, Error> {
        check_destinations(settings, section)?;

        let bootstrap = File::read(&section.path(&section.file)).map_err(|InputError(why)| {
            Error::usage(format!(
                "envoy.file: {why}. Specify the file that your Envoy starts with"
            ))
        })?;
        let output = section.path(&section.output);
        let module = section.path(&section.module);
        let last_module = read_module(&module, &bootstrap)?;

        let last = read_last(&output, settings)?;

        let earlier_output = match last {
            Some(_) => None,
            None => search::all_outputs(settings, &[&output, bootstrap.name.as_ref()]).pop(),
        };

        Ok(Self {
            settings: settings.to_owned(),
            bootstrap,
            last,
            earlier_output,
            output,
            module,
            is_module_new: last_module.as_deref() != Some(new_module),
            last_module,
            new_module,
        })
    }

    /// Whether the output's file has `text` at this moment.
    pub fn has_output(&self, text: &[u8]) -> bool {
        fs::read(&self.output).is_ok_and(|bytes| bytes == text)
    }

    /// Writes the module and the output. Both are complete beside their places before either is
    /// replaced, so a full disk or a closed folder changes neither.
    pub fn write(&self, text: &[u8]) -> Result<(), Error> {
        // Git, or a command on another machine, takes no lock.
        let is_as_compared = match &self.last {
            Some(last) => self.has_output(&last.file.bytes),
            None => !has_content(&self.output),
        };
        if !is_as_compared {
            return Err(Error::usage(format!(
                "nothing was written, because something else has just changed {}. Try again",
                self.output.display()
            )));
        }

        let failed = |setting: &str, path: &Path, error: io::Error| {
            Error::usage(format!("envoy.{setting}: {}: {error}", path.display()))
        };
        let module_failed = |error| failed("module", &self.module, error);
        let output_failed = |error| failed("output", &self.output, error);

        let module = self
            .is_module_new
            .then(|| module::stage(self.new_module, &self.module));
        let module = module.transpose().map_err(module_failed)?;
        let sources = sources([self.settings.as_path(), Path::new(&self.bootstrap.name)]);
        let output = replace_file::stage(&self.output, text, &sources).map_err(output_failed)?;

        // A new module loads an old output, but not always the other way round.
        if let Some(module) = module {
            module.commit().map_err(module_failed)?;
        }
        output.commit().map_err(output_failed)
    }

    /// Undoes [`Self::write`]. A module that was missing stays.
    pub fn restore(&self) -> io::Result<()> {
        let put_back = |path: &Path, bytes: &[u8]| replace_file::stage(path, bytes, &[])?.commit();

        match &self.last {
            Some(last) => put_back(&self.output, &last.file.bytes)?,
            None => fs::remove_file(self.output.canonicalize()?)?,
        }
        match &self.last_module {
            Some(module) if self.is_module_new => put_back(&self.module, module),
            Some(_) | None => Ok(()),
        }
    }
}

/// Fails for a file that can't be compared with: it may be the user's own, hide a change, or belong
/// to other `settings`.
fn read_last(path: &Path, settings: &Path) -> Result<Option<Protected>, Error> {
    if !has_content(path) {
        return Ok(None);
    }

    let last = File::read(path)
        .map_err(Error::from)
        .and_then(Protected::read);
    let last = last.map_err(|why| {
        Error::usage(format!(
            "envoy.output: {why}\n  -> `protect` checks for unsafe changes by comparing with this file, so it only \
             replaces an Envoy configuration that has the filter. Restore the file that Envoy runs with. Set \
             envoy.output to another file only if no Envoy has enforced these settings, because `protect` then can't \
             notice a change that lets retries run again"
        ))
    })?;

    match SharedOutput::find(settings, &last.file, last.notes.as_ref()) {
        Some(shared) => Err(shared.refusal()),
        None => Ok(Some(last)),
    }
}

/// Returns the file in the module's place. Fails for one that the user's own filters load.
fn read_module(path: &Path, bootstrap: &File) -> Result<Option<Vec<u8>>, Error> {
    if !path.is_file() {
        return Ok(None);
    }
    let content = limits::read(path).ok();
    let text = String::from_utf8_lossy(content.as_deref().unwrap_or_default());

    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_named_by_user = bootstrap.lossy_text().contains(&*name);
    if is_named_by_user && !text.contains("idempotency") {
        return Err(Error::usage(format!(
            "envoy.module: it would replace {}, which {} needs. Choose another file name",
            path.display(),
            bootstrap.name
        )));
    }
    Ok(content)
}

/// Fails if the output or the module is one of the other files.
fn check_destinations(settings: &Path, section: &EnvoySection) -> Result<(), Error> {
    let store = &section.store;
    let inputs = [
        Some(&section.file),
        store.password_file.as_ref(),
        store.ca_file.as_ref(),
        store.token_file.as_ref(),
    ];

    let mut taken = vec![settings.to_owned()];
    taken.extend(inputs.into_iter().flatten().map(|path| section.path(path)));

    for (setting, written) in [("module", &section.module), ("output", &section.output)] {
        let path = section.path(written);
        let is_taken = |other: &PathBuf| is_same_place(other, &path) || is_one_file(other, &path);

        if let Some(other) = taken.iter().find(|other| is_taken(other)) {
            return Err(Error::usage(format!(
                "envoy.{setting}: it would replace {}, which is still needed. Choose another file name",
                other.display()
            )));
        }
        taken.push(path);
    }
    Ok(())
}
