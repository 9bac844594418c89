//! Makes the output again if its inputs have changed, so that neither a forgotten `protect` nor an
//! upgrade leaves the earlier rules or the earlier module running.
//!
//! Nobody watches this step, so any doubt keeps the last output.

use std::fs;

use envoy_yaml::{File, Loaded};
use idempotency_check::check_filled_in;
use idempotency_protect::commands::Inputs;
use idempotency_protect::folder::files::Files;
use idempotency_protect::folder::{LastOutput, Lock, systemd};
use idempotency_protect::journal::Note;
use idempotency_protect::notes::has_same_content;
use idempotency_protect::{Next, Way, accepted, decide};
use idempotency_records::store::Store;
use idempotency_settings::{ConfigFile, EnvoySection};

use crate::Error;
use crate::event::{Event, Reporter};
use crate::private_folder::PrivateFolder;
use crate::process::envoy::{Envoy, check_keys};

const MODULE: &str = "idempotency.wasm";

/// An output that has replaced the last one.
pub struct Remade {
    pub output: LastOutput,
    files: Files,
}

/// Makes an output again.
#[derive(Clone)]
pub struct Remake {
    pub envoy: Envoy,
    /// That of this command.
    pub module: &'static [u8],
    /// The store of the last output, and the filter's settings that this process has served. The last
    /// output may enforce nothing, and then has nothing to compare with.
    pub store: Option<Store>,
    pub served: Vec<String>,
    /// The codes of `--allow`, which only a start has.
    pub allow: Vec<String>,
}

/// What the user should know of a remake.
pub enum Remark {
    None,
    Note(String),
    Warning(String),
}

impl Remark {
    pub const fn is_warning(&self) -> bool {
        matches!(self, Self::Warning(_))
    }

    pub fn report(&self, reporter: &dyn Reporter) {
        match self {
            Self::None => {}
            Self::Note(text) => reporter.event(Event::Note(text)),
            Self::Warning(text) => reporter.event(Event::Warning(text)),
        }
    }
}

/// Returns the new output if it has written one. Otherwise it warns of any change that it leaves out.
pub fn apply_edits(
    way: Way,
    settings: &File,
    last: &LastOutput,
    with: &Remake,
) -> (Remark, Option<Remade>) {
    let name = last.path.display();
    let mut changed = last.edited().to_vec();
    if has_other_module(settings, with.module) {
        changed.push("the module".to_owned());
    }

    // Without notes, only a new output tells whether the inputs have changed. Under systemd, they
    // can't be read.
    let can_tell = last.store().is_some() || systemd::credential(&last.path).is_some();
    let cause = match changed.as_slice() {
        [] if can_tell => return (Remark::None, None),
        [] => None,
        [one] => Some(format!("{one} has changed")),
        several => Some(format!("{} have changed", several.join(" and "))),
    };

    match remake(way, settings, last, with, cause.is_some()) {
        Ok(None) => (Remark::None, None),
        Ok(remade) => {
            let cause = cause.as_deref().unwrap_or("its inputs have changed");
            (
                Remark::Note(format!("made {name} again, because {cause}")),
                remade,
            )
        }
        Err(why) => {
            let cause = cause.as_deref().unwrap_or("its inputs may have changed");
            let warning = format!(
                "{name} stays as it is, although {cause}: {why}\n  -> Envoy has the earlier \
                 settings and module until you run `idempotency protect`"
            );
            (Remark::Warning(warning), None)
        }
    }
}

/// Whether the settings name a module that is missing, or is not this one.
pub fn has_other_module(settings: &File, module: &[u8]) -> bool {
    let plugin = settings.plugin(None).ok();
    let section = plugin.and_then(|plugin| EnvoySection::read(&plugin, &settings.name).ok()?);

    section.is_some_and(|section| {
        !fs::read(section.path(&section.module)).is_ok_and(|found| found == module)
    })
}

impl Remade {
    /// Puts the earlier module and output back. Returns whether it could.
    pub fn undo(&self) -> bool {
        self.files.has_output(&self.output.file.file.bytes) && self.files.restore().is_ok()
    }
}

/// Returns `None` unless an input `is_known_to_differ`, or the content would change.
fn remake(
    way: Way,
    settings: &File,
    last: &LastOutput,
    with: &Remake,
    is_known_to_differ: bool,
) -> Result<Option<Remade>, Error> {
    let Remake { envoy, module, .. } = with;
    if systemd::credential(&last.path).is_some() {
        return Err(Error::usage("this unit of systemd can't write its folder"));
    }

    let _lock = Lock::now(settings.name.as_ref())?;
    let settings_file = ConfigFile::read(settings.name.as_ref(), None)?;
    let inputs = Inputs::read(&settings_file, &with.allow, module)?;
    let next = inputs.plan()?;
    if !is_known_to_differ && has_same_content(&last.file.file, &next.file) {
        return Ok(None);
    }
    if inputs.files.last.is_none() {
        return Err(Error::usage(
            "envoy.output names another file, so there is no earlier output to compare with",
        ));
    }

    let mut history = inputs.history(&next, None);
    // A store that doesn't answer refuses nothing.
    if let Some(store) = with.store.as_ref().filter(|_| next.is_enforcing()) {
        let noted = Note::of_own_envoy(store, settings.name.as_ref(), &next.settings);
        history.noted = noted.unwrap_or_default();
    }
    history.add_served(&with.served);

    let verdict = decide(way, None, Next::Planned(&next), &history, &inputs.accepted);
    if verdict.is_refused() {
        let flags = accepted::flags(verdict.refusals());
        let advice = format!("\n  -> to accept this, pass {flags} to `idempotency protect`");
        return Err(Error::findings(verdict.describe_refusals() + &advice));
    }

    let output = last.with_content(&next.file.bytes)?;
    check_variables(&output, settings)?;
    if inputs.files.is_module_new {
        // Its own place has the earlier module until the output has passed.
        let folder = PrivateFolder::create()?;
        folder.write(MODULE, module)?;
        let trial = inputs.plan_with_module(&folder.path(MODULE).to_string_lossy())?;
        validate(&output, &trial.file, envoy)?;
    } else {
        validate(&output, &next.file, envoy)?;
    }

    let files = inputs.files;
    if !files.has_output(&last.file.file.bytes) {
        return Err(Error::usage("another command has just written it"));
    }
    files.write(&next.file.bytes)?;
    Ok(Some(Remade { output, files }))
}

/// Lets Envoy check this `text` of an `output`.
pub fn validate(output: &LastOutput, text: &File, envoy: &Envoy) -> Result<(), Error> {
    let checked = with_token(envoy, output)?.validate(text);
    checked.map_err(|error| Error::usage(error.to_string()))
}

/// Fails if `output` has an unfilled variable. If the user's Envoy file has one, it names that file.
pub fn check_variables(output: &LastOutput, settings: &File) -> Result<(), Error> {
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

/// Gives Envoy the store service's token, in the variable in which the filter of this `output` looks
/// for it, unless the user has set that. Fails if Envoy would lack a key for encryption.
pub fn with_token(envoy: &Envoy, output: &LastOutput) -> Result<Envoy, Error> {
    let config = Loaded::deployed(&output.file.file, &output.file.plugin)?.config;
    check_keys(&config)?;
    let name = config
        .redis()
        .and_then(|store| store.service.as_ref()?.token_env.clone());
    let name = name.filter(|name| std::env::var_os(name).is_none_or(|token| token.is_empty()));

    Ok(Envoy {
        environment: Vec::from_iter(name.zip(output.token_from_file()?)),
        ..envoy.clone()
    })
}
