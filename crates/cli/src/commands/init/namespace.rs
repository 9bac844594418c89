//! Keeps a new application out of a namespace that another one uses in the same store.
//!
//! `init` never invents a namespace: a second host of the same application would get another one,
//! and run each retry again.

use std::path::Path;

use idempotency::config::Config;
use idempotency_options::ConfigFile;
use idempotency_records::store::{Kind, Store};
use idempotency_runner::Note;

use crate::exit::Failure;
use crate::output::Output;

#[derive(Debug, clap::Args)]
pub struct NamespaceArgs {
    /// Keep this application's records apart from those of others in the same store. All its hosts
    /// need the same name. Don't change the name later, or retries run again.
    #[arg(
        id = "namespace",
        long = "namespace",
        value_name = "NAME",
        help_heading = "Records"
    )]
    pub name: Option<String>,
    /// Confirm that whoever already uses this namespace in the store is the same application, such
    /// as another of its hosts.
    #[arg(long, help_heading = "Records")]
    same_application: bool,
}

impl NamespaceArgs {
    /// Fails if the store of the new `file` has a note that others use its namespace.
    /// A store that can't be asked only causes a warning.
    pub fn check(
        &self,
        file: &ConfigFile,
        config: &Config,
        output: &Output,
    ) -> Result<(), Failure> {
        if self.same_application {
            return Ok(());
        }

        match other_user(file, config) {
            Ok(None) => Ok(()),
            Ok(Some(store)) => Err(self.refusal(&store)),
            Err(why) => {
                output.print_error(&format!(
                    "note: `init` can't check whether another application uses this namespace in the store: {why}"
                ));
                Ok(())
            }
        }
    }

    fn refusal(&self, store: &Store) -> Failure {
        let namespace = match &self.name {
            Some(name) => format!("the namespace {name}"),
            None => "the default namespace".to_owned(),
        };

        Failure::refused(format!(
            "nothing was written, because other settings already use {namespace} in {}. If two applications share a \
             namespace, a client of one can get the other's response, and its payment is never made\n  \
             -> for another application, pass --namespace with a name of its own\n  \
             -> for a further host of the same application, copy its settings, or pass --same-application. With a new \
             namespace, retries that reach this host would run again",
            store.name()
        ))
    }
}

/// Returns the store if settings from another file or machine use a namespace of `config` there.
fn other_user(file: &ConfigFile, config: &Config) -> Result<Option<Store>, Failure> {
    let store = match (&file.envoy, &file.run) {
        (Some(section), _) => section.store.store(&section.folder)?,
        (None, Some(run)) => run.store()?,
        (None, None) => return Ok(None),
    };

    // An SQLite file serves one process.
    let store = store.records(Note::TIMEOUT)?;
    let Some(store) = store.filter(|store| store.kind() != Kind::Sqlite) else {
        return Ok(None);
    };

    let is_used = Note::read(&store, config)?.has_other_user(Path::new(&file.file.name), config);
    Ok(is_used.then_some(store))
}
