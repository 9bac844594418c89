//! Makes the output again if its inputs have changed, so that neither a forgotten `protect` nor an
//! upgrade leaves the earlier rules or the earlier module running.
//!
//! Nobody watches this step, so any doubt keeps the last output.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use envoy_yaml::{File, Loaded};
use idempotency::config::Config;
use idempotency_check::check_filled_in;
use idempotency_run::validate_output;
use idempotency_settings::EnvoySection;
use regex_lite::{Captures, Regex};

use crate::exit::Failure;
use crate::last_output::notes::has_same_content;
use crate::last_output::{LastOutput, systemd};
use crate::output::Output;
use crate::protection::{Regenerated, regenerate};
use crate::wasm::MODULE;

/// An output that has replaced the last one.
pub struct Remade {
    pub output: LastOutput,
    regenerated: Regenerated,
}

/// Returns the new output if it has written one. Otherwise it warns of any change that it leaves out.
pub fn apply_edits(
    settings: &File,
    last: &LastOutput,
    envoy_arguments: &[OsString],
    output: &Output,
) -> Option<Remade> {
    let name = last.path.display();
    let mut changed = last.edited().to_vec();
    if has_other_module(settings) {
        changed.push("the module".to_owned());
    }

    // Without notes, only a new output tells whether the inputs have changed. Under systemd, they
    // can't be read.
    let can_tell = last.store().is_some() || systemd::credential(&last.path).is_some();
    let cause = match changed.as_slice() {
        [] if can_tell => return None,
        [] => None,
        [one] => Some(format!("{one} has changed")),
        several => Some(format!("{} have changed", several.join(" and "))),
    };

    match remake(settings, last, envoy_arguments, cause.is_some()) {
        Ok(remade) => remade.inspect(|_| {
            let cause = cause.as_deref().unwrap_or("its inputs have changed");
            output.print_error(&format!("made {name} again, because {cause}"));
        }),
        Err(why) => {
            let cause = cause.as_deref().unwrap_or("its inputs may have changed");
            output.warn(&format!(
                "{name} stays as it is, although {cause}: {why}\n  -> Envoy has the earlier \
                 settings and module until you run `idempotency protect`"
            ));
            None
        }
    }
}

/// Whether the settings name a module that is missing, or is not this command's.
pub fn has_other_module(settings: &File) -> bool {
    section_of(settings).is_some_and(|section| {
        let module = fs::read(section.path(&section.module));
        !module.is_ok_and(|module| module == MODULE)
    })
}

impl Remade {
    /// Puts the earlier files back after the `failure` of a start that never got ready. Fails
    /// with that if they can't be put back.
    pub fn undo(&self, failure: Failure, output: &Output) -> Result<(), Failure> {
        if !is_on_disk(&self.output) || self.regenerated.undo().is_err() {
            return Err(failure);
        }

        output.warn(&format!(
            "the earlier {} is put back, because the new one doesn't start: {failure}",
            self.output.path.display()
        ));
        Ok(())
    }
}

/// Returns `None` unless an input `is_known_to_differ`, or the content would change.
fn remake(
    settings: &File,
    last: &LastOutput,
    envoy_arguments: &[OsString],
    is_known_to_differ: bool,
) -> Result<Option<Remade>, Failure> {
    if systemd::credential(&last.path).is_some() {
        return Err(Failure::usage(
            "this unit of systemd can't write its folder",
        ));
    }

    let regenerated = regenerate(settings.name.as_ref())?;
    let new = last.with_content(regenerated.text.as_bytes())?;
    if !is_known_to_differ && has_same_content(&last.file.file, &new.file.file) {
        return Ok(None);
    }

    if !regenerated.has_earlier_output() {
        return Err(Failure::usage(
            "envoy.output names another file, so there is no earlier output to compare with",
        ));
    }
    if !regenerated.objections.is_empty() {
        return Err(Failure::findings(regenerated.objections.join("\n")));
    }
    check_variables(&new, settings)?;

    let section = section_of(settings).filter(|_| regenerated.is_module_new());
    let new_module = section.as_ref().map(EnvoySection::module_for_envoy);
    validate(&new, new_module, envoy_arguments)?;

    if !is_on_disk(last) {
        return Err(Failure::usage("another command has just written it"));
    }
    regenerated.write()?;
    Ok(Some(Remade {
        output: new,
        regenerated,
    }))
}

