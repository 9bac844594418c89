//! Prepares a start of the user's own Envoy, with the output of `protect`.
//!
//! `remake` applies the edits that nobody has run `protect` for. An output that `deployed` refuses, or
//! that doesn't start, gives way to an earlier one, if `fallback` finds that safe. `launch` has the checks
//! of each attempt, and `admin` finds its admin interface.

mod admin;
mod deployed;
mod fallback;
mod launch;
mod store;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{self, Path, PathBuf};

use envoy_yaml::File;
use idempotency_protect::Way;
use idempotency_protect::folder::LastOutput;
use idempotency_protect::journal::describe_note_failure;
use idempotency_settings::StoreArgs;

use self::fallback::Failed;
use self::launch::Launcher;
pub use self::store::LOGIN_OPTIONS;
use crate::event::{Event, Reporter};
use crate::process::arguments;
use crate::process::envoy::Envoy;
use crate::source::Served;
use crate::source::remake::{self, Remake};
use crate::supervisor::{Attempt, StopOptions};
use crate::{Error, envoy_binary};

/// What the command line says.
pub struct Options<'a> {
    pub settings: &'a File,
    /// They may give this machine's login, but not another store.
    pub store: &'a StoreArgs,
    /// The codes of `--allow`.
    pub allow: &'a [String],
    pub min_replicas: Option<u32>,
    pub admin_listen: Option<SocketAddr>,
    pub stop: StopOptions,
    pub envoy_arguments: &'a [OsString],
    /// The filter as a Wasm module.
    pub module: &'static [u8],
}

/// Runs Envoy with the `last` output of the settings, or with one in its place, until it has ended.
pub fn run(options: &Options<'_>, last: &LastOutput, reporter: &dyn Reporter) -> Result<(), Error> {
    let settings = options.settings;
    let warn = |text: String| reporter.event(Event::Warning(&text));

    arguments::for_envoy(&last.path, options.envoy_arguments)?;
    let envoy = Envoy {
        binary: envoy_binary::find_installed_first(&|event| reporter.event(event))?,
        folder: absolute(&Path::new(".").join(&last.folder))?,
        arguments: options.envoy_arguments.to_vec(),
        environment: Vec::new(),
    };

    let served = Served::of(last).other_than(last);
    let with = Remake {
        envoy: envoy.clone(),
        module: options.module,
        store: store::with_login(options.store, last).unwrap_or_default(),
        served: Vec::new(),
        allow: options.allow.to_vec(),
    };
    let (remark, remade) = remake::apply_edits(Way::Start, settings, last, &with);
    remark.report(reporter);

    let mut chosen = remade.as_ref().map_or(last, |remade| &remade.output);
    // A store that doesn't answer refuses nothing yet.
    let note = deployed::read_note(options, chosen)
        .inspect_err(|error| warn(describe_note_failure(error)));
    let mut launcher = Launcher {
        options,
        envoy: &envoy,
        is_earlier: remark.is_warning(),
        awaits_note: note.is_err(),
        reporter,
    };
    if let Some(replacement) = deployed::check(options, chosen, note.unwrap_or_default().as_ref())?
    {
        warn(replacement.warning);
        launcher.is_earlier = true;
        return launcher.run(&replacement.output, None, &mut Attempt::default());
    }

    // Each of these gives way to the next if it doesn't start.
    let mut undo = remade.as_ref();
    let earlier_outputs = undo.map(|_| last).into_iter().chain(&served);
    let name = last.path.display();

    for earlier in earlier_outputs {
        let mut attempt = Attempt::default();
        // The check gives Envoy's reason, and takes no payment. A remade output has passed it.
        let checked = match undo {
            Some(_) => Ok(()),
            None => remake::validate(chosen, &chosen.file.file, &envoy),
        };
        let check_fallback = |was_live| {
            let failed = Failed {
                output: chosen,
                was_live,
            };
            fallback::check(options, earlier, Some(failed))
        };
        let has_fallback = || check_fallback(false).is_ok();
        let ran = checked.and_then(|()| launcher.run(chosen, Some(&has_fallback), &mut attempt));
        let failure = match ran {
            Err(failure) if attempt.was_rejected || !attempt.was_live => failure,
            result => return result,
        };

        if let Err(why) = check_fallback(attempt.was_live) {
            warn(format!(
                "{name} doesn't start, and the earlier output may be unsafe for retries: {why}"
            ));
            return Err(failure);
        }

        match undo.take() {
            Some(remade) if remade.undo() => warn(format!(
                "the earlier {name} is put back, because the new one doesn't start: {failure}"
            )),
            Some(_) => return Err(failure),
            None => warn(format!(
                "starting the last output that has served, because {name} doesn't start: {failure}\n  \
                 -> correct your files, and run `idempotency protect`"
            )),
        }
        chosen = earlier;
        launcher.is_earlier = true;
    }
    launcher.run(chosen, None, &mut Attempt::default())
}

fn absolute(path: &Path) -> Result<PathBuf, Error> {
    path::absolute(path).map_err(|error| Error::usage(format!("{}: {error}", path.display())))
}
