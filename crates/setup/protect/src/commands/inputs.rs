//! Reads all that the output of settings with the section `envoy` is made of, and compared with.

use std::path::Path;

use envoy_yaml::{File, Node, Span, XdsFile};
use idempotency::config::Config;
use idempotency_add_filter::read_xds_files;
use idempotency_check::{Code, Finding, Severity};
use idempotency_settings::{Completed, ConfigFile, EnvoySection};
use serde_json::Value;

use crate::accepted::Accepted;
use crate::error::Error;
use crate::folder::files::Files;
use crate::folder::secrets;
use crate::history::{Earlier, History, Origin};
use crate::noted::settings::restore;
use crate::notes::Notes;
use crate::own::store::KEY_PREFIX_ADVICE;
use crate::own::{Own, password};
use crate::plan::{Bootstrap, plan};
use crate::protected::Protected;

pub struct Inputs<'a> {
    pub settings: &'a ConfigFile,
    pub section: &'a EnvoySection,
    pub completed: Completed,
    pub files: Files,
    pub accepted: Accepted,
    pub password_warning: Option<String>,
    /// It has the store's findings of the last output, until the store has been asked.
    pub notes: Notes,
    xds_files: Vec<XdsFile>,
}

impl<'a> Inputs<'a> {
    /// Reads the files that the `settings` name. `module` is that of this command.
    pub fn read(
        settings: &'a ConfigFile,
        allow: &[String],
        module: &'static [u8],
    ) -> Result<Self, Error> {
        let section = settings
            .envoy
            .as_ref()
            .ok_or_else(|| no_section(settings))?;
        let completed = section
            .load(&settings.plugin)
            .map_err(|errors| settings.describe_errors(&errors))?;
        let files = Files::find(settings.file.name.as_ref(), section, module)?;

        let mut notes = Notes::new(section, settings, &files.bootstrap);
        notes.store_findings = match &files.last {
            Some(last) => last.known_risks_of(&section.store),
            None => Some(Vec::new()),
        };
        if let Some(last) = &files.last {
            notes.lineage = last.lineage_of_next(&notes);
        }
        Ok(Self {
            settings,
            section,
            completed,
            accepted: Accepted::new(allow, &[&settings.file, &files.bootstrap]),
            password_warning: password::check_password_file(section)?,
            notes,
            xds_files: read_xds_files(&files.bootstrap)?,
            files,
        })
    }

    pub fn plan(&self) -> Result<Protected, Error> {
        let planned = self.plan_with_module(self.section.module_for_envoy())?;
        password::check_credentials(&planned.tree)?;
        Ok(planned)
    }

    /// Plans the output as it would be if Envoy found the module at this path.
    pub fn plan_with_module(&self, module: &str) -> Result<Protected, Error> {
        plan(Bootstrap::Own(Own {
            settings: self.settings,
            section: self.section,
            completed: &self.completed,
            bootstrap: &self.files.bootstrap,
            xds_files: &self.xds_files,
            notes: &self.notes,
            allow: &self.accepted.flags,
            module,
            output: &self.files.output,
        }))
    }

    /// What the folder says of the configurations before `next`. `was_served` is whether the store has
    /// been in use, or `None` if it has not been asked.
    pub fn history(&self, next: &Protected, was_served: Option<bool>) -> History<'_> {
        let mut history = History::default();

        if let Some(last) = &self.files.last {
            let origin = Origin::LastOutput(last);
            let tree = &last.tree;
            history.files.push(Earlier { tree, origin });
            history.doubts.extend(unnamed_store(last, was_served));
        }
        history
            .doubts
            .extend(output_under_another_name(&self.files));
        history.doubts.extend(self.disclosures(next));
        history
    }

    /// The sources of which `next` would show new text to more users.
    fn disclosures(&self, next: &Protected) -> Vec<Finding> {
        let Files {
            bootstrap, last, ..
        } = &self.files;
        let last = last.as_ref().map(|last| &last.file);
        let settings = self.settings.plugin.as_written().to_json().to_string();

        [
            (&bootstrap.name, &*bootstrap.lossy_text()),
            (&self.settings.file.name, &settings),
        ]
        .into_iter()
        .filter_map(|(source, copied)| secrets::check(source, copied, last, &next.file))
        .filter(|finding| !self.accepted.covers_risk(finding))
        .collect()
    }
}