/// Lets Envoy check a temporary copy of the `new` output. `new_module` is the path in it at which
/// this command's module is yet to be written.
fn validate(
    new: &LastOutput,
    new_module: Option<&str>,
    envoy_arguments: &[OsString],
) -> Result<(), Failure> {
    let no_copy = |error| {
        Failure::usage(format!(
            "no temporary copy can be written for Envoy's check: {error}"
        ))
    };
    let folder = tempfile::Builder::new()
        .permissions(fs::Permissions::from_mode(0o700))
        .tempdir()
        .map_err(no_copy)?;

    let mut text = String::from_utf8_lossy(&new.file.file.bytes).into_owned();
    if let Some(module) = new_module {
        let copy = folder.path().join("idempotency.wasm");
        fs::write(&copy, MODULE).map_err(no_copy)?;
        text = with_module(&text, module, &copy);
    }

    // Envoy reads a file by its extension.
    let copy = folder.path().join(new.path.file_name().unwrap_or_default());
    fs::write(&copy, text).map_err(no_copy)?;

    validate_file(&copy, new, envoy_arguments)
        .map_err(|why| Failure::usage(format!("Envoy rejects the new output: {why}")))
}

/// Lets Envoy check the file of `last`.
pub fn validate_on_disk(last: &LastOutput, envoy_arguments: &[OsString]) -> Result<(), Failure> {
    let file = std::path::absolute(&last.path).unwrap_or_else(|_| last.path.clone());

    validate_file(&file, last, envoy_arguments)
        .map_err(|why| Failure::usage(format!("Envoy rejects it: {why}")))
}

fn validate_file(
    file: &Path,
    of: &LastOutput,
    envoy_arguments: &[OsString],
) -> Result<(), Failure> {
    let config = Loaded::deployed(&of.file.file, &of.file.plugin)?.config;
    let environment = Vec::from_iter(token_variable(&config).zip(of.token_from_file()?));
    let settings_folder = Path::new(".").join(&of.folder);

    validate_output(file, &settings_folder, envoy_arguments, &environment).map_err(Failure::usage)
}

/// Fails if `output` has an unfilled variable. If the user's Envoy file has one, it names that file.
pub fn check_variables(output: &LastOutput, settings: &File) -> Result<(), Failure> {
    let Err(in_output) = check_filled_in(&output.file.file, &[settings]) else {
        return Ok(());
    };

    let in_source = settings
        .plugin(None)
        .ok()
        .and_then(|plugin| EnvoySection::paths_despite_errors(&plugin, &settings.name))
        .and_then(|(bootstrap, _)| File::read(&bootstrap).ok())
        .and_then(|source| check_filled_in(&source, &[settings]).err());
    Err(in_source.unwrap_or(in_output).into())
}

/// The variable in which the filter looks for the store service's token, unless the user has set it.
pub fn token_variable(config: &Config) -> Option<String> {
    let name = config.redis()?.service.as_ref()?.token_env.clone();
    name.filter(|name| std::env::var_os(name).is_none_or(|token| token.is_empty()))
}

/// `None` if it has errors.
fn section_of(settings: &File) -> Option<EnvoySection> {
    EnvoySection::read(&settings.plugin(None).ok()?, &settings.name).ok()?
}

fn is_on_disk(output: &LastOutput) -> bool {
    fs::read(&output.path).is_ok_and(|bytes| bytes == output.file.file.bytes)
}

/// Returns the text of an output with the `copy` in each place that loads the `module`.
fn with_module(text: &str, module: &str, copy: &Path) -> String {
    let module = regex_lite::escape(module);
    let pattern = format!(r#"(filename["']?:\s*)["']?{module}["']?(\s*[,}}\r\n])"#);
    let Ok(pattern) = Regex::new(&pattern) else {
        return text.to_owned();
    };

    let quoted = serde_json::json!(copy.to_string_lossy());
    let replace = |found: &Captures<'_>| {
        let (_, [key, end]) = found.extract();
        format!("{key}{quoted}{end}")
    };
    pattern.replace_all(text, replace).into_owned()
}
