//! Keeps a new application out of a namespace that another one uses in the same store.
//!
//! `init` never invents a namespace: a second host of the same application would get another one,
//! and run each retry again.

use envoy_templates::address::Address;
use idempotency_records::store::Store;
use idempotency_run::built_in::{Fact, KnownStore};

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
    /// Fails if others use the namespace in a `shared_store`. A store that can't be asked only
    /// causes a warning.
    pub fn check(
        &self,
        shared_store: Result<Option<Store>, Failure>,
        upstream: Option<&str>,
        output: &Output,
    ) -> Result<(), Failure> {
        if self.same_application {
            // `run` would ask again.
            if let Ok(Some(store)) = &shared_store
                && let Some(Ok(upstream)) = upstream.map(Address::parse_upstream)
            {
                KnownStore::new(store, &upstream).remember(Fact::SameApplication);
            }
            return Ok(());
        }

        match shared_store {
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
