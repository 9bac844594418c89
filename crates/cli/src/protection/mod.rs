//! Makes the output of settings with the section `envoy`, and compares it with the last one. This
//! is the part of `protect` that prints nothing and connects to nothing.

pub mod comparison;
pub mod files;
mod hidden_values;
mod known;
pub mod password;
mod regenerated;
pub mod reported;

use std::path::Path;

use envoy_yaml::Node;
use idempotency_add_filter::Inserted;
use idempotency_check::{Finding, allowed_by_comments};
use idempotency_settings::{Completed, ConfigFile, EnvoySection};

use self::files::Files;
use self::known::Known;
pub use self::regenerated::{Regenerated, regenerate};
use crate::acceptance::Acceptance;
use crate::exit::Failure;
use crate::generated::comparison::Comparison;
use crate::generated::protected::add_filter;
use crate::generated::store::KEY_PREFIX_ADVICE;
use crate::generated::text::{self, PROTECT_HEADING};
use crate::last_output::notes::Notes;

/// All that an output is made of and compared with.
pub struct Inputs<'a> {
    settings: &'a ConfigFile,
    /// The arguments of `--allow`.
    allow: &'a [String],
    pub section: &'a EnvoySection,
    pub completed: Completed,
    pub files: Files,
    pub known: Known,
    pub password_warning: Option<String>,
}

impl<'a> Inputs<'a> {
    /// Reads the files that the `settings` at `path` name.
    pub fn read(
        path: &Path,
        settings: &'a ConfigFile,
        allow: &'a [String],
    ) -> Result<Self, Failure> {
        let section = settings
            .envoy
            .as_ref()
            .ok_or_else(|| no_section(settings))?;
        let completed = section
            .load(&settings.plugin)
            .map_err(|errors| settings.describe_errors(&errors))?;

        let files = Files::find(path, section)?;
        Ok(Self {
            settings,
            allow,
            section,
            completed,
            password_warning: password::check_password_file(section)?,
            known: Known::from_last_output(files.last.as_ref(), section),
            files,
        })
    }

    /// Returns what has changed in the user's file, and the output, which notes the codes of these
    /// `store_findings`.
    pub fn generate(
        &self,
        store_findings: Option<Vec<String>>,
    ) -> Result<(Inserted, String), Failure> {
        let Self {
            settings,
            section,
            files,
            ..
        } = self;
        let mut notes = Notes::new(section, settings, &files.bootstrap);
        notes.store_findings = store_findings;

        let inserted = add_filter(
            settings,
            section,
            &self.completed,
            &files.bootstrap,
            &notes.to_yaml(),
            self.allow,
        )?;
        let heading = heading(settings, section, &inserted);
        let text = text::finish(&inserted.text, Some(&files.output), &heading)?;
        Ok((inserted, text))
    }

    /// Makes an error of each new finding that the user must accept. Returns the `store_findings`
    /// that the user has not accepted.
    pub fn demand_acceptance(
        &self,
        comparison: &mut Comparison,
        inserted: &Inserted,
        store_findings: Vec<Finding>,
    ) -> Vec<Finding> {
        let settings = &self.settings.file;
        let acceptance = Acceptance::new(self.allow, &[settings, &self.files.bootstrap]);
        let store_findings = acceptance.missing_for(store_findings);

        // Switching the filter off must always work.
        if !comparison.has_error() && self.completed.config.active_rules().next().is_some() {
            let new = self.known.new_findings(
                self.files.last.as_ref(),
                &inserted.unaccepted,
                &store_findings,
            );
            comparison.demand_acceptance(new, &acceptance, &settings.name);
        }
        store_findings
    }
}

fn no_section(settings: &ConfigFile) -> Failure {
    let name = &settings.file.name;

    Failure::usage(if !settings.plugin.is_bare {
        format!(
            "{name} doesn't contain the filter's settings. Specify idempotency.yaml, which `idempotency init --envoy \
             FILE` writes"
        )
    } else if let Some(run) = settings.plugin.run() {
        format!(
            "{name} has the section `run`, so it is for `idempotency run`. {}",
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
            "`protect` can't use its SQLite file. To keep those records with your own Envoy, use `serve-store --store \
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

/// It has no folder, so that the output is the same from wherever the command runs.
fn heading(settings: &ConfigFile, section: &EnvoySection, inserted: &Inserted) -> Vec<String> {
    let name = Path::new(&settings.file.name)
        .file_name()
        .unwrap_or_default()
        .display();

    let mut lines = vec![
        format!(
            "{PROTECT_HEADING} from {name} and {}. Make your changes there, and run it again.",
            section.file
        ),
        reported::heading_line(&inserted.changes),
    ];

    // `validate` of the output must accept the same warnings, such as those of a recipe. An
    // accepted change would hide the next one too.
    for allowed in allowed_by_comments(&settings.file.bytes) {
        if !allowed.starts_with("changed-") {
            lines.push(format!("validate --allow {allowed}"));
        }
    }
    lines
}