/// Plans the output of `settings`, but with the filter's `earlier` settings from the store's note.
pub fn plan_with_noted(
    settings: &File,
    earlier: Value,
    current: &Config,
    module: &'static [u8],
) -> Result<Protected, Error> {
    // `protect` fills these in.
    let kept = ["execute_cluster", "execute_if", "execute_else"];
    let bytes = restore(earlier, settings, current, &kept);
    let file = File {
        name: settings.name.clone(),
        bytes: bytes
            .ok_or_else(|| Error::usage("the settings in the store's note can't be read"))?,
    };

    Inputs::read(&ConfigFile::parse(file, None)?, &[], module)?.plan()
}

/// Tries what `protect` will do with settings that `init` has yet to write, and returns the user's
/// bootstrap with its risks. Other errors are left to `protect`, since they need no new settings.
pub fn risks_of_new_settings(
    settings: &ConfigFile,
    section: &EnvoySection,
) -> Result<(File, Vec<Finding>), Error> {
    let bootstrap = File::read(&section.path(&section.file))?;
    let try_out = || {
        let own = Own {
            settings,
            section,
            completed: &section.load(&settings.plugin).ok()?,
            bootstrap: &bootstrap,
            xds_files: &read_xds_files(&bootstrap).ok()?,
            notes: &Notes::new(section, settings, &bootstrap),
            allow: &[],
            module: section.module_for_envoy(),
            output: Path::new(""),
        };
        Some(own.add_filter().ok()?.findings)
    };

    let findings = try_out().unwrap_or_default();
    Ok((bootstrap, findings))
}

/// What takes the place of the comparison of stores if the last output doesn't name its store.
fn unnamed_store(last: &Protected, was_served: Option<bool>) -> Option<Finding> {
    let (doubt, advice) = match was_served {
        _ if !last.hides_store() => return None,
        Some(true) => return None,
        Some(false) => (
            "envoy.store has no records",
            "set envoy.store to the URL that `serve-store` runs with",
        ),
        None => (
            "`protect` has not checked whether envoy.store has records",
            "run this once without --offline",
        ),
    };

    let message = format!(
        "{} doesn't say which store the store service uses, and {doubt}. If envoy.store is a different store, \
         retries of earlier requests would run again",
        last.file.name
    );
    Some(certain(Code::ChangedStore, message, advice.to_owned()))
}

/// Without this, a new name of the output would make any change pass for a first run.
fn output_under_another_name(files: &Files) -> Option<Finding> {
    let earlier = files.earlier_output.as_ref()?.display();
    let output = files.output.display();

    Some(certain(
        Code::NotCompared,
        format!(
            "{output} is missing, but this is not a first run, because {earlier} was generated from the same settings"
        ),
        format!(
            "if {earlier} belongs to another environment, leave it alone, and pass --allow not-compared. Otherwise, rename \
             {earlier} to {output}, or set envoy.output to {earlier}, so that `protect` can check for unsafe changes"
        ),
    ))
}

fn certain(code: Code, message: String, advice: String) -> Finding {
    Finding::new(Severity::Error, code, ("", Span::NONE), message, advice)
}

fn no_section(settings: &ConfigFile) -> Error {
    let name = &settings.file.name;

    Error::usage(if !settings.plugin.is_bare {
        format!(
            "{name} doesn't contain the filter's settings. Specify idempotency.yaml, which `idempotency init --envoy \
             FILE` writes"
        )
    } else if let Some(run) = settings.plugin.run() {
        format!(
            "{name} has the section `run`, so it is for `idempotency run`, and none runs with it. Start `run`, which \
             takes `--allow CODE` too. {}",
            advice_to_leave_run(run)
        )
    } else {
        format!(
            "{name} has no section `envoy`: add `envoy: {{ file: envoy.yaml, store: URL }}`, as in docs/reference/run.md#the-section-envoy"
        )
    })
}

/// Says how settings with this section `run` get into the user's own Envoy, and keep their records.
fn advice_to_leave_run(run: &Node) -> String {
    let is_on_sqlite = run
        .text_field("store")
        .is_some_and(|store| !store.contains("://"));

    if is_on_sqlite {
        format!(
            "`protect` can't use its SQLite file for your own Envoy. To keep those records there, use `serve-store --store \
             FILE` and `envoy-snippet --into FILE --store-service ADDRESS`. {KEY_PREFIX_ADVICE}. With another store, \
             retries of earlier requests run again. Your Envoy's file must then do what the other settings of `run` \
             did, such as forward_key_as"
        )
    } else {
        "To use your own Envoy, replace that section with `envoy: { file: envoy.yaml, store: URL }`. Name the same \
         store, and keep the rest of the file, so that retries still find their records. Your Envoy's file must then \
         do what the other settings of `run` did, such as forward_key_as"
            .to_owned()
    }
}
